"""How the health of many addresses reaches the core."""

from __future__ import annotations

from collections import Counter

import pytest
from anyio import create_task_group, current_time, sleep

from kubevip_announce_arp._address.assigning.reports import TRANSIENT_SECONDS, Reports
from kubevip_announce_arp._sizes import CHUNK_SIZE

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]


class Address:
    is_entered = True


async def told_at(addresses, *is_transient):
    told, began = {}, current_time()
    reports = Reports(lambda address: told.update({address: current_time() - began}))
    async with create_task_group() as tg:
        tg.start_soon(reports.run)
        for each in is_transient:
            reports.queue_reports(addresses, is_transient=each)
            await sleep(0.1)
        await sleep(2)
        tg.cancel_scope.cancel()
    return told


@pytest.mark.parametrize(
    ("count", "is_transient", "first"),
    [(3, [True], 0), (1000, [False], 0), (1000, [True], TRANSIENT_SECONDS), (1000, [True, False], 0.1)],
)
async def test_all_are_reported_and_never_many_at_once(count, is_transient, first):
    told = await told_at([Address() for _ in range(count)], *is_transient)
    assert len(told) == count
    assert min(told.values()) == pytest.approx(first)
    assert max(Counter(told.values()).values()) <= CHUNK_SIZE


async def test_address_that_left_meanwhile_is_not_reported():
    addresses = [Address() for _ in range(100)]
    addresses[0].is_entered = False
    assert [*await told_at(addresses, False)] == addresses[1:]
