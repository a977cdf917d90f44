"""Collects garbage in cycles, a few thousand objects at a time.

Python looks through all objects whenever their number has grown by a quarter, and so in the midst of a takeover of many
addresses. That takes 0.1 s for 500 of them, in which the election cannot renew. Here the survivors are looked through
once a minute, as long as they are few. Many survivors are frozen: left alone until memory has doubled.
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

#: Objects that are looked through at once. By Python's rule, 700, it would be a tenth of a resting node's work; ten
#: thousand take a millisecond or two, and some megabytes if all of them are garbage. Python looks at the
#: survivors once more, with the next lot: ten lots at once, as by its own rule, would stop a takeover for 50 ms.
_YOUNG = 10_000
_MIDDLE, _NEVER = 1, 1_000_000_000
#: When more lots have survived, even counting their objects takes too long.
_FEW_LOTS = 5
_SETTLE_SECONDS = 60.0
#: With many items a takeover replaces more than a lot in a second.
_MANY_ITEMS, _POLL_SECONDS, _SELDOM_SECONDS = 250, 0.5, 5.0
_GROWTH, _SPARE_BYTES = 2, 64_000_000
#: The memory of an address, a group or a listener, roughly. A node that got more of them has not leaked.
_ITEM_BYTES = 40_000
_PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")


def resident_bytes() -> int:
    """Return how much memory this process uses."""
    with open("/proc/self/statm", "rb") as file:
        return int(file.read().split()[1]) * _PAGE_BYTES


def _count_objects(*generations: int) -> int:
    """Return how many objects these generations have.

    No Python code may run while their lists exist, or another thread could get its turn: a tuple that it is building
    cannot grow while a list refers to it, and CPython raises SystemError there.
    """
    return sum(map(len, map(gc.get_objects, generations)))


@contextmanager
def without_collection() -> Generator[None]:
    """Look for no garbage while the body makes objects that live on; only `collect_all` looks at those."""
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()


class GarbageCollection:
    """Looks for garbage in this process, from now on, instead of Python's own rule.

    :param resident: how much memory the process uses, in bytes.
    :param items: how many addresses, groups and listeners it has.
    """

    def __init__(self, resident: Callable[[], int] = resident_bytes, items: Callable[[], int] = int) -> None:
        gc.set_threshold(_YOUNG, _MIDDLE, _NEVER)
        self._resident, self._items = resident, items
        self._limit = self._next_limit()

    def collect_all(self) -> None:
        """Collect among all objects, which may take long, then freeze the survivors."""
        gc.unfreeze()
        gc.collect()
        gc.freeze()
        self._limit = self._next_limit()

    def settle(self) -> None:
        """Look through the survivors, or freeze them if they are many; look through all if memory has doubled."""
        if self._resident() > self._limit + _GROWTH * _ITEM_BYTES * self._items():
            _logger.info("looking for garbage: %d MB are used", self._resident() // 1_000_000)
            self.collect_all()
        elif gc.isenabled():  # else a large start is under way, and all its objects are young
            gc.collect(1)
            if gc.get_count()[2] > _FEW_LOTS or _count_objects(0, 1, 2) > _YOUNG:  # frozen objects do not count
                gc.freeze()
            else:
                gc.collect()  # a frozen connection would keep its TLS buffers after it is closed

    def collect_overdue(self) -> None:
        """Look through the young objects if they are many, so that the next takeover does not have to.

        Python subtracts the old objects that died from the young ones, and may wait until these are many lots.
        """
        if gc.isenabled() and _count_objects(0, 1) > _YOUNG // 3:
            gc.collect(1)

    async def keep_settling(self) -> None:
        """Call `collect_overdue` and `settle` at their intervals, until cancelled."""
        while True:
            with move_on_after(_SETTLE_SECONDS):
                while True:
                    if has_many := self._items() > _MANY_ITEMS:
                        self.collect_overdue()
                    await sleep(_POLL_SECONDS if has_many else _SELDOM_SECONDS)
            self.settle()

    def _next_limit(self) -> int:
        return _GROWTH * (self._resident() - _ITEM_BYTES * self._items()) + _SPARE_BYTES
