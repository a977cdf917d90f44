"""Prepares a listener on a node that does not hold its virtual IP, so that a failover only has to call listen().

A *listener* is a load balancer on one address and port; it is *bound* if that address is a virtual IP. For each tenure
the core calls `listen`, then `relay`, and finally `close`. The sockets stay open from one tenure to the next. *Workers*
are the child processes that relay the traffic.
"""

from __future__ import annotations

from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

from attrs import evolve

from kubevip import ListenerHealth, Standby
from kubevip.errors import ProxyError
from kubevip_dataplane._control.listening import (
    close_sockets,
    listen_now,
    reserve_port,
    show_place,
    stop_listening,
)
from kubevip_dataplane._control.serving import ServedListener
from kubevip_dataplane._control.setup import Setup

if TYPE_CHECKING:
    import socket
    from collections.abc import AsyncGenerator, Callable, Sequence

    from kubevip import Backend, Listener, Tenure
    from kubevip_dataplane._control.workers.pool import WorkerPool
    from kubevip_dataplane._messages import Message


class StandbyListener:
    """A bound listener whose sockets are open and only have to listen. A `kubevip.Standby`.

    Its `Setup` reads files, resolves names and checks backends all the time, so a failover waits for none of these.
    """

    def __init__(
        self,
        pool: WorkerPool,
        setup: Setup,
        sockets: Sequence[socket.socket],
        report: Callable[[ListenerHealth], None],
    ) -> None:
        self._pool = pool
        self._setup = setup
        self._report = report
        self._sockets = tuple(sockets)
        self._served: ServedListener | None = None  # the active listener of the current tenure
        self._leaving: list[ServedListener] = []  # those of earlier tenures, whose connections still drain
        self._drain_seconds = 0.0
        self._reported = ListenerHealth()

    def is_idle(self) -> bool:
        """Return whether no worker uses the sockets."""
        return self._served is None and not self._leaving

    def edit(self, listener: Listener) -> bool:
        """Apply the edited `listener`; see `kubevip.abc.SupportsEdits`."""
        return self._setup.edit(listener)

    def set_backends(self, backends: Sequence[Backend]) -> None:
        """Use `backends` for new connections."""
        self._setup.set_backends(backends)

    def set_drain(self, seconds: float) -> None:
        """Let open connections stay open for `seconds` once the listener is closed, or from now on if it is closing."""
        self._drain_seconds = seconds
        for served in (self._served, *self._leaving):
            if served is not None:
                served.set_drain(seconds)

    def listen(self, tenure: Tenure) -> None:
        """Listen at once; clients wait in the sockets' queue until `relay`.

        :raises ProxyError: when the kernel refuses, or the tenure is over.
        """
        listener = evolve(self._setup.listener, tenure=tenure)
        try:
            listen_now(listener, self._sockets)
        except OSError as error:
            stop_listening(self._sockets)
            endpoint = show_place(listener.address, listener.port)
            raise ProxyError(
                f"load balancer {listener.name!r} cannot listen on {endpoint}/tcp: {(error.strerror or '').lower()}"
            ) from error
        self._served = ServedListener(self._pool, self._setup, self._sockets, self._report, is_bound=True)
        self._served.set_drain(self._drain_seconds)

    def relay(self) -> None:
        """Pass the listener to the workers."""
        if self._served is not None:
            self._served.enter()

    async def close(self) -> None:
        """Stop listening, reset the connections or let them drain; see `ServedListener.leave`."""
        served = self._served
        self._served = None
        if served is None:
            return
        self._leaving.append(served)
        try:
            await served.leave()
        finally:
            self._leaving.remove(served)
            self._reported = ListenerHealth()
            self.report_failure()

    def stop_waiting(self) -> None:
        """Let `close` return while the workers still reset the connections; see `kubevip.abc.SupportsQuickClose`."""
        for served in (self._served, *self._leaving):
            if served is not None:
                served.stop_waiting()

    def report_failure(self) -> None:
        """On standby, report why this node could not serve well, such as crashing workers or an invalid file."""
        failure = self._pool.failure
        outage = self._setup.find_outage()
        # `shortfall` is the share of the routes whose backends have all failed their checks.
        health = ListenerHealth(
            problem=failure or outage,
            warning=self._setup.find_warning(),
            is_broken=bool(failure),
            is_unusable=bool(outage),
            shortfall=self._setup.watch.find_failed_route_share(),
        )
        if self._served is None and health != self._reported:
            self._reported = health
            self._report(health)


@asynccontextmanager
async def stand_by(
    pool: WorkerPool,
    listener: Listener,
    options: Message,
    report: Callable[[ListenerHealth], None],
    *,
    encode: Callable[[Listener], Message] | None = None,
) -> AsyncGenerator[Standby]:
    """Be ready to serve a bound `listener` in the workers of `pool`; see `kubevip.abc.SupportsStandby`.

    :param options: as for `serve`.
    :param encode: as for `serve`.
    :raises ProxyError: when a socket cannot be opened, or could not listen.
    """
    count = len(pool.workers)
    sockets = pool.predecessors.adopt_sockets(listener, count) or await reserve_port(listener, count)
    setup = Setup(pool, listener, options, encode)
    standby = StandbyListener(pool, setup, sockets, report)
    pool.on_failure[standby] = setup.on_unused_change = standby.report_failure
    try:
        setup.enter()
        standby.report_failure()
        what = f"load balancer {listener.name!r} on {show_place(listener.address, listener.port)}"
        with pool.reserved_ports.watching(sockets[0], standby.is_idle, what):
            yield standby
    finally:
        del pool.on_failure[standby]
        setup.leave()
        close_sockets(sockets)
        await standby.close()
