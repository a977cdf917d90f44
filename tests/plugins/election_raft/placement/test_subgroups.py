"""A parent and its subgroups never have different holders while members of 0.3.0, which list no addresses, run."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

import pytest
from attrs import evolve
from tests.simulators.raft.cluster import ViolationError
from tests.simulators.raft.edits import EditedWorld
from tests.simulators.raft.faults import World
from tests.simulators.raft.scenarios import Machine, Scenario
from tests.stages import two_quick

from kubevip_election_raft._consensus.promise.voter_side import Promises
from kubevip_election_raft._consensus.values.messages import PromiseRequest, PromiseResponse
from kubevip_election_raft._consensus.values.ready import UsableAddresses

if TYPE_CHECKING:
    from kubevip_election_raft._consensus.node import Node

PARENT = "services"
SUBGROUPS = tuple(f"{PARENT}+{number}" for number in range(6))
#: A process runs 0.3.0 or this release, each with the parent alone or with the subgroups.
OLD_WHOLE = "old and whole"
OLD_SPLIT = "old and split"
WHOLE = "whole"
SPLIT = "split"
KINDS = (OLD_WHOLE, OLD_SPLIT, WHOLE, SPLIT)

CALM = Scenario(loss=0.0, duplication=0.0, slow=0.0, skew=0.0, disk=(0.001,))


class Fleet(EditedWorld):
    """Each machine starts as `kinds` says; without an entry it draws its kind at each start."""

    def __init__(self, seed: int, scenario: Scenario, kind: str = "") -> None:
        super().__init__(seed, scenario=scenario, prepare=self._choose_kind)
        self.scenario = scenario  # without edits
        self.groups = (PARENT, *SUBGROUPS)
        self.kinds = dict.fromkeys(self.machines, kind) if kind else {}
        self._running: dict[str, str] = {}
        self.without_log = ""  # this machine exchanges only promises with the others

    def _choose_kind(self, node: Node) -> None:
        name = node.process.name
        kind = self._running[name] = self.kinds.get(name) or self.rng.choice(KINDS)
        is_split = kind in (OLD_SPLIT, SPLIT)
        self.files[name] = {group: [group] for group in SUBGROUPS} if is_split else {PARENT: SUBGROUPS}
        if kind in (OLD_WHOLE, OLD_SPLIT):
            set_offers = node._set_offers
            node._set_offers = lambda offers: set_offers(evolve(offers, lists_addresses=False))
            node.leases.list_addresses = lambda *_: False
        if kind == OLD_SPLIT:  # it offers the parent too
            self.files[name][PARENT] = SUBGROUPS

    def _deliver(self, sender: Any, to: str, message: Any) -> None:
        if self.without_log not in (sender.name, to) or isinstance(message, PromiseRequest | PromiseResponse):
            super()._deliver(sender, to, message)

    def _check_holders(self, machine: Machine, state: Any) -> None:
        if self._running[machine.name] in (OLD_WHOLE, OLD_SPLIT):  # it uses all addresses of its groups
            by_group = {group: frozenset(addresses) for group, addresses in self.files[machine.name].items()}
            state = evolve(state, addresses=UsableAddresses(by_group=by_group))
        super()._check_holders(machine, state)

    def holder_of(self, address: str) -> str:
        return next((name for name in self.list_holders(address) if self.machines[name].node is not None), "")

    def watch(self, seconds: float) -> float:
        """Let time pass; return the longest time for which any address had no holder."""
        held_at = dict.fromkeys(SUBGROUPS, self.now)
        longest = 0.0
        for _ in range(round(seconds / 0.01)):
            self.play(self.now + 0.01)
            held_at |= {it: self.now for it in SUBGROUPS if self.holder_of(it)}
            longest = max(longest, self.now - min(held_at.values()))
        return longest

    def roll(self, kind: str) -> float:
        """Replace one process after the other; return the longest time without a holder."""
        longest = 0.0
        for machine in self.machines.values():
            self.kinds[machine.name] = kind
            self.crash(machine)
            self.at(self.now + 0.7, partial(self.start, machine))
            longest = max(longest, self.watch(1.5))
        return longest


@pytest.mark.computing
@pytest.mark.parametrize("bystanders", [0, 2], ids=["all hold", "most voters hold nothing"])
@pytest.mark.parametrize("before", [OLD_WHOLE, OLD_SPLIT, WHOLE])
def test_rolling_update_costs_no_more_than_a_failover(before: str, bystanders: int) -> None:
    fleet = Fleet(1, evolve(CALM, members=3 + bystanders, bystanders=bystanders), before)
    for machine in fleet.machines.values():
        fleet.start(machine)
    fleet.play(2.0)
    assert fleet.roll(SPLIT) < 0.3
    assert not any(fleet.holds(machine, PARENT) for machine in fleet.machines.values())
    assert fleet.roll(before) < 0.3


def play(seed: int) -> None:
    """Play faults with processes of all kinds; afterwards each address has a holder."""
    fleet = Fleet(seed, Scenario(members=3 + seed % 3, splits=0.1))
    World._play_all(fleet, fleet.scenario.seconds + 16.0)
    assert all(map(fleet.holder_of, SUBGROUPS))


@pytest.mark.parametrize("seed", two_quick(range(12)))
def test_members_of_all_kinds_never_have_two_holders(seed: int) -> None:
    play(seed)


def replace_all_but_one(kind: str) -> Fleet:
    """Replace two of three processes at once. The third never learns that its subgroups were removed."""
    fleet = Fleet(1, CALM, OLD_SPLIT)
    for machine in fleet.machines.values():
        fleet.start(machine)
    fleet.play(2.0)
    fleet.without_log = fleet.holder_of(SUBGROUPS[0])
    for name in sorted(fleet.machines.keys() - {fleet.without_log}):
        fleet.kinds[name] = kind
        fleet.crash(fleet.machines[name])
        fleet.start(fleet.machines[name])
    fleet.play(5.0)
    return fleet


@pytest.mark.computing
def test_names_keep_an_old_member_from_sharing_addresses(monkeypatch: pytest.MonkeyPatch) -> None:
    assert replace_all_but_one(WHOLE).holder_of(SUBGROUPS[0])
    monkeypatch.setattr(Promises, "_find_overlaps", lambda *_: {})
    with pytest.raises(ViolationError, match="both have the address"):
        replace_all_but_one(WHOLE)
