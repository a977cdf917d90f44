"""Starts and watches a worker, kills it when it hangs, and starts it again."""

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

_PING_SECONDS, _POLL_SECONDS = 0.25, 0.02
_START_SECONDS = 60.0  # Python and its libraries, on a small and busy machine
_STOP_SECONDS = GOODBYE_SECONDS + 0.2
_SYNC_SECONDS = 0.8  # less than an announcer's grace
_STEADY_SECONDS = 60.0  # after which the pauses between starts begin anew


class Controller(Protocol):
    """The announcer that controls a worker."""

    watchdog_seconds: float

    async def send_state(self) -> None:
        """Send a new worker its settings and all routes."""

    def apply_status(self, status: Mapping[str, Any] | None) -> None:  # Any: JSON
        """Apply the worker's report; None: the worker is gone."""

    async def clean_up(self) -> None:
        """Remove the traces of a worker that is dead."""


class WorkerProcess:
    """Keeps a worker running. `problem` says why there is none.

    :param title: names the worker in messages.
    :param module: the program to run.
    """

    def __init__(self, title: str, module: str, host: Host) -> None:
        self.problem = f"{title} is starting"
        self._title, self._module, self._host = title, module, host
        self._link: Link | None = None
        self._process: Popen[bytes] | None = None
        self._pid, self._folder = 0, ""
        self._has_unsent = Event()
        self._unanswered = 0  # pings; counting them makes a pause of the whole machine harmless
        self._ordered = self._asked = 0  # the number of the last order, and of the last one asked about
        self._synced = Latest(0)
        self._revision, self._needs_newest = REVISION, False

    def require_newest(self) -> None:
        """Replace a worker that has outlived an upgrade, if it is too old for the orders that follow."""
        self._needs_newest = True

    def send(self, order: Mapping[str, object], *, is_awaited: bool = True) -> None:
        """Send an order without waiting; without a worker it is dropped, as the next worker gets the whole state."""
        if self._link is not None and not self._is_too_old:
            self._ordered += is_awaited
            self._link.send(order)
            if self._link.unsent:
                self._has_unsent.set()

    @property
    def is_outdated(self) -> bool:
        """Whether the worker has outlived an upgrade, and lacks additions to its orders."""
        return self._revision < REVISION

    @property
    def _is_too_old(self) -> bool:
        return self._needs_newest and self.is_outdated

    def describe_problems(self) -> list[ProblemDetail]:
        """Return the problem of a worker that does not run."""
        consequence, remedy = "this node announces no route", "it is started again; the log says more"
        return [ProblemDetail("route-worker-down", (), self.problem, consequence, remedy)] if self.problem else []

    async def wait_until_done(self) -> None:
        """Return when the orders so far have had their effect, or the worker is late; also under cancellation."""
        if self._asked < (wanted := self._ordered):
            self._asked = wanted
            self.send({"do": "sync", "number": wanted}, is_awaited=False)
        if self._synced.value < wanted:
            with move_on_after(_SYNC_SECONDS, shield=True):
                await self._synced.wait_until(lambda synced: synced >= wanted)

    def describe(self) -> tuple[dict[str, object], tuple[int, ...]]:
        """Return the state and the descriptors by which the next version of kubevip adopts the worker.

        :raises BlockingIOError: while an order is half sent, or the worker starts.
        """
        if self._link is None or self._link.unsent:
            raise BlockingIOError(f"{self._title} is busy")
        state = {"format": FORMAT, "pid": self._pid, "folder": self._folder, "ordered": self._ordered}
        return {**state, "revision": self._revision, "unread": self._link.unread.decode()}, (
            self._link.socket.fileno(),
        )

    async def adopt(self, state: Mapping[str, Any], descriptor: int) -> bool:
        """Go on with the worker of the version before; return False if it speaks another format, and was ended."""
        self._pid, self._folder, self._revision = state["pid"], state["folder"], state.get("revision", 0)
        self._link = Link(socket.socket(fileno=descriptor), state["unread"].encode())
        self._ordered = self._asked = state["ordered"]
        self._synced.set(self._ordered)
        if not (is_understood := state["format"] == FORMAT):
            await self._end(is_planned=True)
        return bool(is_understood)

    async def run(self, controller: Controller) -> None:
        """Keep the worker running until cancelled; it has ended, and its routes are gone, when this returns."""
        pauses = Backoff()
        while True:
            began, is_planned = current_time(), True
            try:
                self.problem = await self._supervise(controller)
                is_planned = False
            finally:
                await self._end(is_planned=is_planned)
                with CancelScope(shield=True):  # bounded: one request to the kernel for each route
                    await controller.clean_up()
            controller.apply_status(None)
            if current_time() > began + _STEADY_SECONDS:
                pauses.reset()
            logger.error("%s; its routes are gone until it has started again", self.problem)
            await sleep(pauses.next(self._host.rng.random()))

    async def _supervise(self, controller: Controller) -> str:
        """Start the worker and listen to it; return why it is lost."""
        try:
            link = self._link = self._link or await self._start()
        except OSError as error:
            return f"{self._title} does not start: {error.strerror or error}"
        self.problem, self._unanswered, why = "", 0, f"{self._title} has died"
        async with create_task_group() as tg:
            tg.start_soon(self._read, link, controller, tg.cancel_scope)
            tg.start_soon(self._write, link)
            tg.start_soon(controller.send_state)
            while self._unanswered * _PING_SECONDS < controller.watchdog_seconds:
                self._unanswered += 1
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
        self._folder = tempfile.mkdtemp(prefix=f"worker-{os.getpid()}-", dir=self._tidy_folder())
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as listener:
            folder = os.open(self._folder, os.O_PATH)
            try:
                listener.bind(f"/proc/self/fd/{folder}/{SOCKET_NAME}")  # the path itself may be too long for a socket
            finally:
                os.close(folder)
            listener.listen()
            # From this thread, which lives as long as the process: the kernel kills the child when its thread ends.
            self._process = Popen(  # noqa: ASYNC220
                [sys.executable, "-P", "-m", self._module],
                cwd=self._folder,
                stdin=DEVNULL,
                stdout=DEVNULL,
                start_new_session=True,
            )
            self._pid, self._revision = self._process.pid, REVISION
            with move_on_after(_START_SECONDS):
                while not self._has_exited():  # polls: no event reports a child's end
                    with move_on_after(_PING_SECONDS):
                        await wait_readable(listener)
                        return Link(listener.accept()[0])
                raise OSError("it ended at once; the log has its last words")
        raise OSError(f"it is not ready after {_START_SECONDS:g} s")

    def _tidy_folder(self) -> Path:
        """Return the folder for the directories of workers, without those that dead processes left."""
        folder = self._host.state_dir / "routes"
        folder.mkdir(mode=0o700, exist_ok=True)
        for left in folder.glob("worker-*"):
            if not left.name.startswith(f"worker-{os.getpid()}-"):
                shutil.rmtree(left, ignore_errors=True)
        return folder

    async def _read(self, link: Link, controller: Controller, scope: CancelScope) -> None:
        with suppress(EOFError):
            while True:
                await wait_readable(link.socket)
                for report in link.receive():
                    self._unanswered = 0
                    if "status" in report:
                        controller.apply_status(report["status"])
                    if "synced" in report:
                        self._synced.set(report["synced"])
        scope.cancel()

    async def _write(self, link: Link) -> None:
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
        self._link, self._asked = None, self._ordered
        self._synced.set(self._ordered)
        if is_planned:
            await self._wait_for_exit()
        if not self._has_exited():
            os.kill(self._pid, signal.SIGKILL)
            await self._wait_for_exit()
        if self._folder:
            shutil.rmtree(self._folder, ignore_errors=True)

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
