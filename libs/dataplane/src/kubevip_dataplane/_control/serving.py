"""One listener in the control process: its sockets, the orders to its workers, and their reports."""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

from anyio import CancelScope, Event, current_time
from attrs import field, frozen

from kubevip import RequestCounts, Serving
from kubevip_dataplane._backends.health import HealthTeller, add_requests, add_traffic, read_requests
from kubevip_dataplane._control.listening import close_sockets, listen, open_sockets, show_place, stop_listening
from kubevip_dataplane._control.names import Resolved
from kubevip_dataplane.options import path_of

if TYPE_CHECKING:
    import socket
    from collections.abc import AsyncGenerator, Callable

    from kubevip import Backend, BackendCheck, Listener, ListenerHealth
    from kubevip_dataplane._control.workers.pool import WorkerPool
    from kubevip_dataplane._messages import Message

logger = logging.getLogger("kubevip.dataplane")

#: How long a worker may take to carry out an order, before it is killed: that ends its connections as well.
OBEY_SECONDS = 0.5

#: The options that say how clients' traffic reaches a backend; its checks go the same way.
_SHARED_WITH_CHECKS = ("proxyProtocol", "backendTls")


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
    requests: Mapping[str, RequestCounts] = field(factory=dict[str, RequestCounts])
    has_ended: bool = False
    """Whether the worker has ended, which the pool has logged."""


class ServedListener:
    """An active listener. A `kubevip.Serving` for the core, a `HostedListener` for the pool."""

    def __init__(
        self,
        pool: WorkerPool,
        listener: Listener,
        options: Message,
        sockets: Sequence[socket.socket],
        report: Callable[[ListenerHealth], None],
    ) -> None:
        self.name = pool.new_name()
        self._pool, self._listener, self._options, self._sockets = pool, listener, options, tuple(sockets)
        self._health = HealthTeller(listener.name, report, needs_backends=options.get("needsBackends", True))
        self._written: Sequence[Backend] = listener.backends
        self._resolved = Resolved((), {}, {})
        self._drain_seconds = 0.0 if listener.is_bound else listener.drain_seconds
        self._reports: dict[int, _Report] = {}
        self._open_in: set[int] = set()
        self._ill: Mapping[str, str] = {}
        self._check_problem = ""
        self._is_leaving = False
        self._log_level = logging.INFO
        self._all_closed = Event()
        self._timeout = CancelScope(shield=True)

    # Calls from the core

    def set_backends(self, backends: Sequence[Backend]) -> None:
        """Use `backends` for new connections; connections to removed ones drain."""
        self._written = tuple(backends)
        self._pool.names.follow(self, backends, self._resolve)
        self._resolve()

    def set_drain(self, seconds: float) -> None:
        """Let open connections go on for `seconds` once the listener is left, or from now on if it is leaving."""
        self._drain_seconds = seconds
        if self._is_leaving:
            self._send_close()

    # Calls from the pool

    def opening(self, index: int) -> tuple[Message, socket.socket] | None:
        """Return the message and the socket that open this listener in worker `index`; None while it is leaving."""
        if self._is_leaving:
            return None
        self._open_in.add(index)
        backends = wire_backends(self._resolved, self._ill)
        message: Message = {"do": "open", "id": self.name, "backends": backends, "options": self._options}
        if (check := self._listener.health_check) is not None:
            message["options"] = {**self._options, "closeConnections": check.close_connections}
            if index == 0:
                message["check"] = wire_check(check) | {key: self._options.get(key) for key in _SHARED_WITH_CHECKS}
        return message, self._sockets[index]

    def handle_message(self, index: int, message: Message) -> None:
        """Handle a message from worker `index`."""
        match message["do"]:
            case "closed":
                self._closed_in(index)
            case "health":
                if index not in self._reports:
                    self._pool.predecessors.stop_accepting(self._listener, index)
                down = {str(key): str(reason) for key, reason in message["down"].items()}
                self._reports[index] = _Report(
                    connections=int(message["connections"]),
                    waiting=int(message["waiting"]),
                    down=down,
                    problem=str(message["problem"]),
                    accepted=int(message["accepted"]),
                    connect_errors=int(message["connectErrors"]),
                    traffic=message.get("traffic", {}),
                    requests={key: read_requests(*counts) for key, counts in message.get("requests", {}).items()},
                )
                self._report()
            case "checked":
                self._ill = {str(key): str(reason) for key, reason in message["down"].items()}
                self._check_problem = str(message["problem"])
                self._send_backends()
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
        """Return the state that the next version of kubevip needs to go on with this listener."""
        address = self._listener.address
        return {
            "id": self.name,
            "address": None if address is None else str(address),
            "port": self._listener.port,
            "drain": self._listener.drain_seconds,
            "sockets": [] if self._is_leaving else [opened.fileno() for opened in self._sockets],
            "workers": sorted(self._open_in),
        }

    # Backends

    def _resolve(self) -> None:
        """Use the addresses that are known now."""
        self._resolved = self._pool.names.resolve(self._written)
        self._send_backends()
        self._report()

    def _send_backends(self) -> None:
        backends = wire_backends(self._resolved, self._ill)
        message = {"do": "backends", "id": self.name, "drain": self._listener.drain_seconds, "backends": backends}
        for index in self._open_in:
            self._pool.workers[index].send(message)

    # Health

    def _report(self) -> None:
        """Report the listener's health to the core, if it has changed."""
        if self._is_leaving:
            return
        down = {key: reason for report in self._reports.values() for key, reason in report.down.items()}
        down |= {**self._ill, **self._resolved.unknown}
        problems = (report.problem for report in self._reports.values() if report.problem)
        health = self._health.tell(
            self._resolved.backends,
            down,
            connections=sum(report.connections for report in self._reports.values()),
            waiting=sum(report.waiting for report in self._reports.values()),
            problem=self._pool.failure or next(problems, self._check_problem),
            is_broken=bool(self._pool.failure),
            requests=self._requests() if "latencyBounds" in self._options else None,
            accepted=sum(report.accepted for report in self._reports.values()),
            connect_errors=sum(report.connect_errors for report in self._reports.values()),
            traffic=add_traffic(self._resolved.backends, [report.traffic for report in self._reports.values()]),
        )
        if health is not None and not any(report.has_ended for report in self._reports.values()):
            self._pool.troubles.follow(self._title, health.problem)

    def _requests(self) -> dict[str, RequestCounts]:
        """Return the sums of the workers' request counts, by backend."""
        counted = [report.requests for report in self._reports.values()]
        if len(counted) == 1:
            return dict(counted[0])
        keys = {key for one in counted for key in one}
        return {key: add_requests(one[key] for one in counted if key in one) for key in keys}

    # Opening and closing

    def enter(self) -> None:
        """Pass the listener to the workers."""
        if self._listener.is_bound and self._pool.has_many_listeners:
            self._log_level = logging.DEBUG
        self._resolved = self._pool.names.resolve(self._written)
        self._pool.admit(self)
        self._pool.on_failure[self] = self._report
        self._pool.names.follow(self, self._written, self._resolve)
        self._report()
        logger.log(
            self._log_level,
            "listening listener=%r on=%s backends=%d",
            self._listener.name,
            self._place,
            len(self._listener.backends),
        )

    async def leave(self) -> None:
        """Stop listening, end the connections or let them drain; returns when nothing is relayed any more.

        It also completes when cancelled. Its time is bounded by the drain, which `set_drain` can cut short, and by
        `OBEY_SECONDS`, after which a worker that does not obey is killed.
        """
        stop_listening(self._sockets)
        self._is_leaving = True
        try:
            self._send_close()
            if self._open_in:
                with self._timeout:
                    await self._all_closed.wait()
            with CancelScope(shield=True):
                for index in tuple(self._open_in):
                    self._pool.workers[index].kill()
                if self._open_in:
                    await self._all_closed.wait()
                await self._pool.predecessors.wait_until_closed(self._listener, OBEY_SECONDS)
        finally:
            self._pool.names.forget(self)
            self._pool.on_failure.pop(self, None)
            self._pool.troubles.forget(self._title)
            self._pool.forget(self)
            logger.log(self._log_level, "closed listener=%r on=%s", self._listener.name, self._place)

    @property
    def _title(self) -> str:
        return f"{self._listener.name} on {self._place}"

    @property
    def _place(self) -> str:
        return show_place(self._listener.address, self._listener.port)

    def _send_close(self) -> None:
        self._timeout.deadline = current_time() + self._drain_seconds + OBEY_SECONDS
        self._pool.predecessors.close(self._listener, self._drain_seconds)
        for index in tuple(self._open_in):
            worker = self._pool.workers[index]
            if worker.pid is None:
                self._closed_in(index)  # there is no process, hence no connection
            worker.send({"do": "close", "id": self.name, "drain": self._drain_seconds})

    def _closed_in(self, index: int) -> None:
        self._open_in.discard(index)
        if self._is_leaving and not self._open_in:
            self._all_closed.set()


def wire_backends(resolved: Resolved, ill: Mapping[str, str]) -> list[Message]:
    """Encode, for a worker, the backends whose addresses are known; `ill`: why some fail their checks."""
    return [
        {
            "key": key,
            "host": backend.address,
            "port": backend.port,
            "weight": backend.weight,
            "name": backend.host or backend.address,
            "aliases": resolved.aliases.get(key, ()),
            "path": path_of(backend),
            "isBackup": backend.is_backup,
            "illness": ill.get(key, ""),
            "isEncrypted": backend.url is not None and backend.url.lower().startswith("https://"),
        }
        for backend in resolved.backends
        if (key := str(backend)) not in resolved.unknown
    ]


def wire_check(check: BackendCheck) -> Message:
    """Encode `check` for a worker."""
    return {
        "type": check.type,
        "port": check.port,
        "host": check.host,
        "path": check.path,
        "sendHex": check.sent_bytes.hex(),
        "expectHex": check.expected_bytes.hex(),
        "status": check.status,
        "caFile": None if check.ca_file is None else str(check.ca_file),
        "intervalSeconds": check.interval,
        "timeoutSeconds": check.timeout,
        "rise": check.rise,
        "fall": check.fall,
    }


@asynccontextmanager
async def serve(
    pool: WorkerPool, listener: Listener, options: Message, report: Callable[[ListenerHealth], None]
) -> AsyncGenerator[Serving]:
    """Serve `listener` in the workers of `pool`; see `kubevip.abc.Proxy.serve`.

    Entered when the sockets listen; no worker is waited for, because clients wait in the socket's queue until one
    accepts.

    :param options: the options for the relay in the worker; JSON-compatible.
    :raises ProxyError: when a socket cannot be opened.
    """
    count = len(pool.workers)
    sockets = pool.predecessors.adopt_sockets(listener, count) or await open_sockets(listener, count)
    try:
        await listen(listener, sockets)
        served = ServedListener(pool, listener, options, sockets, report)
        try:
            served.enter()
            yield served
        finally:
            close_sockets(sockets)  # the port is free for a successor while connections drain
            await served.leave()
    finally:
        close_sockets(sockets)
