"""The latest-value cell: nothing is missed, nothing is queued."""

from __future__ import annotations

from typing import Any

import pytest
from anyio import create_task_group, move_on_after, sleep
from anyio.lowlevel import checkpoint

from kubevip import Latest

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]


async def test_new_reader_gets_the_value_of_now() -> None:
    assert await Latest("now").wait_for_change(None) == "now"


async def test_reader_misses_values_that_were_replaced() -> None:
    cell = Latest(0)
    seen = list[int]()

    async def read() -> None:
        last: int | None = None
        while True:
            last = await cell.wait_for_change(last)
            seen.append(last)

    async with create_task_group() as tg:
        tg.start_soon(read)
        await sleep(1)
        for value in range(1000, 1100):
            cell.set(value)
        await sleep(1)
        tg.cancel_scope.cancel()
    assert seen == [0, 1099]


async def test_equal_value_that_is_another_object_is_a_change() -> None:
    first = (1, "x")
    second = tuple([1, "x"])
    cell = Latest(first)
    async with create_task_group() as tg:
        tg.start_soon(_set_later, cell, second)
        assert await cell.wait_for_change(first) is second


async def _set_later(cell: Latest[Any], value: object) -> None:
    await sleep(1)
    cell.set(value)


async def test_same_object_wakes_no_reader_that_has_seen_it() -> None:
    value = object()
    cell = Latest(value)
    with move_on_after(1) as limit:
        async with create_task_group() as tg:
            tg.start_soon(_set_later, cell, value)
            await cell.wait_for_change(value)
    assert limit.cancelled_caught


async def test_accepted_value_is_current_when_the_reader_goes_on() -> None:
    cell = Latest(0)
    held = list[bool]()

    async def read() -> None:
        for _ in range(20):
            value = await cell.wait_until(lambda value: value % 2 == 1)
            held.append(cell.value == value)
            await checkpoint()

    async def write() -> None:
        for value in range(200):
            cell.set(value)
            await checkpoint()
        cell.set(201)

    async with create_task_group() as tg:
        tg.start_soon(read)
        tg.start_soon(write)
    assert held == [True] * 20


async def test_waiting_is_always_a_checkpoint() -> None:
    cell = Latest(1)
    with move_on_after(0) as limit:
        await cell.wait_until(lambda value: value == 1)
    assert limit.cancelled_caught


async def test_value_wakes_all_readers() -> None:
    cell = Latest(0)
    woken = list[int]()

    async def read(number: int) -> None:
        await cell.wait_until(lambda value: value == 1)
        woken.append(number)

    async with create_task_group() as tg:
        for number in range(5):
            tg.start_soon(read, number)
        await sleep(1)
        cell.set(1)
    assert sorted(woken) == [0, 1, 2, 3, 4]


async def test_value_wakes_only_readers_that_wait_for_it() -> None:
    cell = Latest(0)
    asked = list[int]()

    def test(value: int) -> bool:
        asked.append(value)
        return value == 2

    async with create_task_group() as tg:
        tg.start_soon(cell.wait_until, test)
        await sleep(1)
        cell.set(1)
        await sleep(1)
        assert asked == [0, 1]  # by the task that set it, and not again by a reader that was woken in vain
        cell.set(2)


def test_follower_gets_each_value_until_it_stops() -> None:
    cell = Latest(0)
    seen = []
    stop = cell.follow(seen.append)
    cell.set(1)
    cell.set(2)
    stop()
    cell.set(3)
    assert seen == [1, 2]
