"""The clock of a lease: one that goes on while the machine sleeps, as etcd's does."""

from __future__ import annotations

import time

from anyio import current_time


def now() -> float:
    """Return seconds since boot, time asleep included."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def in_loop_time(moment: float) -> float:
    """Return a reading of `now` as the same moment in `anyio.current_time()`."""
    current = current_time()  # read first: a stall between the readings makes the result earlier, never later
    return current + (moment - now())
