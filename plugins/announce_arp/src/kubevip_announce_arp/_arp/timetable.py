"""The due times of many items: a heap whose entries can be replaced. Pure."""

from __future__ import annotations

import heapq
import math
from itertools import count
from typing import Generic, TypeVar

T = TypeVar("T")


class Timetable(Generic[T]):
    """Keeps one due time for each item; items are hashable."""

    def __init__(self) -> None:
        self._entries: list[tuple[float, int, T]] = []
        self._due_at: dict[T, tuple[float, int]] = {}  # the valid entries; other entries are out of date
        self._numbers = count()

    def set(self, item: T, due_at: float) -> None:
        """Make `item` due at `due_at`, in the place of any earlier time; never, if that is infinite."""
        if due_at == math.inf:
            self._due_at.pop(item, None)
            return
        entry = self._due_at[item] = (due_at, next(self._numbers))
        heapq.heappush(self._entries, (*entry, item))

    def remove(self, item: T) -> None:
        """Forget `item`."""
        self._due_at.pop(item, None)

    @property
    def next_at(self) -> float:
        """When the next item is due; infinite for never."""
        while self._entries and self._due_at.get(self._entries[0][2]) != self._entries[0][:2]:
            heapq.heappop(self._entries)
        return self._entries[0][0] if self._entries else math.inf

    def take_due(self, now: float) -> list[T]:
        """Remove and return the due items, in order."""
        due: list[T] = []
        while self.next_at <= now:
            due.append(heapq.heappop(self._entries)[2])
            del self._due_at[due[-1]]
        return due
