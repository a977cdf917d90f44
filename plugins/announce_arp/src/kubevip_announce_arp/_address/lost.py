"""Ends the TCP connections of addresses that move to another machine, so that neither side waits forever.

In a planned move of a virtual IP, the kernel resets the connections while the address is still assigned. After an
unplanned loss the address may come back, so its connections are kept for a moment. By then the address is gone, and no
reset can be sent from it. The clients get a "tickle" instead: a TCP segment that makes them answer, so that the node
that has the address now resets the connection (`kubevip_netfilter.segments`). In both cases, programs on this machine
get an error.
"""

from __future__ import annotations

import errno
import logging
import math
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from anyio import CancelScope, CapacityLimiter, Event, Lock, current_time, move_on_at

from kubevip import Notes, in_background
from kubevip_netfilter.devices import AddressEvent
from kubevip_netfilter.open_connections import list_connections
from kubevip_netfilter.segments import tickle
from kubevip_netfilter.sock_diag import end_connections, end_time_waits

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from kubevip import IPAddress
    from kubevip_announce_arp._netlink.devices import Devices
    from kubevip_netfilter.devices import Device

_logger = logging.getLogger("kubevip.address")

#: An address that comes back within this time keeps its connections. The delay also leaves the CPUs to the failover.
GRACE_SECONDS = 0.5

_UNSUPPORTED_ERRNOS = (errno.EOPNOTSUPP, errno.ENOENT, errno.EPROTONOSUPPORT, errno.EINVAL, errno.EPERM)
_REQUIREMENTS = " (this needs CAP_NET_ADMIN and CONFIG_INET_DIAG_DESTROY; Linux before 6.0 also refuses closed sockets)"


class LostAddresses:
    """Follows which of this daemon's addresses leave this machine. In the event-loop thread only.

    :param is_ours: returns whether this daemon added the address that a kernel event describes.
    :param left: addresses that the previous process had.
    """

    def __init__(
        self, devices: Devices, is_ours: Callable[[AddressEvent], bool], left: Collection[IPAddress] = ()
    ) -> None:
        self._devices = devices
        self._is_ours = is_ours
        self._up: set[IPAddress] = set()  # our addresses that are assigned now
        self._lost = dict.fromkeys(left, current_time() + GRACE_SECONDS)  # when to end the connections of each
        self.leaving: list[IPAddress] = []
        """The addresses that were given to another node. nftables blocks them, but they are still assigned here."""
        self._changed = Event()
        self._limiter = CapacityLimiter(1)
        self._ending = Lock(fast_acquire=True)
        self._has_warned = False  # since the last success

    async def run(self) -> None:
        """End the connections of each address that has been away for GRACE_SECONDS, until cancelled."""
        stop_listening = self._devices.listen(self._on_event)
        try:
            while True:
                with move_on_at(min(self._lost.values(), default=math.inf)):
                    await self._changed.wait()
                self._changed = Event()
                now = current_time()
                due = {address for address, due_at in self._lost.items() if due_at <= now}
                for address in due:
                    del self._lost[address]
                await self._end_gone({address for address in due if not self._devices.where(address)})
        finally:
            stop_listening()

    async def end_leaving(self, is_back: Callable[[IPAddress], bool]) -> None:
        """End the connections of all `leaving` addresses, in bounded time. Call this before any of them is removed."""
        async with self._ending:
            leaving = {it for it in self.leaving if not is_back(it)}
            self.leaving = []
            await self._end(self._without_others(leaving))

    async def end_all(self) -> None:
        """End the connections of all addresses that this daemon had, after their removal. Takes bounded time."""
        await self._end_gone(self._without_others(self._up | self._lost.keys()))

    def _without_others(self, addresses: set[IPAddress]) -> set[IPAddress]:
        """Leave out the addresses that a human or another program gave this machine: they keep their connections."""
        return {address for address in addresses if all(map(self._is_ours, self._devices.where(address)))}

    def _on_event(self, event: AddressEvent | Device | None) -> None:
        if event is None:  # some events are missing
            self._lose({address for address in self._up if not self._devices.where(address)})
        elif isinstance(event, AddressEvent) and self._is_ours(event):
            if event.is_gone and not self._devices.has(event.ifindex, event.address):  # it may have another prefix now
                self._lose({event.address})
            else:
                self._up.add(event.address)

    def _lose(self, addresses: set[IPAddress]) -> None:
        self._up -= addresses
        self._lost |= dict.fromkeys(addresses, current_time() + GRACE_SECONDS)
        self._changed.set()

    async def _end_gone(self, addresses: set[IPAddress]) -> None:
        """End the connections of addresses that are no longer assigned, including those in TIME_WAIT."""
        await self._end(addresses)
        if addresses:
            with suppress(OSError):  # without this, TIME_WAIT sockets end within a minute
                await in_background(partial(end_time_waits, addresses), self._limiter)

    async def _end(self, addresses: set[IPAddress]) -> None:
        if not addresses:
            return
        ended = 0
        try:
            with CancelScope(shield=True):  # bounded by the number of connections
                ended = await in_background(partial(_tickle_and_end, addresses), self._limiter)
        except OSError as error:
            _logger.log(
                logging.DEBUG if self._has_warned else logging.WARNING,
                "connections of addresses that left this machine cannot be ended: %s%s; programs here that use them "
                "wait until they time out",
                error.strerror,
                _REQUIREMENTS if error.errno in _UNSUPPORTED_ERRNOS else "",
            )
            self._has_warned = True
            return
        if ended:
            self._has_warned = False
            shown = " ".join(map(str, sorted(addresses, key=str)[:3])) + (" ..." if len(addresses) > 3 else "")
            _logger.info("ended %d connections on this machine: their address has left it, %s", ended, shown)


def _tickle_and_end(addresses: Collection[IPAddress]) -> int:
    """End the sockets of addresses, and tickle their clients, also kube-proxy's. Return how many sockets ended."""
    connections = list_connections({address.packed for address in addresses}, Notes.MOST_RECORDS)
    try:
        return end_connections(addresses)
    finally:
        with suppress(OSError):  # without CAP_NET_RAW
            tickle(connections)
