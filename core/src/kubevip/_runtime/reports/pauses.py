"""Remembers when this process was paused, because it cannot know the length of an outage that began in a pause.

After a pause, the process reads all waiting messages at once. The last sign of life of a holder that has failed during
the pause then looks new, and the outage would seem short.
"""

from __future__ import annotations

import math
from collections import deque

from anyio import current_time, sleep

#: A pause counts if it delays a timer of this interval by as much again. So no pause of over a second is missed.
POLL_SECONDS = 0.5

#: After a pause, the process needs this long to read the waiting messages, and to ask for the addresses again.
_CATCH_UP_SECONDS = 1.5
_MAX_PAUSES = 100


class Pauses:
    """The recent pauses of the event loop. It notices them while `measure_delay` is called in a loop."""

    def __init__(self) -> None:
        self._polled_at = math.inf
        self._pauses = deque[tuple[float, float]](maxlen=_MAX_PAUSES)  # the earliest start, and the end

    async def measure_delay(self) -> float:
        """Wait for one interval; return by how many seconds the timer was late."""
        self._polled_at = current_time()
        await sleep(POLL_SECONDS)
        self._pauses.extend(self._find_new_pause())
        return current_time() - self._polled_at - POLL_SECONDS

    def covers(self, moment: float) -> bool:
        """Return whether this process was paused at `moment`, or had not caught up yet."""
        pauses = (*self._pauses, *self._find_new_pause())  # other tasks may run before the late timer's
        return any(start <= moment <= end + _CATCH_UP_SECONDS for start, end in pauses)

    def _find_new_pause(self) -> list[tuple[float, float]]:
        now = current_time()
        return [(self._polled_at, now)] if now > self._polled_at + 2 * POLL_SECONDS else []
