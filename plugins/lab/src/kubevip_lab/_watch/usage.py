"""Reads a process's resource usage from /proc: CPU time, memory, context switches and disk writes."""

from __future__ import annotations

import time
from pathlib import Path

from attrs import frozen

_CPUCLOCK_SCHED = 2  # linux/posix-timers.h


@frozen(kw_only=True)
class Usage:
    """The resources that a process has used since it began, and the memory that it has now.

    `switches_by_thread` has the context switches, voluntary or not, by the ID of each thread that still runs.
    `written_bytes` were written to file systems on a disk.
    Of memory, `resident_bytes` counts all pages, `proportional_bytes` a page that n processes share by 1/n,
    and `private_bytes` the pages that no other process shares.
    """

    cpu_seconds: float
    switches_by_thread: dict[int, int]
    written_bytes: int
    resident_bytes: int
    proportional_bytes: int
    private_bytes: int

    def count_switches_since(self, earlier: Usage) -> int:
        """Count the context switches since an earlier reading. Ended threads are missing, because /proc drops them."""
        before = earlier.switches_by_thread
        return sum(count - before.get(thread, 0) for thread, count in self.switches_by_thread.items())


def usage(pid: int) -> Usage:
    """Read the resources that a process has used.

    :raises OSError: the process has ended.
    """
    process = Path("/proc", str(pid))
    memory = _fields((process / "smaps_rollup").read_text())
    return Usage(
        cpu_seconds=_read_cpu_seconds(pid),
        switches_by_thread=_read_switches_by_thread(process),
        written_bytes=_fields((process / "io").read_text())["write_bytes"],
        resident_bytes=memory["Rss"] * 1024,
        proportional_bytes=memory["Pss"] * 1024,
        private_bytes=(memory["Private_Clean"] + memory["Private_Dirty"]) * 1024,
    )


def _read_cpu_seconds(pid: int) -> float:
    """Read the clock of clock_getcpuclockid(3). The files of /proc are coarse, or leave out threads that have ended."""
    return time.clock_gettime(~pid << 3 | _CPUCLOCK_SCHED)


def _read_switches_by_thread(process: Path) -> dict[int, int]:
    switches: dict[int, int] = {}
    for thread in (process / "task").iterdir():
        try:
            fields = _fields((thread / "status").read_text())
        except FileNotFoundError, ProcessLookupError:  # the thread has just ended
            continue
        switches[int(thread.name)] = fields["voluntary_ctxt_switches"] + fields["nonvoluntary_ctxt_switches"]
    return switches


def _fields(text: str) -> dict[str, int]:
    """Return the fields `name: number [unit]` of a file of /proc."""
    found: dict[str, int] = {}
    for line in text.splitlines():
        name, _, value = line.partition(":")
        words = value.split()
        if words and words[0].isdigit():
            found[name] = int(words[0])
    return found
