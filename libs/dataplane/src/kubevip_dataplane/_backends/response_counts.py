"""Counts HTTP responses by class of status (such as 2xx) and by latency.

A worker process counts each response, and sends the counters to the control process. There they become a
`kubevip.RequestCounts`, for the status and the metrics.
"""

from __future__ import annotations

from bisect import bisect_left
from operator import add


class Tally:
    """The response counters of one backend, of one route, or of the proxy itself.

    :param bounds: the upper bounds of the latency buckets, in seconds, in ascending order.
    """

    __slots__ = ("_bounds", "_by_digit", "_by_latency", "_seconds")

    def __init__(self, bounds: tuple[float, ...]) -> None:
        self._bounds = bounds
        self._by_digit = [0] * 10  # by the first digit of the status
        self._by_latency = [0] * (len(bounds) + 1)
        self._seconds = 0.0  # the sum of all latencies

    def count(self, status: int, seconds: float) -> None:
        """Count a response whose headers arrived `seconds` after the headers of its request."""
        self._by_digit[status // 100] += 1
        self._by_latency[bisect_left(self._bounds, seconds)] += 1
        self._seconds += seconds

    def count_many(self, status: int, seconds: float, times: int) -> None:
        """Count several responses that are alike."""
        self._by_digit[status // 100] += times
        self._by_latency[bisect_left(self._bounds, seconds)] += times
        self._seconds += seconds * times

    def absorb(self, other: Tally) -> None:
        """Add the counts of `other`."""
        self._by_digit = list(map(add, self._by_digit, other._by_digit, strict=False))
        self._by_latency = list(map(add, self._by_latency, other._by_latency, strict=False))
        self._seconds += other._seconds

    def wire(self) -> tuple[list[int], list[int], float]:
        """Return the counts for the control process; a status above 599 counts as 5xx (RFC 9110 15)."""
        return [*self._by_digit[1:5], sum(self._by_digit[5:])], [*self._by_latency], self._seconds
