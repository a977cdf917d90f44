"""Members that become another version in the midst of everything: the simulator finds no second holder."""

from __future__ import annotations

import json
import os
from functools import partial
from random import Random

import pytest
from attrs import evolve
from tests.plugins.election_raft.driver_rig import VOTE, Rig
from tests.simulators.raft.group import Group
from tests.simulators.raft.scenarios import HARMS, Machine, draw_scenario
from tests.simulators.raft.simulator import ViolationError, World

from kubevip import Latest
from kubevip.errors import ElectionError
from kubevip_election_raft import _handover
from kubevip_election_raft._consensus.node import Node
from kubevip_election_raft._consensus.values.continuation import Continuation
from kubevip_election_raft._consensus.values.ready import Lease
from kubevip_election_raft._handover import handing_over
from kubevip_election_raft._serialization import parse, to_plain

pytestmark = pytest.mark.computing

SEEDS = int(os.environ.get("KUBEVIP_SEEDS", "48"))
HELD_SECONDS = 0.6


class UpgradingWorld(World):
    """One in three harms is an upgrade: a member that knows only its disk and the handover."""

    def __init__(self, seed: int) -> None:
        scenario = draw_scenario(Random(seed))
        upgrades = ("upgrade",) * (len(HARMS) // 2)
        super().__init__(seed, scenario=evolve(scenario, harms=(*scenario.harms, *upgrades), is_reckless=False))
        self.upgrades = 0

    def _upgrade(self, machine: Machine) -> None:
        self.do(machine, lambda node, now: node.lengthen(HELD_SECONDS, now))
        self.at(self.now + 0.02, partial(self._replace_node, machine, machine.run))

    def _replace_node(self, machine: Machine, run: int) -> None:
        node = machine.node
        if node is None or machine.run != run or machine.is_syncing or machine.frozen_until > self.now:
            return
        said = json.loads(json.dumps(to_plain(node.continuation(machine.local(self.now)))))
        machine.queue.clear()
        machine.node = Node(
            process=node.process,
            timing=machine.timing,
            saved=machine.disk,
            rng=Random(self.rng.random()),
            now=machine.local(self.now),
            has_certificates=self.has_certificates,
            **self._options_of(machine),
        )
        machine.withdrawing.clear()
        machine.node.resume(parse(Continuation, said), machine.local(self.now))
        self.upgrades += 1
        self._note(machine, "is another version")
        self._freeze(machine, self.rng.choice((0.001, 0.1, 0.5, 1.0)))  # its start
        self.do(machine, self.offers_of(machine))  # which ends the long promises


@pytest.mark.anyio
async def test_member_hands_nothing_over_while_it_saves() -> None:
    rig = Rig()
    async with handing_over(rig.driver, Latest(rig.node.state), rig.clock, b"s", 8.0, float) as describe:
        assert describe().state["secret"] == "73"
        rig.receive(VOTE)
        with pytest.raises(BlockingIOError):
            describe()


@pytest.mark.anyio
async def test_refused_upgrade_keeps_promises_of_the_unfenced() -> None:
    rig = Rig()
    async with handing_over(rig.driver, Latest(rig.node.state), rig.clock, b"s", 8.0, partial(max, 0.5)):
        assert rig.node.leases.holder.promise_seconds > 8.0
    assert rig.node.leases.holder.promise_seconds == 0.5


@pytest.mark.anyio
async def test_upgrade_waits_for_a_group_outside_the_shared_lease(monkeypatch) -> None:
    monkeypatch.setattr(_handover, "PROMISE_SECONDS", 0.05)
    rig = Rig()
    group = Group(3)
    group.elect()
    group.advance(0.1)
    holding = group["n1"].state.holdings["g"]
    long = Lease(until=rig.clock.now() + 9.0, is_shared=True)
    short = Lease(until=rig.clock.now() + 0.1)
    holdings = {"g": evolve(holding, lease=long), "refused": evolve(holding, lease=short)}
    state = Latest(evolve(rig.node.state, holdings=holdings, until=long.until))
    with pytest.raises(ElectionError, match="too few members have promised"):
        async with handing_over(rig.driver, state, rig.clock, b"s", 8.0, float):
            pass


def test_upgrades_break_no_invariant() -> None:
    upgrades = 0
    broken = list[str]()
    for seed in range(SEEDS // 2):
        world = UpgradingWorld(seed)
        try:
            world.run()
        except ViolationError as violation:
            broken.append(str(violation))
        upgrades += world.upgrades
    assert broken == []
    assert upgrades > SEEDS // 2
