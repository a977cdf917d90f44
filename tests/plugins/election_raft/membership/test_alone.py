"""The only member of a group keeps a long lease, and others join safely all the same."""

from __future__ import annotations

import os
from functools import partial
from random import Random

import pytest
from attrs import evolve
from tests.simulators.raft.group import Group
from tests.simulators.raft.guests import WithGuests, draw_guests
from tests.simulators.raft.simulator import ViolationError

from kubevip_election_raft._consensus.promise.voter_side import Promises
from kubevip_election_raft._consensus.state.voter import Voter
from kubevip_election_raft._consensus.values.entries import GroupState, MemberRecord, Saved, Snapshot
from kubevip_election_raft._consensus.values.timing import ALONE_PROMISE_SECONDS

SEEDS = int(os.environ.get("KUBEVIP_SEEDS", "12"))


def alone() -> Group:
    founded = Snapshot(state=GroupState(members=(MemberRecord(name="n1"),)))
    group = Group(1, disks={"n1": Saved(snapshot=founded)})
    group.advance(1.0)
    assert group.holders == ["n1"]
    return group


def test_only_member_holds_through_a_pause_of_seconds() -> None:
    group = alone()
    tenure = group["n1"].state.holdings["g"].tenure
    group.now += 4.5
    group.advance(0.1)
    assert group["n1"].state.holdings["g"].tenure == tenure


def test_only_member_holds_soon_after_a_restart() -> None:
    group = alone()
    group.restart("n1")
    group.advance(0.3)
    assert group.holders == ["n1"]


def test_lease_is_short_again_when_a_member_has_joined() -> None:
    group = alone()
    tenure = group["n1"].state.holdings["g"].tenure
    group.invite("n2")
    group.advance(0.5)
    assert group["n1"].state.holdings["g"].tenure == tenure
    assert group["n1"].state.until - group.now <= group["n1"].timing.lease_seconds
    assert group.members["n1"].disk.hard_state.promise_seconds == ALONE_PROMISE_SECONDS
    group.advance(ALONE_PROMISE_SECONDS)
    assert group.members["n1"].disk.hard_state.promise_seconds == group["n1"].timing.promise_seconds


class Growing(WithGuests):
    """One founder holds alone; the others come late, and all faults fall into the time in which they join."""

    def __init__(self, seed, *, trace=False):
        harms = ("crash_quickly", "crash_quickly", "die", "pause", "cut_off", "mend", "move", "move", "change_fitness")
        scenario = evolve(draw_guests(Random(seed)), founders=1, max_voters=3, members=3, are_founders_idle=False)
        super().__init__(seed, scenario=evolve(scenario, harms=harms, seconds=4.0, latest_start=0.0), trace=trace)
        self.join_at = {name: self.rng.uniform(0.8, 2.5) for name in self.machines if name != "n1"}
        for name, moment in self.join_at.items():
            self.at(moment, partial(self.start, self.machines[name]))

    def _crash_quickly(self, machine):
        """The founder's next run may stand for nothing, so that nobody removes the addresses of the run before."""
        machine.is_bystander = machine.name == "n1" and self.rng.random() < 0.5
        super()._crash_quickly(machine)

    def start(self, machine):
        if self.now >= self.join_at.get(machine.name, 0.0):
            super().start(machine)


@pytest.mark.computing
def test_nobody_holds_beside_the_founder_while_members_join() -> None:
    for seed in range(SEEDS):
        Growing(seed).run()


@pytest.mark.computing
@pytest.mark.parametrize(("cls", "rule"), [(Voter, "end_being_alone"), (Promises, "reserve")])
def test_simulator_finds_two_holders_without_either_rule(cls, rule, monkeypatch) -> None:
    monkeypatch.setattr(cls, rule, lambda *args: None)
    with pytest.raises(ViolationError, match="before the lease of n1 is over"):
        for seed in range(40):
            Growing(seed).run()
