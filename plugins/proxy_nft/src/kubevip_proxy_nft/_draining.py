"""Tracks which backends of a listener may have open connections, and ends those connections after the drain time."""

from __future__ import annotations

import math
from ipaddress import ip_address
from typing import TYPE_CHECKING

from anyio import Event, current_time, move_on_after, sleep, to_thread

from kubevip import Backend
from kubevip_proxy_nft._kernel.settings import is_local

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping

    from kubevip_proxy_nft._kernel.closer import ConnectionCloser
    from kubevip_proxy_nft._rules.balanced import Balanced
    from kubevip_proxy_nft._rules.connections import Connection, End

#: How often a listener checks whether its draining connections are over.
POLL_SECONDS = 0.2
#: How often it checks whether a backend that DNS no longer returns still has connections.
NAMED_SECONDS = 60.0

#: A backend for the next version: its address, its port, and the name that led to it.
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
        self._ends_at: dict[End, float] = {}  # when the connections to some of them end
        self._spared: set[End] = set()  # backends whose connections are only checked at that time, not ended
        self._may_have_refused = False
        self._drains_until = -math.inf
        self._has_changed = Event()

    def describe(self) -> list[Described]:
        """Return `used_backends` for the next version."""
        return [(str(address), port, backend.host) for (address, port), backend in self.used_backends.items()]

    def plan(
        self,
        used: Mapping[End, Backend],
        known: Collection[End],
        closing: Collection[End],
        keeps_connections: Callable[[Backend], bool],
        drain_seconds: float,
    ) -> None:
        """Note which backends get new connections, and when the connections to the others end.

        :param known: the configured backends; the connections to all others end after the drain.
        :param closing: the configured backends whose connections end now.
        :param keeps_connections: returns whether a backend that is no longer in `known` keeps its connections anyway.
        """
        now = current_time()
        before = self._ends_at
        self._ends_at = {}
        self._spared = set()
        for end in self.used_backends.keys() - used.keys():
            if end in closing:
                self._ends_at[end] = now
            elif end not in known:
                if keeps_connections(self.used_backends[end]):
                    self._spared.add(end)
                seconds = NAMED_SECONDS if end in self._spared else drain_seconds
                self._ends_at[end] = min(before.get(end, math.inf), now + seconds)
        self.used_backends.update(used)
        self._has_changed.set()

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
            now = current_time()
            if over := [end for end, when in self._ends_at.items() if when <= now]:
                await self._end_those_to(over)
                continue
            with move_on_after(min(self._ends_at.values(), default=math.inf) - now):
                await self._has_changed.wait()

    def set_drain(self, seconds: float) -> None:
        """Let a running `end_all` wait for `seconds` from now on."""
        self._drains_until = current_time() + seconds

    async def end_all(self, drain_seconds: float, *, is_cancelled: Callable[[], bool] = lambda: False) -> None:
        """End all connections, after they had `drain_seconds` to end by themselves.

        :param is_cancelled: returns whether the listener is active again, in which case its connections are kept.
        """
        self.set_drain(drain_seconds)
        mine = await self._connections() if self.used_backends else []
        while any(not one.is_over for one in mine) and current_time() < self._drains_until:
            await sleep(min(POLL_SECONDS, self._drains_until - current_time()))
            began = {one.tuple_ for one in mine}  # a successor may have others
            mine = [one for one in await self._connections() if one.tuple_ in began]
        if not is_cancelled():
            self.used_backends = {}
            self._ends_at = {}
            await self._closer.end(mine)

    async def _end_those_to(self, over: Collection[End]) -> None:
        spared = {end: self.used_backends[end] for end in over if end in self._spared}
        for end in over:
            del self._ends_at[end], self.used_backends[end]  # until it is used again
        await self._settle()  # otherwise the clients would get the same backend again
        connections = [one for one in await self._closer.connections(self._balanced) if one.backend in over]
        for end in spared.keys() & {one.backend for one in connections if not one.is_over} - self.used_backends.keys():
            self.used_backends[end] = spared[end]
            self._ends_at[end] = current_time() + NAMED_SECONDS
            self._spared.add(end)
        await self._closer.end([one for one in connections if one.backend not in spared])

    async def _end_refused(self) -> None:
        await self._settle()
        refused = await self._closer.connections(self._balanced, is_translated=False)
        if self._balanced.address is None:  # flows to the same port of other machines are listed, too
            own = await to_thread.run_sync(lambda: {*filter(is_local, {one.listener[0] for one in refused})})
            refused = [one for one in refused if one.listener[0] in own]
        await self._closer.end(refused)

    async def _connections(self) -> list[Connection]:
        """Return this listener's connections. On a wildcard address, other programs may translate some too."""
        return [one for one in await self._closer.connections(self._balanced) if one.backend in self.used_backends]
