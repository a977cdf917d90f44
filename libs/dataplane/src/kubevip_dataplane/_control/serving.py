"""Manages one active listener in the control process: its sockets, commands to the workers, and their reports.

A *listener* is a load balancer on one address and port. It is *bound* if that address is a virtual IP. *Workers* are
the child processes that relay the traffic, and the *pool* supervises them. *Predecessors* are the workers of the
previous version, which finish their connections after an upgrade. A `Setup` has the listener's current options and
backends.

`serve` opens the sockets, and the pool sends one to each worker. From then on `ServedListener` sends changes to the
workers, and merges their reports into one report for the core. At the end the workers drain or reset their connections.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any

from anyio import CancelScope, Event, current_time
from attrs import field, frozen

from kubevip import Serving
from kubevip_dataplane._backends.differences import Sums, encode_update
from kubevip_dataplane._backends.health import HealthReporter, Traffic, add_encoded_requests, add_traffic
from kubevip_dataplane._control.listening import close_sockets, listen, open_sockets, show_place, stop_listening
from kubevip_dataplane._control.setup import Setup

if TYPE_CHECKING:
    import socket
    from collections.abc import AsyncGenerator, Callable

    from kubevip import Backend, Listener, ListenerHealth
    from kubevip_dataplane._control.workers.pool import WorkerPool
    from kubevip_dataplane._messages import Message

logger = logging.getLogger("kubevip.dataplane")

#: How long a worker may take to execute a command. After that it is killed, which also ends its connections.
COMMAND_SECONDS = 0.5

#: Extra time for each connection that a worker has to reset. One reset takes about 40 µs.
COMMAND_SECONDS_PER_CONNECTION = 0.0002

_UNUSED = Traffic()


@frozen(kw_only=True)
class _Report:
    """One worker's last report on a listener."""

    connections: int = 0
    waiting: int = 0
    down: Mapping[str, str]
    problem: str = ""
    accepted: int = 0
    connect_errors: int = 0
    traffic: Mapping[str, Sequence[int]] = field(factory=dict[str, Sequence[int]])
    requests: Mapping[str, Any] = field(factory=dict[str, Any])  # Any: as `Tally.wire` encodes them
    route_requests: Mapping[str, Any] = field(factory=dict[str, Any])
    has_ended: bool = False
    """Whether the worker has ended, which the pool has logged."""
    last_error: str = ""
    """Why a request failed, if no backend is down for it. It goes to the log, and not into the status."""


class ServedListener:
    """An active listener. A `kubevip.Serving` for the core, a `HostedListener` for the pool."""

    def __init__(
        self,
        pool: WorkerPool,
        setup: Setup,
        sockets: Sequence[socket.socket],
        report: Callable[[ListenerHealth], None],
        *,
        is_bound: bool,
    ) -> None:
        self.name = pool.new_name()
        self._pool = pool
        self._setup = setup
        self._sockets = tuple(sockets)
        self._is_bound = is_bound
        self._health = HealthReporter(setup.listener.name, report)
        self._drain_seconds = 0.0 if is_bound else None  # None: the listener's `drain`
        self._reports: dict[int, _Report] = {}  # by the index of the worker
        # These add up the counters of all workers.
        self._traffic = Sums(add_traffic)
        self._requests = Sums(add_encoded_requests)
        self._route_requests = Sums(add_encoded_requests)
        self._open_in: dict[int, dict[str, Message]] = {}  # by worker: the backends that it has
        self._lacks_files: set[int] = set()  # the workers that get the current options when they have the files
        self._is_leaving = False
        self._waits_for_resets = True
        self._log_level = logging.INFO
        self._logged_as = ""  # the name under which the problem log knows this listener
        self._all_closed = Event()
        self._timeout = CancelScope(shield=True)  # limits the wait for the workers in `leave`

    @property
    def _listener(self) -> Listener:
        return self._setup.listener

    # Calls from the core

    def edit(self, listener: Listener) -> bool:
        """Apply the edited `listener`; see `kubevip.abc.SupportsEdits`."""
        return self._setup.edit(listener)

    def set_backends(self, backends: Sequence[Backend]) -> None:
        """Use `backends` for new connections; connections to removed ones drain."""
        self._setup.set_backends(backends)

    def set_drain(self, seconds: float) -> None:
        """Let open connections stay open for `seconds` once the listener is left, or from now on if it is leaving."""
        self._drain_seconds = seconds
        if self._is_leaving:
            self._send_close()

    def stop_waiting(self) -> None:
        """Let `leave` return while the workers still reset the connections."""
        self._waits_for_resets = False
        self._timeout.cancel()

    # Calls from the pool

    def opening(self, index: int) -> tuple[Message, socket.socket] | None:
        """Return the message and socket that open this listener in worker `index`; None if not ready, or closing."""
        if self._is_leaving:
            return None
        self._open_in.pop(index, None)  # it may have been opened while the worker had no process
        if not self._setup.is_ready or not self._offer_files(index):
            return None
        self._open_in[index] = self._setup.wire_backends()
        backends = [*self._open_in[index].values()]
        message: Message = {"do": "open", "id": self.name, "backends": backends, "options": self._setup.options}
        return message, self._sockets[index]

    def handle_message(self, index: int, message: Message) -> None:
        """Handle a message from worker `index`."""
        match message["do"]:
            case "closed":
                self._closed_in(index)
            case "health":
                if index not in self._reports:
                    self._pool.predecessors.stop_accepting(self._listener, index)
                last_error = str(message.get("lastError", ""))
                if last_error and all(it.last_error != last_error for it in self._reports.values()):
                    logger.warning("listener %s: %s", self._listener.name, last_error)
                self._reports[index] = _Report(
                    connections=int(message["connections"]),
                    waiting=int(message["waiting"]),
                    down=message["down"],
                    problem=str(message["problem"]),
                    accepted=int(message["accepted"]),
                    connect_errors=int(message["connectErrors"]),
                    traffic=message.get("traffic", {}),
                    requests=message.get("requests", {}),
                    route_requests=message.get("routes", {}),
                    last_error=last_error,
                )
                self._report()
            case other:
                logger.debug("unknown message %r from worker index=%d", other, index)

    def lost(self, index: int, reason: str) -> None:
        """Note that worker `index` ended."""
        self._reports[index] = _Report(
            down={}, problem=f"its worker ended ({reason}) and is replaced: new clients wait", has_ended=True
        )
        self._closed_in(index)
        self._report()

    def describe(self) -> Message | None:
        """Return the state that the next version of kubevip needs to adopt this listener."""
        address = self._listener.address
        return {
            "id": self.name,
            "address": None if address is None else str(address),
            "port": self._listener.port,
            "drain": self._seconds_to_drain if self._is_leaving else self._listener.upgrade_drain_seconds,
            "sockets": [] if self._is_leaving else [opened.fileno() for opened in self._sockets],
            "workers": sorted(self._open_in),
        }

    # Calls from the setup

    def send_options(self) -> None:
        """Give the workers the new options, together with the backends."""
        for index in range(len(self._pool.workers)):
            self._send_options_to(index)
        self.send_backends()

    def _send_options_to(self, index: int) -> None:
        if index not in self._open_in:  # the listener has waited for its files, or has no worker at the moment
            opening = self.opening(index)
            if opening is not None:
                self._pool.workers[index].send(opening[0], opening[1:])
        elif self._offer_files(index):
            self._open_in[index] = self._setup.wire_backends()
            backends = [*self._open_in[index].values()]
            self._send(index, {"do": "edit", "options": self._setup.options, "backends": backends})

    def _offer_files(self, index: int) -> bool:
        """Return whether a worker has the files of the options. Only this listener waits for them."""
        if self._pool.workers[index].offer_files(self._setup.options["pem"]):
            self._lacks_files.discard(index)
            return True
        self._lacks_files.add(index)
        return False

    def _resume_with_files(self, index: int) -> None:
        if index in self._lacks_files:
            self._send_options_to(index)

    def send_backends(self) -> None:
        """Give the workers the backends that have changed, or whose states have."""
        backends = self._setup.wire_backends()
        for index, before in self._open_in.items():
            if index in self._lacks_files:  # the backends belong to options that it has yet to get
                continue
            self._open_in[index] = backends
            update = encode_update(before, backends)
            if update is not None:
                self._send(index, {"do": "update", **update})
        if not self._setup.watch.has_unchecked():  # until then, the old workers have better health information
            full_list = {"drain": self._listener.drain_seconds, "backends": [*backends.values()]}
            self._pool.predecessors.send_backends(self._listener, full_list)
        self._report()

    def _send(self, index: int, command: Message) -> None:
        self._pool.workers[index].send({**command, "id": self.name, "drain": self._listener.drain_seconds})

    # Health

    def _report(self) -> None:
        """Report the listener's health to the core, if it has changed."""
        if self._is_leaving:
            return
        setup = self._setup
        reports = self._reports.values()
        backends = setup.watch.backends()

        down: dict[str, str] = {}  # failed connections in the workers, then failed health checks
        for report in reports:
            down.update(report.down)
        for key in down.keys() & setup.watch.exempt_backends():
            del down[key]
        down.update(setup.watch.down())

        counts_requests = "latencyBounds" in setup.options
        outage = setup.find_outage()
        problems = (report.problem for report in reports if report.problem)
        inherited = self._pool.predecessors.reports(self._listener)
        self._health.name = self._listener.name
        self._health.needs_backends = bool(setup.options.get("needsBackends", True))
        # `tell` reports to the core. `shortfall` is the share of the routes whose backends have all failed.
        health = self._health.tell(
            backends,
            down,
            connections=sum(report.connections for report in reports) + sum(it.connections for it in inherited),
            waiting=sum(report.waiting for report in reports),
            problem=self._pool.failure or next(problems, setup.watch.find_problem() or outage),
            warning=setup.find_warning(),
            is_broken=bool(self._pool.failure),
            is_unusable=bool(outage),
            shortfall=setup.watch.find_failed_route_share(),
            requests=self._requests.add_up([it.requests for it in reports]) if counts_requests else None,
            routes=setup.watch.backends_of_routes(),
            route_requests=self._route_requests.add_up([it.route_requests for it in reports]),
            accepted=sum(report.accepted for report in reports),
            connect_errors=sum(report.connect_errors for report in reports),
            traffic=self._traffic.add_up([it.traffic for it in reports] + [it.traffic for it in inherited]),
            default_traffic=_UNUSED,
            without_check=setup.watch.without_check(),
        )

        if health is not None and not any(report.has_ended for report in reports):
            title = f"{self._listener.name} on {self._endpoint_text}"
            if self._logged_as != title:
                self._pool.problem_log.forget(self._logged_as)
                self._logged_as = title
            self._pool.problem_log.follow(title, health.problem)

    # Opening and closing

    def enter(self) -> None:
        """Pass the listener to the workers."""
        if self._is_bound and self._pool.has_many_listeners:
            self._log_level = logging.DEBUG
        self._setup.set_user(self)
        self._pool.admit(self)
        self._pool.on_failure[self] = self._report
        self._pool.on_files_sent[self] = self._resume_with_files
        self._pool.predecessors.follow(self._listener, self._report)
        self._report()
        logger.log(
            self._log_level,
            "listening listener=%r on=%s backends=%d",
            self._listener.name,
            self._endpoint_text,
            len(self._listener.backends),
        )

    async def leave(self) -> None:
        """Stop listening, end the connections or let them drain; returns when nothing is relayed any more.

        The method completes even when cancelled. It waits at most for the drain time, which `set_drain` can shorten,
        plus the command timeout. A worker that has not finished by then is killed. `stop_waiting` ends the wait early.
        """
        stop_listening(self._sockets)
        self._is_leaving = True
        self._pool.on_files_sent.pop(self, None)
        if self._setup.user is self:
            self._setup.set_user(None)
        try:
            self._send_close()
            if self._open_in:
                with self._timeout:
                    await self._all_closed.wait()
            if self._waits_for_resets:
                with CancelScope(shield=True):
                    for index in tuple(self._open_in):
                        self._pool.workers[index].kill()
                    if self._open_in:
                        await self._all_closed.wait()
                    await self._pool.predecessors.wait_until_closed(self._listener, self._command_timeout_seconds)
        finally:
            self._pool.on_failure.pop(self, None)
            self._pool.problem_log.forget(self._logged_as)
            self._pool.forget(self)
            logger.log(self._log_level, "closed listener=%r on=%s", self._listener.name, self._endpoint_text)

    @property
    def _seconds_to_drain(self) -> float:
        return self._listener.drain_seconds if self._drain_seconds is None else self._drain_seconds

    @property
    def _command_timeout_seconds(self) -> float:
        own = sum(it.connections for it in self._reports.values())
        inherited = sum(it.connections for it in self._pool.predecessors.reports(self._listener))
        return COMMAND_SECONDS + COMMAND_SECONDS_PER_CONNECTION * (own + inherited)

    @property
    def _endpoint_text(self) -> str:
        return show_place(self._listener.address, self._listener.port)

    def _send_close(self) -> None:
        """Tell all workers, old and new, to close the listener, and set the deadline for their answers."""
        self._timeout.deadline = current_time() + self._seconds_to_drain + self._command_timeout_seconds
        self._pool.predecessors.close(self._listener, self._seconds_to_drain)
        for index in tuple(self._open_in):
            worker = self._pool.workers[index]
            if worker.pid is None:
                self._closed_in(index)  # there is no process, hence no connection
            worker.send({"do": "close", "id": self.name, "drain": self._seconds_to_drain})

    def _closed_in(self, index: int) -> None:
        """Record that worker `index` no longer has this listener."""
        self._open_in.pop(index, None)
        if self._is_leaving and not self._open_in:
            self._all_closed.set()


@asynccontextmanager
async def serve(
    pool: WorkerPool,
    listener: Listener,
    options: Message,
    report: Callable[[ListenerHealth], None],
    *,
    encode: Callable[[Listener], Message] | None = None,
) -> AsyncGenerator[Serving]:
    """Serve `listener` in the workers of `pool`; see `kubevip.abc.Proxy.serve`.

    The block is entered as soon as the sockets listen. It does not wait for a worker, because clients wait in the
    listen queue until a worker accepts them.

    :param options: the options for the relay in the worker; JSON-compatible. Their `pemFiles`, if any, lists files of
        TLS as `kubevip_dataplane.pem.PemFiles`; the relay finds their content in `pem`, and needs `encode` for that.
    :param encode: returns the options for an edited listener. With it the relay's listeners need the method `edit`.
    :raises ProxyError: when a socket cannot be opened.
    """
    count = len(pool.workers)
    sockets = pool.predecessors.adopt_sockets(listener, count) or await open_sockets(listener, count)
    try:
        await listen(listener, sockets)
        setup = Setup(pool, listener, options, encode)
        served = ServedListener(pool, setup, sockets, report, is_bound=listener.is_bound)
        try:
            setup.enter()
            served.enter()
            yield served
        finally:
            setup.leave()
            close_sockets(sockets)  # the port is free for a successor while connections drain
            await served.leave()
    finally:
        close_sockets(sockets)
