"""One listener whose connections the kernel translates. An order gives the rules of a standby their effect."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from anyio import CancelScope, Event, move_on_after
from attrs import evolve

from kubevip.errors import ProxyError
from kubevip_proxy_nft import _conditions
from kubevip_proxy_nft._endings import Endings
from kubevip_proxy_nft._kernel.settings import is_local
from kubevip_proxy_nft._ports import refuse_own_server
from kubevip_proxy_nft._rules.balanced import Target
from kubevip_proxy_nft._rules.table import elements_of, end_of
from kubevip_proxy_nft._serving import SETTLE_SECONDS, KernelListener, place_of
from kubevip_proxy_nft._turns import ORDERS

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from anyio.abc import TaskGroup

    from kubevip import Listener, ListenerHealth
    from kubevip_dataplane.pool import Traffic, WorkerPool
    from kubevip_proxy_nft._endings import Described
    from kubevip_proxy_nft._kernel.closer import ConnectionCloser
    from kubevip_proxy_nft._kernel.settings import Settings
    from kubevip_proxy_nft._kernel.table import Table
    from kubevip_proxy_nft._rules.connections import End
    from kubevip_proxy_nft._rules.table import Elements

log = logging.getLogger("kubevip.nft")


class TranslatingListener(KernelListener):
    """A listener whose backends answer through this node.

    :param before: the backends that the previous version gave connections.
    """

    is_direct = False

    def __init__(
        self,
        table: Table,
        closer: ConnectionCloser,
        pool: WorkerPool,
        listener: Listener,
        settings: Settings,
        report: Callable[[ListenerHealth], None],
        before: Sequence[Described],
        *,
        is_bound: bool,
    ) -> None:
        super().__init__(table, pool, listener, report, is_bound=is_bound)
        self._translations, self._settings, self._versions = table, settings, set[int]()
        self.endings = Endings(closer, place_of(listener), table.settle, before)
        self.tasks: TaskGroup | None = None
        """The proxy's task group for this listener, until the listener is left."""
        self._closed = Event()  # of the last tenure: `close` need not wait any longer
        refuse_own_server(listener)

    def set_drain(self, seconds: float) -> None:
        """See `KernelListener.set_drain`."""
        self._drain_seconds = seconds
        self.endings.set_drain(seconds)

    def relay(self) -> None:
        """Note that the address is there."""
        self._plan_endings(self._balanced.targets)
        self.note_gap()
        super().relay()

    async def close(self) -> None:
        """Balance no more, and end the connections or let them drain; returns when it is done, also when cancelled."""
        if not self._is_listening:
            return
        self._is_listening = False
        if self._balanced.address is not None:
            self._translations.stop_serving(self._balanced.address, self)
        with CancelScope(shield=True):  # bounded by the drain
            if self._is_leaving or self.tasks is None:
                with move_on_after(SETTLE_SECONDS):
                    await self._table.settle()
                await self.endings.end_all(self._drain_seconds)
            else:
                self.tasks.start_soon(self._end_connections, self._closed)
                await self._closed.wait()
        log.info("closed listener=%r on=%s", self._listener.name, self._on)

    def stop_waiting(self) -> None:
        """Let `close` return at once; see `kubevip.abc.SupportsQuickClose`. Connections that are still open go on."""
        self._closed.set()

    async def _end_connections(self, closed: Event) -> None:
        with CancelScope(shield=True):  # bounded by the drain
            await self.endings.end_all(self._drain_seconds, is_called_off=closed.is_set)
        closed.set()

    async def leave(self) -> None:
        """End the checks, remove the rules, and close."""
        self._is_leaving = True
        self._watch.leave()
        self._table.remove(self.key, self)
        await self.close()

    def describe(self) -> list[Described]:
        """See `KernelListener.describe`."""
        return self.endings.describe()

    def note_gap(self) -> None:
        """Give backends to the clients of UDP that began to send while the kernel had none for them."""
        if self._listener.protocol == "udp" and self._is_listening:
            self.endings.forget_refused()

    def _begin(self) -> None:
        refuse_own_server(self._listener)
        self._closed = Event()
        if self._balanced.address is not None:
            try:
                self._translations.serve(self._balanced.address, self)
            except OSError as error:
                self._translations.stop_serving(self._balanced.address, self)
                raise ProxyError(f"load balancer {self._listener.name!r}: no packet leaves by lo: {error}") from error

    def _apply(self, targets: Sequence[Target]) -> None:
        before, self._versions = self._versions, {target.address.version for target in targets}
        if self._versions - before:
            self.note_gap()
        self._plan_endings(targets)
        balanced, had = self._balanced, tuple(self.endings.had)

        def make_elements() -> dict[str, Elements]:
            former = frozenset(Target(address=address, port=port) for address, port in had)
            return elements_of(evolve(balanced, former=former), ORDERS[balanced.draws])

        self._table.put(self.key, self, make_elements)

    def _plan_endings(self, targets: Sequence[Target]) -> None:
        known, is_udp = self._known, self._listener.protocol == "udp"
        backends = self.endings.had | known if self._is_listening else {}  # on standby others may lead connections
        ends = ((it.address, it.port) for it in targets if backends)
        self.endings.plan(
            {end: backend for end in ends if (backend := backends.get(end)) is not None},
            known,
            {end for end, it in known.items() if str(it) in self._down} if self._closes_when_down else (),
            lambda backend: not is_udp and self._watch.is_still_named(backend),
            self._listener.drain_seconds,
        )

    def _find_problem(self) -> tuple[str, bool]:
        problem = self._table.problem.value or self._settings.problem(self._balanced) or self._watch.problem
        problem = problem or self._find_blockage()
        return problem, bool(problem) and bool(self._settings.find_lack_of_forwarding(self._balanced))

    def _find_blockage(self) -> str:
        """Describe the problem if new connections do not leave this machine, unless its own servers get them."""
        for target in self._balanced.targets if self._tally.stuck else ():
            if end_of(target.address, target.port) in self._tally.stuck and not is_local(target.address):
                return _conditions.show(_conditions.blocked(target.address.version))
        return ""

    def _traffic_of(self, end: End) -> Traffic:
        return self._tally.of(end_of(*end), has_bytes=not self._translations.has_flowtable)
