"""Counts how long answers took: a histogram for the status, and from there for metrics."""

from __future__ import annotations

from bisect import bisect_left
from itertools import accumulate

#: Upper bounds in seconds, from a neighbour on the same switch to an overloaded API server.
_BOUNDS = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0)


class Latencies:
    """A histogram of constant size. An election shows that of its renewals as "renewals" in its status."""

    def __init__(self) -> None:
        self._counts = [0] * (len(_BOUNDS) + 1)
        self._sum_seconds = 0.0

    def add(self, seconds: float) -> None:
        """Count one answer."""
        self._counts[bisect_left(_BOUNDS, seconds)] += 1
        self._sum_seconds += seconds

    def status(self) -> dict[str, object]:
        """Return JSON: `count` and `sum_seconds` of all answers, and how many came `within_seconds`, by bound."""
        *within, count = accumulate(self._counts)
        return {
            "count": count,
            "sum_seconds": round(self._sum_seconds, 6),
            "within_seconds": dict(zip(map(str, _BOUNDS), within, strict=True)),
        }
