"""Writes the output of `kubevip import`, which converts another program's configuration into kubevip's.

A `Draft` is the converted configuration, together with a `Remark` for each input line that was not converted exactly.
Such a line is *lost* if it affects behaviour and has no equivalent, *changed* if it is kept in another form, and *left
out* if it only concerns logging or tuning. `write_draft` returns the YAML with the remarks as comments, and `summarize`
returns a short report for the terminal.
"""

from __future__ import annotations

import textwrap
from collections import defaultdict
from typing import TYPE_CHECKING

import yaml

from kubevip import Kind
from kubevip.cli import needs_quotes
from kubevip.status import printable
from kubevip_import._draft import RemarkKind

if TYPE_CHECKING:
    from collections.abc import Iterator

    from kubevip_import._draft import Draft, Remark

_WIDTH = 120
#: kubevip has no such key, so every version refuses the file until the user has removed it.
_MARKER = "lostAccessRules"
_MARKER_ADVICE = (
    f"kubevip refuses this configuration while it has the key {_MARKER}, which lists the lost lines that kept clients "
    "out. Restrict access in another way, and then remove that key."
)
_KEYS = ("elections", "groups", "virtualIPs", "loadBalancers", "observers")
# The sections that are YAML lists, each with the noun for one item.
_LISTS = {"virtualIPs": "virtual IP", "loadBalancers": "load balancer"}
_EXTRAS = {"process": "checks"}  # the pip extra of a plugin, where the two names differ
_MAX_SUMMARY_REASONS = 10  # reasons for lost lines


class Dumper(yaml.SafeDumper):
    """Writes YAML 1.1 that YAML 1.2 and Kubernetes read alike, without anchors."""

    def ignore_aliases(self, data: object) -> bool:
        return True

    def represent_text(self, text: str) -> yaml.ScalarNode:
        return yaml.ScalarNode("tag:yaml.org,2002:str", text, style='"' if needs_quotes(text) else None)


Dumper.add_representer(str, Dumper.represent_text)


def write_draft(draft: Draft) -> str:
    """Return the configuration as text. Remarks on lost lines come before it, and the other remarks after it."""
    document: dict[str, object] = {"apiVersion": "kubevip/v1"}
    for key in _KEYS:
        named = draft.sections[key]
        if named:
            document[key] = [{"name": name, **it} for name, it in named.items()] if key in _LISTS else named
    body = yaml.dump(document, Dumper=Dumper, sort_keys=False, default_flow_style=None, width=_WIDTH)
    top = [f"Converted from {', '.join(draft.files)}.", *_list_extras(draft), *draft.advice]
    above = [line for sentence in top for line in textwrap.wrap(sentence, _WIDTH - 2)]
    above += _list_remarks(draft, RemarkKind.LOST)
    below = [*_list_remarks(draft, RemarkKind.CHANGED), *_list_remarks(draft, RemarkKind.LEFT_OUT)]
    return _comment(above) + _write_marker(draft) + body + _comment(below)


def _write_marker(draft: Draft) -> str:
    """Return the key that keeps kubevip from serving the clients that a lost line has kept out; "" if there is none."""
    if not draft.lost_restrictions:
        return ""
    lines = [printable(f"{it.file}:{it.line}: {it.text}") for it in draft.lost_restrictions]
    advice = _comment(["", *textwrap.wrap(_MARKER_ADVICE, _WIDTH - 2)])
    return advice + yaml.dump({_MARKER: lines}, Dumper=Dumper, width=_WIDTH)


def summarize(draft: Draft) -> list[str]:
    """Return the summary: the numbers of converted items, and the lost lines."""
    counts = [_count(len(draft.sections[key]), noun) for key, noun in {"groups": "group", **_LISTS}.items()]
    lost, changed, left_out = (
        len({(it.file, it.line) for it in draft.remarks if it.kind is kind}) for kind in RemarkKind
    )
    lines = [
        f"converted: {', '.join(counts)}. {_count(lost, 'line')} lost, {changed} changed, {left_out} left out; "
        "the comments name each"
    ]
    reasons = list(_by_reason(draft, RemarkKind.LOST).items())
    for reason, (first, *_) in reasons[:_MAX_SUMMARY_REASONS]:
        lines.append(f"lost: {first.file}:{first.line}: {first.text}: {reason}")
    if draft.lost_restrictions:
        lines.append(_MARKER_ADVICE)
    return [printable(line) for line in (*lines, *draft.advice)]


def list_providers(draft: Draft) -> set[tuple[Kind, str]]:
    """Return the plugins that the configuration uses, each as its kind and name, such as (ELECTION, "raft")."""
    sections = draft.sections
    checks = [check for it in sections["groups"].values() for check in it.get("healthCheck", ())]
    return {
        *((Kind.ANNOUNCER, "arp") for _ in sections["virtualIPs"]),
        *((Kind.ELECTION, it["type"]) for it in sections["elections"].values()),
        *((Kind.OBSERVER, it["type"]) for it in sections["observers"].values()),
        *((Kind.CHECK, it["type"]) for it in checks),
        *((Kind.PROXY, it.get("proxy") or it["type"]) for it in sections["loadBalancers"].values()),
    }


def _list_extras(draft: Draft) -> list[str]:
    """Return the sentence that names the pip extras to install, or nothing if none are needed."""
    extras = {_EXTRAS.get(name, name) for _, name in list_providers(draft)}
    return [f"It needs kubevip[{','.join(sorted(extras))}]."] if extras else []


def _list_remarks(draft: Draft, kind: RemarkKind) -> Iterator[str]:
    """Yield a heading for `kind`, and then each reason followed by the input lines that it applies to."""
    for number, (reason, remarks) in enumerate(_by_reason(draft, kind).items()):
        if number == 0:
            yield from ("", kind.value)
        yield from textwrap.wrap(f"- {reason}", _WIDTH - 2, subsequent_indent="  ")
        yield from (f"    {it.file}:{it.line}: {it.text}" for it in remarks)


def _by_reason(draft: Draft, kind: RemarkKind) -> dict[str, list[Remark]]:
    found = defaultdict[str, list["Remark"]](list)
    for remark in sorted(dict.fromkeys(draft.remarks), key=lambda it: (it.file, it.line)):
        if remark.kind is kind:
            found[remark.reason].append(remark)
    return found


def _comment(lines: list[str]) -> str:
    return "".join(f"# {printable(line)}".rstrip() + "\n" for line in lines)


def _count(number: int, noun: str) -> str:
    return f"{number} {noun}{'' if number == 1 else 's'}"
