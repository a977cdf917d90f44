"""The clock of the protocol: one that goes on while the machine sleeps, and that cannot be set."""

from __future__ import annotations

import time

#: Two readings of different clocks are never simultaneous; a longer difference than this is sleep.
SLEEP_SECONDS = 0.010


class Clock:
    """CLOCK_BOOTTIME, and whether the machine slept since the last look."""

    def __init__(self) -> None:
        self._offset = _read_offset()

    def now(self) -> float:
        """Return seconds since boot, time asleep included."""
        return time.clock_gettime(time.CLOCK_BOOTTIME)

    def has_slept(self) -> bool:
        """Return whether the machine was suspended since the last call: only then do the two clocks part."""
        offset = _read_offset()
        if offset <= self._offset:
            return False
        has_slept, self._offset = offset - self._offset > SLEEP_SECONDS, offset
        return has_slept


def _read_offset() -> float:
    """Return for how long the machine has slept, or a little less: a stall between the readings makes it smaller."""
    return time.clock_gettime(time.CLOCK_BOOTTIME) - time.clock_gettime(time.CLOCK_MONOTONIC)
