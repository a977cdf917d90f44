"""A parent and its subgroups never have different holders, while members begin or cease to split the parent."""

from __future__ import annotations

from collections import Counter
from functools import partial
from typing import TYPE_CHECKING, Any

import pytest
from attrs import evolve
from tests.stages import two_quick

from kubevip_election_raft._consensus.choices.subgroups import add_parents
from kubevip_election_raft._consensus.promise.voter_side import Promises
from kubevip_election_raft._consensus.state.introductions import Introductions
from kubevip_election_raft._consensus.values.messages import Offer, PromiseRequest, PromiseResponse
from kubevip_election_raft._consensus.values.subgroups import parent_of

from .cluster import ViolationError
from .faults import World
from .weather import Machine, Weather

if TYPE_CHECKING:
    from kubevip_election_raft._consensus.node import Node

PARENT = "services"
SUBGROUPS = tuple(f"{PARENT}+{number}" for number in range(6))
#: A process runs a release without subgroups, or this release with the parent alone, or with the subgroups.
OLD = "old"
WHOLE = "whole"
SPLIT = "split"

CALM = Weather(loss=0.0, duplication=0.0, slow=0.0, skew=0.0, disk=(0.001,))


class Fleet(World):
    """Each machine starts as `kinds` says; without an entry it draws its kind at each start."""

    def __init__(self, seed: int, weather: Weather, kind: str = "") -> None:
        super().__init__(seed, weather=weather, prepare=self._choose_kind)
        self.groups = (PARENT, *SUBGROUPS)
        self.kinds = dict.fromkeys(self.machines, kind) if kind else {}
        self._running: dict[str, str] = {}
        self.without_log = ""  # this machine exchanges only promises with the others

    def _choose_kind(self, node: Node) -> None:
        name = node.process.name
        self._running[name] = self.kinds.get(name) or self.rng.choice((OLD, WHOLE, SPLIT, SPLIT))
        if self._running[name] == OLD:
            introduce_to = node.roster.introduce_to
            node.roster.introduce_to = lambda peer="": evolve(introduce_to(peer), knows_subgroups=False)
            node.voter.promises._find_overlaps = lambda *_: {}

    def offers_of(self, machine: Machine) -> Any:
        groups = SUBGROUPS if self._running[machine.name] == SPLIT else (PARENT,)
        offers = [Offer(group=group, fitness=machine.fitness) for group in groups if not machine.is_bystander]
        return lambda node, now: node.offer(offers, now)

    def _introduce(self, machine: Machine, other: Machine) -> None:
        super()._introduce(machine, other)
        self.at(self.now + 0.01, lambda: self.do(other, self.offers_of(other)))

    def _deliver(self, sender: Any, to: str, message: Any) -> None:
        if self.without_log not in (sender.name, to) or isinstance(message, PromiseRequest | PromiseResponse):
            super()._deliver(sender, to, message)

    def _check_only_holder(self, machine: Machine, group: str, until: float) -> None:
        for relative in (PARENT,) if parent_of(group) else SUBGROUPS:
            for other in self.machines.values():
                if other is not machine and self.holds(other, relative):
                    self.fail(f"{machine.name} holds {group} while {other.name} holds {relative}")
        super()._check_only_holder(machine, group, until)

    def heal(self) -> None:
        super().heal()
        self.groups = ()  # not all of them are to be held; see `holder_of`

    def holder_of(self, subgroup: str) -> str:
        running = [it for it in self.machines.values() if it.node is not None]
        return next((it.name for it in running if self.holds(it, subgroup) or self.holds(it, PARENT)), "")

    def promised(self) -> list[bool]:
        """Return whether a voter sees a holder of the parent, of a subgroup, and of another group."""
        voter = self.machines["n1"]
        return [voter.node.voter.promises.is_promised(it, voter.local(self.now)) for it in (PARENT, SUBGROUPS[0], "a")]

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
@pytest.mark.parametrize("before", [OLD, WHOLE])
def test_rolling_update_costs_no_more_than_a_failover(before: str, bystanders: int) -> None:
    fleet = Fleet(1, evolve(CALM, members=3 + bystanders, bystanders=bystanders), before)
    for machine in fleet.machines.values():
        fleet.start(machine)
    fleet.play(2.0)
    assert fleet.roll(SPLIT) < 0.3
    assert not any(fleet.holds(it, PARENT) for it in fleet.machines.values())
    assert len(Counter(map(fleet.holder_of, SUBGROUPS))) > 1
    assert fleet.promised() == [True, True, False]
    assert fleet.roll(before) < 0.3
    assert fleet.promised() == [True, True, False]
    assert sum(fleet.holds(it, PARENT) for it in fleet.machines.values()) == 1


def play(seed: int) -> None:
    """Play faults with processes of all kinds; afterwards each address has a holder."""
    fleet = Fleet(seed, Weather(members=3 + seed % 3, splits=0.1))
    fleet.play_faults()
    assert all(map(fleet.holder_of, SUBGROUPS))


@pytest.mark.parametrize("seed", two_quick(range(12)))
def test_members_of_all_kinds_never_have_two_holders(seed: int) -> None:
    play(seed)


def replace_all_but_one(kind: str) -> Fleet:
    """Replace two of three processes at once. The third never learns that its subgroups were removed."""
    fleet = Fleet(1, CALM, SPLIT)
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
@pytest.mark.parametrize(
    ("kind", "broken"),
    [
        (WHOLE, (Promises, "_find_overlaps", lambda *_: {})),
        (OLD, (Introductions, "knows_subgroups", lambda *_: True)),
    ],
    ids=["the voter's rule", "the holder's rule"],
)
def test_each_rule_prevents_two_holders(kind: str, broken: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    assert replace_all_but_one(kind).holder_of(SUBGROUPS[0])
    monkeypatch.setattr(*broken)
    with pytest.raises(ViolationError, match=r"holds services\S* while"):
        replace_all_but_one(kind)


def test_parent_is_offered_with_the_mean_fitness() -> None:
    local = Offer(group="local")
    parts = [Offer(group="a+1", fitness=0), Offer(group="a+2", fitness=25)]
    parent = Offer(group="a", fitness=13)
    assert add_parents([local, *parts], may_split=True) == [local, *parts, parent]
    assert add_parents([local, *parts, evolve(parent, fitness=1)], may_split=False) == [local, parent]
