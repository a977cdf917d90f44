"""A slot's content comes and goes: the task that takes it away waits for its users."""

from __future__ import annotations

import pytest
from anyio import CancelScope, create_task_group, current_time, move_on_after, sleep, sleep_forever
from anyio.lowlevel import checkpoint

from kubevip._contract.toolbox.latest import Latest
from kubevip._contract.toolbox.sizes import PER_TURN
from kubevip._runtime.slot import Slot
from kubevip._runtime.work_queue import WorkQueue
from kubevip.testing import Recorder

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]


class User:
    """Records "use THING" and "let go THING", and takes a while for the latter."""

    def __init__(self, *, unwind_seconds: float = 0.5) -> None:
        self.record = Recorder()
        self._unwind_seconds = unwind_seconds

    async def use(self, thing: str) -> None:
        self.record(f"use {thing}")
        try:
            await sleep_forever()
        finally:
            with CancelScope(shield=True):
                await sleep(self._unwind_seconds)
            self.record(f"let go {thing}")


async def test_slot_empties_when_every_user_has_let_go() -> None:
    slot = Slot[str]()
    user = User()
    slow = User(unwind_seconds=2.0)
    async with create_task_group() as tg:
        tg.start_soon(slot.while_filled, user.use)
        tg.start_soon(slot.while_filled, slow.use)
        slot.put("one")
        await sleep(1)
        began = current_time()
        await slot.empty()
        assert current_time() - began == pytest.approx(2.0)
        assert user.record.words == slow.record.words == ["use one", "let go one"]
        tg.cancel_scope.cancel()


async def test_slot_waits_for_users_also_when_cancelled() -> None:
    slot = Slot[str]()
    user = User()
    async with create_task_group() as tg:
        tg.start_soon(slot.while_filled, user.use)
        slot.put("one")
        await sleep(1)
        with move_on_after(0.1):
            await slot.empty()
        assert user.record.words == ["use one", "let go one"]
        tg.cancel_scope.cancel()


async def test_successor_is_used_after_the_predecessor_is_let_go() -> None:
    slot = Slot[str]()
    user = User()
    async with create_task_group() as tg:
        tg.start_soon(slot.while_filled, user.use)
        slot.put("one")
        await sleep(1)
        slot.put("two")
        await sleep(1)
        assert user.record.words == ["use one", "let go one", "use two"]
        tg.cancel_scope.cancel()


async def test_content_that_fails_the_test_is_not_used() -> None:
    slot = Slot[str]()
    user = User()
    async with create_task_group() as tg:
        tg.start_soon(slot.while_filled, user.use, lambda thing: thing != "spoilt")
        slot.put("spoilt")
        await sleep(1)
        assert user.record.words == []
        slot.put("good")
        await sleep(1)
        assert user.record.words == ["use good"]
        tg.cancel_scope.cancel()


async def test_content_that_goes_before_its_user_ran_is_let_go() -> None:
    slot = Slot[str]()
    user = User()
    async with create_task_group() as tg:
        tg.start_soon(slot.while_filled, user.use)
        await sleep(1)
        slot.put("one")
        await slot.empty()
        await sleep(1)
        assert user.record.words in ([], ["use one", "let go one"])
        tg.cancel_scope.cancel()


async def test_error_of_a_user_passes_and_blocks_nobody() -> None:
    slot = Slot[str]()

    async def fail(thing: str) -> None:
        await checkpoint()
        raise OSError(thing)

    slot.put("one")
    with pytest.raises(OSError, match="one"):
        await slot.while_filled(fail)
    await slot.empty()


async def test_error_while_letting_go_blocks_nobody() -> None:
    slot = Slot[str]()

    async def use(thing: str) -> None:
        try:
            await sleep_forever()
        finally:
            raise OSError(f"{thing} stuck")

    async def ignoring() -> None:
        with pytest.raises(OSError, match="one stuck"):
            await slot.while_filled(use)

    async with create_task_group() as tg:
        tg.start_soon(ignoring)
        slot.put("one")
        await sleep(1)
        await slot.empty()


async def test_work_that_returns_too_early_is_an_error() -> None:
    slot = Slot[str]()
    slot.put("one")

    async def returns(thing: str) -> None:
        await checkpoint()

    with pytest.raises(RuntimeError, match="ended although"):
        await slot.while_filled(returns)


async def test_slot_tells_only_some_users_in_each_turn() -> None:
    queue = WorkQueue()
    slot = Slot[str](queue)
    using = Latest(0)

    async def use(thing: str) -> None:
        using.set(using.value + 1)
        try:
            await sleep_forever()
        finally:
            using.set(using.value - 1)

    async def most_in_a_turn(count: int) -> int:
        """Return by how many more or fewer the thing was used after a turn than before it, at most."""
        most = 0
        while using.value != count:
            before = using.value
            await checkpoint()
            most = max(most, abs(using.value - before))
        return most

    async with create_task_group() as tg:
        tg.start_soon(queue.run)
        for _ in range(1000):
            tg.start_soon(slot.while_filled, use)
        await sleep(1)
        slot.put("one")
        assert 0 < await most_in_a_turn(1000) <= 2 * PER_TURN
        slot.put(None)
        assert 0 < await most_in_a_turn(0) <= 2 * PER_TURN
        slot.put("two")
        await slot.empty()
        assert using.value == 0
        slot.put("three")
        await using.wait_until(lambda count: count == 1000)
        tg.cancel_scope.cancel()


async def test_slot_waits_for_users_that_were_not_told_yet() -> None:
    queue = WorkQueue()
    slot = Slot[str](queue)
    user = User()
    async with create_task_group() as tg:
        tg.start_soon(queue.run)
        for _ in range(3 * PER_TURN):
            tg.start_soon(slot.while_filled, user.use)
        await sleep(1)
        slot.put("one")
        await sleep(1)
        await slot.empty()
        assert user.record.words.count("let go one") == 3 * PER_TURN
        tg.cancel_scope.cancel()


async def test_replaced_content_is_used_by_nobody_later() -> None:
    queue = WorkQueue()
    slot = Slot[str](queue)
    used = list[str]()

    async def use(thing: str) -> None:
        assert thing == slot.content.value
        used.append(thing)
        await sleep_forever()

    async with create_task_group() as tg:
        tg.start_soon(queue.run)
        for _ in range(5 * PER_TURN):
            tg.start_soon(slot.while_filled, use)
        await sleep(1)
        for thing in ("one", None, "two", None, "three"):
            slot.put(thing)
            await checkpoint()
        await sleep(1)
        assert used.count("three") == 5 * PER_TURN
        tg.cancel_scope.cancel()
