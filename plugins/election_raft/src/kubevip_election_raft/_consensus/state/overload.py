"""Gives a member more time when it cannot keep its deadlines, before it loses the groups that it holds.

A late member loses leadership and leases. Both bring work to it and to all others, which would make them late as well.
So a member that was late again and again goes on with longer promises, as if it had been started on a slow machine,
until it has kept all deadlines for a while. Others learn of it from each message that names a time span.
"""

from __future__ import annotations

import math
from collections import deque

from kubevip_election_raft._consensus.values.timing import Timing

#: A single pause is no overload; so many within this time are.
LATE_TICKS, LATE_TICKS_SECONDS = 4, 10.0

#: After so long without being late a member returns to its usual time spans.
CALM_SECONDS = 30.0


class Overload:
    """Counts how late a member was, and chooses time spans that allow for it."""

    def __init__(self, timing: Timing) -> None:
        """Begin with the configured time spans."""
        self._usual, self.timing, self._slack_seconds = timing, timing, timing.slack_seconds
        self._late: deque[tuple[float, float]] = deque(maxlen=LATE_TICKS)  # when it was late, and by how much
        self._late_at = -math.inf

    @property
    def is_active(self) -> bool:
        """Whether the member goes on with longer time spans than usual."""
        return self.timing is not self._usual

    @property
    def longest_seconds(self) -> float:
        """The longest of the recent delays."""
        return max((seconds for _, seconds in self._late), default=0.0)

    def forget(self) -> None:
        """Forget all lateness so far; the next deadline that is kept brings the usual time spans back."""
        self._late.clear()
        self._late_at = -math.inf

    def record_delay(self, seconds: float, now: float) -> bool:
        """Note an action that was due `seconds` ago; return whether the time spans changed."""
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
