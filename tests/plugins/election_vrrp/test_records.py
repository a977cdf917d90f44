"""What the history learns from the election vrrp."""

import pytest
from anyio import sleep
from tests.plugins.election_vrrp.segment import open_segment
from tests.plugins.election_vrrp.test_election import PAIR, start_pair

pytestmark = pytest.mark.anyio


@pytest.fixture
def anyio_backend(virtual_time):
    return virtual_time


@pytest.mark.parametrize("event", ["stop", "drain", "fault"])
async def test_backup_tells_a_planned_move_from_a_failover(tmp_path, event):
    async with open_segment(tmp_path) as segment:
        first, second = await start_pair(segment)
        if event == "stop":
            first.scope.cancel()
        else:
            first.is_drained.set(event == "drain")
            first.fitness.set(0)
        await sleep(2)
        assert second.reports[-1].cause.is_planned == (event != "fault")
        assert second.records == []


@pytest.mark.parametrize(("fitness", "records"), [(100, [("split-brain", "n2")]), (0, [])], ids=["held", "in use"])
async def test_holder_records_a_second_holder_that_had_addresses(tmp_path, fitness, records):
    async with open_segment(tmp_path) as segment:
        first, second = await start_pair(segment, PAIR)
        first.has_all_up = True
        segment.dropped |= {("n1", "n2"), ("n2", "n1")}
        await sleep(1)
        second.fitness.set(fitness)
        await sleep(1)
        segment.dropped.clear()
        await sleep(1)
        assert [(record.kind, record.member) for record in first.records] == records
