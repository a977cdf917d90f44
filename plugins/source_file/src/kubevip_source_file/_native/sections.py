"""Checks the sections of a native file as a whole: mistyped names, empty sections, and their entries together."""

from __future__ import annotations

import difflib
from typing import TYPE_CHECKING

from kubevip import Kind, Places, Severity
from kubevip_source_file._native.shape import KINDS

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from kubevip import Desired, Problem

SECTIONS = (*KINDS, "cluster", "groups", "virtualIPs", "loadBalancers")


def spell_sections(data: Mapping[str, object], places: Places) -> tuple[dict[str, object], Places, list[Problem]]:
    """Return `data` with its sections spelt correctly, so that their content is read; and the mistakes.

    A section without anything in it, as it is when all its lines are comments, is left out.
    """
    spelt: dict[str, object] = {}
    inner = dict(places.inner)
    problems: list[Problem] = []
    for key, value in data.items():
        meant = key if key in SECTIONS else _section_meant(key)
        if value is None and meant:
            continue
        if not meant or meant == key or meant in data or meant in spelt:
            spelt[key] = value
            continue
        problems.append(places.problem(f'unknown key, did you mean "{meant}"?', key))
        spelt[meant] = value
        inner |= {(meant, *path[1:]): place for path, place in places.inner.items() if path[:1] == (key,)}
    return spelt, Places(root=places.root, inner=inner) if problems else places, problems


def _section_meant(key: str) -> str:
    by_letters = {section.lower(): section for section in SECTIONS}
    letters = "".join(filter(str.isalnum, key.lower()))
    near = difflib.get_close_matches(letters, by_letters, 1, cutoff=0.8)
    return by_letters[near[0]] if near else ""


def unannounced(desired: Desired) -> Iterator[Problem]:
    """Yield a warning for each address that no device gets, or whose moves are announced to no neighbour."""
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
            message = f"nothing puts {vip.address} on a device, so nobody answers for it: write [address, arp]"
            yield vip.places.problem(message, "announce", severity=Severity.WARNING)
