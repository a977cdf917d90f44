"""Controls Python's cyclic garbage collector, so that no collection pauses the event loop for long.

By default Python scans all objects whenever their number has grown by a quarter, which happens in the middle of a large
failover. With 500 addresses that takes 0.1 s, during which the election cannot renew its lease. This module instead
scans the long-lived objects once a minute, as long as they are few. If they are many, it freezes them (`gc.freeze`)
until the memory use has doubled.
"""

from __future__ import annotations

import gc
import logging
import os
from contextlib import contextmanager
from typing import TYPE_CHECKING

from anyio import move_on_after, sleep

if TYPE_CHECKING:
    from collections.abc import Callable, Generator

_logger = logging.getLogger("kubevip.app")

#: The number of young objects that one collection scans. With Python's default of 700, collections would be a tenth of
#: an idle node's work. Ten thousand objects take a millisecond or two, and some megabytes if all are garbage. The
#: survivors are scanned once more with the next batch. Python's default of ten batches at once would pause a failover
#: for 50 ms.
_YOUNG = 10_000
_MIDDLE = 1
_NEVER = 1_000_000_000  # the threshold of the oldest generation, which only this module collects
#: When more batches than this have survived, even counting their objects takes too long.
_MAX_BATCHES = 5
_SETTLE_SECONDS = 60.0
#: With more items than this, a failover replaces more than one batch of objects in a second.
_MANY_ITEMS = 250
_POLL_SECONDS = 0.5
_SLOW_POLL_SECONDS = 5.0
#: All objects are scanned when the memory use has grown by this factor, plus the margin.
_GROWTH = 2
_MARGIN_BYTES = 64_000_000
#: The memory of an address, a group or a listener, roughly. A node that got more of them has not leaked.
_ITEM_BYTES = 40_000
_PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")


def resident_bytes() -> int:
    """Return how much memory this process uses."""
    with open("/proc/self/statm", "rb") as file:
        return int(file.read().split()[1]) * _PAGE_BYTES


def _count_objects(*generations: int) -> int:
    """Return how many objects these generations have.

    No Python code may run while the lists of objects exist, because the interpreter could then switch threads. If
    another thread is building a tuple that such a list refers to, the tuple cannot grow, and CPython raises
    SystemError.
    """
    return sum(map(len, map(gc.get_objects, generations)))


def _collect_young() -> int:
    """Collect among the young objects, and return how many batches of survivors have become old."""
    gc.collect(1)
    return gc.get_count()[2]


@contextmanager
def without_garbage_collection() -> Generator[None]:
    """Disable collection while the body creates long-lived objects; only `collect_all` scans them later."""
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()


class GarbageCollection:
    """Replaces Python's default schedule of garbage collections in this process.

    :param resident: how much memory the process uses, in bytes.
    :param items: how many addresses, groups and listeners it has.
    """

    def __init__(self, resident: Callable[[], int] = resident_bytes, items: Callable[[], int] = int) -> None:
        gc.set_threshold(_YOUNG, _MIDDLE, _NEVER)
        self._resident = resident
        self._items = items
        self._limit = self._next_limit()

    def collect_all(self) -> None:
        """Collect among all objects, which may take long, then freeze the survivors."""
        gc.unfreeze()
        gc.collect()
        gc.freeze()
        self._limit = self._next_limit()

    def settle(self) -> None:
        """Scan the surviving objects, or freeze them if they are many; scan all objects if memory has doubled."""
        if self._resident() > self._limit + _GROWTH * _ITEM_BYTES * self._items():
            _logger.info("collecting garbage: %d MB are used", self._resident() // 1_000_000)
            self.collect_all()
        elif gc.isenabled():  # else a large start is under way, and all its objects are young
            surviving_batches = _collect_young()
            if surviving_batches > _MAX_BATCHES or _count_objects(0, 1, 2) > _YOUNG:  # frozen objects do not count
                gc.freeze()
            else:
                gc.collect()  # a frozen connection would keep its TLS buffers after it is closed

    def collect_overdue(self) -> None:
        """Scan the young objects if they are many, so that this does not happen during the next failover.

        Python subtracts freed old objects from its count of young objects, so several batches can pile up before it
        collects.
        """
        if gc.isenabled() and _count_objects(0, 1) > _YOUNG // 3:
            _collect_young()

    async def collect_periodically(self) -> None:
        """Call `collect_overdue` and `settle` at their intervals, until cancelled."""
        while True:
            with move_on_after(_SETTLE_SECONDS):
                while True:
                    can_pile_up = self._items() > _MANY_ITEMS
                    if can_pile_up:
                        self.collect_overdue()
                    await sleep(_POLL_SECONDS if can_pile_up else _SLOW_POLL_SECONDS)
            self.settle()

    def _next_limit(self) -> int:
        """Return the memory use, apart from the items, at which all objects are scanned next."""
        return _GROWTH * (self._resident() - _ITEM_BYTES * self._items()) + _MARGIN_BYTES
