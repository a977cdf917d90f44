"""One piece of work for many tasks."""

from __future__ import annotations

import pytest
from anyio import Event, create_task_group, wait_all_tasks_blocked

from kubevip_announce_arp._address.assigning.batches import Batches

pytestmark = pytest.mark.anyio


async def test_items_that_come_during_a_batch_share_the_next() -> None:
    may_finish, results = Event(), {}

    async def work(items):
        await may_finish.wait()
        return set(items)

    async def submit(item):
        results[item] = await batches.submit(item)

    batches = Batches(work)
    async with create_task_group() as running:
        running.start_soon(batches.run)
        async with create_task_group() as tg:
            for item in range(4):
                tg.start_soon(submit, item)
                await wait_all_tasks_blocked()
            may_finish.set()
        running.cancel_scope.cancel()
    assert results == {0: {0}, 1: {1, 2, 3}, 2: {1, 2, 3}, 3: {1, 2, 3}}
