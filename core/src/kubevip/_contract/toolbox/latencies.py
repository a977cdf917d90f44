"""A histogram of response times with fixed buckets.

Plugins record how long their requests took, and put the histogram into their status. The metrics plugin exports it from
there to Prometheus.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from itertools import accumulate

#: Upper bounds in seconds, from a neighbour on the same switch to an overloaded API server.
BOUNDS_SECONDS = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0)


class Latencies:
    """A histogram of response times, which takes a constant amount of memory.

    For example, an election records how long each renewal of its lease takes, and shows the histogram under the key
    "renewals" in its status.
    """

    def __init__(self) -> None:
        self._counts = [0] * (len(BOUNDS_SECONDS) + 1)
        self._sum_seconds = 0.0

    def add(self, seconds: float) -> None:
        """Count one answer that took `seconds`."""
        self._counts[bisect_left(BOUNDS_SECONDS, seconds)] += 1
        self._sum_seconds += seconds

    def status(self) -> dict[str, object]:
        """Return the histogram as JSON-compatible values.

        `count` is the number of all answers, and `sum_seconds` is their total time. `within_seconds` maps the upper
        bound of each bucket to the number of answers that took at most that long.
        """
        return histogram_status(self._counts, self._sum_seconds)


def histogram_status(counts: Sequence[int], sum_seconds: float) -> dict[str, object]:
    """Return a histogram as JSON; `counts` has one number for each bound, and one for all slower answers."""
    *within, count = accumulate(counts)
    return {
        "count": count,
        "sum_seconds": round(sum_seconds, 6),
        "within_seconds": dict(zip(map(str, BOUNDS_SECONDS), within, strict=True)),
    }
