"""Supervises the worker processes of one proxy: starts them, restarts them after a crash, and stops them.

Workers are child processes that relay the traffic, so that no load can delay the control process. Every worker serves
every listener (a load balancer on one address and port). The pool *hosts* these listeners: it opens them in each new
worker, and passes the workers' messages on to them.

The pool also owns what the listeners share, such as the DNS cache. In an upgrade, `hand_over` describes the workers to
the next version of kubevip, which lets them finish their connections.
"""

from __future__ import annotations

import logging
import os
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Protocol

from anyio import CancelScope, Event, create_task_group, current_time, move_on_after, sleep

from kubevip import Backoff, DrainedBackends, Handover, Latest
from kubevip.errors import ProxyError
from kubevip_dataplane._backends.active import ActiveRecords
from kubevip_dataplane._control.files import Files
from kubevip_dataplane._control.loops import SHARED_LISTENERS, Loops
from kubevip_dataplane._control.names import Names
from kubevip_dataplane._control.problem_log import ProblemLog
from kubevip_dataplane._control.reserved_ports import ReservedPorts
from kubevip_dataplane._control.workers.link import Link, LinkError
from kubevip_dataplane._control.workers.predecessors import Predecessors
from kubevip_dataplane._control.workers.spawn import (
    IDLE_PING_SECONDS,
    PING_SECONDS,
    Liveness,
    WorkerProcess,
    show_status,
)
from kubevip_dataplane.pem import SHARED_SELF_SIGNED

if TYPE_CHECKING:
    import socket
    from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
    from pathlib import Path
    from random import Random

    from anyio.abc import TaskStatus

    from kubevip_dataplane._messages import Message
    from kubevip_dataplane.pem import Contents

logger = logging.getLogger("kubevip.dataplane")

#: From this number of listeners on, the opening and closing of a listener is logged only at the level DEBUG.
FEW_LISTENERS = 10

#: How long a worker may take to end after its connection was closed, before it is killed.
END_SECONDS = 1.0

#: The delay before a worker is restarted. The first restart is immediate; then the delay doubles from
#: FIRST_PAUSE_SECONDS up to MAX_PAUSE_SECONDS.
FIRST_PAUSE_SECONDS = 0.5
MAX_PAUSE_SECONDS = 30.0

#: A worker that ran for this long started successfully, so the restart backoff is reset.
BACKOFF_RESET_SECONDS = 60.0

#: After this many early exits in a row the pool is broken, until a worker has run for `STEADY_SECONDS`.
MAX_CRASHES = 3
STEADY_SECONDS = 10.0


class HostedListener(Protocol):
    """A listener or a health check that runs in the workers, as the pool sees it."""

    name: str
    """The listener's id in messages."""

    def opening(self, index: int) -> tuple[Message, socket.socket] | tuple[Message] | None:
        """Return the message that opens the listener in worker `index`, with any socket; None: it stays closed."""
        raise NotImplementedError

    def handle_message(self, index: int, message: Message) -> None:
        """Handle `message` from worker `index`."""

    def lost(self, index: int, reason: str) -> None:
        """Note that worker `index` ended, with all its connections."""

    def describe(self) -> Message | None:
        """Return the state that `Predecessors` needs after a handover; None if there is nothing to hand over."""


class Worker:
    """One slot of the pool, which has one process at a time."""

    def __init__(self, pool: WorkerPool, index: int) -> None:
        self._pool = pool
        self._index = index
        self._scope = CancelScope(shield=True)  # outlives a cancellation, until `stop` ends it
        self._process: WorkerProcess | None = None
        self.link: Link | None = None
        """The connection to the process, while there is one."""
        self._liveness = Liveness()
        self._has_sent = Event()  # set when a message was sent since the last ping
        self._why_killed = ""
        # None at first. Then "" if the first process has answered, or the reason why it ended without an answer.
        self._first_outcome: Latest[str | None] = Latest(None)

    @property
    def pid(self) -> int | None:
        """The process id, while there is one."""
        return self._process.pid if self._process is not None else None

    def send(self, message: Message, sockets: Sequence[socket.socket] = ()) -> None:
        """Send `message` if the process is running. If it is not, the listeners are notified through `lost`."""
        self._has_sent.set()
        if self.link is not None:
            self.link.send(message, sockets)

    def offer_files(self, contents: Contents) -> bool:
        """Return whether a command may name these files. If not, the pool's `on_files_sent` are called later."""
        return self.link is None or self.link.offer_files(contents)

    def kill(self, why: str = "it did not complete a command in time") -> None:
        """Kill the process, which ends all its connections. A new process replaces it."""
        if self._process is not None:
            self._why_killed = f"killed: {why}"
            self._process.kill()

    def stop(self) -> None:
        """End the process, and start no other."""
        self._scope.cancel()

    async def wait_until_working(self) -> None:
        """Return when the first process has answered.

        :raises ProxyError: when the process ended before that.
        """
        reason = await self._first_outcome.wait_until(lambda reason: reason is not None)
        if reason:
            raise ProxyError(f"a worker of this version does not start: {reason}")

    async def run(self, *, task_status: TaskStatus[None]) -> None:
        """Keep a process running until `stop` is called; reports the start after the first attempt to start one."""
        backoff = Backoff(FIRST_PAUSE_SECONDS, MAX_PAUSE_SECONDS)
        pause = 0.0
        exits = 0
        reason = self._start_process()
        task_status.started()
        with self._scope:
            while True:
                began = current_time()
                if self._process is not None and self.link is not None:
                    reason = await self._serve_process(self._process, self.link)
                if current_time() - began >= BACKOFF_RESET_SECONDS:
                    backoff.reset()
                    pause = 0.0
                    exits = 0
                exits += 1
                if exits >= MAX_CRASHES:
                    self._pool.set_failure(self._index, f"its workers keep ending ({reason})")
                if self._first_outcome.value is None:
                    self._first_outcome.set(reason)
                logger.warning("worker ended index=%d reason=%r next_in=%.1fs", self._index, reason, pause)
                await sleep(pause)
                pause = backoff.next(self._pool.rng.random())
                reason = self._start_process()

    def _start_process(self) -> str:
        """Start a process; return the reason of a failure, else ""."""
        try:
            self._process = WorkerProcess(self._pool.command)
        except OSError as error:
            return f"cannot be started: {error.strerror or error}"
        self.link = Link(self._process.channel)
        self.link.on_files_sent = self._note_files_sent
        self._liveness = Liveness()
        self._why_killed = ""
        logger.info("worker started index=%d pid=%d", self._index, self._process.pid)
        for hosted in tuple(self._pool.hosted.values()):
            opening = hosted.opening(self._index)
            if opening is not None:
                self.link.send(opening[0], opening[1:])
        self.offer_files(self._pool.preloaded)
        return ""

    def _note_files_sent(self) -> None:
        for callback in tuple(self._pool.on_files_sent.values()):
            callback(self._index)
        self.offer_files(self._pool.preloaded)  # they may have changed during the transfer

    async def _serve_process(self, process: WorkerProcess, link: Link) -> str:
        """Serve a process until it has ended; return the reason."""
        reason = ""
        try:
            async with create_task_group() as tg:
                tg.start_soon(link.flush)
                tg.start_soon(self._ping_process, process, link)
                tg.start_soon(self._clear_failure_when_steady)
                try:
                    await link.receive(self._handle_message)
                except LinkError as error:
                    reason = str(error)
                tg.cancel_scope.cancel()
        finally:
            link.close()
            self.link = None
            with CancelScope(shield=True):
                with move_on_after(END_SECONDS):
                    await process.wait()
                process.kill()
                reason = reason or self._why_killed or show_status(await process.wait())
            self._process = None
            for hosted in tuple(self._pool.hosted.values()):
                hosted.lost(self._index, reason)
        return reason

    async def _clear_failure_when_steady(self) -> None:
        await sleep(STEADY_SECONDS)
        self._pool.set_failure(self._index, "")

    async def _ping_process(self, process: WorkerProcess, link: Link) -> None:
        """Ping the process, and kill it when it stops answering: it hangs, or was stopped."""
        while self._liveness.count_ping(process.waited_seconds()):
            link.send({"do": "ping"})
            self._has_sent = Event()
            await sleep(PING_SECONDS)
            if not self._pool.hosted:
                with move_on_after(IDLE_PING_SECONDS):
                    await self._has_sent.wait()
        self.kill("it stopped responding")

    def _handle_message(self, message: Message) -> None:
        self._liveness.record_answer()
        if self._first_outcome.value is None:
            self._first_outcome.set("")
        hosted = self._pool.hosted.get(str(message.get("id")))
        if hosted is not None:
            hosted.handle_message(self._index, message)


class WorkerPool:
    """The workers of one proxy and the listeners in them. Made by `open_pool`.

    :param command: arguments of the interpreter that start a worker.
    :param before: the state that the previous version of kubevip passed on in an upgrade.
    :param state_dir: keeps the addresses of names for the next process, and has the automatic certificates.
    :param drained: the backends that an operator has drained.
    :param shared: `Host.shared`.
    """

    def __init__(
        self,
        command: Sequence[str],
        count: int,
        rng: Random,
        before: Handover | None = None,
        *,
        state_dir: Path | None = None,
        drained: DrainedBackends | None = None,
        shared: Callable[[str], Latest[Mapping[str, object]]] | None = None,
    ) -> None:
        self.command = tuple(command)
        self.rng = rng
        self.predecessors = Predecessors(before)
        self.names = Names(state_dir, drained)
        self.loops = Loops(None if shared is None else shared(SHARED_LISTENERS))
        self.active_records = ActiveRecords(drained or DrainedBackends())
        self.problem_log = ProblemLog()
        inherited: Message = {} if before is None else dict(before.state)
        self.reserved_ports = ReservedPorts()
        self.files = Files(inherited.get("pem"), state_dir, None if shared is None else shared(SHARED_SELF_SIGNED))
        self.files.on_dropped = self._forget_unused_files
        self.preloaded: Contents = {}
        """The content that all workers get in advance, so that a failover does not wait for it."""
        self.on_files_sent: dict[object, Callable[[int], None]] = {}
        """The functions to call with the index of a worker that has got more files, by their owners."""
        self.workers = tuple(Worker(self, index) for index in range(count))
        self.hosted: dict[str, HostedListener] = {}
        """The served listeners by id, in the order in which they came."""
        self._last_name = 0
        self._failures: dict[int, str] = {}
        self.failure = ""
        """Why this node cannot relay, if a worker keeps crashing; otherwise empty."""
        self.on_failure: dict[object, Callable[[], None]] = {}
        """The functions to call when `failure` changes, by their owners."""

    @property
    def troubles(self) -> ProblemLog:
        """The name of `problem_log` that released plugins may use."""
        return self.problem_log

    def set_failure(self, index: int, reason: str) -> None:
        """Record why worker `index` keeps ending; "": it works again."""
        self._failures[index] = reason
        before = self.failure
        self.failure = next(filter(None, self._failures.values()), "")
        if self.failure != before:
            for callback in tuple(self.on_failure.values()):
                callback()

    def preload(self, contents: Contents) -> None:
        """Give the workers the content of some files, for as long as `files` follows them."""
        self.preloaded.update(contents)
        for worker in self.workers:
            worker.offer_files(contents)

    def _forget_unused_files(self) -> None:
        used = self.files.contents()
        self.preloaded = {key: texts for key, texts in self.preloaded.items() if key in used}
        for worker in self.workers:
            if worker.link is not None:
                worker.link.keep_files(used)

    def new_name(self) -> str:
        """Return an id that no listener of this pool had before."""
        self._last_name += 1
        return str(self._last_name)

    @property
    def has_many_listeners(self) -> bool:
        """Whether there are too many listeners to log each one, because a failover may open hundreds."""
        return len(self.hosted) >= FEW_LISTENERS

    has_many_tenants = has_many_listeners  # "tenant" is the released word for a hosted listener

    def tenants(self) -> tuple[HostedListener, ...]:
        """Return the served listeners, in the order in which they came."""
        return tuple(self.hosted.values())

    def tenant(self, name: str) -> HostedListener | None:
        """Return the listener with that id."""
        return self.hosted.get(name)

    def admit(self, tenant: HostedListener) -> None:
        """Open a listener in all workers, including the ones that are still to be started."""
        self.hosted[tenant.name] = tenant
        for index, worker in enumerate(self.workers):
            opening = tenant.opening(index)
            if opening is not None:
                worker.send(opening[0], opening[1:])

    def forget(self, tenant: HostedListener) -> None:
        """Forget a listener that was closed."""
        self.hosted.pop(tenant.name, None)

    def hand_over(self) -> Handover:
        """Return the state that the next version of kubevip needs to adopt these workers and drain them.

        :raises BlockingIOError: while a message waits to be sent.
        """
        older, listeners = self.predecessors.describe(first_index=len(self.workers))
        links = [*((worker.pid, worker.link) for worker in self.workers), *older]
        if any(link is not None and not link.is_idle for _, link in links):
            raise BlockingIOError("a worker of the proxy is not reading its messages")
        workers = [
            None if link is None else {"pid": pid, "channel": link.fileno(), "rest": link.rest.hex()}
            for pid, link in links
        ]
        listeners += [described for hosted in self.hosted.values() if (described := hosted.describe()) is not None]
        sockets = [fd for listener in listeners for fd in listener["sockets"]]
        channels = [link.fileno() for _, link in links if link is not None]
        state = {"workers": workers, "listeners": listeners, "pem": self.files.hand_over()}
        return Handover(state=state, descriptors=(*channels, *sockets))

    def status(self) -> dict[str, object]:
        """Return the workers' fields for `kubevip status`."""
        return {"workers": [worker.pid for worker in self.workers]}


def usable_cpus() -> int:
    """Return how many CPUs this process may run on."""
    return len(os.sched_getaffinity(0))


@asynccontextmanager
async def open_pool(
    module: str,
    count: int,
    rng: Random,
    before: Handover | None = None,
    *,
    state_dir: Path | None = None,
    drained: DrainedBackends | None = None,
    shared: Callable[[str], Latest[Mapping[str, object]]] | None = None,
) -> AsyncGenerator[WorkerPool]:
    """Keep `count` workers running inside the block; on leaving, wait until they have ended.

    Leave the block only when no listener is served any more. A cancellation from outside does not end the workers,
    because listeners that are closing still need them.

    :param module: the module that a worker runs (`python -m`); it calls `kubevip_dataplane.worker.run`.
    :param before: `Host.handed_over`, of a proxy that hands its workers over.
    :param state_dir: `Host.state_dir`, where resolved addresses are saved for the next process.
    :param drained: `Host.drained_backends`.
    :param shared: `Host.shared`, for finding the loops through the load balancers of other proxies.
    :raises ProxyError: after an upgrade, when the new workers do not start.
    """
    pool = WorkerPool(("-P", "-m", module), count, rng, before, state_dir=state_dir, drained=drained, shared=shared)
    async with create_task_group() as tg:
        for worker in pool.workers:
            await tg.start(worker.run)
        tg.start_soon(pool.names.run)
        tg.start_soon(pool.loops.run)
        tg.start_soon(pool.active_records.run)
        tg.start_soon(pool.files.run)
        tg.start_soon(pool.reserved_ports.run)
        tg.start_soon(pool.problem_log.run)
        tg.start_soon(pool.predecessors.run)
        try:
            if before is not None:  # the old workers serve meanwhile
                for worker in pool.workers:
                    await worker.wait_until_working()
            yield pool
        finally:
            for worker in pool.workers:
                worker.stop()
            tg.cancel_scope.cancel()
