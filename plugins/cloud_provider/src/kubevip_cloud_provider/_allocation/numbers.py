"""Finds the lowest free number of a range, however large the range is and however many are taken."""

from __future__ import annotations

from heapq import heappop, heappush
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable


def _skip_nothing(number: int) -> bool:
    return False


class FreeNumbers:
    """The numbers from `first` to `last`, some of them taken.

    Memory grows with the numbers that were taken, not with the range. Each operation costs O(log n) of those, in the
    mean of all operations: a number is passed over once only.

    :param is_skipped: says which numbers `lowest` passes over although nobody has them.
    """

    def __init__(self, first: int, last: int, is_skipped: Callable[[int], bool] = _skip_nothing) -> None:
        self._next, self._last, self._is_skipped = first, last, is_skipped
        self._taken: set[int] = set()
        self._returned: list[int] = []  # a heap of free numbers below `_next`, and of some that were taken again
        self._listed: set[int] = set()  # those in the heap, each once

    def __contains__(self, number: int) -> bool:
        """Return whether a number is taken."""
        return number in self._taken

    def take_number(self, number: int) -> None:
        """Mark a free number as taken."""
        self._taken.add(number)

    def give_back(self, number: int) -> None:
        """Give back a number, which is taken."""
        self._taken.remove(number)
        if number < self._next and number not in self._listed and not self._is_skipped(number):
            self._listed.add(number)
            heappush(self._returned, number)

    def lowest(self) -> int | None:
        """Return the lowest free number; None: there is none."""
        while self._returned:
            if (number := self._returned[0]) not in self._taken:
                return number
            self._listed.remove(heappop(self._returned))
        while self._next <= self._last and (self._next in self._taken or self._is_skipped(self._next)):
            self._next += 1
        return self._next if self._next <= self._last else None
