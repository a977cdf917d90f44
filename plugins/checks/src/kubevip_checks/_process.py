"""The health check `process`, which passes while a given process runs on this node.

kubevip's core calls `probe` periodically, and moves the virtual IPs away while the check fails. Between probes the core
awaits the result's `wait_until_stale`. The kernel reports the exit there at once (pidfd_open(2)), so a failover does
not wait for the next probe.
"""

from __future__ import annotations

import os
import sys
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from anyio import sleep, wait_readable

from kubevip import CheckResult, in_background

if TYPE_CHECKING:
    from kubevip import Target
    from kubevip_checks._config import ProcessConfig

#: The kernel truncates a process name to this many bytes (TASK_COMM_LEN minus the terminator).
NAME_BYTES = 15

#: The polling interval if the kernel (before 5.3) or this Python build does not support pidfd.
POLL_SECONDS = 0.05


class _NotRunning(Exception):
    """The process was not found; the message says why."""


class ProcessCheck:
    """Passes while a process with the configured name, or the process in the PID file, is running."""

    def __init__(self, config: ProcessConfig) -> None:
        self._config = config
        self._name = os.fsencode(config.name)[:NAME_BYTES]
        self._found: list[int] = []  # PIDs from the last scan of /proc, reused while any of them runs

    async def probe(self, target: Target) -> CheckResult:
        """Look for the process. A passing result becomes stale as soon as the process exits."""
        try:
            pid = await in_background(self._find_pid)
        except _NotRunning as error:
            return CheckResult(is_good=False, reason=str(error), is_certain=self._config.immediate)
        return CheckResult(is_good=True, wait_until_stale=partial(_wait_for_end, pid))

    def _find_pid(self) -> int:
        if self._config.pid_file is not None:
            return _read_pid_file(self._config.pid_file)
        pid = next((pid for pid in self._found if _name_of(pid) == self._name), None)
        if pid is not None:
            return pid
        self._found = [pid for pid in map(int, filter(str.isdigit, os.listdir("/proc"))) if _name_of(pid) == self._name]
        if not self._found:
            raise _NotRunning(f"no process is called {self._config.name}")
        return self._found[0]


def _read_pid_file(path: Path) -> int:
    try:
        with open(path, "rb", opener=lambda name, flags: os.open(name, flags | os.O_NONBLOCK)) as file:
            line = file.readline(32).strip()
    except OSError as error:
        raise _NotRunning(f"{path}: {error.strerror}") from None
    if not line.isdigit():
        raise _NotRunning(f"{path} contains no process id")
    if _name_of(int(line)) is None:
        raise _NotRunning(f"process {int(line)} of {path} has ended")
    return int(line)


def _name_of(pid: int) -> bytes | None:
    """Return the name of a process, or None if it has exited or is a zombie."""
    try:
        before, _, after = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b") ")  # proc_pid_stat(5)
    except OSError:
        return None
    state = after[:1]
    if state in (b"Z", b"X", b""):
        return None
    _, _, name = before.partition(b"(")
    return name


async def _wait_for_end(pid: int) -> None:
    """Return when the process has exited."""
    if sys.platform == "linux":
        try:
            descriptor = os.pidfd_open(pid)
        except OSError, AttributeError:  # the process has just exited, or pidfd is unsupported
            while _name_of(pid) is not None:
                await sleep(POLL_SECONDS)
            return
        try:
            await wait_readable(descriptor)
        finally:
            os.close(descriptor)
