"""Spreads decisions over time where hurry helps nobody, so that no member gets more work at once than it can do."""

from __future__ import annotations

import math
from collections.abc import Iterator
from itertools import islice

from kubevip_election_raft._consensus.values.entries import Placed

#: While the old holder still answers for its groups, so many of them move at a time: an address is then silent only for
#: the time that its own part takes. Groups that were never placed are shared by all members, so their parts are larger.
GROUPS_PER_PART, NEW_GROUPS_PER_PART = 64, 128

#: Fewer groups move in smaller parts: in so many parts at most, with so many groups in each at least.
MOST_SMALL_PARTS, SMALLEST_PART = 16, 16

#: The time from one part to the next.
PART_SECONDS = 0.035


def choose_part_size(groups: int) -> int:
    """Return how many groups move at a time where there are so many in all."""
    return min(max(math.ceil(groups / MOST_SMALL_PARTS), SMALLEST_PART), GROUPS_PER_PART)


class Parts:
    """Lets a number of decisions pass in each part. A part begins with its first decision, so a few never wait."""

    def __init__(self) -> None:
        self._size, self._count, self._ends_at = 0, 0, -math.inf

    @property
    def next_at(self) -> float:
        """When the next part begins, if this one is full; infinity while it has room."""
        return self._ends_at if 0 < self._count == self._size else math.inf

    def admit(self, decisions: Iterator[Placed], size: int, now: float) -> tuple[Placed, ...]:
        """Return the first decisions, as many as a part of `size` has room for; the others are not read."""
        if now >= self._ends_at or not self._count:
            self._size, self._count, self._ends_at = size, 0, now + PART_SECONDS
        admitted = tuple(islice(decisions, self._size - self._count))
        self._count += len(admitted)
        return admitted
