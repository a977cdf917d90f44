"""Checks, after the faults of a schedule have ended, that every member still does its job."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from tests.simulators.raft.cluster import Cluster
from tests.simulators.raft.scenarios import Machine

from kubevip_election_raft._consensus.node import Node
from kubevip_election_raft._consensus.values.ready import Ready, Role

#: How long each check may take. The only member of a cluster has promises of 6 s, which a change has to wait for.
TIMEOUT_SECONDS = 15.0

STEP_SECONDS = 0.05


class Liveness:
    """Acts as an operator who tests a cluster on a good network."""

    def __init__(self, world: Cluster) -> None:
        self._world = world

    def list_voters(self) -> list[Machine]:
        """Return the machines that vote, as the leader knows them."""
        self.wait_for(lambda: self._leader is not None, "nobody leads")
        return [self._world.machines[name] for name in self._leader.node.members]

    def try_each_member(self) -> None:
        """Check that each voter can vote, and that each member can hold."""
        world = self._world
        for machine in world.machines.values():
            machine.fitness = 100
            world.do(machine, world.offers_of(machine))
        for machine in world.machines.values():
            self.wait_for(partial(self.can_vote, machine), f"{machine.name} cannot vote")
            self.wait_for(partial(self._can_hold, machine), f"{machine.name} cannot hold")

    def wait_for(self, is_so: Callable[[], bool], complaint: str) -> None:
        """Play until a condition holds; fail with `complaint` if it does not in time."""
        world = self._world
        deadline = world.now + world.stretch * TIMEOUT_SECONDS
        while not is_so():
            if world.now > deadline:
                world.fail(f"{complaint} although the network is good")
            world.play(world.now + STEP_SECONDS)

    @property
    def _leader(self) -> Machine | None:
        leaders = [it for it in self._world.machines.values() if it.node and it.node.state.role is Role.LEADER]
        return max(leaders, key=lambda it: (it.node.epoch, it.node.raft.term), default=None)

    def can_vote(self, machine: Machine) -> bool:
        """Return whether a machine votes and its vote counts, or is not meant to vote."""
        if (leader := self._leader) is None:
            return False
        if machine.is_lost or machine.name not in leader.node.members:
            return True
        if machine.node is None:
            return False
        return machine.node.raft.timer.is_voter and leader.node.roster.has_known_disk(machine.node.process)

    def _can_hold(self, machine: Machine) -> bool:
        """Move a group to a machine; return whether the machine holds it, or is not meant to hold."""
        if (leader := self._leader) is None:
            return False
        is_member = machine.name in leader.node.members or machine.name in leader.node.non_voters
        group = self._world.groups[0]
        if machine.is_lost or machine.is_bystander or not is_member or self._world.holds(machine, group):
            return True
        self._world.do(leader, partial(_move, group, machine.name))
        return False

    def power_off_a_holder(self) -> None:
        """Power off a holder, if a quorum and another candidate are left."""
        world = self._world
        self.wait_for(lambda: self._leader is not None, "nobody leads")
        node = self._leader.node
        holder = next((it for it in world.machines.values() if world.holds(it, world.groups[0])), None)
        left = [it for it in world.machines.values() if it is not holder and not it.is_lost]
        committed = [it.name for it in node.roster.agreed_voters]  # a newer list may be lost with the leader
        has_quorum = all(sum(it.name in names for it in left) > len(names) / 2 for names in (node.members, committed))
        has_spare = any(not it.is_bystander and it.name in (*node.members, *node.non_voters) for it in left)
        if holder is None or not has_quorum or not has_spare:
            return
        world.crash(holder)
        holder.is_lost = True
        for group in world.groups:
            self.wait_for(partial(self._is_held, group, left), f"nobody takes {group} from {holder.name}")

    def _is_held(self, group: str, machines: list[Machine]) -> bool:
        return any(self._world.holds(machine, group) for machine in machines)


def _move(group: str, to: str, node: Node, now: float) -> Ready:
    node.move(group, to, now)
    return node.tick(now)
