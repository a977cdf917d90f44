"""Which objects the garbage collection looks through, and when."""

from __future__ import annotations

import gc
import sys
import weakref
from collections import deque
from collections.abc import Iterator

import pytest
from anyio import create_task_group, sleep

from kubevip_daemon._process.scheduling.garbage import GarbageCollection, resident_bytes

pytestmark = pytest.mark.virtual_time


class Node:
    """An object that refers to itself, so that only a collection frees it."""

    def __init__(self) -> None:
        self.itself = self


class Memory:
    def __init__(self) -> None:
        self.megabytes = 40

    def __call__(self) -> int:
        return self.megabytes * 1_000_000


@pytest.fixture(autouse=True)
def as_it_was() -> Iterator[None]:
    thresholds = gc.get_threshold()
    yield
    gc.set_threshold(*thresholds)


@pytest.mark.computing
def test_collector_never_looks_through_all_by_itself() -> None:
    GarbageCollection().collect_all()
    before = gc.get_stats()
    kept = [Node() for _ in range(50_000)]
    after = gc.get_stats()
    assert after[2]["collections"] == before[2]["collections"]
    assert after[0]["collections"] > before[0]["collections"]
    assert len(kept) == 50_000


@pytest.mark.computing
def test_collector_finds_young_garbage() -> None:
    garbage = GarbageCollection()
    garbage.collect_all()
    node = weakref.ref(Node())
    garbage.settle()
    assert node() is None


def test_collector_sees_young_objects_that_replace_old_ones() -> None:
    garbage = GarbageCollection()
    kept = [[] for _ in range(30_000)]
    garbage.collect_all()
    node = weakref.ref(Node())
    for place in range(len(kept)):
        kept[place] = []
    assert node() is not None
    garbage.collect_overdue()
    assert node() is None


def test_collector_finds_a_survivor_that_dies_later() -> None:
    garbage = GarbageCollection(Memory())
    garbage.collect_all()
    old = [Node()]
    node = weakref.ref(old[0])
    garbage.settle()
    old.clear()
    garbage.settle()
    assert node() is None


@pytest.mark.computing
def test_collector_looks_at_old_objects_when_memory_doubles() -> None:
    memory = Memory()
    garbage = GarbageCollection(memory)
    old = [Node() for _ in range(20_000)]
    node = weakref.ref(old[0])
    garbage.settle()
    old.clear()
    memory.megabytes = 140
    garbage.settle()
    assert node() is not None
    memory.megabytes = 150
    garbage.settle()
    assert node() is None


@pytest.mark.computing
def test_collector_measures_from_its_last_full_look() -> None:
    memory = Memory()
    garbage = GarbageCollection(memory)
    memory.megabytes = 150
    garbage.settle()
    old = [Node() for _ in range(20_000)]
    node = weakref.ref(old[0])
    garbage.settle()
    old.clear()
    memory.megabytes = 300
    garbage.settle()
    assert node() is not None


@pytest.mark.anyio
@pytest.mark.computing
async def test_garbage_stays_bounded_for_minutes() -> None:
    garbage = GarbageCollection(Memory())
    garbage.collect_all()
    alive = weakref.WeakSet()
    in_use = deque(maxlen=200)  # as open connections, which outlive a collection
    counts = []
    async with create_task_group() as tg:
        tg.start_soon(garbage.collect_periodically)
        for _ in range(300):
            in_use.extend(Node() for _ in range(200))
            alive.update(in_use)
            counts.append(len(alive))
            await sleep(1)
        tg.cancel_scope.cancel()
    assert max(counts) < 12_000  # of 60,000
    assert max(counts[-60:]) <= 1.2 * max(counts[:120])


def test_resident_memory_is_that_of_this_process() -> None:
    before = resident_bytes()
    block = bytearray(b"x") * 30_000_000
    assert 25_000_000 < resident_bytes() - before < 40_000_000
    assert len(block) == 30_000_000


@pytest.mark.computing
def test_collector_takes_more_addresses_for_no_leak() -> None:
    memory = Memory()
    items = []
    garbage = GarbageCollection(memory, items.__len__)
    old = [Node()]
    node = weakref.ref(old[0])
    garbage.collect_all()
    old.clear()
    items += range(3000)
    memory.megabytes = 200
    garbage.settle()
    assert node() is not None


@pytest.mark.parametrize("look", [GarbageCollection.collect_overdue, GarbageCollection.settle])
def test_collector_spoils_no_tuple_that_a_thread_is_building(look) -> None:
    """A profile function stands in for a switch of threads: it runs whenever a built-in call has returned."""
    garbage = GarbageCollection(Memory())
    references = []
    garbage.collect_all()
    growing = [[]]  # like such a tuple, which can grow only while nothing else refers to it
    sys.setprofile(lambda *_: references.append(sys.getrefcount(growing[0])))
    try:
        look(garbage)
    finally:
        sys.setprofile(None)
    assert len(references) > 4
    assert set(references) == {references[0]}
