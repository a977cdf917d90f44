"""Lists and ends the kernel's NAT connections in a thread, so that the event loop is not blocked.

A *listener* is one balanced port, which a `Balanced` describes. A connection is *translated* if destination NAT gave it
a backend. A *tickle* is a TCP segment that makes an idle peer notice that its connection has ended.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Literal

from anyio import CancelScope, CapacityLimiter, Lock, to_thread
from attrs import define, evolve, field

from kubevip_proxy_nft._kernel.conntrack import Conntrack, explain
from kubevip_proxy_nft._rules.table import key_of

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from kubevip_proxy_nft._kernel.tickles import SendTickles
    from kubevip_proxy_nft._rules.balanced import Balanced
    from kubevip_proxy_nft._rules.connections import Connection, End

log = logging.getLogger("kubevip.nft")

#: The connections that a listing is about. Those that are unanswered are translated too.
_Kind = Literal["translated", "untranslated", "unanswered"]


@define
class _Listing:
    """One request to the kernel and its answer, by the keys of listeners."""

    requested: dict[bytes, Balanced] = field(factory=dict[bytes, "Balanced"])
    found: dict[bytes, list[Connection]] = field(factory=dict[bytes, "list[Connection]"])


class ConnectionCloser:
    """Lists and ends connections.

    A refusal by the kernel is logged once: the connections then end by themselves, only later.

    Each listing makes the kernel scan all tracked connections. So listeners that close at the same time, for example a
    thousand on one virtual IP, share one listing.
    """

    def __init__(self, send_tickles: SendTickles) -> None:
        self._send_tickles = send_tickles
        self._conntrack: Conntrack | None = None
        self._next: dict[_Kind, _Listing] = {}  # listings that have not begun
        self._lock = Lock()
        self._limiter = CapacityLimiter(1)
        self._problem = ""

    async def connections(self, balanced: Balanced, *, is_translated: bool = True) -> Sequence[Connection]:
        """Return the connections to a listener that were given a backend, or the connections that were given none."""
        return await self._list(balanced, "translated" if is_translated else "untranslated")

    async def forget_unanswered(self, balanced: Balanced, is_down: Callable[[End], bool]) -> None:
        """Delete the connections to backends that are down and never replied. The client's next SYN gets another."""
        unanswered = [it for it in await self._list(balanced, "unanswered") if is_down(it.backend)]
        await self.end([evolve(it, to_tickle=None) for it in unanswered])  # the client retransmits by itself

    async def _list(self, balanced: Balanced, kind: _Kind) -> Sequence[Connection]:
        key = key_of(balanced)
        is_translated = kind != "untranslated"
        listing = self._next.setdefault(kind, _Listing())
        listing.requested[key] = balanced

        def list_all(conntrack: Conntrack) -> None:
            if kind == "unanswered":
                listing.found = conntrack.unanswered_connections(listing.requested)
            elif len(listing.requested) == 1:
                listing.found = {key: conntrack.connections(balanced)}
            else:
                listing.found = conntrack.connections_of_many(listing.requested, is_translated=is_translated)

        with CancelScope(shield=True):  # bounded by the socket's timeout
            async with self._lock:
                if self._next.get(kind) is listing:
                    del self._next[kind]
                    await self._work(list_all)
        return [one for one in listing.found.get(key, ()) if one.is_translated == is_translated]

    async def end(self, connections: Sequence[Connection]) -> None:
        """End connections, and notify their clients and backends."""
        if connections:
            with CancelScope(shield=True):
                async with self._lock:
                    await self._work(lambda conntrack: conntrack.end(connections))
                waiting = [one.to_tickle for one in connections if one.to_tickle is not None]
                await self._send_tickles([client for client, _ in waiting], [backend for _, backend in waiting])

    def close(self) -> None:
        """Close the socket."""
        if self._conntrack is not None:
            self._conntrack.close()
        self._conntrack = None

    async def _work(self, do: Callable[[Conntrack], None]) -> None:
        def work() -> None:
            if self._conntrack is None:
                self._conntrack = Conntrack()
            do(self._conntrack)

        try:
            await to_thread.run_sync(work, limiter=self._limiter)
        except OSError as error:
            self.close()
            if (problem := explain(error)) != self._problem:
                self._problem = problem
                log.warning("connections are not ended: %s", problem)
