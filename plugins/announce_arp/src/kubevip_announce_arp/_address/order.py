"""Keeps the machine's own IPv4 address the first one of its interface.

`hostname -I`, the kubelet and Calico treat the first address as the node's address. Linux lists IPv4 addresses in the
order in which they were added. `netplan apply`, `nmcli con up` and DHCP clients remove the machine's address and add it
again, which puts it after the virtual IPs. Netlink cannot reorder addresses, so this module removes the virtual IPs and
adds them again at once.

IPv6 has no such remedy: there the kernel lists the newest address first.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from anyio import CapacityLimiter, Event, sleep, to_thread

from kubevip_netfilter.devices import AddressEvent, read_devices

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from kubevip import IPAddress
    from kubevip_netfilter.devices import Device

_logger = logging.getLogger("kubevip.address")

#: A network manager makes several changes in a row. The order is read when they are likely to be done.
SETTLE_SECONDS = 0.1


def find_misplaced(listed: Iterable[AddressEvent], is_ours: Callable[[AddressEvent], bool]) -> list[IPAddress]:
    """Return our IPv4 addresses that the kernel lists before the machine's first address on their interface."""
    misplaced: list[IPAddress] = []
    ahead: dict[int, list[AddressEvent]] = {}  # by interface: our addresses that were listed so far
    settled: set[int] = set()  # the interfaces on which the machine's first address was seen
    for entry in listed:
        if entry.address.version != 4 or entry.address.is_link_local or entry.ifindex in settled:
            continue
        ours = ahead.setdefault(entry.ifindex, [])
        if is_ours(entry):
            ours.append(entry)
        elif not _is_virtual(entry, ours):
            settled.add(entry.ifindex)
            misplaced += [it.address for it in ours]
    return misplaced


def _is_virtual(entry: AddressEvent, ours: list[AddressEvent]) -> bool:
    """Return whether an address seems to be a virtual IP of another kubevip daemon on this machine.

    Such an address is ignored, because two daemons would otherwise keep reordering each other.
    """
    # Before Linux 5.18 the protocol of every address is 0, so compare with one of our own addresses, not a constant.
    protocol = ours[0].protocol if ours else entry.protocol
    return not entry.has_own_subnet and not entry.is_permanent and entry.protocol == protocol


class AddressOrder:
    """Reads the order of addresses whenever another program has changed one. In the event-loop thread only.

    :param is_ours: returns whether this kubevip daemon added the address that a kernel event describes.
    :param is_holding_on: returns whether an address is held on the interface of that index.
    :param move_to_end: removes held addresses, and adds them again.
    """

    def __init__(
        self,
        is_ours: Callable[[AddressEvent], bool],
        is_holding_on: Callable[[int], bool],
        move_to_end: Callable[[list[IPAddress]], None],
    ) -> None:
        self._is_ours = is_ours
        self._is_holding_on = is_holding_on
        self._move_to_end = move_to_end
        self._changed_on: set[int | None] = set()  # indexes of interfaces; None: any
        self._changed = Event()
        self._limiter = CapacityLimiter(1)

    def on_event(self, event: AddressEvent | Device | None) -> None:
        """Schedule a check if an event may have changed the order. Even a removal may move a secondary address."""
        if event is None:
            self._changed_on.add(None)
        elif isinstance(event, AddressEvent) and event.address.version == 4 and not self._is_ours(event):
            self._changed_on.add(event.ifindex)
        if self._changed_on:
            self._changed.set()

    async def run(self) -> None:
        """Move misplaced addresses, until cancelled."""
        while True:
            await self._changed.wait()
            await sleep(SETTLE_SECONDS)
            changed_on = self._changed_on
            self._changed_on = set()
            self._changed = Event()
            if not any(index is None or self._is_holding_on(index) for index in changed_on):
                continue  # kube-proxy and container networks change other interfaces all the time
            try:
                _, listed = await to_thread.run_sync(read_devices, limiter=self._limiter)
            except OSError as error:
                _logger.warning("the order of this machine's addresses cannot be read: %s", error.strerror)
                continue
            misplaced = find_misplaced(listed, self._is_ours)
            if misplaced:
                _logger.info("moving %d addresses behind this machine's own, such as %s", len(misplaced), misplaced[0])
                self._move_to_end(misplaced)
