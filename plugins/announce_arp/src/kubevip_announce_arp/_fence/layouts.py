"""The fence as a process describes it to its successor in an upgrade, JSON-compatible.

Earlier releases know only the first layout of the tables, which has no shared chains, and replace tables of any other.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from attrs import asdict

from kubevip_announce_arp._fence.keys import FencedGroup

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

FIRST_LAYOUT, SHARING_LAYOUT = 1, 2
#: The key of the addresses in a handover. A release that replaces the tables must find none, and takes them off first.
PLACES_KEYS: Mapping[object, str] = {FIRST_LAYOUT: "places", SHARING_LAYOUT: "places_by_shared_chains"}


def describe_fence(groups: Mapping[str, FencedGroup], parked: Iterable[bytes], layout: int) -> dict[str, object]:
    """Return the description of a fence's groups and parked addresses."""
    described = {
        name: {**asdict(group), "addresses": [it.hex() for it in group.addresses], "dirty": [*group.dirty]}
        for name, group in groups.items()
    }
    if layout == FIRST_LAYOUT:
        for group in described.values():
            del group["has_chains"]
    return {"layout": layout, "groups": described, "parked": [it.hex() for it in parked]}


def read_group(group: Mapping[str, Any]) -> FencedGroup:
    """Return a group of such a description."""
    sets: dict[str, Any] = {"addresses": {*map(bytes.fromhex, group["addresses"])}, "dirty": {*group["dirty"]}}
    return FencedGroup(**{**group, **sets})
