"""Finds and removes the addresses that a dead process of this instance has left on the machine.

All instances on a machine mark their addresses in the same way. So an address is a leftover only if this instance's
record (`owned.json`) lists it, or the fence that the process left behind. The fence matters when a full disk took no
record.
"""

from __future__ import annotations

import logging
import os
from ipaddress import ip_address, ip_network
from typing import TYPE_CHECKING

from kubevip.errors import AnnounceError
from kubevip_announce_arp._address.assigning.addresses import Placement
from kubevip_announce_arp._address.assigning.records import Ownership, read_owned, write_owned
from kubevip_announce_arp._address.fence.fence import fenced_addresses
from kubevip_announce_arp._address.fence.tables import table_name
from kubevip_netfilter.devices import PROTOCOL, read_devices
from kubevip_netfilter.nftables_socket import NftablesSocket

if TYPE_CHECKING:
    from collections.abc import Collection
    from pathlib import Path

    from kubevip import IPAddress
    from kubevip_announce_arp._address.assigning.addresses import AddressSocket
    from kubevip_netfilter.devices import AddressEvent

_logger = logging.getLogger("kubevip.address")


def fenced_before(instance: str) -> list[IPAddress]:
    """Return the addresses in the fence that an earlier process of this instance left behind, if it left one."""
    try:
        with NftablesSocket() as netlink:
            return [ip_address(packed) for packed in fenced_addresses(netlink, table_name(instance))]
    except OSError:
        return []


def remove_leftovers(
    state_dir: Path, addresses: AddressSocket, fenced: Collection[IPAddress], kept: frozenset[Ownership] = frozenset()
) -> list[str]:
    """Remove the addresses that a process of this instance left behind; return a line for each.

    :param fenced: the result of `fenced_before`.
    :param kept: the addresses that must stay.
    :raises AnnounceError: when one cannot be removed.
    """
    recorded = read_owned(state_dir) - kept
    if not recorded and not fenced:
        return []
    try:
        places = _find_leftovers(recorded, frozenset(fenced), kept)
        errors = addresses.delete(places)
    except OSError as error:
        raise AnnounceError(f"leftover addresses cannot be removed: {error.strerror}") from error
    removed: list[str] = []
    for place, error_number in zip(places, errors, strict=True):
        what = f"address {place.address} on {place.device}"
        if error_number:
            raise AnnounceError(f"leftover {what} cannot be removed: {os.strerror(error_number)}")
        removed.append(what)
        _logger.info("removed leftover address=%s device=%s", place.address, place.device)
    if recorded:
        write_owned(state_dir, kept)
    return removed


def _find_leftovers(
    recorded: frozenset[Ownership], fenced: frozenset[IPAddress], kept: frozenset[Ownership]
) -> list[Placement]:
    """Return the leftovers that are still assigned. Secondary addresses come first, which makes the removal faster."""
    devices, entries = read_devices()
    names = {device.ifindex: device.name for device in devices}
    leftovers: list[Placement] = []
    for entry in filter(_may_be_ours, reversed(entries)):
        name = names.get(entry.ifindex, "")
        ownership = Ownership(str(entry.address), name)
        is_fenced = entry.is_marked and entry.address in fenced
        if ownership in recorded or (is_fenced and ownership not in kept):
            subnet = ip_network((entry.address.packed, entry.prefix_length), strict=False)
            leftovers.append(
                Placement(
                    address=entry.address, group="", index=entry.ifindex, device=name, subnet=subnet, has_prefix=True
                )
            )
    return leftovers


def _may_be_ours(entry: AddressEvent) -> bool:
    """Return whether any release of kubevip may have added an address. Before Linux 5.18, the protocol is always 0."""
    return not entry.is_permanent and not entry.has_own_subnet and entry.protocol in (0, PROTOCOL)
