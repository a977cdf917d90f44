"""Supervises the child process that announces routes (the "worker"): starts it, pings it, and restarts it.

The worker is ExaBGP with its helper, or the program that writes routes into a kernel table. It connects to a Unix
socket (the `Link`), over which both sides send JSON messages. A worker that stops answering pings is killed. A new
worker knows nothing, so the `Controller` sends it the whole state.

Messages have no individual replies. To wait for them, `wait_until_done` sends {"do": "sync", "number": 7}, and the
worker replies {"synced": 7} when it has applied everything before that message.

During an upgrade without downtime the worker keeps running: the old version of kubevip calls `describe`, and the new
version passes the result to `adopt`. Such a worker still runs the old code, and may not know newer message fields.
"""

from __future__ import annotations

import logging
import os
import shutil
import signal
import socket
import sys
import tempfile
from contextlib import suppress
from pathlib import Path
from subprocess import DEVNULL, Popen
from typing import TYPE_CHECKING, Any, Protocol

from anyio import (
    CancelScope,
    Event,
    create_task_group,
    current_time,
    move_on_after,
    sleep,
    wait_readable,
    wait_writable,
)

from kubevip import Backoff, Latest
from kubevip.status import ProblemDetail
from kubevip_announce_bgp._worker.link import FORMAT, GOODBYE_SECONDS, REVISION, SOCKET_NAME, Link

if TYPE_CHECKING:
    from collections.abc import Mapping

    from kubevip import Host

logger = logging.getLogger("kubevip.routes")

_PING_SECONDS = 0.25
_POLL_SECONDS = 0.02
_START_SECONDS = 60.0  # Python and its libraries, on a small and busy machine
_STOP_SECONDS = GOODBYE_SECONDS + 0.2
_SYNC_SECONDS = 0.8  # less than the time that the core gives a plugin to withdraw an address
_STEADY_SECONDS = 60.0  # a worker that ran this long resets the restart backoff


class Controller(Protocol):
    """The plugin that decides which routes the worker announces."""

    watchdog_seconds: float

    async def send_state(self) -> None:
        """Send a new worker its settings and all routes."""

    def apply_status(self, status: Mapping[str, Any] | None) -> None:  # Any: JSON
        """Apply the worker's report; None: the worker is gone."""

    async def clean_up(self) -> None:
        """Remove what a dead worker left behind."""


class WorkerProcess:
    """Keeps a worker running. `problem` says why there is none.

    :param title: names the worker in messages.
    :param module: the program to run.
    """

    def __init__(self, title: str, module: str, host: Host) -> None:
        self.problem = f"{title} is starting"
        self._title = title
        self._module = module
        self._host = host
        self._link: Link | None = None
        self._process: Popen[bytes] | None = None
        self._pid = 0
        self._directory = ""
        self._has_unsent = Event()
        self._unanswered_pings = 0  # counted instead of time, so that a pause of the whole machine is harmless
        self._last_sent = 0  # the number of the last message that callers may wait for
        self._sync_requested = 0  # the number in the last "sync" message
        self._synced = Latest(0)  # the number in the last "synced" reply
        self._revision = REVISION  # of the messages that the running worker understands
        self._needs_newest = False

    def require_newest(self) -> None:
        """Replace a worker from before an upgrade if it is too old for the messages that follow."""
        self._needs_newest = True

    def send(self, order: Mapping[str, object], *, is_awaited: bool = True) -> None:
        """Send a message without waiting. Without a worker it is dropped, because a new worker gets the whole state."""
        if self._link is not None and not self._is_too_old:
            self._last_sent += is_awaited
            self._link.send(order)
            if self._link.unsent:
                self._has_unsent.set()

    @property
    def is_outdated(self) -> bool:
        """Whether the worker dates from before an upgrade, and does not know the newest message fields."""
        return self._revision < REVISION

    @property
    def _is_too_old(self) -> bool:
        return self._needs_newest and self.is_outdated

    def describe_problems(self) -> list[ProblemDetail]:
        """Return the problem of a worker that does not run."""
        consequence = "this node announces no route"
        remedy = "kubevip restarts it; the log has details"
        return [ProblemDetail("route-worker-down", (), self.problem, consequence, remedy)] if self.problem else []

    async def wait_until_done(self) -> None:
        """Wait until the worker has applied all messages so far, or until a timeout. Shielded from cancellation."""
        wanted = self._last_sent
        if self._sync_requested < wanted:
            self._sync_requested = wanted
            self.send({"do": "sync", "number": wanted}, is_awaited=False)
        if self._synced.value < wanted:
            with move_on_after(_SYNC_SECONDS, shield=True):
                await self._synced.wait_until(lambda synced: synced >= wanted)

    def describe(self) -> tuple[dict[str, object], tuple[int, ...]]:
        """Return the state and the descriptors by which the next version of kubevip adopts the worker.

        :raises BlockingIOError: while a message is half sent, or the worker starts.
        """
        if self._link is None or self._link.unsent:
            raise BlockingIOError(f"{self._title} is busy")
        state = {"format": FORMAT, "pid": self._pid, "folder": self._directory, "ordered": self._last_sent}
        descriptors = (self._link.socket.fileno(),)
        return {**state, "revision": self._revision, "unread": self._link.unread.decode()}, descriptors

    async def adopt(self, state: Mapping[str, Any], descriptor: int) -> bool:
        """Take over the previous version's worker. If it uses another message format, stop it and return False."""
        self._pid = state["pid"]
        self._directory = state["folder"]
        self._revision = state.get("revision", 0)
        self._link = Link(socket.socket(fileno=descriptor), state["unread"].encode())
        self._last_sent = self._sync_requested = state["ordered"]
        self._synced.set(self._last_sent)
        is_understood = state["format"] == FORMAT
        if not is_understood:
            await self._end(is_planned=True)
        return bool(is_understood)

    async def run(self, controller: Controller) -> None:
        """Keep the worker running until cancelled; it has ended, and its routes are gone, when this returns."""
        backoff = Backoff()
        while True:
            began = current_time()
            is_planned = True
            try:
                self.problem = await self._supervise(controller)
                is_planned = False
            finally:
                await self._end(is_planned=is_planned)
                with CancelScope(shield=True):  # bounded: one request to the kernel for each route
                    await controller.clean_up()
            controller.apply_status(None)
            if current_time() > began + _STEADY_SECONDS:
                backoff.reset()
            logger.error("%s; its routes are gone until it has started again", self.problem)
            await sleep(backoff.next(self._host.rng.random()))

    async def _supervise(self, controller: Controller) -> str:
        """Start the worker and listen to it; return why it is lost."""
        try:
            link = self._link = self._link or await self._start()
        except OSError as error:
            return f"{self._title} does not start: {error.strerror or error}"
        self.problem = ""
        self._unanswered_pings = 0
        why = f"{self._title} has died"
        async with create_task_group() as tg:
            tg.start_soon(self._read, link, controller, tg.cancel_scope)
            tg.start_soon(self._write, link)
            tg.start_soon(controller.send_state)
            while self._unanswered_pings * _PING_SECONDS < controller.watchdog_seconds:
                self._unanswered_pings += 1
                self.send({"do": "ping"}, is_awaited=False)
                await sleep(_PING_SECONDS)
                if self._is_too_old:
                    why = f"{self._title} dates from before an upgrade, and was ended because an edit needs a new one"
                    break
            else:
                why = f"{self._title} has not answered for {controller.watchdog_seconds:g} s, and was killed"
            tg.cancel_scope.cancel()
        return why

    async def _start(self) -> Link:
        """Start the program in a directory of its own, and return when it has connected.

        :raises OSError: when it does not.
        """
        self._directory = tempfile.mkdtemp(prefix=f"worker-{os.getpid()}-", dir=self._prepare_directory())
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as listener:
            directory = os.open(self._directory, os.O_PATH)
            try:
                # The path itself may be too long for a socket.
                listener.bind(f"/proc/self/fd/{directory}/{SOCKET_NAME}")
            finally:
                os.close(directory)
            listener.listen()
            # Start it from this thread, which lives as long as the process. PR_SET_PDEATHSIG kills the child when the
            # thread that started it ends.
            self._process = Popen(  # noqa: ASYNC220
                [sys.executable, "-P", "-m", self._module],
                cwd=self._directory,
                stdin=DEVNULL,
                stdout=DEVNULL,
                start_new_session=True,
            )
            self._pid = self._process.pid
            self._revision = REVISION
            with move_on_after(_START_SECONDS):
                while not self._has_exited():  # polls: no event reports a child's end
                    with move_on_after(_PING_SECONDS):
                        await wait_readable(listener)
                        return Link(listener.accept()[0])
                raise OSError("it exited at once; the log has its last output")
        raise OSError(f"it is not ready after {_START_SECONDS:g} s")

    def _prepare_directory(self) -> Path:
        """Return the parent of the workers' directories, after removing those that dead processes left."""
        directory = self._host.state_dir / "routes"
        directory.mkdir(mode=0o700, exist_ok=True)
        for left in directory.glob("worker-*"):
            if not left.name.startswith(f"worker-{os.getpid()}-"):
                shutil.rmtree(left, ignore_errors=True)
        return directory

    async def _read(self, link: Link, controller: Controller, scope: CancelScope) -> None:
        """Apply the worker's reports. Cancel `scope` when the worker closes the connection."""
        with suppress(EOFError):
            while True:
                await wait_readable(link.socket)
                for report in link.receive():
                    self._unanswered_pings = 0
                    if "status" in report:
                        controller.apply_status(report["status"])
                    if "synced" in report:
                        self._synced.set(report["synced"])
        scope.cancel()

    async def _write(self, link: Link) -> None:
        """Send the queued bytes whenever the socket has room again."""
        while True:
            await self._has_unsent.wait()
            while link.unsent:
                await wait_writable(link.socket)
                link.flush()
            self._has_unsent = Event()

    async def _end(self, *, is_planned: bool) -> None:
        """End the worker and reap it, also under cancellation. A worker whose link closes ends by itself."""
        if self._link is not None:
            if is_planned:
                self._link.send({"do": "stop"})
            self._link.socket.close()
        self._link = None
        self._sync_requested = self._last_sent
        self._synced.set(self._last_sent)
        if is_planned:
            await self._wait_for_exit()
        if not self._has_exited():
            os.kill(self._pid, signal.SIGKILL)
            await self._wait_for_exit()
        if self._directory:
            shutil.rmtree(self._directory, ignore_errors=True)

    async def _wait_for_exit(self) -> None:
        with move_on_after(_STOP_SECONDS, shield=True):
            while not self._has_exited():  # polls: no event reports a child's end
                await sleep(_POLL_SECONDS)

    def _has_exited(self) -> bool:
        """Reap the child if it has ended. An adopted one is a child of this process, too."""
        if self._process is not None:
            return self._process.poll() is not None
        if self._pid and os.waitpid(self._pid, os.WNOHANG)[0]:
            self._pid = 0
        return not self._pid
