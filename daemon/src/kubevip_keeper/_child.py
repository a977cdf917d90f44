"""The keeper's handle on one run of the control process: its pipes, its messages and its exit.

The keeper makes a new `Child` for each start. The child sends heartbeats and "wills", which are cleanup actions for the
keeper to run if the child dies. `_protocol.py` describes the pipes and the messages.
"""

from __future__ import annotations

import os
import time
from _socket import socket, socketpair  # the half of the module socket that costs nothing

from kubevip_keeper import _protocol as protocol
from kubevip_keeper._lines import LineBuffer, LineError, decode, encode
from kubevip_keeper._processes import spawn
from kubevip_keeper._watchdog import Watchdog
from kubevip_keeper._wills import Wills

TYPE_CHECKING = False  # the module typing is not worth its memory here
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence
    from typing import Any

    from kubevip_keeper._output.log import Log

_NO_NOTICE = "the control process died, and its peers were not notified"


class Child:
    """A running control process. `status` is None until it was reaped; negative: the signal that ended it."""

    def __init__(
        self, command: Sequence[str], environment: Mapping[str, str], lock_fd: int, incarnation: int, log: Log
    ) -> None:
        from_child, child_writes = os.pipe()
        child_reads, to_child = os.pipe()
        owed, child_owes = os.pipe()  # holds a byte while the child has messages that it could not send yet
        sending, self._kept = socketpair()  # keeps descriptors of the child open after its death
        self.incarnation = incarnation
        self.wills = Wills()
        self.is_ready = False
        self.status: int | None = None
        self.stop_asked_at: float | None = None
        self.renews_to = ""  # after the child's upgrade: the interpreter with which the keeper upgrades, too
        self.status_line = ""  # the child's latest status line, for the service manager
        self.started_at = time.monotonic()
        self.watchdog = Watchdog(self.started_at)
        self._log = log
        self._from_child: int | None = from_child
        self._to_child = to_child
        self._owed = owed
        self._lines = LineBuffer(protocol.LINE_LIMIT)
        for fd in (from_child, to_child, owed):
            os.set_blocking(fd, False)
        variables = {
            **environment,
            protocol.KEEPER_VARIABLE: f"{child_reads},{child_writes},{owed},{child_owes}",
            protocol.KEPT_VARIABLE: f"{sending.fileno()},{self._kept.fileno()}",
            protocol.LOCK_VARIABLE: str(lock_fd),
            protocol.INCARNATION_VARIABLE: str(incarnation),
        }
        try:
            inherited = child_reads, child_writes, owed, child_owes, sending.fileno(), self._kept.fileno(), lock_fd
            self.pid = spawn(command, variables, inherited)
        except OSError:
            self.close()
            self.let_go()
            raise
        finally:
            sending.close()
            for fd in (child_reads, child_writes, child_owes):
                os.close(fd)

    def describe(self) -> dict[str, Any]:
        """Return the child's state as JSON-compatible values, for `described` in the upgraded keeper."""
        return {
            "pid": self.pid,
            "incarnation": self.incarnation,
            "started_at": self.started_at,
            "is_ready": self.is_ready,
            "wills": self.wills.describe(),
            "pipes": [self._from_child, self._to_child, self._owed, self._kept.fileno()],
            "partial": self._lines.partial.decode(errors="replace"),
        }

    @classmethod
    def described(cls, state: dict[str, Any], log: Log) -> Child:
        """Return the running child that the keeper's previous version has passed on with `describe`."""
        child = cls.__new__(cls)
        child.pid = state["pid"]
        child.incarnation = state["incarnation"]
        child.started_at = state["started_at"]
        child.wills = Wills.described(state["wills"])
        child.is_ready = state["is_ready"]
        child.status = None
        child.stop_asked_at = None
        child.renews_to = ""
        child._log = log
        child.watchdog = Watchdog(time.monotonic())
        child.status_line = ""
        child._from_child, child._to_child, child._owed, kept = state["pipes"]
        for fd in state["pipes"]:
            os.set_inheritable(fd, False)
        child._kept = socket(fileno=kept)
        child._lines = LineBuffer(protocol.LINE_LIMIT)
        child._lines.feed(state["partial"].encode())
        return child

    @property
    def fds(self) -> tuple[int, ...]:
        """The descriptors to wait for: the pipe that the child writes to, until it ends."""
        return () if self._from_child is None else (self._from_child,)

    def close(self) -> None:
        """Close the pipes; a child that still runs concludes that its keeper has died."""
        self._stop_reading()
        for fd in (self._to_child, self._owed):
            os.close(fd)

    def let_go(self) -> None:
        """Release the descriptors that this process holds for the child. Takes the kernel tens of milliseconds."""
        self._kept.close()

    def send_message(self, message: Mapping[str, object]) -> bool:
        """Send a message; return whether the pipe took it. Never blocks: a frozen child has 64 KiB of room."""
        try:
            os.write(self._to_child, encode(message))
        except OSError:  # the pipe is full, or the child is gone and will be reaped
            return False
        return True

    def ask_to_stop(self) -> None:
        """Ask the child to withdraw, release and exit; once."""
        if self.stop_asked_at is None:
            self.stop_asked_at = time.monotonic()
            self.send_message(protocol.STOP)

    def kill(self) -> None:
        """Kill the child, unless it was reaped already."""
        if self.status is None:
            os.kill(self.pid, 9)

    def reap(self) -> None:
        """Reap the child if it ended, and every adopted process that ended."""
        while True:
            try:
                pid, status = os.waitpid(-1, os.WNOHANG)
            except ChildProcessError:
                return
            if pid == 0:
                return
            if pid == self.pid:
                self.status = os.waitstatus_to_exitcode(status)

    def read_messages(self, became_ready: Callable[[], None]) -> bool:
        """Read some of the child's messages; return whether there may be more.

        A child that does not keep to the protocol is asked to stop, and replaced.
        """
        if self._from_child is None:
            return False
        try:
            data = os.read(self._from_child, 1 << 16)
        except BlockingIOError:
            return False
        try:
            for line in self._lines.feed(data):
                self._apply_message(decode(line), became_ready)
        except LineError as exc:
            self._log.error("replacing the control process, because it violated the protocol: %s pid=%d", exc, self.pid)
            data = b""
            self.wills.miss()
            self.ask_to_stop()
        if not data:
            if self._has_unsent():
                self._log.error("%s: it had not sent all its cleanup actions pid=%d", _NO_NOTICE, self.pid)
                self.wills.miss()
            elif self._lines.partial:  # the cut line may have been a will
                self._log.error("%s: its last cleanup action is truncated pid=%d", _NO_NOTICE, self.pid)
                self.wills.miss()
            self._stop_reading()
        return bool(data)

    def _apply_message(self, message: dict[str, object], became_ready: Callable[[], None]) -> None:
        """Apply one message of the child. Unknown keys are ignored, because the child may be another version."""
        if message.get("ready") is True:
            self.is_ready = True
            became_ready()

        seconds = message.get("alive")
        if isinstance(seconds, int | float) and seconds > 0:
            self.watchdog.feed(seconds, time.monotonic())

        line = message.get("status")
        if isinstance(line, str):
            self.status_line = line

        program = message.get("renew")
        if isinstance(program, str):
            self.renews_to = program

        will = message.get("will")
        if isinstance(will, dict):
            try:
                self.wills.leave(*protocol.read_will(will))  # pyright: ignore[reportUnknownArgumentType]
            except ValueError as exc:  # the other wills stay valid
                self._log.error("a cleanup action is refused: %s", exc)
                self.wills.miss()

    def _has_unsent(self) -> bool:
        """Return whether the child died with unsent messages."""
        try:
            return os.read(self._owed, 1) == protocol.OWES
        except BlockingIOError:  # the pipe is empty, and a process that the child left still has it open
            return False

    def _stop_reading(self) -> None:
        if self._from_child is not None:
            os.close(self._from_child)
            self._from_child = None
