"""Finds the backends on this node itself that have no socket, such as a container's published port or a NodePort.

Such a port exists only as a rule for destination NAT. The kernel gives a connection one destination NAT, and for a
client that is kubevip's. So this node refuses the client, although the health check passes, because only the other
rule translates the check. Clients of other nodes reach the same backend without a problem.

The sockets are listed, because a test with bind(2) could take the port from a server that is starting.
"""

from __future__ import annotations

import logging
import math
from typing import TYPE_CHECKING

from anyio import CapacityLimiter, Event, current_time, move_on_after, sleep, to_thread

from kubevip import in_turns
from kubevip_netfilter.local_address import is_local
from kubevip_netfilter.sock_diag import list_listening

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Mapping, Set

    from kubevip import BackendCheck
    from kubevip_proxy_nft._rules.connections import End

log = logging.getLogger("kubevip.nft")

#: How often the sockets are listed while a backend is on this node, and the shortest pause between two lists.
POLL_SECONDS = 2.0
BATCH_SECONDS = 0.05
#: How long a server that has had a socket may be without one, beyond the time that its health check needs to fail.
RESTART_SECONDS = 5.0

#: Why a backend is left out.
NO_SOCKET = (
    "no socket listens there on this node: start the server, or use the host's network instead of a published port "
    "or NodePort"
)


class OwnBackends:
    """Those backends of one listener (a balanced port) that are on this node.

    :param observed: called after each list of the sockets, with whether `without_socket` or `is_pending` has changed.
    """

    def __init__(self, sockets: LocalSockets, transport: int, observed: Callable[[bool], None]) -> None:
        self._sockets = sockets
        self._observed = observed
        self.transport = transport
        self.ends: Set[End] = frozenset()
        self.without_socket: Set[End] = frozenset()
        self.is_pending = False
        """Whether the sockets have not been listed since the backends changed."""
        self._seen_at: dict[End, float] = {}  # when each backend last had a socket
        self._grace_seconds = RESTART_SECONDS

    def set_backends(self, ends: Set[End], check: BackendCheck | None) -> None:
        """Watch `ends` from now on. A server that stops is left to `check`, so that its `fall` still applies."""
        self._grace_seconds = RESTART_SECONDS + _seconds_to_fail(check)
        if ends != self.ends:
            self.ends = ends
            self.is_pending = bool(ends)
            self.without_socket = self.without_socket & ends
            self._seen_at = {end: when for end, when in self._seen_at.items() if end in ends}
            self._sockets.follow(self)

    def observe(self, has_socket: Mapping[End, bool], now: float) -> None:
        """Record a list of the sockets. `has_socket` lacks the backends about which nothing is known."""
        self._seen_at |= {end: now for end in self.ends if has_socket.get(end)}
        missing = (end for end in self.ends if has_socket.get(end) is False)
        before = self.without_socket
        self.without_socket = {end for end in missing if now - self._seen_at.get(end, -math.inf) > self._grace_seconds}
        has_changed = self.is_pending or self.without_socket != before
        self.is_pending = False
        self._observed(has_changed)


class LocalSockets:
    """Lists this node's sockets for all listeners together, as long as one has a backend on this node."""

    def __init__(self) -> None:
        self._followers: dict[OwnBackends, None] = {}
        self._wake = Event()
        self._has_failed = False

    def follow(self, own: OwnBackends) -> None:
        """Give `own` a list soon, and periodically for as long as it has backends."""
        if own.ends:
            self._followers[own] = None
            self._wake.set()
        else:
            self._followers.pop(own, None)

    async def run(self) -> None:
        """List the sockets until cancelled."""
        limiter = CapacityLimiter(1)
        while True:
            with move_on_after(POLL_SECONDS if self._followers else None):
                await self._wake.wait()
            self._wake = Event()
            for transport in {it.transport for it in self._followers}:
                await self._list(transport, limiter)
            await sleep(BATCH_SECONDS)

    async def _list(self, transport: int, limiter: CapacityLimiter) -> None:
        followers = [it for it in self._followers if it.transport == transport]
        ends = {end for it in followers for end in it.ends}
        has_socket: Mapping[End, bool] = {}
        try:
            has_socket = await to_thread.run_sync(_find_sockets, transport, ends, limiter=limiter)
        except OSError as error:  # a kernel without tcp_diag or udp_diag; every backend is used
            log.log(logging.DEBUG if self._has_failed else logging.INFO, "sockets are not listed: %s", error)
            self._has_failed = True
        async for own in in_turns(followers):
            own.observe(has_socket, current_time())


def _find_sockets(transport: int, ends: Collection[End]) -> dict[End, bool]:
    """Return whether a socket gets the clients of each of `ends`, if its address is still on this node. Blocks."""
    listening = list_listening(transport)
    local = set(filter(is_local, {address for address, _ in ends}))
    return {
        (address, port): (address, port) in listening or (type(address)(0), port) in listening
        for address, port in ends
        if address in local
    }


def _seconds_to_fail(check: BackendCheck | None) -> float:
    """Return the longest time that `check` needs to find a backend down."""
    if check is None:
        return 0.0
    return check.fall * (max(check.interval, check.retry_interval or 0) + check.timeout)
