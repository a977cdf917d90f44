"""Passes the fence to the next process in an upgrade without downtime, and converts the tables of earlier releases.

The fence blocks a group of virtual IPs unless the group's keys exist. A key is a set element that expires with the
lease (`keys.py`). A "layout" is a version of the structure of these tables. `Fence.describe` and `Fence.adopt` call
this module. A release that does not know a layout installs new, closed tables, and adds its addresses again.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from attrs import asdict, fields_dict

from kubevip_announce_arp._address.fence.keys import MARGIN_SECONDS, FencedGroup, ends_by
from kubevip_announce_arp._address.fence.tables import FAMILIES, TICK_SECONDS, flag_device, key_in_set
from kubevip_netfilter import nftables as nft
from kubevip_netfilter import uapi

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from kubevip_announce_arp._address.fence.tables import FenceTables
    from kubevip_netfilter.nftables_socket import NftablesSocket

#: Layouts 1 and 2 are renewed by transactions, and layout 2 adds shared chains. Layout 3 is renewed by control packets
#: (`orders.py`). A further base chain needs no new layout: a release that does not know it keeps it, and removes it
#: with the tables.
FIRST_LAYOUT = 1
SHARING_LAYOUT = 2
LAYOUT = 3
#: The handover key under which each layout lists its addresses. A release that does not know the layout must not find
#: the addresses, so that it removes them before it replaces the tables.
PLACES_KEYS: Mapping[object, str] = {
    FIRST_LAYOUT: "places",
    SHARING_LAYOUT: "places_by_shared_chains",
    LAYOUT: "places_by_orders",
}
#: The time allowed for the transaction of `copy_keys`. The new keys expire this much earlier than the old ones.
_COPY_SECONDS = 1.0


def describe_groups(groups: Mapping[str, FencedGroup]) -> dict[str, object]:
    """Return the description of a fence's groups, JSON-compatible."""
    return {name: {**asdict(it), "addresses": [key.hex() for key in it.addresses]} for name, it in groups.items()}


def read_group(group: Mapping[str, Any]) -> FencedGroup:
    """Rebuild one group from the output of `describe_groups`, of any layout."""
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
    """Give each open group of an earlier layout two keys. Return whether they all expire before the old key.

    No rule uses the new keys yet. So, as in a renewal, the clock shows whether they are safe before they open anything.

    :raises OSError: when the kernel refuses.
    """
    old_ends: dict[str, float] = {}
    for name, group in described.items():
        if group["slot"] is not None and group["is_settled"]:
            key = key_in_set(group["number"], group["slot"])
            now = clock()
            left = min(netlink.seconds_left(family, tables.name, "alive", key) for family in FAMILIES)
            old_ends[name] = now + left - TICK_SECONDS

    began = clock()
    left_ms = {name: int((end - began - _COPY_SECONDS - MARGIN_SECONDS) * 1000) for name, end in old_ends.items()}
    lifetimes = {name: ms for name, ms in left_ms.items() if ms > MARGIN_SECONDS * 1000}
    netlink.commit(tables.add_keys({groups[name].number: ms for name, ms in lifetimes.items()}))
    now = clock()
    for name, ms in lifetimes.items():
        groups[name].open_until = began + ms / 1000
        groups[name].guard_ends_by = ends_by(now, ms)
    return all(groups[name].guard_ends_by <= old_ends[name] for name in lifetimes)


def clear_earlier_tables(table: str) -> list[nft.Change]:
    """Return the changes that delete the parts of earlier layouts that the current layout does not have."""
    name = nft.text(uapi.NFTA_RULE_TABLE, table)
    changes = [nft.Change(family, nft.DELRULE, 0, name) for family in FAMILIES]
    for family in FAMILIES:
        changes += (
            nft.Change(family, nft.DELSET, 0, name + nft.text(uapi.NFTA_SET_NAME, it))
            for it in ("alive", "active", "led0", "led1")
        )
    return changes + [
        nft.Change(nft.INET, nft.DELSETELEM, 0, name + nft.text(uapi.NFTA_SET_ELEM_LIST_SET, it))
        for it in ("link6", "linktarget6")
    ]
