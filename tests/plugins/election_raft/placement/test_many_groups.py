"""A thousand groups cost as much as one, and a node that cannot keep up disturbs nobody."""

from __future__ import annotations

from collections import Counter
from functools import partial

import pytest
from attrs import evolve
from tests.simulators.raft.group import Group
from tests.simulators.raft.scenarios import Scenario
from tests.simulators.raft.simulator import World

from kubevip_election_raft._consensus import raft
from kubevip_election_raft._consensus.node import Node
from kubevip_election_raft._consensus.state.overload import CALM_SECONDS, LATE_TICKS, Overload
from kubevip_election_raft._consensus.values.entries import MemberRecord
from kubevip_election_raft._consensus.values.sizes import BATCH_SECONDS, NEW_GROUPS_PER_BATCH
from kubevip_election_raft._consensus.values.timing import QUICK
from kubevip_election_raft._report.notices import Notices

CALM = Scenario(loss=0.0, duplication=0.0, slow=0.0, skew=0.0, groups=1000, disk=(0.001,))


class SlowNode(World):
    """A thousand groups, and no fault but that n1 stalls four times a second."""

    def begin(self) -> None:
        """Start all machines."""
        for machine in self.machines.values():
            self.at(0.0, partial(self.start, machine))

    def stall(self, stall_seconds: float, until: float) -> None:
        """Let time pass; n1 does nothing for so long in each quarter of a second."""
        while self.now < until:
            self._freeze(self.machines["n1"], stall_seconds)
            self.play(self.now + 0.25)

    def node(self, name: str) -> Node:
        """Return the node of a machine, all of which run."""
        node = self.machines[name].node
        assert node is not None
        return node

    def holders(self) -> Counter[str]:
        """Return how many groups each machine holds."""
        return Counter(
            name for name, machine in self.machines.items() for group in self.groups if self.holds(machine, group)
        )


@pytest.mark.computing
def test_slow_node_keeps_its_groups_and_causes_no_storm() -> None:
    """The node is late by more than leases last, from the moment at which it knows that it is slow."""
    world = SlowNode(3, scenario=CALM)
    world.begin()
    world.play(1.0)
    assert world.holders().total() == 1000
    world.stall(0.12, until=3.0)
    node = world.node("n1")
    before = world.holders()
    assert node.overload.is_active
    terms = node.raft.term
    decisions = max(world.invariants.committed)
    world.stall(0.2, until=6.0)
    assert before["n1"] > 0
    assert world.holders() == before
    assert (node.raft.term, max(world.invariants.committed)) == (terms, decisions)


def test_groups_of_a_dead_node_move_in_few_entries() -> None:
    world = SlowNode(3, scenario=CALM)
    world.begin()
    world.play(1.0)
    before = world.holders()
    decisions = max(world.invariants.committed)
    lost = max(before, key=before.__getitem__)
    world.crash(world.machines[lost])
    world.play(2.0)
    others = world.holders()
    del others[lost]
    assert others.total() == 1000
    assert max(world.invariants.committed) - decisions < 10


def test_overloaded_node_gets_no_more_groups() -> None:
    group = Group(groups=tuple(f"g{number}" for number in range(4)))
    group.elect()
    for late in range(LATE_TICKS):
        group["n2"]._note_lateness(0.1, group.now + late)
    group.advance(0.2)
    assert group["n2"].roster.offers.is_overloaded
    kept = {name for name in group.groups if group.holders_of(name) == ["n2"]}
    group.crash("n1")
    group.advance(1.0)
    assert {name for name in group.groups if group.holders_of(name) == ["n2"]} == kept
    assert {name for name in group.groups if group.holders_of(name) == ["n3"]} == set(group.groups) - kept


def test_member_forgets_the_lateness_of_its_start() -> None:
    group = Group(fitness=None)
    for late in range(LATE_TICKS):
        group["n2"]._note_lateness(0.1, group.now + late)
    assert group["n2"].roster.offers.is_overloaded
    group.offer("n2")
    assert (group["n2"].roster.offers.is_overloaded, group["n2"].timing) == (False, QUICK)


def test_member_asks_for_usual_promises_when_it_keeps_up_again() -> None:
    overload = Overload(QUICK)
    assert not any(overload.record_delay(0.1, now) for now in range(LATE_TICKS - 1))
    assert not overload.record_delay(0.15, LATE_TICKS - 1.9)  # the same pause
    assert overload.record_delay(0.1, LATE_TICKS)
    assert overload.timing == QUICK.for_lateness(0.1)
    assert overload.timing.slack_seconds >= 0.1
    assert not overload.record_delay(0.0, LATE_TICKS + CALM_SECONDS)
    assert overload.record_delay(0.0, LATE_TICKS + CALM_SECONDS + 0.1)
    assert overload.timing is QUICK


def test_groups_keep_one_lease_while_a_voter_restarts() -> None:
    """The voter refuses all claims at first; each heartbeat would cost a look at every group."""
    world = SlowNode(3, scenario=evolve(CALM, groups=300))
    world.begin()
    world.play(1.0)
    world.crash(world.machines["n3"])
    world.play(1.6)
    if world.machines["n3"].node is not None:
        world.crash(world.machines["n3"])
    world.start(world.machines["n3"])
    for _ in range(10):
        world.play(world.now + 0.02)
        held = [holding for name in ("n1", "n2") for holding in world.node(name).state.holdings.values()]
        assert [holding.lease.is_shared for holding in held] == [True] * 300


def hold_150_each() -> Group:
    group = Group(groups=tuple(f"g{number}" for number in range(450)))
    group.advance(0.5)
    assert count_held(group) == [150, 150, 150]
    return group


def count_held(group: Group) -> list[int]:
    return [len(group[name].state.holdings) for name in group.names]


def test_leader_places_new_groups_in_parts() -> None:
    group = Group(groups=tuple(f"g{number}" for number in range(300)))
    counts = set()
    while group.now < 0.5:
        group.advance(BATCH_SECONDS / 2)
        counts.add(sum(count_held(group)))
    assert counts == {0, NEW_GROUPS_PER_BATCH, 2 * NEW_GROUPS_PER_BATCH, 300}


def test_groups_leave_a_holder_that_answers_in_parts() -> None:
    group = hold_150_each()
    group.offer("n1", is_leaving=True)
    assert group["n1"].placing.placer.count_kept("n1") == 0
    group.advance(BATCH_SECONDS / 2)
    for left in (121, 92, 63, 34, 5, 0):  # a sixteenth of all groups at a time
        assert (count_held(group)[0], sum(count_held(group))) == (left, 450)
        group.advance(BATCH_SECONDS)


def test_groups_move_at_once_when_their_holder_gives_up() -> None:
    group = hold_150_each()
    group.offer("n3", is_leaving=True)
    group.offer("n3", None)
    group.advance(BATCH_SECONDS / 2)
    assert count_held(group) == [225, 225, 0]


def test_groups_leave_a_drained_holder_in_parts() -> None:
    group = hold_150_each()
    group.offer("n3", 0)
    group.advance(BATCH_SECONDS / 2)
    assert (count_held(group)[2], sum(count_held(group))) == (121, 450)


def test_leader_removes_a_member_after_its_last_part() -> None:
    group = hold_150_each()
    for _ in range(50):
        group["n1"].change_members(MemberRecord(name="n3"), is_removal=True, now=group.now)
        group.do("n1", Node.tick)
        group.advance(0.01)
        assert sum(count_held(group)) == 450
    reasons = {placement.why for placement in group["n1"].state.agreed.placements.values()}
    assert reasons == {"first", "n3 was being removed"}
    assert group["n1"].members == ("n1", "n2")


def test_restarted_member_learns_the_offers_of_its_peers() -> None:
    """As leader it would otherwise place all groups of a dead member on itself."""
    group = hold_150_each()
    group.restart("n2")
    group.stabilize()
    assert group["n2"].roster.peers["n3"].offers == group["n3"].roster.offers


def test_member_compacts_few_entries_that_place_many_groups(monkeypatch) -> None:
    monkeypatch.setattr(raft, "MAX_COMMITTED_GROUPS", 450)
    group = hold_150_each()
    group.advance(0.6)
    assert [member.disk.entries for member in group.members.values()] == [(), (), ()]


def test_late_leader_takes_no_groups_from_its_followers() -> None:
    group = Group(groups=("a", "b", "c"))
    group.advance(0.5)
    group.advance(group["n1"].deadline - group.now)
    agreed = group["n1"].state.agreed
    group.members["n1"].is_up = False
    group.advance(0.17)
    group.members["n1"].is_up = True
    group.advance(0.5)
    assert group["n1"].state.agreed is agreed


def test_leader_that_is_always_late_replaces_a_dead_holder() -> None:
    group = Group(groups=("a", "b", "c"))
    group.advance(0.5)
    group.crash("n3")
    for _ in range(30):
        group.now += 0.09
        group.advance(0.0)
    assert sum(count_held(group)[:2]) == 3


@pytest.mark.parametrize(("is_leaving", "warnings"), [(False, 1), (True, 0)])
def test_member_warns_once_of_overload_unless_it_stops(is_leaving, warnings, caplog) -> None:
    group = Group()
    notices = Notices(finds_itself=True)
    group.offer("n2", is_leaving=is_leaving)
    for late in range(1, 2 * LATE_TICKS):
        group["n2"]._note_lateness(0.1 * late, group.now + late)
        notices.log_new_notices(group["n2"], None, group.now + late)
    assert caplog.text.count("n2 is overloaded") == warnings
