"""Converts the keepalived.conf of each machine, and merges the results into one configuration, for `kubevip import`.

keepalived has a file for each machine, but kubevip has one file for all. Each file is therefore converted into its own
`Draft` (a configuration under construction), and the drafts are then merged. A difference that cannot be kept gets a
remark, which the user sees as a comment. A `Statement` is one input line, and a `Section` is a mapping of the output.
"""

from __future__ import annotations

import re
from copy import deepcopy
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

from attrs import evolve, frozen

from kubevip_import._draft import MISSING_FEATURE, Draft, Format, RemarkKind, find_typo, make_name
from kubevip_import._keepalived.directives import GLOBAL_LEFT_OUT, LEFT_OUT
from kubevip_import._keepalived.instances import convert_instances
from kubevip_import._keepalived.keywords import KEYWORDS
from kubevip_import._keepalived.syntax import TOP_LEVEL, Reader
from kubevip_import._keepalived.virtual_servers import convert_virtual_servers
from kubevip_import._statement import Statement

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from kubevip_import._draft import Section
    from kubevip_import._files import File

_SIGNATURE = re.compile(rf"^[ \t]*(@\S+[ \t]+)?({'|'.join(TOP_LEVEL)}|include[rmwba]?)[\s{{]", re.MULTILINE)
_MAX_MACHINES = 16


@frozen
class _Machine:
    """The result for one machine. `sources` maps each election to the machine's source address."""

    name: str
    file: str
    draft: Draft
    sources: dict[str, str]


def convert(files: Sequence[File], draft: Draft) -> None:
    """Add the elections, groups, virtual IPs, hooks and virtual servers of all machines."""
    group_names: dict[tuple[int, int], str] = {}
    machines: list[_Machine] = []
    for file, name in _list_machines(files, draft):
        own = Draft(formats=draft.formats, remarks=draft.remarks)
        reader = Reader(file.machine, own)
        reader.read(file)
        machines.append(_Machine(name, file.name, own, _convert_machine(reader.root, own, group_names)))
    # Where the machines differ, the one with the highest priority wins, because only its preemption has an effect.
    first, *others = sorted(machines, key=lambda it: -max(_priorities(it.draft), default=0))
    draft.sections |= deepcopy(first.draft.sections)
    for machine in others:
        for key in {**draft.sections, **machine.draft.sections}:
            _merge(draft.sections[key], machine.draft.sections[key], key, machine.file, draft)
    if len(machines) > 1:
        for election, section in draft.sections["elections"].items():
            section.pop("priority", None)
            section["members"] = _list_members(election, machines)
    if len(machines) == 1 and draft.sections["elections"]:
        draft.advice.append(
            "The priority is that of one machine. Name the files of both, as HOST=FILE, for one file that serves both."
        )


def _convert_machine(root: Statement, draft: Draft, group_names: dict[tuple[int, int], str]) -> dict[str, str]:
    """Convert the file of one machine into `draft`. Return the machine's source address in each election."""
    settings = Statement((), children=[it for block in root.take("global_defs") for it in block.children])
    sources = convert_instances(root, settings, draft, group_names)
    convert_virtual_servers(root, draft)
    if not draft.sections["loadBalancers"]:
        for block in (settings, *root.take("vrrp_instance")):
            for unused in block.take("lvs_sync_daemon", "lvs_sync_daemon_interface", "lvs_timeouts"):
                draft.remark(RemarkKind.LEFT_OUT, unused, "there is no virtual server, so there are no connections")
    draft.remark_unhandled(settings, GLOBAL_LEFT_OUT, _explain_loss)
    for block in root.take("global_defs"):
        block.children = []
    draft.remark_unhandled(root, LEFT_OUT, _explain_loss)
    return sources


def _explain_loss(line: Statement) -> str:
    return find_typo(line.word(0), KEYWORDS, "keepalived") or MISSING_FEATURE


def _list_machines(files: Sequence[File], draft: Draft) -> Iterator[tuple[File, str]]:
    """Yield the file and the name of each machine; one file with `@name` lines stands for several."""
    readers = [Reader(file.machine, Draft()) for file in files]
    for reader, file in zip(readers, files, strict=True):
        reader.read(file)
    if len(files) == 1 and not files[0].machine and 1 <= len(readers[0].machines) <= _MAX_MACHINES:
        yield from ((evolve(files[0], machine=name), make_name(name)) for name in readers[0].machines)
        return

    # Guess the host names from the first of these that differs for every file.
    router_ids = ["".join(it.value("router_id") for it in reader.root.take("global_defs")) for reader in readers]
    paths = [Path(file.name).absolute() for file in files]
    guesses = (router_ids, [it.stem for it in paths], [it.parent.name for it in paths], [it.name for it in paths])
    guessed = next((it for it in guesses if all(it) and len(set(it)) == len(files)), ["node"] * len(files))
    names: list[str] = []
    for file, guess in zip(files, guessed, strict=True):
        names.append(make_name(file.machine or guess, names).lower())
        yield file, names[-1]
    if len(files) > 1 and not all(file.machine for file in files):
        draft.advice.append(f"The members are called {', '.join(names)}. Write the host names there, if those differ.")


def _priorities(draft: Draft) -> list[int]:
    return [it["priority"] for it in draft.sections["elections"].values()]


def _list_members(election: str, machines: Sequence[_Machine]) -> list[Section]:
    taking_part = [it for it in machines if election in it.draft.sections["elections"]]
    sources = {it.sources.get(election) for it in taking_part}
    has_addresses = None not in sources and len(sources) == len(machines)
    return [
        {"name": it.name, "priority": it.draft.sections["elections"][election]["priority"]}
        | ({"address": it.sources[election]} if has_addresses else {})
        for it in taking_part
    ]


def _merge(ours: Section, theirs: Section, path: str, file: str, draft: Draft) -> None:
    """Merge one machine's keys into those of the earlier machines, and add a remark for each remaining difference."""
    for key in {**ours, **theirs}:
        known = cast("Any", ours.get(key))
        value = cast("Any", theirs.get(key))
        if known is None or value is None:
            ours[key] = known or value
            if key != "interface":
                draft.remark(
                    RemarkKind.LOST, Statement((f"{path}.{key}",), file), "only some machines have this; all get it"
                )
        elif key == "routers" and [it["id"] for it in known] == [it["id"] for it in value]:
            for index, router in enumerate(value):
                _merge(known[index], router, f"{path}.routers[{index}]", file, draft)
        elif isinstance(known, dict) and isinstance(value, dict):
            _merge(cast("Section", known), cast("Section", value), f"{path}.{key}", file, draft)
        elif key == "peers":
            ours[key] = sorted({*ours[key], *theirs[key]})
        elif known != value and key != "priority":
            difference = Statement((f"{path}.{key}",), file)
            if key == "interface":
                ours[key] = "auto"
                draft.remark(
                    RemarkKind.CHANGED,
                    difference,
                    "the machines' interfaces differ, so each finds its own by the subnet",
                )
            else:
                kind = RemarkKind.CHANGED if key == "failBack" and _is_always_first(ours) else RemarkKind.LOST
                draft.remark(
                    kind, difference, "this differs between the machines; that of the highest priority is kept"
                )


def _is_always_first(group: Section) -> bool:
    """Return whether no check weight can raise another machine above the first, so only its preemption matters."""
    return not any("weight" in it for it in group.get("healthCheck", ()))


KEEPALIVED = Format(name="keepalived", recognizes=lambda text: bool(_SIGNATURE.search(text)), convert=convert)
