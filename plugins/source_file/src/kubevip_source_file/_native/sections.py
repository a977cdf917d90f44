"""Finds mistyped top-level keys in a native file, and warns about unreachable virtual IPs and ineffective keys.

An announcer is a plugin that makes a virtual IP reachable: `address` assigns it to an interface, and `arp` tells the
neighbours. `Places` maps each key to its line in the file, for error messages.
"""

from __future__ import annotations

import difflib
from collections.abc import Mapping
from typing import TYPE_CHECKING, cast

from kubevip import Kind, Places, Severity
from kubevip_source_file._native.shape import KINDS

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from kubevip import Desired, Group, Problem

SECTIONS = (*KINDS, "cluster", "groups", "virtualIPs", "loadBalancers")
_MAX_PRIORITY = 254  # of VRRP, after weights


def spell_sections(data: Mapping[str, object], places: Places) -> tuple[dict[str, object], Places, list[Problem]]:
    """Correct mistyped top-level keys, so that the content of those sections can still be validated.

    Return the corrected data, its places, and an error for each mistyped key. An empty section is omitted. A section is
    empty, for example, when all of its lines are commented out.
    """
    normalized: dict[str, object] = {}
    inner = dict(places.inner)
    problems: list[Problem] = []
    for key, value in data.items():
        meant = key if key in SECTIONS else _section_meant(key)
        if value is None and meant:
            continue
        if not meant or meant == key or meant in data or meant in normalized:
            normalized[key] = value
            continue
        problems.append(places.problem(f'unknown key, did you mean "{meant}"?', key))
        normalized[meant] = value
        inner |= {(meant, *path[1:]): place for path, place in places.inner.items() if path[:1] == (key,)}
    return normalized, Places(root=places.root, inner=inner) if problems else places, problems


def _section_meant(key: str) -> str:
    """Return the section name that `key` is probably a typo of, or "" if no name is similar."""
    by_letters = {section.lower(): section for section in SECTIONS}
    letters = "".join(filter(str.isalnum, key.lower()))
    near = difflib.get_close_matches(letters, by_letters, 1, cutoff=0.8)
    return by_letters[near[0]] if near else ""


def unannounced(desired: Desired) -> Iterator[Problem]:
    """Yield a warning for each virtual IP that has only one of the announcers `address` and `arp`.

    Without `address`, no interface gets the virtual IP. Without `arp`, neighbours do not learn of a failover.
    """
    providers = {it.name: it.section.provider for it in desired.instances if it.kind is Kind.ELECTION}
    elections = {group.name: group.election for group in desired.groups}
    for vip in desired.vips:
        election = elections.get(vip.group) or next(iter(providers), "")
        if vip.announcers == ("address",) and providers.get(election, election) != "single":
            message = (
                "neighbours are not told when the address moves, and send to the old machine until they ask again, "
                "which may take minutes: write [address, arp]"
            )
            yield vip.places.problem(message, "announce", severity=Severity.WARNING)
        elif vip.announcers == ("arp",):
            message = f"nothing puts {vip.address} on an interface, so nobody answers for it: write [address, arp]"
            yield vip.places.problem(message, "announce", severity=Severity.WARNING)


def find_election(elections: Mapping[str, Mapping[str, object] | None], name: str) -> Mapping[str, object]:
    """Return the keys of a group's election. A group that names none has the first."""
    return elections.get(name or next(iter(elections), "")) or {}


def has_member_priorities(election: Mapping[str, object]) -> bool:
    """Return whether a member of an election has a `priority` of its own."""
    members = election.get("members")
    entries = cast("Sequence[object]", members) if isinstance(members, list | tuple) else ()
    return any(isinstance(it, Mapping) and "priority" in it for it in entries)


def equal_priorities(desired: Desired) -> Iterator[Problem]:
    """Yield a warning for each key of a group that has no effect, because all nodes share one file and one priority.

    The reader accepts these keys beside any `priority`, because each node may have a file of its own.
    """
    observers = (it.section for it in desired.instances if it.kind is Kind.OBSERVER)
    if not any(it.provider == "cluster" and it.data.get("acceptApply") for it in observers):
        return
    elections = {it.name: it.section.data for it in desired.instances if it.kind is Kind.ELECTION}
    for group in desired.groups:
        keys = find_election(elections, group.election)
        if "priority" not in keys or has_member_priorities(keys):
            continue
        has_weights = any(check.weight for check in group.checks)
        fails_back = group.placement.fail_back_seconds is not None
        if has_weights and not fails_back:
            message = "a check with a weight moves nothing without failBack: remove `weight`, or set `failBack`"
            yield group.places.problem(message, "healthCheck", severity=Severity.WARNING)
        elif fails_back and not (group.placement.prefer or has_weights or keys.get("weight")):
            message = "failBack has no effect, because all nodes have the same priority: name a node in `prefer`"
            yield group.places.problem(message, "failBack", severity=Severity.WARNING)
        elif _weights_cancel_prefer(group, keys):
            message = (
                f"prefer has no effect, because positive weights raise other healthy nodes to the highest priority "
                f"({_MAX_PRIORITY}) too: use a negative `weight`"
            )
            yield group.places.problem(message, "prefer", severity=Severity.WARNING)


def _weights_cancel_prefer(group: Group, election: Mapping[str, object]) -> bool:
    """Return whether the weights raise the second node in the order of `prefer` to the highest priority."""
    prefer = group.placement.prefer
    priority = election["priority"]
    weights = (election.get("weight"), *(check.weight for check in group.checks))
    added = sum(it for it in weights if isinstance(it, int) and it > 0)
    if not prefer or not added or not isinstance(priority, int):
        return False
    second_priority = priority + len(prefer) - 1
    return second_priority + added >= _MAX_PRIORITY
