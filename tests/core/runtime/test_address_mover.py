"""Many addresses that move at the same moment: first one batch for the network, then each address's own task."""

from __future__ import annotations

import logging
from collections.abc import AsyncGenerator, Collection, Sequence
from contextlib import asynccontextmanager
from ipaddress import ip_address
from random import Random
from types import SimpleNamespace

import pytest
from anyio import create_task_group, current_time, get_running_tasks, sleep

from kubevip import Group, Latest, Leading, Lease, LoadBalancer, Placement, Tenure, VirtualIP
from kubevip._runtime.address_mover import AddressMover
from kubevip._runtime.bound_listeners import BoundListener
from kubevip._runtime.context import Context, Observers
from kubevip._runtime.leadership.campaign import Campaign
from kubevip._runtime.leadership.fitness import Fitness
from kubevip._runtime.leadership.group import GroupState, GroupTask
from kubevip._runtime.slot import Slot
from kubevip._runtime.status_store import StatusStore
from kubevip._runtime.virtual_ip import VirtualIPTask
from kubevip.abc import Announcer
from kubevip.testing import FakeAnnouncer, FakeStandbyProxy, ManualElection, Recorder
from kubevip_daemon._process.events.move_logs import logging_moves

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]

COUNT = 50


class BatchingAnnouncer(FakeAnnouncer):
    """Takes 10 ms for any number of addresses, and as much again for each one that is announced on its own."""

    is_silent = True
    slow: frozenset[str] = frozenset()
    """Names of addresses that it does not raise when it is asked for the first time."""
    mistake: Exception | None = None

    async def raise_all(self, led: Sequence[tuple[VirtualIP, Tenure]]) -> Collection[str]:
        if self.mistake is not None:
            raise self.mistake
        await sleep(0.01)
        self._record(f"raise {len(led)} of {len({tenure.group for _, tenure in led})}")
        slow, self.slow = self.slow, frozenset()
        return {vip.name for vip, _ in led} - slow

    async def silence_all(self, tenures: Collection[Tenure]) -> bool:
        self._record(f"silence {len(tenures)}")
        return self.is_silent


class Rig:
    """`groups` groups with `COUNT` addresses altogether."""

    def __init__(self, groups: int = 1, announcer: type[FakeAnnouncer] = BatchingAnnouncer) -> None:
        self.record = Recorder()
        self.election = ManualElection(self.record)
        self.announcer = announcer(self.record, enter_seconds=0.01, leave_seconds=0.01)
        self.context = Context(store=StatusStore(node="n1", instance="test"), observers=Observers(), rng=Random(1))
        self.groups = [f"g{number}" for number in range(groups)]
        self.mover = AddressMover(self.context.queue, report=self.context.observers.report_move)
        self.campaigns = {name: Campaign(name, self.mover) for name in self.groups}
        self._slot: Slot[Announcer] = Slot()
        self._slot.put(self.announcer)

    def task(self, number: int) -> VirtualIPTask:
        group = self.groups[number % len(self.groups)]
        vip = VirtualIP(name=f"v{number}", address=ip_address("192.0.2.0") + number, group=group)
        return VirtualIPTask(vip, self.campaigns[group], [self._slot], Latest(()), Fitness(), self.context)

    async def stand(self, group: str) -> None:
        await self.campaigns[group].run(
            self.election.campaign, fitness=Latest(100), placement=Placement(), grace_seconds=1.0
        )

    @asynccontextmanager
    async def running(self, count: int = COUNT) -> AsyncGenerator[None]:
        logs = logging_moves(self.context)
        async with logs, self.mover.running(), create_task_group() as tg:
            for number in range(count):
                tg.start_soon(self.task(number).run)
            for group in self.groups:
                tg.start_soon(self.stand, group)
            await sleep(1)
            self.record.clear()
            yield
            tg.cancel_scope.cancel()

    def lead(self) -> None:
        for group in self.groups:
            self.election.lead(group, 1000)


@pytest.mark.parametrize("groups", [1, COUNT])
async def test_addresses_are_raised_in_one_go_before_their_turns(groups: int, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, logger="kubevip")
    rig = Rig(groups)
    async with rig.running():
        rig.lead()
        await sleep(1)
        words = rig.record.words
        assert words[0] == f"raise {COUNT} of {groups}"
        assert sorted(words[1:]) == sorted(f"announce v{number}" for number in range(COUNT))
        assert [message for message in caplog.messages if "assigned" in message] == [
            f"assigned {COUNT} addresses in 10 ms"
        ]


async def test_takeover_in_parts_has_two_lines_in_the_log(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, logger="kubevip.takeover")
    rig = Rig(COUNT)
    async with rig.running():
        for part in (rig.groups[:25], rig.groups[25:]):
            for group in part:
                rig.election.lead(group, 1000)
            await sleep(0.04)
        assert rig.record.words == ["raise 25 of 25"] * 2  # no task had its turn in between
        for group in rig.groups:
            rig.election.follow(group)
        await sleep(1)
        assert caplog.messages == [
            "leading groups g0, g1, g10 and 47 more",
            "assigned 50 addresses in 50 ms",
            "no longer leading groups g0, g1, g10 and 47 more",
            "silenced 50 addresses in 0 ms",
        ]


async def test_people_hear_of_many_groups_after_the_network() -> None:
    rig = Rig(COUNT)
    async with rig.running():
        rig.lead()
        rig.context.queue.call_later([lambda: rig.record("news")], is_cheap=True)
        await sleep(1)
        assert rig.record.words[:2] == [f"raise {COUNT} of {COUNT}", "news"]


async def test_announcer_without_batches_raises_each_by_itself() -> None:
    rig = Rig(announcer=FakeAnnouncer)
    async with rig.running():
        rig.lead()
        await sleep(1)
        rig.election.follow("g0", "n2", seconds=5)
        await rig.election.candidacies["g0"].withdrawn()
        assert sorted(rig.record.words[:COUNT]) == sorted(f"announce v{number}" for number in range(COUNT))
        assert sorted(rig.record.words[COUNT:]) == sorted(f"withdraw v{number}" for number in range(COUNT))


async def test_slow_addresses_are_raised_together_after_the_others() -> None:
    rig = Rig()
    rig.announcer.slow = frozenset(f"v{number}" for number in range(20))
    async with rig.running():
        rig.lead()
        await sleep(1)
        assert rig.record.words[:2] == [f"raise {COUNT} of 1", "raise 20 of 1"]
        assert len(rig.record.words) == 2 + COUNT


async def test_node_that_leads_again_raises_all_before_their_turns() -> None:
    """On a busy machine a lease may run out, and the next begin a moment later."""
    rig = Rig()
    async with rig.running():
        rig.lead()
        await sleep(1)
        rig.record.clear()
        rig.election.follow("g0")
        rig.lead()
        await sleep(2)
        assert rig.record.words[:2] == ["silence 1", f"raise {COUNT} of 1"]
        assert rig.record.words[-1].startswith("announce")
        assert len(rig.record.words) == 2 + 2 * COUNT


async def test_addresses_that_get_ready_late_are_raised_together() -> None:
    rig = Rig()
    async with rig.running(0), create_task_group() as tg:
        rig.lead()
        await sleep(1)
        for number in range(COUNT):
            tg.start_soon(rig.task(number).run)
        await sleep(1)
        assert rig.record.words[0] == f"raise {COUNT} of 1"
        assert len(rig.record.words) == 1 + COUNT
        tg.cancel_scope.cancel()


async def test_election_releases_when_all_is_silent() -> None:
    rig = Rig(10)
    async with rig.running():
        rig.lead()
        await sleep(1)
        rig.record.clear()
        tenures = [campaign.tenure.value for campaign in rig.campaigns.values()]
        for group in rig.groups:
            rig.election.follow(group, "n2", seconds=5)
        async with create_task_group() as tg:
            for group in rig.groups:
                tg.start_soon(rig.election.candidacies[group].withdrawn)
        assert all(
            tenure.remaining_seconds <= 0 for tenure in tenures
        )  # or it would defend addresses that others announce now
        assert rig.record.words[0] == "silence 10"
        assert sum(word.startswith("withdraw") for word in rig.record.words) < COUNT
        await sleep(1)
        assert sum(word.startswith("withdraw") for word in rig.record.words) == COUNT


async def test_election_releases_when_every_tenure_is_silent() -> None:
    """A node may lead and give away again before the first tenure was dealt with."""
    rig = Rig()
    async with rig.running():
        rig.lead()
        await sleep(1)
        tenures = []
        for _ in range(2):
            tenures.append(rig.campaigns["g0"].tenure.value)
            rig.election.follow("g0", "n2", seconds=5)
            rig.lead()
        rig.election.follow("g0", "n2", seconds=5)
        await rig.election.candidacies["g0"].withdrawn()
        assert all(tenure.remaining_seconds <= 0 for tenure in tenures)


async def test_election_waits_for_addresses_that_nothing_silences() -> None:
    rig = Rig()
    rig.announcer.is_silent = False
    async with rig.running():
        rig.lead()
        await sleep(1)
        rig.election.follow("g0", "n2", seconds=5)
        assert rig.election.candidacies["g0"].withdrawn is not None
        await rig.election.candidacies["g0"].withdrawn()
        assert sum(word.startswith("withdraw") for word in rig.record.words) == COUNT


async def test_failed_batch_leaves_addresses_to_their_tasks(caplog: pytest.LogCaptureFixture) -> None:
    rig = Rig()
    rig.announcer.mistake = RuntimeError("a mistake in the plugin")
    async with rig.running():
        rig.lead()
        await sleep(1)
        assert len(rig.record.words) == COUNT
    assert "an announcer failed to assign a batch of addresses" in caplog.messages


async def test_leadership_that_ends_early_leaves_no_address() -> None:
    rig = Rig(5)
    async with rig.running():
        for milliseconds in range(0, 40, 3):
            rig.record.clear()
            rig.lead()
            await sleep(milliseconds / 1000)
            for group in rig.groups:
                rig.election.follow(group, "n2")
            await sleep(1)
            up = [word for word in rig.record.words if word.startswith("announce")]
            down = [word for word in rig.record.words if word.startswith("withdraw")]
            assert len(up) == len(down)


async def test_many_groups_are_released_without_a_pause() -> None:
    rig = Rig(COUNT)
    async with rig.running():
        rig.lead()
        await sleep(1)
        began = current_time()
        for group in rig.groups:
            rig.election.follow(group, "n2", seconds=5)
        for group in rig.groups:
            await rig.election.candidacies[group].withdrawn()
        assert current_time() == began


@pytest.mark.parametrize("is_silent", [True, False])
async def test_ending_campaign_releases_as_soon_as_all_is_silent(is_silent: bool) -> None:
    rig = Rig()
    rig.announcer.is_silent = is_silent
    async with rig.mover.running(), create_task_group() as tg:
        for number in range(COUNT):
            tg.start_soon(rig.task(number).run)
        async with create_task_group() as group_state:
            group_state.start_soon(rig.stand, "g0")
            await sleep(1)
            rig.lead()
            await sleep(1)
            rig.record.clear()
            group_state.cancel_scope.cancel()
        await sleep(1)
        verbs = [word.split()[0] for word in rig.record.words]
        withdrawals = ["withdraw"] * COUNT
        assert verbs == (["silence", "release", *withdrawals] if is_silent else ["silence", *withdrawals, "release"])
        tg.cancel_scope.cancel()


async def test_late_addresses_stay_together_when_the_lease_lapses() -> None:
    rig = Rig()
    async with rig.running(0), create_task_group() as tg:
        rig.lead()
        for number in range(COUNT):
            tg.start_soon(rig.task(number).run)
        await sleep(0.019)
        rig.announcer.slow = frozenset(f"v{number}" for number in range(COUNT))
        rig.election.follow("g0")
        rig.lead()
        await sleep(1)
        verbs = [word.split()[0] for word in rig.record.words]
        assert verbs[-COUNT - 1 :] == ["raise", *["announce"] * COUNT]
        tg.cancel_scope.cancel()


async def test_one_timer_ends_all_groups_before_their_turns() -> None:
    rig = Rig(COUNT)
    async with rig.running():
        lease = Lease(current_time() + 0.02)
        tasks = len(get_running_tasks())
        for candidacy in rig.election.candidacies.values():
            candidacy.report(Leading(term=1, valid_until=lease.valid_until, lease=lease))
        assert len(get_running_tasks()) == tasks + 1
        await sleep(0.021)
        assert rig.record.words == [f"raise {COUNT} of {COUNT}", f"silence {COUNT}"]


def filled(content):
    slot = Slot()
    slot.put(content)
    return slot


class ListeningRig(Rig):
    """Each address has a listener."""

    def task(self, number):
        task = super().task(number)
        self.add_listener(task, number)
        return task

    def add_listener(self, task, number):
        balancer = LoadBalancer(name=f"l{number}", protocol="tcp", proxy="tcp", port=80)
        task.listeners.set((BoundListener(balancer=balancer, proxy=filled(FakeStandbyProxy(self.record))),))

    def count_listening(self):
        return sum(word.startswith("listen") - word.startswith("close") for word in self.record.words)


@pytest.mark.computing
@pytest.mark.parametrize("groups", [1, 200])
@pytest.mark.parametrize("pause_seconds", [0.0, 0.2, 5.0])
async def test_listeners_follow_a_tenure_that_ends_before_their_turn(groups, pause_seconds) -> None:
    rig = ListeningRig(groups)
    async with rig.running(200):
        for lead_seconds, follow_seconds in ((0.15, pause_seconds), (5.0, 5.0), (0.15, 5.0)):
            rig.lead()
            await sleep(lead_seconds)
            assert rig.count_listening() == 200
            for group in rig.groups:
                rig.election.follow(group)
            await sleep(follow_seconds)
        assert rig.count_listening() == 0


@pytest.mark.computing
@pytest.mark.parametrize("groups", [1, 200])
async def test_new_listener_ignores_a_short_tenure_that_is_over(groups) -> None:
    rig = ListeningRig(groups)
    additions = []
    rig.add_listener = lambda *arguments: additions.append(arguments)
    async with rig.running(200):
        rig.lead()
        await sleep(0.15)
        for group in rig.groups:
            rig.election.follow(group, "n2")
        await sleep(5)
        for task, number in additions:
            ListeningRig.add_listener(rig, task, number)
        await sleep(5)
        assert rig.count_listening() == 0
        rig.lead()
        await sleep(0.05)
        assert rig.count_listening() == 200


@pytest.mark.parametrize("announcer", [FakeAnnouncer, BatchingAnnouncer])
async def test_observers_hear_of_a_leadership_before_its_address(announcer) -> None:
    rig = Rig(10)
    events = []
    states = {name: GroupState(name, rig.mover) for name in rig.groups}
    rig.campaigns = {name: group_state.campaign for name, group_state in states.items()}
    election = filled(rig.election)
    rig.stand = lambda name: GroupTask(Group(name=name, election="e"), states[name], election, [], rig.context).run()
    rig.context.observers._observers["test"] = SimpleNamespace(notify=events.append)
    async with rig.running(9), create_task_group() as tg:
        rig._slot = filled(announcer(rig.record))
        tg.start_soon(rig.task(9).run)
        await sleep(1)
        rig.lead()
        await sleep(1)
        for group in rig.groups:
            rig.election.follow(group)
        await sleep(1)
        names = [event.name for event in events if {"g9", "v9"} & {*event.fields.values()}]
        assert names == ["leading", "announced", "following", "withdrawn"]
        tg.cancel_scope.cancel()


async def test_address_that_leaves_during_a_batch_is_not_raised() -> None:
    rig = ListeningRig()
    rig.announcer.slow = frozenset({"v0"})
    async with rig.running(1):
        rig.lead()
        await sleep(0.005)
        await rig._slot.empty()
        await sleep(1)
        assert rig.record.words.count("raise 1 of 1") == 1
        assert rig.count_listening() == 0


async def test_node_rests_after_giving_although_it_takes_a_group() -> None:
    rig = Rig(2)
    async with rig.running(2):
        rig.election.lead("g0", 1000)
        await sleep(1)
        rig.election.follow("g0", "n2", seconds=5)
        rig.election.lead("g1", 1000)
        await sleep(0.045)
        assert "withdraw v0" not in rig.record.words
        await sleep(1)
        assert "withdraw v0" in rig.record.words
