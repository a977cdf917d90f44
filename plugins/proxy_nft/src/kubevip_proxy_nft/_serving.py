"""One listener in the kernel: its backends, the connections that have to end, and its health."""

from __future__ import annotations

import logging
import math
from ipaddress import ip_address
from typing import TYPE_CHECKING

from anyio import CancelScope, Event, current_time, move_on_after, to_thread
from attrs import evolve

from kubevip import BackendCheck, Duration
from kubevip.errors import ProxyError
from kubevip_dataplane.pool import BackendWatch, HealthTeller, Traffic, show_place
from kubevip_proxy_nft import _conditions
from kubevip_proxy_nft._kernel.settings import is_local
from kubevip_proxy_nft._rules.balanced import TRANSPORTS, Balanced, Target
from kubevip_proxy_nft._rules.table import elements_of, end_of, key_of
from kubevip_proxy_nft._selection import read_address, select, without_other_versions
from kubevip_proxy_nft._tally import Tally
from kubevip_proxy_nft._turns import ORDERS

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from kubevip import Backend, Listener, ListenerHealth
    from kubevip_dataplane.pool import WorkerPool
    from kubevip_proxy_nft._config import NftOptions
    from kubevip_proxy_nft._kernel.closer import ConnectionCloser
    from kubevip_proxy_nft._kernel.counters import Counted
    from kubevip_proxy_nft._kernel.settings import Settings
    from kubevip_proxy_nft._kernel.table import Table
    from kubevip_proxy_nft._rules.connections import Connection, End

log = logging.getLogger("kubevip.nft")

#: How often a listener checks whether its draining connections are over.
POLL_SECONDS = 0.2
#: How long a listener that is left waits for the kernel: a transaction takes milliseconds.
SETTLE_SECONDS = 5.0
#: For backends of TCP without a `healthCheck`. The kernel tries no second backend, so one failure takes a backend out.
#: The timeout leaves room for a lost SYN, which is sent again after a second (RFC 6298 2.1).
DEFAULT_CHECK = BackendCheck(type="tcp", timeout=Duration(1.8), fall=1)


class KernelListener:
    """A listener that the kernel balances. A `kubevip.Serving`."""

    def __init__(
        self,
        table: Table,
        closer: ConnectionCloser,
        pool: WorkerPool,
        listener: Listener,
        options: NftOptions,
        settings: Settings,
        report: Callable[[ListenerHealth], None],
    ) -> None:
        self._table, self._closer, self._listener, self._settings = table, closer, listener, settings
        self._health = HealthTeller(listener.name, report)
        check = listener.health_check
        if check is None and listener.protocol == "tcp":
            check = DEFAULT_CHECK
        self._watch = BackendWatch(pool, listener.backends, check, self._update)
        address = None if listener.address is None else ip_address(str(listener.address).partition("%")[0])
        self._balanced = Balanced(
            transport=TRANSPORTS[listener.protocol],
            address=address,
            port=listener.port,
            is_masqueraded=options.masquerade,
            draws="source" if options.client_affinity else "turns" if options.balance == "roundRobin" else "random",
            sources=options.source_ranges,
        )
        self.key = key_of(self._balanced)
        """The listener's key in the table."""
        self._tally = Tally()
        self._place = (self._balanced.transport, address, listener.port)
        self._drain_seconds = 0.0 if listener.is_bound else listener.drain_seconds
        self._is_leaving = False
        self._left_at: float | None = None
        self._had: set[End] = set()  # backends that were given connections
        self._ends_at: dict[End, float] = {}  # when connections to some of them end
        self._may_have_refused = False  # clients of UDP, while there was no backend for them
        self._backends: Sequence[Backend] = ()
        self._down: dict[str, str] = {}
        self._closes_when_down = listener.protocol == "udp" or (check is not None and check.close_connections)
        self._has_changed = Event()

    # Calls from the core

    def set_backends(self, backends: Sequence[Backend]) -> None:
        """Use `backends` for new connections; connections to removed ones drain."""
        self._watch.set_backends(backends)
        self._update()

    def set_drain(self, seconds: float) -> None:
        """Let open connections go on for `seconds` once the listener is left, or from now on if it is leaving."""
        self._drain_seconds = seconds
        if self._left_at is not None:
            self._left_at = current_time()
            self._has_changed.set()

    def note_gap(self) -> None:
        """Give backends to the clients of UDP that began to send while the kernel lacked the table."""
        if self._listener.protocol == "udp":
            self._may_have_refused = True
            self._has_changed.set()

    # Coming and going

    async def enter(self) -> None:
        """Put the listener into the kernel; return when it balances.

        :raises ProxyError: when the kernel refuses.
        """
        self._watch.enter()
        self._update()
        await self._table.settle()
        if self._table.problem.value:
            raise ProxyError(f"load balancer {self._listener.name!r}: {self._table.problem.value}")
        log.info("balancing listener=%r on=%s backends=%d", self._listener.name, self._on, len(self._listener.backends))

    async def run(self) -> None:
        """End the connections to backends that are gone when it is time."""
        while True:
            self._has_changed = Event()
            if self._may_have_refused:
                self._may_have_refused = False
                await self._forget_refused()
            now = current_time()
            over = [end for end, when in self._ends_at.items() if when <= now]
            if over:
                for end in over:
                    del self._ends_at[end]
                    self._had.discard(end)  # until it is used again
                await self._table.settle()  # or they would get the same backend again
                connections = await self._closer.connections(self._balanced)
                await self._closer.end([one for one in connections if one.backend in over])
                continue
            with move_on_after(min(self._ends_at.values(), default=math.inf) - now):
                await self._has_changed.wait()

    async def _forget_refused(self) -> None:
        """Let clients of UDP get a backend that began to send while there was none.

        The kernel translates a flow at its first datagram only, and remembers it for as long as datagrams come.
        """
        await self._table.settle()
        refused = await self._closer.connections(self._balanced, is_translated=False)
        if self._balanced.address is None:  # flows to the same port of other machines are listed, too
            own = await to_thread.run_sync(lambda: {*filter(is_local, {one.listener[0] for one in refused})})
            refused = [one for one in refused if one.listener[0] in own]
        await self._closer.end(refused)

    async def leave(self) -> None:
        """Balance no more, and end the connections or let them drain; returns when it is done, also when cancelled."""
        with CancelScope(shield=True):  # bounded by the drain
            self._is_leaving = True
            self._watch.leave()
            self._table.remove(self._place, self)
            with move_on_after(SETTLE_SECONDS):
                await self._table.settle()
            self._left_at = current_time()
            mine = await self._connections() if self._had else []
            while any(not one.is_over for one in mine) and current_time() < self._left_at + self._drain_seconds:
                self._has_changed = Event()
                with move_on_after(POLL_SECONDS):
                    await self._has_changed.wait()
                began = {one.tuple_ for one in mine}  # a successor may have others
                mine = [one for one in await self._connections() if one.tuple_ in began]
            await self._closer.end(mine)
            log.info("closed listener=%r on=%s", self._listener.name, self._on)

    async def _connections(self) -> list[Connection]:
        """Return the connections that this listener led: on every address, others lead some, too."""
        return [one for one in await self._closer.connections(self._balanced) if one.backend in self._had]

    # Updates of the kernel

    def _update(self) -> None:
        """Give the kernel the backends for new connections, and report the health to the core."""
        if self._is_leaving:
            return
        watch, versions = self._watch, self._balanced.versions
        self._backends = without_other_versions(watch.backends, versions)
        targets, self._down = select(self._backends, watch.down(), watch.address, versions)
        self._note_ends({(target.address, target.port) for target in targets})
        if self._listener.protocol == "udp" and _versions(targets) - _versions(self._balanced.targets):
            self._may_have_refused = True
        former = frozenset(Target(address=address, port=port) for address, port in self._had)
        self._balanced = evolve(self._balanced, targets=targets, former=former)
        self._table.put(self._place, self, elements_of(self._balanced, ORDERS[self._balanced.draws]))
        self._has_changed.set()
        self.report_health()

    def _note_ends(self, used: set[End]) -> None:
        """Note when the connections to backends end that were removed, or that are down.

        In UDP they always end with their backend: a client that always sends from one port would keep the backend for
        ever.
        """
        now = current_time()
        known: dict[End, Backend] = {}
        for backend in self._backends:
            if (host := self._watch.address(backend)) is not None:
                known[read_address(host), backend.port] = backend
        for end in self._had - used:
            if end not in known:
                self._ends_at.setdefault(end, now + self._listener.drain_seconds)
            elif self._closes_when_down and str(known[end]) in self._down:
                self._ends_at[end] = now
            else:
                self._ends_at.pop(end, None)
        for end in used:
            self._ends_at.pop(end, None)
        self._had |= used

    def count(self, counts: Mapping[bytes, Counted]) -> None:
        """Record the kernel's counters, by the keys of backends."""
        if self._tally.add(counts):
            self.report_health()

    def report_health(self) -> None:
        """Report the listener's health to the core, if it has changed."""
        if self._is_leaving:
            return
        problem = self._table.problem.value or self._settings.problem(self._balanced) or self._watch.problem
        problem = problem or self._find_blockage()
        tally, traffic = self._tally, dict[str, Traffic]()
        for backend in self._backends:
            if (host := self._watch.address(backend)) is not None:
                traffic[str(backend)] = tally.of(
                    end_of(read_address(host), backend.port), has_bytes=not self._table.has_flowtable
                )
        self._health.tell(
            self._backends,
            self._down,
            connections=tally.connections,
            accepted=tally.accepted,
            problem=problem,
            traffic=traffic,
        )

    def _find_blockage(self) -> str:
        """Describe the problem if new connections do not leave this machine, unless its own servers get them."""
        for target in self._balanced.targets if self._tally.stuck else ():
            if end_of(target.address, target.port) in self._tally.stuck and not is_local(target.address):
                return _conditions.show(_conditions.blocked(target.address.version))
        return ""

    @property
    def _on(self) -> str:
        return f"{show_place(self._listener.address, self._listener.port)}/{self._listener.protocol}"


def _versions(targets: Sequence[Target]) -> set[int]:
    return {target.address.version for target in targets}
