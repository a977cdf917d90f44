"""Ends the remaining connections of addresses that have moved to another machine.

A program on this machine that spoke to such an address would wait for an answer until it times out, often for 20 s: its
connection has both ends here, where the address no longer is. Other machines hear from the new holder that their
connection is gone.
"""

from __future__ import annotations

import errno
import logging
import math
from typing import TYPE_CHECKING

from anyio import CancelScope, CapacityLimiter, Event, current_time, move_on_at, to_thread

from kubevip_netfilter.devices import AddressEvent
from kubevip_netfilter.sock_diag import end_connections

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from kubevip import IPAddress
    from kubevip_announce_arp._netlink.devices import Devices
    from kubevip_netfilter.devices import Device

_logger = logging.getLogger("kubevip.address")

#: An address that comes back sooner keeps its connections. By then a takeover no longer needs the processors.
GRACE_SECONDS = 0.5

_UNABLE = (errno.EOPNOTSUPP, errno.ENOENT, errno.EPROTONOSUPPORT, errno.EINVAL, errno.EPERM)


class LostAddresses:
    """Follows which addresses of an instance leave this machine. In the event-loop thread only.

    :param is_ours: returns whether this instance put an address where the kernel says that it is or was.
    :param left: addresses that a process before this one had.
    """

    def __init__(
        self, devices: Devices, is_ours: Callable[[AddressEvent], bool], left: Collection[IPAddress] = ()
    ) -> None:
        self._devices, self._is_ours = devices, is_ours
        self._up: set[IPAddress] = set()
        self._lost = dict.fromkeys(left, current_time() + GRACE_SECONDS)
        self._changed, self._limiter = Event(), CapacityLimiter(1)
        self._is_able = True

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
                await self._end({address for address in due if not self._devices.where(address)})
        finally:
            stop_listening()

    async def end_all(self) -> None:
        """End the connections of all addresses that this instance had: it has taken them off. Bounded.

        The machine may have one of them by now that a human or another program gave it: that one keeps its connections.
        """
        had = self._up | self._lost.keys()
        lost = {address for address in had if all(map(self._is_ours, self._devices.where(address)))}
        with CancelScope(shield=True):
            await self._end(lost)

    def _on_event(self, event: AddressEvent | Device | None) -> None:
        if event is None:  # some events are missing
            self._lose({address for address in self._up if not self._devices.where(address)})
        elif isinstance(event, AddressEvent) and self._is_ours(event):
            if event.is_gone:
                self._lose({event.address})
            else:
                self._up.add(event.address)

    def _lose(self, addresses: set[IPAddress]) -> None:
        self._up -= addresses
        self._lost |= dict.fromkeys(addresses, current_time() + GRACE_SECONDS)
        self._changed.set()

    async def _end(self, addresses: set[IPAddress]) -> None:
        if not addresses or not self._is_able:
            return
        try:
            ended = await to_thread.run_sync(end_connections, addresses, limiter=self._limiter)
        except OSError as error:
            self._is_able = error.errno not in _UNABLE
            _logger.warning(
                "connections of addresses that left this machine cannot be ended: %s%s; programs here that use them "
                "wait until they time out",
                error.strerror,
                "" if self._is_able else " (the kernel needs CONFIG_INET_DIAG_DESTROY, this process CAP_NET_ADMIN)",
            )
            return
        if ended:
            shown = " ".join(map(str, sorted(addresses, key=str)[:3])) + (" ..." if len(addresses) > 3 else "")
            _logger.info("ended %d connections on this machine: their address has left it, %s", ended, shown)
