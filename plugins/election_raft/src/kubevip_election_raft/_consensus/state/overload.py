"""Lengthens the promises of a member that misses its deadlines, before it loses its groups.

A late member loses its leadership and its leases. Both cause more work for all members, which could make them late,
too. So a member that is repeatedly late switches to longer promises until it has met all deadlines for a while. Other
members learn the new length from its messages.
"""

from __future__ import annotations

import math
from collections import deque

from kubevip_election_raft._consensus.values.timing import Timing

#: A member is overloaded if it is late this many times within LATE_TICKS_SECONDS. A single pause does not count.
LATE_TICKS = 4
LATE_TICKS_SECONDS = 10.0

#: After this long without being late a member returns to its usual timing values.
CALM_SECONDS = 30.0


class Overload:
    """Counts how late a member was, and chooses timing values that allow for it."""

    def __init__(self, timing: Timing) -> None:
        """Begin with the configured timing values."""
        self._usual = timing
        self.timing = timing
        self._slack_seconds = timing.slack_seconds
        self._late: deque[tuple[float, float]] = deque(maxlen=LATE_TICKS)  # when it was late, and by how much
        self._late_at = -math.inf

    @property
    def is_active(self) -> bool:
        """Whether the member continues with longer timing values than usual."""
        return self.timing is not self._usual

    @property
    def longest_seconds(self) -> float:
        """The longest of the recent delays."""
        return max((seconds for _, seconds in self._late), default=0.0)

    def forget(self) -> None:
        """Forget all lateness so far; the next deadline that is kept brings the usual timing values back."""
        self._late.clear()
        self._late_at = -math.inf

    def record_delay(self, seconds: float, now: float) -> bool:
        """Record an action that was due `seconds` ago; return whether the timing values changed."""
        before = self.timing
        if seconds > self._slack_seconds:
            if now - seconds < self._late_at:
                return False  # the same pause
            self._late.append((now, seconds))
            self._late_at = now
            if len(self._late) == LATE_TICKS and now - self._late[0][0] <= LATE_TICKS_SECONDS:
                needed = self._usual.for_lateness(self.longest_seconds)
                if needed.promise_seconds > before.promise_seconds:
                    self.timing = needed
        elif before is not self._usual and now - self._late_at > CALM_SECONDS:
            self.timing = self._usual
            self._late.clear()
        return self.timing is not before
