"""After an upgrade, takes over the sockets of the previous version's workers, and lets their connections drain.

Workers are the child processes that relay traffic. They keep running through an upgrade, and the previous control
process describes them in a `Handover`. An old listener is matched with its new listener by address and port.

Old and new workers briefly accept from the same sockets, so no client is refused. Once a new worker is ready, the old
worker stops accepting and drains its connections. The old worker is still told about removed and failed backends, and
its connections are still counted. Because two releases talk to each other here, the messages `close`, `closed`,
`backends` and `health` may gain fields but must not lose any.
"""

from __future__ import annotations

import logging
import os
import signal
import socket
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from anyio import Event, create_task_group, current_time, move_on_after, sleep
from attrs import define, field

from kubevip import in_turns
from kubevip_dataplane._control.listening import close_sockets
from kubevip_dataplane._control.workers.link import Link, LinkError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping, Sequence

    from kubevip import Handover, Listener
    from kubevip_dataplane._messages import Message

logger = logging.getLogger("kubevip.dataplane")

#: Old listeners that are not adopted within ADOPTION_SECONDS are closed. A drained worker has END_SECONDS to exit.
ADOPTION_SECONDS = 30.0
END_SECONDS = 1.0

#: Address and port. The checks of a listener's backends count as a listener without a port.
Endpoint = tuple[str | None, int | None]


class OldReport(NamedTuple):
    """The open connections of a listener in one old worker; `traffic` is as in the message `health`."""

    connections: int
    traffic: Mapping[str, Sequence[int]]


@define(eq=False)
class _Listener:
    """A listener in the old workers."""

    name: str
    drain_seconds: float
    sockets: tuple[socket.socket, ...]
    """Its listening sockets, until a new listener adopts them."""
    open_in: set[int]
    """The workers that have or accept its connections."""
    draining: set[int] = field(factory=set[int])
    """The workers that were told to stop accepting."""
    drained_at: float = 0.0
    """When the drain ends."""
    reports: dict[int, OldReport] = field(factory=dict[int, OldReport])
    closed: Event = field(factory=Event)


@define(eq=False)
class _Worker:
    """An old worker process, and the connection to it."""

    pid: int
    link: Link


class Predecessors:
    """The old workers, for as long as they have connections. Empty where nothing was handed over.

    :param before: the result of `WorkerPool.hand_over` in the previous process.
    """

    def __init__(self, before: Handover | None) -> None:
        self._workers: dict[int, _Worker] = {}
        self._listeners: list[tuple[Endpoint, _Listener]] = []
        self._changed_endpoints: set[Endpoint] = set()
        self._results: dict[str, dict[str, str]] = {}  # the results of health checks, by fingerprint and backend
        self._on_report: dict[Endpoint, Callable[[], None]] = {}
        if before is None:
            return

        state: Message = dict(before.state)
        for index, it in enumerate(state["workers"]):
            if it is not None:
                channel = socket.socket(fileno=it["channel"])
                channel.setblocking(False)
                self._workers[index] = _Worker(it["pid"], Link(channel, bytes.fromhex(it["rest"])))

        for it in state["listeners"]:
            sockets = tuple(socket.socket(fileno=fd) for fd in it["sockets"])
            for opened in sockets:
                opened.setblocking(False)
            listener = _Listener(it["id"], it["drain"], sockets, {*it["workers"]} & self._workers.keys())
            listener.draining = listener.open_in.intersection(it.get("relieved", ()))  # handover key of `draining`
            listener.drained_at = current_time() + listener.drain_seconds if listener.draining else 0.0
            if not listener.open_in:
                listener.closed.set()
            self._listeners.append(((it["address"], it["port"]), listener))
            if "question" in it:  # the fingerprint of a health check, whose results are in "found"
                self._results.setdefault(it["question"], {}).update(it["found"])

    def follow(self, listener: Listener, changed: Callable[[], None]) -> None:
        """Call `changed` when the result of `reports` for `listener` has changed."""
        if any(self._of(listener)):
            self._on_report[_endpoint(listener)] = changed

    def results(self, fingerprint: str) -> Mapping[str, str]:
        """Return the previous version's results for the check with this fingerprint, by backend; "" means passed."""
        return self._results.get(fingerprint, {})

    def reports(self, listener: Listener) -> list[OldReport]:
        """Return the connections of `listener` that the old workers still have."""
        return [it for old in self._of(listener) for index, it in old.reports.items() if index in old.open_in]

    def describe(self, first_index: int) -> tuple[list[tuple[int, Link]], list[Message]]:
        """Return these workers and their listeners for the next handover. Workers are numbered from `first_index`."""
        numbers = {index: number for number, index in enumerate(self._workers, first_index)}
        listeners: list[Message] = [
            {
                "id": old.name,
                "address": address,
                "port": port,
                "drain": _seconds_left(old) if old.draining else old.drain_seconds,
                "sockets": [opened.fileno() for opened in old.sockets],
                "workers": [numbers[index] for index in old.open_in],
                "relieved": [numbers[index] for index in old.open_in & old.draining],
            }
            for (address, port), old in self._listeners
            if old.open_in or old.sockets
        ]
        return [(it.pid, it.link) for it in self._workers.values()], listeners

    def adopt_sockets(self, listener: Listener, count: int) -> tuple[socket.socket, ...]:
        """Return the old listening sockets of `listener` if there are `count`, so that clients notice nothing.

        If the number of workers has changed, the old sockets are closed instead, which frees the port.
        """
        for old in self._of(listener):
            sockets = old.sockets
            old.sockets = ()
            if len(sockets) == count:
                return sockets
            if sockets:
                close_sockets(sockets)
                self._close(old, listener.upgrade_drain_seconds, keeps_idle=True)
        return ()

    def stop_accepting(self, listener: Listener, index: int) -> None:
        """Tell old worker `index` to stop accepting and to drain, because its successor accepts clients now."""
        for old in self._of(listener):
            if index in old.open_in - old.draining:
                self._close(old, listener.upgrade_drain_seconds, index, keeps_idle=True)

    def send_backends(self, listener: Listener, backends: Message) -> None:
        """Tell the old workers the backends of `listener`, so that `drain` and `closeConnections` apply there, too."""
        for old in self._of(listener):
            for index in old.open_in & old.draining:
                self._workers[index].link.send({"do": "backends", "id": old.name, **backends})
                # Without another `close`, a worker of an early version would start its health checks again.
                self._close(old, _seconds_left(old), index, keeps_idle=True)

    def close(self, listener: Listener, drain_seconds: float) -> None:
        """Tell all old workers to end the connections of `listener` after at most `drain_seconds`."""
        for old in self._of(listener):
            self._close(old, drain_seconds)

    async def wait_until_closed(self, listener: Listener, seconds: float) -> None:
        """Return when no old worker has a connection of `listener` any more; kill workers that are `seconds` late."""
        for old in self._of(listener):
            while old.open_in and current_time() < old.drained_at + seconds:  # `close` may cut the drain short
                with move_on_after(seconds):
                    await old.closed.wait()
            for index in tuple(old.open_in):
                _kill(self._workers[index].pid)
            await old.closed.wait()

    async def run(self) -> None:
        """Run until every old worker has ended."""
        if not self._workers and not self._listeners:
            return
        logger.info("%d workers of the previous version are draining their connections", len(self._workers))
        async with create_task_group() as tg:
            for index, worker in tuple(self._workers.items()):
                tg.start_soon(self._follow_worker, index, worker)
            tg.start_soon(self._pass_reports_on)
            for (_, port), old in self._listeners:
                if port is None:
                    self._close(old, 0.0)

            await sleep(ADOPTION_SECONDS)
            self._results.clear()
            for _, old in self._listeners:
                for opened in old.sockets:
                    opened.close()
                old.sockets = ()
                for index in old.open_in - old.draining:
                    self._close(old, old.drain_seconds, index)

    async def _follow_worker(self, index: int, worker: _Worker) -> None:
        """Receive a worker's messages until it has no listener left, then let it end."""

        def handle(message: Message) -> None:
            if message["do"] == "closed":
                self._note_closed(str(message["id"]), index)
            elif message["do"] == "health":
                self._note_health(message, index)

        try:
            async with create_task_group() as tg:
                tg.start_soon(worker.link.flush)
                tg.start_soon(self._wait_until_done, index)
                with suppress(LinkError):
                    await worker.link.receive(handle)
                tg.cancel_scope.cancel()
        finally:
            worker.link.close()  # the worker resets its remaining clients, and ends
            del self._workers[index]
            for _, old in tuple(self._listeners):
                self._note_closed(old.name, index)
        kill_at = current_time() + END_SECONDS
        while not _has_ended(worker.pid):
            if current_time() > kill_at:
                _kill(worker.pid)
            await sleep(END_SECONDS / 20)

    async def _wait_until_done(self, index: int) -> None:
        """Shut down the connection to a worker as soon as the worker has no listener left."""
        while any(index in old.open_in for _, old in self._listeners):
            await sleep(END_SECONDS / 4)
        self._workers[index].link.shut()

    def _of(self, listener: Listener) -> Iterator[_Listener]:
        """Return the old listeners that have the address and port of `listener`."""
        endpoint = _endpoint(listener)
        return (old for old_endpoint, old in tuple(self._listeners) if old_endpoint == endpoint)

    def _close(
        self, old: _Listener, drain_seconds: float, only: int | None = None, *, keeps_idle: bool = False
    ) -> None:
        """Send `close` for `old` to the worker with the index `only`, or to all its workers."""
        old.drained_at = current_time() + drain_seconds
        for index in tuple(old.open_in) if only is None else old.open_in & {only}:
            old.draining.add(index)
            self._workers[index].link.send(
                {"do": "close", "id": old.name, "drain": drain_seconds, "keepsIdle": keeps_idle}
            )

    def _note_health(self, message: Message, index: int) -> None:
        # The cumulative counters restart after an upgrade.
        traffic = {key: (counts[0], 0, 0) for key, counts in message.get("traffic", {}).items()}
        for endpoint, old in self._listeners:
            if old.name == message["id"] and index in old.open_in:
                old.reports[index] = OldReport(int(message["connections"]), traffic)
                self._changed_endpoints.add(endpoint)

    async def _pass_reports_on(self) -> None:
        """Report the changes of many listeners together, for as long as there are old workers."""
        while self._workers or self._changed_endpoints:
            await sleep(END_SECONDS / 2)
            changed = self._changed_endpoints
            self._changed_endpoints = set()
            async for endpoint in in_turns(changed & self._on_report.keys()):
                self._on_report[endpoint]()
        self._on_report.clear()

    def _note_closed(self, name: str, index: int) -> None:
        for endpoint, old in tuple(self._listeners):
            if old.name == name:
                old.open_in.discard(index)
                self._changed_endpoints.add(endpoint)
                if not old.open_in:
                    old.closed.set()
                    if not old.sockets:  # a listener that still waited for its files has sockets, but no worker
                        self._listeners.remove((endpoint, old))


def _endpoint(listener: Listener) -> Endpoint:
    return None if listener.address is None else str(listener.address), listener.port


def _seconds_left(old: _Listener) -> float:
    return max(0.0, old.drained_at - current_time())


def _has_ended(pid: int) -> bool:
    """Reap a worker, which is still a child of this process after the upgrade; return whether it has ended."""
    try:
        return os.waitpid(pid, os.WNOHANG)[0] != 0
    except ChildProcessError:
        return True


def _kill(pid: int) -> None:
    with suppress(ProcessLookupError):
        os.kill(pid, signal.SIGKILL)
