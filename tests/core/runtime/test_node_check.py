"""Checking a node for a group: which answers count, when they are asked for, and their effect on the group."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager
from random import Random

import pytest
from anyio import create_task_group, current_time, sleep, sleep_forever
from anyio.lowlevel import checkpoint

from kubevip import CheckResult, Event, Group, Leading, NodeCheck, Target
from kubevip._runtime.context import Context, Observers
from kubevip._runtime.leadership.delays import RISE_SECONDS
from kubevip._runtime.leadership.fitness import Fitness
from kubevip._runtime.leadership.group import GroupState, GroupTask
from kubevip._runtime.leadership.node_check import THIS_NODE, NodeCheckTask, RiseFallCounter
from kubevip._runtime.slot import Slot
from kubevip._runtime.status_store import StatusStore
from kubevip.abc import Check, Election
from kubevip.testing import ManualElection

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]

GOOD = CheckResult(is_good=True)
BAD = CheckResult(is_good=False, reason="/readyz: 500")


async def good() -> CheckResult:
    return GOOD


async def bad() -> CheckResult:
    return BAD


async def silent() -> CheckResult:
    await sleep_forever()
    raise AssertionError("unreachable")


async def broken() -> CheckResult:
    raise ValueError("no such page")


class FakeCheck:
    """Returns `answer`, and records when it was asked."""

    def __init__(self) -> None:
        self.answer: Callable[[], Awaitable[CheckResult]] = good
        self.asked: list[float] = []
        self.targets: set[Target] = set()

    async def probe(self, target: Target) -> CheckResult:
        self.asked.append(current_time())
        self.targets.add(target)
        return await self.answer()


class Rig:
    def __init__(self) -> None:
        self.check = FakeCheck()
        self.slot = Slot[Check]()
        self.slot.put(self.check)
        self.fitness = Fitness()
        self.observers = Observers()
        self.context = Context(store=StatusStore(node="n1", instance="test"), observers=self.observers, rng=Random(1))
        self.told: list[str] = []
        self.task = NodeCheckTask("api", NodeCheck(check="api"), self.slot, self.fitness, self.context)

    def notify(self, event: Event) -> None:
        self.told.append(f"{event.name} {event.fields['group']}")

    @property
    def fit(self) -> int:
        return self.fitness.value.value

    @asynccontextmanager
    async def running(self) -> AsyncGenerator[None]:
        async with create_task_group() as tg:
            tg.start_soon(self.fitness.run)
            tg.start_soon(self.observers.follow, "ear", self)
            await checkpoint()
            tg.start_soon(self.task.run)
            await sleep(0.1)
            yield
            tg.cancel_scope.cancel()


@pytest.fixture
def rig() -> Rig:
    return Rig()


@pytest.mark.parametrize(
    ("answers", "verdicts"),
    [
        ("+", "+"),
        ("-", "-"),
        ("+--", "+++"),
        ("+---", "+++-"),
        ("+--+--", "++++++"),
        ("-+", "--"),
        ("-++", "--+"),
        ("-+-+-", "-----"),
        ("+---++---", "+++--+++-"),
    ],
)
def test_check_turns_after_three_bad_or_two_good_answers(answers: str, verdicts: str) -> None:
    counter = RiseFallCounter(rise=2, fall=3)
    held = ""
    for answer in answers:
        before = counter.verdict
        changed = counter.count(answer == "+")
        assert changed == (before != counter.verdict)
        held += "+" if counter.verdict else "-"
    assert held == verdicts


async def test_check_asks_the_node_every_two_seconds(rig: Rig) -> None:
    async with rig.running():
        await sleep(10)
    assert [round(at - rig.check.asked[0], 1) for at in rig.check.asked] == [0, 2, 4, 6, 8, 10]
    assert rig.check.targets == {THIS_NODE}
    assert rig.fit == 100


async def test_node_is_unfit_after_three_bad_answers(rig: Rig) -> None:
    async with rig.running():
        rig.check.answer = bad
        await sleep(4)
        assert rig.fit == 100
        await sleep(2)
        assert rig.fit == 0
        assert rig.fitness.reason == "health check: /readyz: 500"
        assert rig.told == ["fit api", "unfit api"]


async def test_node_is_fit_after_two_good_answers_that_lasted(rig: Rig) -> None:
    rig.check.answer = bad
    async with rig.running():
        assert rig.fit == 0
        rig.check.answer = good
        await sleep(2 + 2 + RISE_SECONDS - 0.2)
        assert rig.fit == 0
        await sleep(0.2)
        assert rig.fit == 100
        assert rig.fitness.reason == ""


async def test_missing_answer_is_a_bad_one(rig: Rig) -> None:
    rig.check.answer = silent
    async with rig.running():
        await sleep(4)
    assert [round(at - rig.check.asked[0], 1) for at in rig.check.asked] == [0, 2, 4]
    assert rig.fitness.reason == "health check: no answer within 1 s"


async def test_check_that_raises_is_tried_again(rig: Rig) -> None:
    rig.check.answer = broken
    async with rig.running():
        assert rig.fit == 0
        assert rig.fitness.reason == "health check: ValueError: no such page"
        rig.check.answer = good
        await sleep(10)
        assert rig.fit == 100


async def test_reopened_check_changes_nothing_before_its_answer(rig: Rig) -> None:
    rig.check.answer = bad
    async with rig.running():
        await rig.slot.empty()
        await sleep(100)
        assert rig.fit == 0


async def test_check_that_is_not_wanted_is_left_out(rig: Rig) -> None:
    rig.check.answer = bad
    async with rig.running():
        assert rig.fit == 0
    rig.task.forget()
    assert rig.fit == 100


async def test_renewal_never_waits_for_an_answer(rig: Rig) -> None:
    """The leader lives, but its service does not."""
    election = ManualElection()
    elections = Slot[Election]()
    elections.put(election)
    group_state = GroupState("api")
    rig.fitness = group_state.fitness
    task = NodeCheckTask("api", NodeCheck(check="api"), rig.slot, group_state.fitness, rig.context)
    group = GroupTask(Group(name="api", election="raft"), group_state, elections, [], rig.context)
    async with create_task_group() as tg:
        tg.start_soon(group.run)
        tg.start_soon(task.run)
        await sleep(0.1)
        term = election.lead("api", 1)
        rig.check.answer = silent
        renewed = 0
        while group_state.campaign.tenure.value is not None:
            election.candidacies["api"].report(Leading(term=term, valid_until=current_time() + 1))
            renewed += 1
            await sleep(0.1)
        assert 60 <= renewed <= 90  # three times 2 s and the last answer's second, at ten renewals a second
        tg.cancel_scope.cancel()


async def test_stale_result_is_replaced_before_the_interval(rig: Rig) -> None:
    async def running_for_half_a_second() -> CheckResult:
        rig.check.answer = ended
        return CheckResult(is_good=True, wait_until_stale=lambda: sleep(0.5))

    async def ended() -> CheckResult:
        return CheckResult(is_good=False, reason="it has ended", is_certain=True)

    rig.check.answer = running_for_half_a_second
    async with rig.running():
        assert rig.fit == 100
        await sleep(0.42)
        assert rig.fit == 0


async def test_node_is_unfit_while_any_of_its_checks_fails(rig: Rig) -> None:
    second = FakeCheck()
    slot = Slot[Check]()
    second.answer = bad
    slot.put(second)
    async with rig.running(), create_task_group() as tg:
        tg.start_soon(NodeCheckTask("api", NodeCheck(check="api#2"), slot, rig.fitness, rig.context, 2).run)
        await sleep(20)
        assert (rig.fit, rig.fitness.reason) == (0, "health check 2: /readyz: 500")
        tg.cancel_scope.cancel()


async def test_failed_check_without_a_reason_is_explained() -> None:
    async def fail() -> CheckResult:
        return CheckResult(is_good=False)

    rig = Rig()
    rig.check.answer = fail
    async with rig.running():
        await sleep(1)
        assert rig.fit == 0
        assert rig.fitness.unexpected_reason  # without it, the status has no problem
