"""The clock for leases: CLOCK_BOOTTIME, which keeps running while the machine is suspended, and cannot be set."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from anyio import current_time

if TYPE_CHECKING:
    from collections.abc import Callable

#: Two clocks are never read at the same instant. Only a difference above this threshold counts as a suspension.
SLEEP_SECONDS = 0.010


def now() -> float:
    """Return seconds since boot, time asleep included."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def in_loop_time(moment: float, read_now: Callable[[], float] = now) -> float:
    """Convert a time on the clock `read_now` to the clock of `anyio.current_time()`."""
    current = current_time()  # read first: a stall between the readings makes the result earlier, never later
    return current + (moment - read_now())


class Clock:
    """The clock as an object that a test can replace. It also notices that the machine has slept."""

    def __init__(self) -> None:
        self._offset = _read_offset()

    def now(self) -> float:
        """Return seconds since boot, time asleep included."""
        return now()

    def has_slept(self) -> bool:
        """Return whether the machine was suspended since the last call. Only that makes the two clocks diverge."""
        offset = _read_offset()
        if offset <= self._offset:
            return False
        has_slept = offset - self._offset > SLEEP_SECONDS
        self._offset = offset
        return has_slept


def _read_offset() -> float:
    """Return for how long the machine has slept, or a little less: a stall between the readings makes it smaller."""
    return now() - time.clock_gettime(time.CLOCK_MONOTONIC)
