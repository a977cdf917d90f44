"""Starts and ends the worker processes that relay a proxy's traffic, and detects a worker that hangs.

This module avoids `anyio.open_process`, because one anyio backend starts children from a pool thread, and
PR_SET_PDEATHSIG fires when the thread that created the child exits.

A hung worker is detected by counting unanswered pings, not elapsed time, so a freeze of this process or of the whole
machine costs only one ping. On an overloaded machine a healthy worker may not get a CPU, so the time that it has waited
for a CPU is taken into account.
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


#: The ping interval, and a longer interval for a worker without listeners, as on a standby node.
PING_SECONDS = 0.25
IDLE_PING_SECONDS = 5.0

#: The maximum number of unanswered pings in a row. A worker at full load answers within milliseconds.
MAX_UNANSWERED = 2

#: Higher limits apply while the worker waits for a CPU, and before its first answer, because an interpreter starts
#: slowly from an SD card.
MAX_UNANSWERED_WITHOUT_CPU = 20
MAX_UNANSWERED_AT_START = 120


class WorkerProcess:
    """A running worker and this process's end of the connection to it. The constructor starts the process.

    :param command: arguments of the interpreter before the descriptor and the parent's process id.
    :raises OSError: when no process can be started.
    """

    def __init__(self, command: Sequence[str]) -> None:
        self.channel, worker_end = socket.socketpair()
        self.channel.setblocking(False)
        with worker_end:
            # The worker has to ignore these signals, and cannot before its interpreter runs: it inherits them blocked.
            before = signal.pthread_sigmask(signal.SIG_BLOCK, IGNORED_SIGNALS)
            try:
                self._process = subprocess.Popen(
                    [sys.executable, *command, str(worker_end.fileno()), str(os.getpid())],
                    stdin=subprocess.DEVNULL,
                    pass_fds=[worker_end.fileno()],
                )
            except BaseException:
                self.channel.close()
                raise
            finally:
                signal.pthread_sigmask(signal.SIG_SETMASK, before)
        self._ran = ""  # its time on a CPU, as last read
        self._pidfd: int | None = None
        with contextlib.suppress(OSError, AttributeError):
            self._pidfd = os.pidfd_open(self._process.pid)

    @property
    def pid(self) -> int:
        """The process id."""
        return self._process.pid

    def waited_seconds(self) -> float | None:
        """Return how long the process has waited for a CPU so far; None where the kernel does not report it.

        The kernel accounts for a wait only after it has ended. So the result is also None for a process that is
        runnable but has not run since the last call.
        """
        try:
            with open(f"/proc/{self._process.pid}/schedstat", encoding="ascii") as file:
                ran, waited = file.read().split()[:2]  # Documentation/scheduler/sched-stats.rst
            has_run = ran != self._ran
            self._ran = ran
            return int(waited) / 1e9 if has_run or not self._is_runnable() else None
        except OSError, IndexError, ValueError:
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
        self._unanswered = self._unanswered_without_cpu = 0
        self._limit = MAX_UNANSWERED_AT_START
        self._waited_seconds = 0.0

    def count_ping(self, waited_seconds: float | None) -> bool:
        """Count a ping that is about to be sent; return False when too many are unanswered.

        :param waited_seconds: how long the worker has waited for a CPU since it began; None: unknown.
        """
        if self._unanswered >= self._limit or self._unanswered_without_cpu >= max(
            self._limit, MAX_UNANSWERED_WITHOUT_CPU
        ):
            return False
        if waited_seconds is None or waited_seconds - self._waited_seconds > PING_SECONDS / 2:
            self._unanswered_without_cpu += 1
        else:
            self._unanswered += 1
        self._waited_seconds = waited_seconds or 0.0
        return True

    def record_answer(self) -> None:
        """Record that the worker has sent a message, which answers all pings so far."""
        self._unanswered = self._unanswered_without_cpu = 0
        self._limit = MAX_UNANSWERED
