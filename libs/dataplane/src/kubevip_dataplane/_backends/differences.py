"""Finds the differences between two states of a listener's backends, so that only changed backends cost work.

The control process uses this module in both directions: it sends its worker processes only the backends that differ,
and it adds up only those of their counters that differ. A *key* is the text that identifies a backend.

Comparing a thousand entries that are the same objects takes some 50 µs. Building or encoding them takes 100 times more.
"""

from __future__ import annotations

from itertools import zip_longest
from typing import TYPE_CHECKING, Any, Generic, TypeVar

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from kubevip_dataplane._messages import Message

T = TypeVar("T")


def find_changed(before: Mapping[str, object], after: Mapping[str, object]) -> set[str]:
    """Return the keys that were added, removed, or have another value."""
    if before is after or before == after:
        return set()
    changed = {key for key, value in after.items() if (old := before.get(key)) is not value and old != value}
    return changed | (before.keys() - after.keys())


def encode_update(before: dict[str, Message], after: dict[str, Message]) -> Message | None:
    """Return the backend fields of an `update` message, or None if nothing differs. Both arguments are by key."""
    keys = find_changed(before, after)
    update: Message = {"changed": [after[key] for key in sorted(keys) if key in after]}
    if [*before] == [*after]:
        return update if keys else None
    update["removed"] = [key for key in keys if key not in after]
    update["changed"] = [wire for key, wire in after.items() if key in keys]
    implied_order = [key for key in before | after if key in after]  # a worker appends new backends at the end
    if implied_order != [*after]:
        update["order"] = [*after]
    return update


class Sums(Generic[T]):
    """Adds up the counts of several workers, by key. Only a key whose counts have changed gets a new sum.

    :param add: returns the sum of the counts of one key. Any: the counts are JSON.
    """

    def __init__(self, add: Callable[[list[Any]], T]) -> None:
        self._add = add
        self._reports: Sequence[Mapping[str, Any]] = ()
        self._sums: dict[str, T] = {}

    def add_up(self, reports: Sequence[Mapping[str, Any]]) -> Mapping[str, T]:
        """Return the sums of the workers' current reports. The result is valid until the next call."""
        pairs = zip_longest(self._reports, reports, fillvalue=dict[str, Any]())
        for key in set[str]().union(*(find_changed(before, after) for before, after in pairs)):
            counts = [report[key] for report in reports if key in report]
            if counts:
                self._sums[key] = self._add(counts)
            else:
                del self._sums[key]
        self._reports = reports
        return self._sums
