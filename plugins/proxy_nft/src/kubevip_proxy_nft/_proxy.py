"""The proxy "nft": makes the kernel balance TCP and UDP ports with nf_tables, and relays no traffic itself.

kubevip's core calls `serve` for a listener (one balanced port) that is to work now, and `stand_by` for a listener that
is to be ready for a failover. Each listener becomes a `TranslatingListener` (NAT) or a `DirectListener` (direct server
return). `run` does the work that all listeners share, such as reading the kernel's counters.
"""

from __future__ import annotations

import logging
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING, Any

from anyio import CapacityLimiter, create_task_group, sleep, to_thread
from attrs import evolve

from kubevip import in_turns
from kubevip_dataplane.pool import close_sockets, reserve_port
from kubevip_proxy_nft._direct.listener import DirectListener
from kubevip_proxy_nft._kernel.counters import read_counts
from kubevip_proxy_nft._kernel.settings import Settings
from kubevip_proxy_nft._own_backends import LocalSockets
from kubevip_proxy_nft._ports import reserve_datagrams
from kubevip_proxy_nft._rules.table import key_of
from kubevip_proxy_nft._serving import KernelListener, bare_listener, options_of
from kubevip_proxy_nft._translating import TranslatingListener

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable, Mapping
    from contextlib import AbstractAsyncContextManager

    from kubevip import Handover, Listener, ListenerHealth, Machine, Serving, Standby
    from kubevip_dataplane.pool import WorkerPool
    from kubevip_proxy_nft._direct.listener import DirectReturn
    from kubevip_proxy_nft._kernel.closer import ConnectionCloser
    from kubevip_proxy_nft._kernel.kept_table import KeptTable
    from kubevip_proxy_nft._kernel.table import Table

log = logging.getLogger("kubevip.nft")

#: How often the kernel's counters are read. The pause is at least COUNT_PAUSE times as long as the last read took, so
#: counting never uses more than 1% of a CPU.
COUNT_SECONDS = 5.0
COUNT_PAUSE = 100


class NftProxy:
    """A `kubevip.abc.Proxy` for TCP and UDP.

    :param table: the table for NAT.
    :param closer: ends connections.
    :param direct: the tables and tasks for direct server return.
    :param pool: checks the backends.
    :param machine: reads the interfaces of this machine.
    :param before: the state that the previous version of kubevip handed over in an upgrade.
    """

    handover_format = 2
    """The format of the handover. Versions that read only format 1 cannot adopt this table."""

    def __init__(
        self,
        table: Table,
        closer: ConnectionCloser,
        direct: DirectReturn,
        pool: WorkerPool,
        machine: Callable[[], Machine],
        before: Mapping[str, Any],
    ) -> None:
        self._before = dict(before.get("backends", {}))  # by listener key: the backends in use before an upgrade
        self._table = table
        self._closer = closer
        self._pool = pool
        self._direct = direct
        self._tables = (table, *direct.tables.values())
        self._settings = Settings(machine, self._notify_all)
        self._sockets = LocalSockets()
        self._served: dict[KernelListener, None] = {}

    async def run(self) -> None:
        """Run the tasks that all listeners share, until cancelled."""
        async with create_task_group() as tg:
            tg.start_soon(self._settings.run)
            tg.start_soon(self._sockets.run)
            tg.start_soon(self._poll_counters)
            tg.start_soon(self._follow_repairs)
            tg.start_soon(self._direct.flows.run)
            tg.start_soon(self._direct.probes.run)
            for table in self._tables:
                tg.start_soon(self._watch_problem, table)

    async def _watch_problem(self, table: KeptTable) -> None:
        """Make all listeners report their health whenever a table fails or recovers."""
        problem = ""
        while True:
            problem = await table.problem.wait_for_change(problem)
            self._notify_all()

    def _list_translating(self) -> list[TranslatingListener]:
        return [it for it in self._served if isinstance(it, TranslatingListener)]

    async def _follow_repairs(self) -> None:
        """After the table was written again, give backends to the UDP clients that arrived without rules."""
        repairs = 0
        while True:
            repairs = await self._table.repairs.wait_for_change(repairs)
            for served in self._list_translating():
                served.retry_refused_udp()

    async def _poll_counters(self) -> None:
        """Read the counters of the NAT listeners periodically. Only the first failure in a row is logged at INFO."""
        limiter = CapacityLimiter(1)
        has_failed = False
        while True:
            took = 0.0
            listeners = frozenset(served.key for served in self._list_translating())
            if listeners:
                try:
                    read = partial(read_counts, self._table.name, listeners)
                    counts, took = await to_thread.run_sync(read, limiter=limiter)
                    async for served in in_turns(self._list_translating()):
                        served.count(counts.get(served.key, {}))
                    has_failed = False
                except OSError as error:  # while the table is made again
                    log.log(logging.DEBUG if has_failed else logging.INFO, "connections are not counted: %s", error)
                    has_failed = True
            await sleep(max(COUNT_SECONDS, took * COUNT_PAUSE))

    def _notify_all(self) -> None:
        for served in self._served:
            served.report_health()

    @asynccontextmanager
    async def serve(self, listener: Listener, report: Callable[[ListenerHealth], None]) -> AsyncGenerator[Serving]:
        """Balance in the kernel while the body runs; see `kubevip.abc.Proxy`."""
        async with AsyncExitStack() as stack:
            # On an address the kernel needs no socket, so servers of this node keep their ports.
            if listener.address is None and listener.protocol == "udp":
                reserve_datagrams(listener)
            elif listener.address is None:  # bound but not listening, so clients without a backend are refused
                stack.callback(close_sockets, await reserve_port(listener))
            async with self._open_listener(listener, report, listens=True) as served:
                served.relay()
                yield served

    def stand_by(
        self, listener: Listener, report: Callable[[ListenerHealth], None]
    ) -> AbstractAsyncContextManager[Standby]:
        """Check the backends, and keep the rules ready, while the body runs; see `kubevip.abc.SupportsStandby`."""
        return self._open_listener(listener, report, listens=False)

    @asynccontextmanager
    async def _open_listener(
        self, listener: Listener, report: Callable[[ListenerHealth], None], *, listens: bool
    ) -> AsyncGenerator[KernelListener]:
        """Keep a listener's checks and rules while the body runs. With `listens`, also activate the rules at once."""
        before = self._before.pop(key_of(bare_listener(listener)).hex(), ())
        served: KernelListener
        if options_of(listener).direct:
            served = DirectListener(self._direct, self._pool, listener, report, before)
        else:
            is_bound = listener.is_bound or not listens
            served = TranslatingListener(
                self._table,
                self._closer,
                self._pool,
                listener,
                self._settings,
                self._sockets,
                report,
                before,
                is_bound=is_bound,
            )
        self._served[served] = None
        try:
            served.enter()
            if listens:
                served.listen(listener.tenure)
            await served.settle()
            async with create_task_group() as tg:
                if isinstance(served, TranslatingListener):
                    served.tasks = tg
                    tg.start_soon(served.drainer.run)
                try:
                    yield served
                finally:
                    tg.cancel_scope.cancel()
        finally:
            del self._served[served]
            await served.leave()

    @asynccontextmanager
    async def hand_over(self, seconds: float) -> AsyncGenerator[Callable[[], Handover]]:
        """Keep the table balancing during an upgrade; see `kubevip.abc.SupportsHandover`."""

        def describe() -> Handover:
            table = self._table.describe()
            of_pool = self._pool.hand_over()
            backends = {served.key.hex(): served.describe() for served in self._served}
            direct = {f"table{it.version}": it.describe() for it in self._direct.tables.values() if it.listeners}
            return evolve(of_pool, state={**of_pool.state, "table": table, "backends": backends, **direct})

        yield describe

    def status(self) -> Mapping[str, object]:
        """Return the proxy's fields for `kubevip status`."""
        problem = next(filter(None, (table.problem.value for table in self._tables)), "")
        return {**self._pool.status(), "listeners": sum(it.listeners for it in self._tables), "problem": problem}
