"""Formats the output of `kubevip plan` and `kubevip check`, which show what a configuration would do on this node.

The input is a `Survey`: the loaded configuration, its problems, and an `Answer` from each configured plugin that
describes what the plugin would do. The output is ordered by the kind of plugin: sources discover addresses, elections
choose the node that holds a group of virtual IPs, announcers attract the traffic, proxies forward it, agents are
background tasks, and observers report the state. This module does not read the machine itself.
"""

from __future__ import annotations

import textwrap
from collections import defaultdict
from pathlib import Path
from typing import TYPE_CHECKING

from kubevip import Kind, Severity

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping, Sequence

    from kubevip import Group, Problem
    from kubevip.cli import Answer, Survey

WIDTH = 130
_LABEL = 12  # the width of the first column, which has labels such as "elections" and "warning"


def render_plan(survey: Survey, commands: Iterable[str] = ()) -> str:
    """Return the output of `kubevip plan`, without a trailing newline.

    :param commands: the shell commands that open the blocked ports. They are not wrapped, so that users can paste them.
    """
    lines = [f"{summary(survey)} Nothing was changed."]
    lines += _named(
        "sources",
        {
            name: description_lines
            for name, description_lines in _lines_of(survey.answers, Kind.SOURCE).items()
            if description_lines
        },
    )
    lines += _named("elections", _lines_of(survey.answers, Kind.ELECTION))
    lines += _groups(survey)
    lines += _labelled("always", _joined([it for it in survey.answers if it.group is None], Kind.PROXY))
    lines += _named("agents", _agents(survey))
    observers = _lines_of(survey.answers, Kind.OBSERVER)
    lines += _named(
        "observers", {name: description_lines for name, description_lines in observers.items() if description_lines}
    )
    ports = dict.fromkeys(port for it in survey.answers for port in it.description.firewall)
    lines += _labelled("firewall", _packed(ports, WIDTH - _LABEL))
    lines += _labelled("to open it", commands)
    for problem in survey.problems:
        label = "warning" if problem.severity is Severity.WARNING else "error"
        lines.append(f"{label:<{_LABEL}}{problem}")
    return "\n".join(lines)


def summary(survey: Survey) -> str:
    """Summarize the file and the node: "config.yaml: native, 3 groups, ... Node n2 (ens18 192.168.0.71/24), ..."."""
    found = survey.resolved
    awaited = sum(map(len, survey.awaited.values()))  # virtual IPs whose address comes later, for example by DHCP
    sources = ", ".join(f"{len(vips)} by {source}" for source, vips in survey.awaited.items())
    counts = [
        _count(len(found.groups), "group"),
        _count(len(found.vips) + awaited, "virtual IP") + (f" ({sources})" if awaited else ""),
        _count(len(found.load_balancers), "load balancer"),
    ]
    what = ", ".join([survey.form, *counts] if survey.form else counts)
    node = f"{survey.node}{_own_interface(survey)}"
    return f"{Path(survey.file).name}: {what}. Node {node}, instance {survey.options.instance}."


def _own_interface(survey: Survey) -> str:
    """Describe the interface that has this node's own address, such as " (ens18 192.168.0.71/24)"."""
    member = next((it for it in survey.resolved.members if it.name == survey.node), None)
    if member is None:
        return ""
    for device in survey.machine.interfaces:
        for address in device.addresses:
            if address.ip == member.address:
                return f" ({device.name} {address})"
    return f" ({member.address}, which is not on this machine)"


def _count(number: int, noun: str) -> str:
    return f"{number or 'no'} {noun}{'' if number == 1 else 's'}"


def _lines_of(answers: Iterable[Answer], kind: Kind) -> dict[str, Sequence[str]]:
    """Return the description of each provider instance of `kind`, by the name of the instance."""
    return {it.instance.name: it.description.lines for it in answers if it.instance.kind is kind}


def _joined(answers: Iterable[Answer], kind: Kind) -> list[str]:
    """Return the descriptions of all provider instances of `kind` as one list of lines."""
    return [line for lines in _lines_of(answers, kind).values() for line in lines]


def _named(label: str, lines_by_name: Mapping[str, Sequence[str]]) -> Iterator[str]:
    """Yield a table with three columns: `label` in the first row, each name once, and that name's lines."""
    width = max(map(len, lines_by_name), default=0) + 2
    for name, lines in lines_by_name.items():
        for position, line in enumerate(lines or ("",)):
            yield f"{label:<{_LABEL}}{name if position == 0 else '':<{width}}{line}".rstrip()
            label = ""


def _agents(survey: Survey) -> dict[str, Sequence[str]]:
    """Return the description of each agent. If an agent has no description, say on which nodes the agent runs."""
    own = _lines_of(survey.answers, Kind.AGENT)
    return {
        it.name: own.get(it.name) or ["on every node" if it.group is None else f"on the node that leads {it.group}"]
        for it in survey.resolved.agents
    }


def _groups(survey: Survey) -> Iterator[str]:
    """Yield the lines that say, for each group, what this node does while it holds the group."""
    width = max((len(group.name) for group in survey.resolved.groups), default=0) + len("while leading ") + 3
    vote_only_elections = {it.instance.name for it in survey.answers if it.description.holds_nothing}
    by_group = defaultdict[str | None, list["Answer"]](list)
    for answer in survey.answers:
        by_group[answer.group].append(answer)
    awaited = defaultdict[str, list[str]](list)
    for source, vips in survey.awaited.items():
        for vip in vips:
            awaited[vip.group].append(f"{vip.name}: the address from {source} ({', '.join(vip.announcers)})")
    for group in survey.resolved.groups:
        answers = by_group[group.name]
        announced = _packed([*awaited[group.name], *_joined(answers, Kind.ANNOUNCER)], WIDTH - width)
        lines = [*announced, *_joined(answers, Kind.PROXY), *_checks(group, answers)] or ["nothing on this machine"]
        if group.election in vote_only_elections:
            lines = ["never on this node, which is a witness"]
        for position, line in enumerate(lines):
            label = f"while leading {group.name}" if position == 0 else ""
            yield f"{label:<{width}}{line}"


def _checks(group: Group, answers: Iterable[Answer]) -> Iterator[str]:
    """Say when a health check makes this node give the group up."""
    own = _lines_of(answers, Kind.CHECK)
    for check in group.checks:
        what = "; ".join(own.get(check.check, ())) or check.check
        timing = f"every {check.interval_seconds:g} s, {check.timeout_seconds:g} s to answer"
        yield f"unfit after {check.fall} failures of {what} ({timing}), fit after {check.rise} successes"


def _labelled(label: str, lines: Iterable[str]) -> Iterator[str]:
    for position, line in enumerate(lines):
        yield f"{label if position == 0 else '':<{_LABEL}}{line}"


def _packed(parts: Iterable[str], width: int) -> list[str]:
    """Join `parts` with "; " into lines of about `width` characters. Split a part only if it is longer than a line."""
    lines: list[str] = []
    for part in parts:
        if lines and len(lines[-1]) + len(part) + 2 <= width:
            lines[-1] += f"; {part}"
        else:
            if lines:
                lines[-1] += ";"
            lines += textwrap.wrap(part, width, break_long_words=False, break_on_hyphens=False)
    return lines


def render_check(survey: Survey) -> str:
    """Return the output of `kubevip check`, without a trailing newline."""
    lines = render_problems(survey.problems)
    if survey.errors:
        lines.append(_refused(len(survey.errors)))
    else:
        not_a_member = "" if survey.is_here else f" This machine is not a member; checked as {survey.node}."
        lines.append(f"ok: {summary(survey)}{not_a_member}")
    return "\n".join(lines)


def render_refusal(problems: Iterable[Problem]) -> str:
    """Return the output for a configuration that could not be loaded at all."""
    lines = render_problems(problems)
    return "\n".join([*lines, _refused(len(lines))])


def render_problems(problems: Iterable[Problem]) -> list[str]:
    """Return one line for each problem. The line of a warning contains "warning:"."""
    return [
        f"{problem.place}: warning: {problem.message}" if problem.severity is Severity.WARNING else str(problem)
        for problem in problems
    ]


def _refused(number: int) -> str:
    return f"refused: {number} problem{'' if number == 1 else 's'}"
