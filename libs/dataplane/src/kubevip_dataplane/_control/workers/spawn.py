"""Starts and ends worker processes.

Not `anyio.open_process`: on one of its backends that starts children from a pool thread, and the kernel's notice of a
parent's death (PR_SET_PDEATHSIG) is about the thread that made the child.

A worker's silence is counted in pings, not in time: after this process or the whole machine was frozen, only one ping
is unanswered. On an overloaded machine a healthy worker may not get a processor; the kernel reports how long it has
waited for one.
"""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import subprocess
import sys
from typing import TYPE_CHECKING

from anyio import sleep, wait_readable

from kubevip_dataplane.worker import IGNORED_SIGNALS

if TYPE_CHECKING:
    from collections.abc import Sequence

#: How often a process is polled where the kernel (before 5.3) or this build of Python has no pidfd.
_POLL_SECONDS = 0.05


#: The pause between two pings, and a longer one while no client can miss the worker, as on a node that stands by.
ASK_SECONDS, REST_SECONDS = 0.25, 5.0

#: So many pings in a row may have no answer. A worker at full load answers within milliseconds.
MOST_UNANSWERED = 2

#: The same while the worker waits for a processor, and for a worker that has not answered yet: on an SD card an
#: interpreter takes its time to start.
MOST_WHILE_WAITING = 20
MOST_AT_FIRST = 120


class WorkerProcess:
    """A running worker and this process's end of the connection to it. The constructor starts the process.

    :param command: arguments of the interpreter before the descriptor and the parent's process id.
    :raises OSError: when no process can be started.
    """

    def __init__(self, command: Sequence[str]) -> None:
        self.channel, theirs = socket.socketpair()
        self.channel.setblocking(False)
        with theirs:
            # The worker has to ignore these signals, and cannot before its interpreter runs: it inherits them blocked.
            before = signal.pthread_sigmask(signal.SIG_BLOCK, IGNORED_SIGNALS)
            try:
                self._process = subprocess.Popen(
                    [sys.executable, *command, str(theirs.fileno()), str(os.getpid())],
                    stdin=subprocess.DEVNULL,
                    pass_fds=[theirs.fileno()],
                )
            except BaseException:
                self.channel.close()
                raise
            finally:
                signal.pthread_sigmask(signal.SIG_SETMASK, before)
        self._ran = ""  # its time on a processor, as last read
        self._pidfd: int | None = None
        with contextlib.suppress(OSError, AttributeError):
            self._pidfd = os.pidfd_open(self._process.pid)

    @property
    def pid(self) -> int:
        """The process id."""
        return self._process.pid

    def waited_seconds(self) -> float | None:
        """Return how long the process has waited for a processor so far; None where the kernel does not report it.

        The kernel adds a wait only when it is over. So the result is None, too, for a process that is ready to run and
        has not run since the last call.
        """
        try:
            with open(f"/proc/{self._process.pid}/schedstat", encoding="ascii") as file:
                ran, waited = file.read().split()[:2]  # Documentation/scheduler/sched-stats.rst
            has_run, self._ran = ran != self._ran, ran
            return int(waited) / 1e9 if has_run or not self._is_runnable() else None
        except (OSError, IndexError, ValueError):
            return None

    def _is_runnable(self) -> bool:
        with open(f"/proc/{self._process.pid}/stat", "rb") as file:
            return file.read().rpartition(b")")[2].split()[0] == b"R"  # proc_pid_stat(5)

    def kill(self) -> None:
        """End the process at once; harmless when it has ended."""
        self._process.kill()  # Popen checks first that it was not reaped, so the id is still its own

    async def wait(self) -> int:
        """Return the exit status once the process has ended; for a signal, minus its number."""
        while (status := self._process.poll()) is None:
            if self._pidfd is not None:
                await wait_readable(self._pidfd)
            else:
                await sleep(_POLL_SECONDS)
        if self._pidfd is not None:
            os.close(self._pidfd)
            self._pidfd = None
        return status


def show_status(status: int) -> str:
    """Describe how a process ended: "exit status 1", "SIGKILL"."""
    if status >= 0:
        return f"exit status {status}"
    with contextlib.suppress(ValueError):
        return signal.Signals(-status).name
    return f"signal {-status}"


class Liveness:
    """Counts the unanswered pings to one worker process."""

    def __init__(self) -> None:
        self._unanswered = self._unanswered_waiting = 0
        self._most = MOST_AT_FIRST
        self._waited_seconds = 0.0

    def ask(self, waited_seconds: float | None) -> bool:
        """Count a ping that is about to be sent; return False when too many are unanswered.

        :param waited_seconds: how long the worker has waited for a processor since it began; None: unknown.
        """
        if self._unanswered >= self._most or self._unanswered_waiting >= max(self._most, MOST_WHILE_WAITING):
            return False
        if waited_seconds is None or waited_seconds - self._waited_seconds > ASK_SECONDS / 2:
            self._unanswered_waiting += 1
        else:
            self._unanswered += 1
        self._waited_seconds = waited_seconds or 0.0
        return True

    def record_answer(self) -> None:
        """Record an answer."""
        self._unanswered = self._unanswered_waiting = 0
        self._most = MOST_UNANSWERED
