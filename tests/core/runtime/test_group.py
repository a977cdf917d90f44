"""One group: when it stands, when it stands aside, and its reports."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from random import Random
from typing import Any

import pytest
from anyio import create_task_group, sleep

from kubevip import Candidacy, Event, Group, Health, Leading, Level
from kubevip._runtime.context import Context, Observers
from kubevip._runtime.leadership.group import STEP_DOWN_SECONDS, GroupState, GroupTask
from kubevip._runtime.slot import Slot
from kubevip._runtime.status_store import StatusStore
from kubevip.abc import Announcer, Election
from kubevip.testing import FakeAnnouncer, ManualElection, Recorder

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]

FAILED = Health(level=Level.FAILED, reason="no such device")


class Eager(ManualElection):
    """Leads as soon as it stands."""

    async def campaign(self, candidacy: Candidacy) -> None:
        self._term += 1
        candidacy.report(Leading(term=self._term, valid_until=1e9))
        await super().campaign(candidacy)


class Slow(FakeAnnouncer):
    """An announcer without a fence."""

    soonest_takeover_seconds = 0.5


class Rig:
    def __init__(self) -> None:
        self.record = Recorder()
        self.election = ManualElection(self.record)
        self.elections = Slot[Election]()
        self.elections.put(self.election)
        self.announcer = Slot[Announcer]()
        self.announcer.put(FakeAnnouncer(self.record))
        self.store = StatusStore(node="n1", instance="test")
        self.observers = Observers()
        self.context = Context(store=self.store, observers=self.observers, rng=Random(1))
        self.group_state = GroupState("api")
        self.told: list[tuple[str, Any]] = []

    def notify(self, event: Event) -> None:
        self.told.append((event.name, event.fields.get("leader", event.fields.get("term"))))

    @asynccontextmanager
    async def running(self) -> AsyncGenerator[None]:
        group = Group(name="api", election="raft")
        self.task = task = GroupTask(group, self.group_state, self.elections, [self.announcer], self.context)
        async with create_task_group() as tg:
            tg.start_soon(self.observers.follow, "ear", self)
            tg.start_soon(task.run)
            tg.start_soon(self.context.queue.run)
            await sleep(0.1)
            yield
            tg.cancel_scope.cancel()


@pytest.fixture
def rig() -> Rig:
    return Rig()


async def test_group_stands_when_all_announcers_are_open(rig: Rig) -> None:
    rig.announcer.put(None)
    async with rig.running():
        await sleep(10)
        assert rig.record.words == []
        rig.announcer.put(FakeAnnouncer(rig.record))
        await sleep(1)
        assert rig.record.words == ["stand api"]


async def test_group_stands_on_when_an_announcer_goes(rig: Rig) -> None:
    async with rig.running():
        rig.announcer.put(None)
        await sleep(10)
        assert rig.record.words == ["stand api"]


async def test_election_learns_how_soon_others_may_take_over(rig: Rig) -> None:
    """As of now: an announcer that was opened again may have lost its fence."""
    async with rig.running():
        candidacy = rig.election.candidacies["api"]
        assert candidacy.soonest_takeover() == 0
        rig.announcer.put(Slow(rig.record))
        assert candidacy.soonest_takeover() == 0.5
        rig.announcer.put(None)
        assert candidacy.soonest_takeover() == 0


async def test_election_with_probes_may_learn_a_shorter_time(rig: Rig) -> None:
    async with rig.running():
        candidacy = rig.election.candidacies["api"]
        announcer = Slow(rig.record)
        rig.announcer.put(announcer)
        assert candidacy.soonest_probed_takeover() == 0.5
        announcer.soonest_probed_takeover_seconds = 0.1
        assert (candidacy.soonest_takeover(), candidacy.soonest_probed_takeover()) == (0.5, 0.1)


async def test_election_learns_of_an_announcer_that_an_edit_adds(rig: Rig) -> None:
    async with rig.running():
        candidacy = rig.election.candidacies["api"]
        asked = []
        candidacy.fitness.follow(lambda _: asked.append(candidacy.soonest_takeover()))
        added = Slot()
        rig.task.add_announcers([added])
        added.put(Slow(rig.record))
        assert asked == [0.5]


async def test_group_stands_again_after_an_election_failed(rig: Rig) -> None:
    async with rig.running():
        rig.election.fail("api")
        await sleep(0.5)
        (status,) = rig.store.snapshot().groups
        assert status.problem == "RuntimeError: the election of api failed as the test wanted"
        await sleep(2)
        assert rig.record.words == ["stand api", "stand api"]
        (status,) = rig.store.snapshot().groups
        assert status.problem == ""


async def test_group_stands_again_when_its_election_is_back(rig: Rig) -> None:
    async with rig.running():
        await rig.elections.empty()
        rig.elections.put(rig.election)
        await sleep(1)
        assert rig.record.words == ["stand api", "release api", "stand api"]


async def test_unfit_leader_offers_its_group_once_a_minute(
    rig: Rig,
) -> None:
    rig.elections.put(Eager(rig.record))
    rig.group_state.fitness.report("vip api", FAILED)
    async with rig.running():
        await sleep(250)
    stands = [at for at, word in rig.record.entries if word == "stand api"]
    releases = [at for at, word in rig.record.entries if word == "release api"]
    held = [round(gone - came) for came, gone in zip(stands, releases, strict=False)]
    aside = {round(again - gone) for gone, again in zip(releases, stands[1:], strict=False)}
    assert held[:-1] == [0, 60, 60, 60, 60]
    assert aside == {STEP_DOWN_SECONDS}


async def test_leader_keeps_the_group_when_fit_again_in_time(rig: Rig) -> None:
    rig.elections.put(Eager(rig.record))
    rig.group_state.fitness.report("vip api", FAILED)
    async with rig.running():
        await sleep(STEP_DOWN_SECONDS + 1)
        rig.group_state.fitness.forget("vip api")
        await sleep(100)
    assert rig.record.words.count("stand api") == 2


async def test_fit_leader_stays_and_unfit_follower_stands_on(rig: Rig) -> None:
    async with rig.running():
        rig.group_state.fitness.report("vip api", FAILED)
        await sleep(100)
        assert rig.record.words == ["stand api"]
        rig.group_state.fitness.forget("vip api")
        rig.election.lead("api", 1000)
        await sleep(100)
        assert rig.record.words == ["stand api"]


async def test_election_that_knows_fitness_moves_the_group(rig: Rig) -> None:
    rig.election.follows_fitness = True  # as raft does
    async with rig.running():
        rig.election.lead("api", 1000)
        rig.group_state.fitness.report("vip api", FAILED)
        await sleep(100)
        assert rig.record.words == ["stand api"]
        assert rig.election.candidacies["api"].fitness.value == 0


async def test_log_tells_each_change_of_leadership_once(rig: Rig) -> None:
    async with rig.running():
        for _ in range(3):
            rig.election.follow("api", "n2")
            await sleep(0.1)
        for _ in range(5):
            rig.election.lead("api", 1, term=7)
            await sleep(0.5)
        rig.election.follow("api", "n3")
        await sleep(0.1)
    assert rig.told[:3] == [("following", "n2"), ("leading", 7), ("following", "n3")]


async def test_status_says_who_leads_and_for_how_long(rig: Rig) -> None:
    async with rig.running():
        rig.election.follow("api", "n2")
        await sleep(0.1)
        (status,) = rig.store.snapshot().groups
        assert (status.is_leading, status.leader, status.lease_seconds_left) == (False, "n2", None)
        rig.election.lead("api", 10, term=3)
        await sleep(4)
        (status,) = rig.store.snapshot().groups
        assert (status.is_leading, status.leader, status.term) == (True, None, 3)
        assert status.lease_seconds_left == pytest.approx(6.0)
    assert rig.store.snapshot().groups == ()
