"""Tracks which backends of a listener (a balanced port) may have connections, and ends them after the drain time.

With NAT, the kernel keeps forwarding a connection even after its backend has left the rules. So `Drainer` ends such
connections itself. The listener calls `plan` after each change, and the task `run` acts when a deadline passes:

- A backend that was removed keeps its connections for the drain time. So does a drained backend of UDP.
- A backend that is down loses them at once, if the listener asks for that. Otherwise it loses only those that it
  has never answered. A client that connects again from the same port would keep such a connection alive, and stay on
  that backend.
- A backend whose address DNS no longer returns, but whose name is still configured, is *spared*: it keeps its
  connections until they end by themselves.

An `End` is a backend's address and port.
"""

from __future__ import annotations

import math
from ipaddress import ip_address
from typing import TYPE_CHECKING

from anyio import Event, current_time, move_on_after, sleep, to_thread

from kubevip import Backend
from kubevip_netfilter.local_address import is_local

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Set

    from kubevip_proxy_nft._kernel.closer import ConnectionCloser
    from kubevip_proxy_nft._rules.balanced import Balanced
    from kubevip_proxy_nft._rules.connections import Connection, End

#: How often a listener checks whether its draining connections are over.
POLL_SECONDS = 0.2
#: How often it checks whether a backend that DNS no longer returns still has connections.
NAMED_SECONDS = 60.0

#: A backend, as an upgrade passes it to the next version of kubevip: its address, its port, and its host name.
Described = tuple[str, int, str | None]


def read_backends(described: Iterable[Described]) -> dict[End, Backend]:
    """Return the backends that the previous version has described."""
    return {(ip_address(ip), port): Backend(address=ip, port=port, host=host) for ip, port, host in described}


class Drainer:
    """Ends the connections of the listener `balanced` whose backends were removed or are down.

    :param settle: returns when the kernel has the listener's newest rules.
    :param before: the backends that the previous version gave connections.
    """

    def __init__(
        self,
        closer: ConnectionCloser,
        balanced: Balanced,
        settle: Callable[[], Awaitable[None]],
        before: Iterable[Described] = (),
    ) -> None:
        self._closer = closer
        self._balanced = balanced
        self._settle = settle
        self.used_backends = read_backends(before)
        """The backends that may have connections."""
        self._deadlines: dict[End, float] = {}  # when the connections to each draining backend end
        self._spared: set[End] = set()  # backends whose connections are only checked at that time, not ended
        self._down: Set[End] = frozenset()  # the backends that are down, and keep their connections
        self._may_have_unanswered = False
        self._may_have_refused = False
        self._drains_until = -math.inf  # the deadline of `end_all`
        self._has_changed = Event()

    def describe(self) -> list[Described]:
        """Return `used_backends` for the next version."""
        return [(str(address), port, backend.host) for (address, port), backend in self.used_backends.items()]

    def plan(
        self,
        used: Mapping[End, Backend],
        lasting: Collection[End],
        closing: Collection[End],
        keeps_connections: Callable[[Backend], bool],
        drain_seconds: float,
    ) -> None:
        """Note which backends get new connections, and when the connections to the others end.

        :param lasting: the backends that keep their connections; the connections to all others end after the drain.
        :param closing: the configured backends whose connections end now.
        :param keeps_connections: returns whether a backend that is not in `lasting` keeps its connections anyway.
        """
        now = current_time()
        before = self._deadlines
        self._deadlines = {}
        self._spared = set()
        for end in self.used_backends.keys() - used.keys():
            if end in closing:
                self._deadlines[end] = now
            elif end not in lasting:
                if keeps_connections(self.used_backends[end]):
                    self._spared.add(end)
                seconds = NAMED_SECONDS if end in self._spared else drain_seconds
                self._deadlines[end] = min(before.get(end, math.inf), now + seconds)
        self.used_backends.update(used)
        self._has_changed.set()

    def set_down(self, down: Set[End]) -> None:
        """Note which backends are down. When one goes down, the connections that it has not answered are deleted."""
        down = down & self.used_backends.keys()
        if down - self._down:
            self._may_have_unanswered = True
            self._has_changed.set()
        self._down = down

    def forget_refused(self) -> None:
        """Delete the untranslated UDP flows of clients that started to send while there was no backend.

        The kernel translates a flow at its first datagram only, and remembers it for as long as datagrams come.
        """
        self._may_have_refused = True
        self._has_changed.set()

    async def run(self) -> None:
        """End connections as planned, until cancelled."""
        while True:
            self._has_changed = Event()
            if self._may_have_refused:
                self._may_have_refused = False
                await self._end_refused()
            if self._may_have_unanswered:
                self._may_have_unanswered = False
                await self._settle()  # otherwise the clients could get the same backend again
                await self._closer.forget_unanswered(self._balanced, lambda end: end in self._down)
            now = current_time()
            over = [end for end, when in self._deadlines.items() if when <= now]
            if over:
                await self._end_connections_to(over)
                continue
            with move_on_after(min(self._deadlines.values(), default=math.inf) - now):
                await self._has_changed.wait()

    def set_drain(self, seconds: float) -> None:
        """Let a running `end_all` wait for `seconds` from now on."""
        self._drains_until = current_time() + seconds

    async def end_all(self, drain_seconds: float, *, is_cancelled: Callable[[], bool] = lambda: False) -> None:
        """End all connections, after they had `drain_seconds` to end by themselves.

        :param is_cancelled: returns whether the listener is active again, in which case its connections are kept.
        """
        self.set_drain(drain_seconds)
        connections = await self._connections() if self.used_backends else []
        while any(not it.is_over for it in connections) and current_time() < self._drains_until:
            await sleep(min(POLL_SECONDS, self._drains_until - current_time()))
            began = {it.tuple_ for it in connections}  # a new listener on this port may have other connections
            connections = [it for it in await self._connections() if it.tuple_ in began]
        if not is_cancelled():
            self.used_backends = {}
            self._deadlines = {}
            await self._closer.end(connections)

    async def _end_connections_to(self, over: Collection[End]) -> None:
        """End the connections to these backends. A spared backend that is still in use gets a new deadline instead."""
        spared = {end: self.used_backends[end] for end in over if end in self._spared}
        for end in over:
            del self._deadlines[end], self.used_backends[end]  # until it is used again
        await self._settle()  # otherwise the clients would get the same backend again
        connections = [it for it in await self._closer.connections(self._balanced) if it.backend in over]
        still_in_use = {it.backend for it in connections if not it.is_over} - self.used_backends.keys()
        for end in spared.keys() & still_in_use:
            self.used_backends[end] = spared[end]
            self._deadlines[end] = current_time() + NAMED_SECONDS
            self._spared.add(end)
        await self._closer.end([it for it in connections if it.backend not in spared])

    async def _end_refused(self) -> None:
        """Delete the flows to this listener that got no backend; see `forget_refused`."""
        await self._settle()
        refused = await self._closer.connections(self._balanced, is_translated=False)
        if self._balanced.address is None:  # flows to the same port of other machines are listed, too
            own = await to_thread.run_sync(lambda: {*filter(is_local, {it.listener[0] for it in refused})})
            refused = [it for it in refused if it.listener[0] in own]
        await self._closer.end(refused)

    async def _connections(self) -> list[Connection]:
        """Return this listener's connections. On a wildcard address, other programs may translate some too."""
        return [it for it in await self._closer.connections(self._balanced) if it.backend in self.used_backends]
