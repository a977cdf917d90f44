"""What the history learns from the election vrrp."""

import pytest
from anyio import sleep
from tests.plugins.election_vrrp.pair import MEMBERS, PAIR, start_pair
from tests.support.networks.vrrp_segment import config_of, open_segment
from tests.support.waiting import until

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]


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
        await sleep(2)
        assert [(record.kind, record.member) for record in first.records] == records


@pytest.mark.parametrize("interval", ["100ms", "1400ms"])
@pytest.mark.parametrize(("paused", "other"), [("n1", "n2"), ("n2", "n1")], ids=["loses the tie", "wins the tie"])
async def test_pause_of_the_holder_is_no_split_brain(tmp_path, interval, paused, other):
    config = config_of(id=51, interval=interval, priority=250)
    async with open_segment(tmp_path) as segment:
        old = segment.start(paused, config)
        await sleep(10)
        new = segment.start(other, config)
        await sleep(10)
        with old.paused():
            await sleep(10)
            assert segment.holders() == [other]
        assert await segment.watch(10) == [[other]]
        assert (old.records, new.records) == ([], [])


@pytest.mark.parametrize("interval", ["100ms", "1400ms"])
async def test_backup_that_only_probed_is_no_split_brain(tmp_path, interval):
    """The backup misses the advertisements during its own pause, so it claims the group when it resumes."""
    async with open_segment(tmp_path) as segment:
        first, second = await start_pair(segment, config_of(id=51, interval=interval, members=MEMBERS))
        await sleep(10)
        second.has_all_up = False
        segment.dropped.add(("n1", "n2"))
        with second.paused():
            await sleep(10)
        segment.dropped.clear()
        await sleep(10)
        assert (segment.holders(), len(second.terms), first.records, second.records) == (["n1"], 1, [], [])


@pytest.mark.parametrize("interval", ["100ms", "1400ms"])
@pytest.mark.parametrize("probing_seconds", [0.3, 0.85])
async def test_firewall_that_drops_vrrp_is_no_split_brain(tmp_path, interval, probing_seconds):
    async with open_segment(tmp_path) as segment:
        first, second = await start_pair(segment, config_of(id=51, interval=interval, members=MEMBERS))
        holder = first.election._candidates["web"]
        second.has_all_up = False
        segment.dropped.add(("n1", "n2"))
        await until(lambda: second.holds)
        await sleep(probing_seconds)
        second.fitness.set(0)  # the holder has answered its probes
        for _ in range(100):
            await sleep(0.1)
            holder.wake()  # as a packet of another pair does
        assert holder.router.split_brains == 1
        assert first.records == []
