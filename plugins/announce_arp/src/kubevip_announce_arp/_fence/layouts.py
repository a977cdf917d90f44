"""The fence as a process describes it to its successor in an upgrade, and the tables of earlier releases.

A release replaces the tables of a layout that it does not know by closed ones, and takes its addresses anew.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from attrs import asdict, fields_dict

from kubevip_announce_arp._fence.keys import MARGIN_SECONDS, FencedGroup, ends_by
from kubevip_announce_arp._fence.tables import FAMILIES, TICK_SECONDS, flag_device, key_in_set
from kubevip_netfilter import nftables as nft

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from kubevip_announce_arp._fence.tables import FenceTables
    from kubevip_netfilter.nftables_socket import NftablesSocket

#: Transactions renewed the first two layouts; the second has shared chains. Orders renew the third.
FIRST_LAYOUT, SHARING_LAYOUT, LAYOUT = 1, 2, 3
#: The key of the addresses in a handover. A release that replaces the tables must find none, and takes them off first.
PLACES_KEYS: Mapping[object, str] = {
    FIRST_LAYOUT: "places",
    SHARING_LAYOUT: "places_by_shared_chains",
    LAYOUT: "places_by_orders",
}
#: The time that the transaction of `copy_keys` may take; the keys end so much earlier than the old ones.
_COPY_SECONDS = 1.0


def describe_groups(groups: Mapping[str, FencedGroup]) -> dict[str, object]:
    """Return the description of a fence's groups, JSON-compatible."""
    return {name: {**asdict(it), "addresses": [key.hex() for key in it.addresses]} for name, it in groups.items()}


def read_group(group: Mapping[str, Any]) -> FencedGroup:
    """Return a group of such a description, of any layout."""
    known: dict[str, Any] = {name: group[name] for name in group.keys() & fields_dict(FencedGroup).keys()}
    known["addresses"] = read_addresses(group["addresses"])
    return FencedGroup(**known)


def read_addresses(described: Iterable[str]) -> set[bytes]:
    """Return the keys of described addresses, of any layout."""
    return {flag_device(bytes.fromhex(key)) for key in described}


def copy_keys(
    described: Mapping[str, Any],
    groups: Mapping[str, FencedGroup],
    tables: FenceTables,
    netlink: NftablesSocket,
    clock: Callable[[], float],
) -> bool:
    """Give the open groups in tables of an earlier layout two keys; return whether these end before the old key.

    No rule looks at them yet. So the clock tells whether they are in time before they open anything, as in a renewal.

    :raises OSError: when the kernel refuses.
    """
    old_ends: dict[str, float] = {}
    for name, group in described.items():
        if group["slot"] is not None and group["is_settled"]:
            key, now = key_in_set(group["number"], group["slot"]), clock()
            left = min(netlink.seconds_left(family, tables.name, "alive", key) for family in FAMILIES)
            old_ends[name] = now + left - TICK_SECONDS
    began = clock()
    left_ms = {name: int((end - began - _COPY_SECONDS - MARGIN_SECONDS) * 1000) for name, end in old_ends.items()}
    lifetimes = {name: ms for name, ms in left_ms.items() if ms > MARGIN_SECONDS * 1000}
    netlink.commit(tables.add_keys({groups[name].number: ms for name, ms in lifetimes.items()}))
    now = clock()
    for name, ms in lifetimes.items():
        groups[name].open_until, groups[name].guard_ends_by = began + ms / 1000, ends_by(now, ms)
    return all(groups[name].guard_ends_by <= old_ends[name] for name in lifetimes)


def clear_earlier_tables(table: str) -> list[nft.Change]:
    """Return the changes that leave only those parts of earlier tables which today's have, too."""
    name = nft.text(1, table)
    changes = [nft.Change(family, nft.DELRULE, 0, name) for family in FAMILIES]
    for family in FAMILIES:
        changes += (
            nft.Change(family, nft.DELSET, 0, name + nft.text(2, it)) for it in ("alive", "active", "led0", "led1")
        )
    return changes + [
        nft.Change(nft.INET, nft.DELSETELEM, 0, name + nft.text(2, it)) for it in ("link6", "linktarget6")
    ]
