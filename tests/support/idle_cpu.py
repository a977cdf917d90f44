"""Starts a test of the stage `realtime` only while the CPUs have room for it.

These tests mostly wait, so several run for each CPU. But a lab that starts its daemons needs all CPUs for some seconds,
and for many more on a slow machine. Without this limit such tests pile up, and daemons miss their deadlines.
"""

import fcntl
import time
from contextlib import suppress
from pathlib import Path

SAMPLES = 10
SAMPLE_SECONDS = 0.03

#: A machine that other programs keep busy delays each test by at most this long.
MAX_WAIT_SECONDS = 45.0


def wait_for_idle_cpu(cpus):
    """Return when no more processes are ready to run than there are CPUs. Waiting tests are admitted one at a time."""
    end = time.monotonic() + MAX_WAIT_SECONDS
    with suppress(FileNotFoundError), Path(__file__).open() as lock:  # only Linux has /proc/loadavg
        fcntl.flock(lock, fcntl.LOCK_EX)
        while _measure_load() > cpus and time.monotonic() < end:
            pass


def _measure_load():
    """Return the mean number of other processes that are ready to run, over a short time."""
    total = 0
    for _ in range(SAMPLES):
        time.sleep(SAMPLE_SECONDS)  # noqa: TID251 -- no event loop runs here
        runnable = Path("/proc/loadavg").read_text().split()[3].partition("/")[0]
        total += int(runnable) - 1
    return total / SAMPLES
