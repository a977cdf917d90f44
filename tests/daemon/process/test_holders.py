"""The status and the history name a holder only while an address is up there."""

from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
from anyio import create_task_group, current_time, sleep
from attrs import evolve
from tests.support.node_rig import API
from tests.support.providers import providing

from kubevip import Cause, Desired, Following, Group, Health, Instance, Kind, Latest, Leading, Section
from kubevip._runtime.reports import pauses
from kubevip.errors import AddressInUse
from kubevip.testing import FakeAnnouncer, ManualElection, Recorder, running_app

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]

DOWN = Health(down_reason="no machine answers on eth0")
FIRST = Cause(why="first", kind="first")


class Watching(FakeAnnouncer):
    def __init__(self):
        super().__init__(Recorder())
        self.health = Latest(Health())
        self.missed_at = None
        self.answered_at = 0.0

    @asynccontextmanager
    async def prepare(self, vip):
        yield self.health

    def has_answered(self, vip, since):
        return self.answered_at >= since

    def end_outage(self, vip, presumed_start):
        return self.missed_at or presumed_start


@asynccontextmanager
async def standby_of_n2(directory, leader="n2", **group_options):
    """Yield n1, which has followed `leader` for a while."""
    election = ManualElection()
    announcer = Watching()
    events = []
    desired = Desired(
        groups=(Group(name="api", election="manual", **group_options),),
        vips=(evolve(API, announcers=("address",)),),
        instances=(Instance(kind=Kind.OBSERVER, name="events", section=Section(provider="events")),),
    )
    async with running_app(
        desired,
        state_dir=directory,
        elections=[providing("manual", election)],
        announcers=[providing("address", announcer)],
        observers=[providing("events", SimpleNamespace(notify=events.append))],
    ) as app:

        def report(leadership):
            election.candidacies["api"].report(leadership)

        await sleep(1)
        report(Following(leader=leader))
        await sleep(10)
        yield SimpleNamespace(
            announcer=announcer,
            report=report,
            lead=lambda cause: report(Leading(term=1, valid_until=current_time() + 1000, cause=cause)),
            status=app.status,
            moves=lambda: [(it.name, it.fields["holder"]) for it in events if it.name in ("failover", "move")],
            events=events,
        )


def silent():
    return Cause(why="n2 is silent", kind="lost", silent_since=current_time())


async def test_node_that_never_gets_the_address_records_no_move(tmp_path):
    async with standby_of_n2(tmp_path) as node:
        node.announcer.refusal = AddressInUse("in use by 02:00:00:00:00:01")
        node.lead(silent())
        await sleep(30)
        assert node.status().vips[0].holder is None
        assert node.status().groups[0].fitness == 100  # no other node could do better
        assert (
            "n1 was elected, but has not assigned an address"
            in next(it for it in node.events if it.name == "unheld").message
        )
        node.report(Following(leader="n2"))
        await sleep(10)
        assert node.moves() == []


async def test_failover_lasts_until_the_address_is_up(tmp_path):
    async with standby_of_n2(tmp_path) as node:
        node.announcer.refusal = AddressInUse("in use")
        began = current_time()
        node.lead(silent())
        await sleep(5)
        node.announcer.refusal = None
        while not node.status().vips[0].is_held:
            await sleep(0.1)
        outage_ms = 1000 * (current_time() - began)
        await sleep(1)
        (failover,) = [event for event in node.events if event.name == "failover"]
        assert sum(failover.fields["outage_ms"]) == pytest.approx(outage_ms, abs=200)
        assert node.status().vips[0].last_outage.milliseconds == pytest.approx(outage_ms, abs=200)


async def test_outage_includes_the_time_without_a_holder(tmp_path):
    async with standby_of_n2(tmp_path) as node:
        node.report(Following())
        await sleep(12)
        node.lead(Cause(why="first", kind="first"))
        await sleep(1)
        (vip,) = node.status().vips
        assert (vip.why, round(vip.last_outage.milliseconds, -3)) == ("the group had lost its holder", 12_000)


@pytest.mark.parametrize(
    ("named", "named_seconds", "answers", "expected_ms"),
    [("n2", 0.01, False, 5000), ("n2", 2, False, 0), ("n3", 2, False, 7000), ("n3", 2, True, 0), ("n3", 10, False, 0)],
)
async def test_outage_begins_when_the_election_lost_contact(tmp_path, named, named_seconds, answers, expected_ms):
    async with standby_of_n2(tmp_path) as node:
        node.report(Following(cause=Cause(why="", silent_since=current_time() - 3)))
        await sleep(2)
        node.report(Following(leader=named))
        node.announcer.has_answered = lambda vip, since: answers
        await sleep(named_seconds)
        node.lead(silent())
        await sleep(1)
        assert round(node.status().vips[0].last_outage.milliseconds, -2) == expected_ms


@pytest.mark.parametrize("seconds", [1, 8])
async def test_announcer_corrects_the_start_of_an_outage(tmp_path, seconds):
    async with standby_of_n2(tmp_path) as node:
        node.announcer.missed_at = current_time() - seconds
        node.lead(Cause(why="n2 is silent", kind="lost", silent_since=current_time() - 4, stood_at=current_time() - 2))
        await sleep(1)
        assert round(node.status().vips[0].last_outage.milliseconds, -2) == 1000 * seconds


@pytest.mark.parametrize("seconds_until_down", [0, 2])
async def test_standby_records_a_failover_only_if_it_answers(tmp_path, seconds_until_down):
    async with standby_of_n2(tmp_path) as node:
        node.report(Following(leader="n3", cause=silent()))
        await sleep(seconds_until_down)
        node.announcer.health.set(DOWN)
        await sleep(20)
        (vip,) = node.status().vips
        assert (vip.holder, vip.health.down_reason, node.moves()) == (None, DOWN.down_reason, [])
        assert node.status().groups[0].fitness == 100
        node.announcer.answered_at = current_time()
        node.announcer.health.set(Health())
        await sleep(5)
        assert (node.status().vips[0].holder, node.moves()) == ("n3", [("failover", "n3")])


async def test_standby_skips_a_holder_that_never_answered(tmp_path):
    async with standby_of_n2(tmp_path) as node:
        node.report(Following(leader="n3", cause=silent()))
        await sleep(1)
        node.report(Following(leader="n4", cause=Cause(why="n3 is silent", kind="lost")))
        await sleep(0.5)
        node.announcer.answered_at = current_time()
        await sleep(5)
        node.report(Following(leader="n3", cause=Cause(why="n4 stopped", kind="stopped")))
        await sleep(0.05)
    assert [(it.fields["previous"], it.fields["holder"]) for it in node.events if "previous" in it.fields] == [
        ("n2", "n4")
    ]


@pytest.mark.parametrize(("seconds", "holders"), [(0.05, ["n4"]), (1, ["n3", "n4"])])
@pytest.mark.parametrize("answer", [None, True])
async def test_standby_skips_a_node_that_is_replaced_at_once(tmp_path, answer, seconds, holders):
    async with standby_of_n2(tmp_path) as node:
        node.announcer.has_answered = lambda vip, since: answer
        node.report(Following(leader="n3", cause=silent()))
        await sleep(seconds)
        node.report(Following(leader="n4", cause=Cause(why="n3 stopped", kind="stopped")))
        await sleep(5)
        assert [holder for _, holder in node.moves()] == holders


@pytest.mark.parametrize("seconds", [0.14, 0.7])
async def test_blind_standby_skips_a_winner_that_is_soon_lost(tmp_path, seconds):
    async with standby_of_n2(tmp_path) as node:
        node.announcer.has_answered = lambda vip, since: None
        node.report(Following(leader="n3", cause=silent()))
        await sleep(seconds)
        node.report(Following(leader="n4", cause=silent()))
        await sleep(5)
        assert node.moves() == [("failover", "n4")]


@pytest.mark.parametrize("holder", ["n2", "n3"])
async def test_status_names_the_elected_node_before_it_answers(tmp_path, holder):
    async with standby_of_n2(tmp_path) as node:
        node.report(Following())
        await sleep(6)
        node.report(Following(leader=holder, cause=FIRST))
        await sleep(0.01)
        assert (node.status().groups[0].leader, node.status().vips[0].holder) == (holder, holder)
        await sleep(10)
        assert node.moves() == []


@pytest.mark.parametrize(("health", "is_reported"), [(Health(), False), (DOWN, True)])
async def test_elected_node_is_reported_only_if_it_is_down(tmp_path, health, is_reported):
    async with standby_of_n2(tmp_path) as node:
        node.report(Following())
        await sleep(4.3)
        node.report(Following(leader="n2", cause=FIRST))
        await sleep(2)
        node.announcer.health.set(health)
        await sleep(8)
        assert any(event.name == "unheld" for event in node.events) == is_reported


async def test_status_keeps_the_holder_of_a_withdrawing_group(tmp_path):
    async with standby_of_n2(tmp_path, withdraws_when_unfit=True) as node:
        node.report(Following())
        await sleep(10)
        node.report(Following(leader="n3", cause=FIRST))
        for _ in range(60):
            await sleep(0.1)
            assert node.status().vips[0].holder == "n3"


@pytest.mark.parametrize("answer", [None, False])
async def test_group_that_comes_back_at_once_keeps_its_fault(tmp_path, answer):
    async with standby_of_n2(tmp_path) as node:
        node.announcer.has_answered = lambda vip, since: answer
        node.lead(silent())
        await sleep(5)
        node.report(Following(leader="n3", valid_until=current_time() + 1, cause=Cause(why="", kind="unfit")))
        await sleep(0.6)
        node.lead(Cause(why="n3 stopped", kind="stopped"))
        await sleep(3)
    event = [event for event in node.events if "previous" in event.fields][-1]
    assert (event.name, event.fields["previous"], event.fields["cause"]) == ("failover", "n1", "unfit")


async def test_own_partition_is_no_outage_of_the_first_holder(tmp_path):
    async with standby_of_n2(tmp_path) as node:
        node.report(Following())
        await sleep(6)
        node.report(Following(leader="n2", cause=Cause(why="first", kind="first")))
        await sleep(0.5)
        node.lead(silent())
        await sleep(1)
        assert node.status().vips[0].last_outage.milliseconds < 100


@pytest.mark.parametrize(("named", "seconds", "is_known"), [(None, 0.2, False), ("n2", 2, False), ("n2", 0.2, True)])
async def test_node_states_no_outage_that_preceded_its_start(tmp_path, named, seconds, is_known):
    """The election has heard n2 until `seconds` ago, but has had no quorum since the start."""
    async with standby_of_n2(tmp_path, leader=None) as node:
        node.report(Following(leader=named))
        await sleep(0.01)
        node.lead(Cause(why="n2 is silent", kind="lost", silent_since=current_time() - seconds))
        await sleep(1)
        assert (node.moves(), bool(node.status().vips[0].last_outage)) == ([("failover", "n1")], is_known)


async def test_fault_stays_the_cause_if_its_successor_is_skipped(tmp_path):
    async with standby_of_n2(tmp_path) as node:
        node.report(Following(leader="n3", cause=silent()))
        await sleep(0.1)
        node.lead(Cause(why="n3 was drained", kind="drained"))
        await sleep(1)
    (event,) = [event for event in node.events if "previous" in event.fields]
    assert (event.name, event.fields["previous"], event.fields["why"]) == ("failover", "n2", "n2 is silent")


async def test_previous_holder_records_its_transfer_as_a_move(tmp_path):
    async with standby_of_n2(tmp_path) as node:
        node.lead(silent())
        await sleep(5)
        node.report(Following(valid_until=current_time() + 1))
        await sleep(0.1)
        node.report(Following(leader="n3"))
        node.announcer.answered_at = current_time()
        await sleep(5)
        assert node.moves() == [("failover", "n1"), ("move", "n3")]


@pytest.mark.parametrize(("kind", "is_known"), [("lost", False), ("returned", True)])
async def test_node_states_no_outage_that_began_in_its_freeze(tmp_path, monkeypatch, kind, is_known):
    """The messages that have waited during the freeze make the last sign of life look new."""
    monkeypatch.setattr(pauses.Pauses, "covers", lambda self, moment: True)
    async with standby_of_n2(tmp_path) as node:
        node.lead(Cause(why="", kind=kind, silent_since=current_time() - 0.2))
        await sleep(1)
        (failover,) = [event for event in node.events if event.name == "failover"]
        assert (bool(failover.fields["outage_ms"]), bool(node.status().vips[0].last_outage)) == (is_known, is_known)
        assert failover.message.endswith("unknown, because n1 was frozen") != is_known


@pytest.mark.parametrize(("late_seconds", "is_pause"), [(0.4, False), (0.6, True), (20, True)])
async def test_pause_covers_the_time_until_the_node_catches_up(monkeypatch, late_seconds, is_pause):
    monkeypatch.setattr(pauses, "sleep", lambda seconds: sleep(seconds + late_seconds))
    seen = pauses.Pauses()
    began = current_time()
    async with create_task_group() as tg:
        tg.start_soon(seen.measure_delay)
        await sleep(pauses.POLL_SECONDS + late_seconds - 0.01)
        assert seen.covers(current_time()) == is_pause  # before the timer's task has run
    moments = (began - 0.1, began + 0.1, current_time() + 1, current_time() + 2)
    assert [seen.covers(moment) for moment in moments] == [False, is_pause, is_pause, False]
