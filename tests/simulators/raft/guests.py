"""Schedules with guests: machines that hold and do not vote, in groups that grow, shrink and change who votes.

The faults and the invariants are those of `simulator`. Some machines are members from the beginning, often only one;
all others ask to be let in. Either the group organizes itself, or people say who is a guest and who votes. Everybody is
impatient here: who votes changes as often as it can, in the middle of everything else.

    python -m tests.simulators.raft.guests --seeds 1000      # or --replay 4711
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import partial
from random import Random
from typing import Any

from attrs import asdict, frozen
from tests.simulators.raft.cluster import LIVENESS_SECONDS
from tests.simulators.raft.group import initial_cluster
from tests.simulators.raft.scenarios import HARMS, Machine, Scenario, draw_scenario
from tests.simulators.raft.simulator import World, main

from kubevip_election_raft._consensus.choices.quorum import Delays
from kubevip_election_raft._consensus.node import Node
from kubevip_election_raft._consensus.values.cluster_view import ClusterView
from kubevip_election_raft._consensus.values.entries import MemberRecord
from kubevip_election_raft._consensus.values.ready import Ready, Role

#: The voters change as soon as there is any reason.
IMPATIENT = Delays(lost_seconds=0.4, ready_seconds=0.05, settled_seconds=0.3, review_seconds=0.05)

#: Several changes of who votes may follow one another when the network is good.
MORE_SECONDS = 4.0

#: After the last fault it is played for so long at least, and then looked so often whether all is well.
LEAST_SECONDS = 1.0
STEP_SECONDS = 0.25


@frozen(kw_only=True)
class GuestScenario(Scenario):
    """How bad a schedule is, and who is a member when it begins."""

    founders: int = 1
    max_voters: int = 3  # 0: people say who votes
    are_founders_idle: bool = False  # they stand for nothing, as the control plane of many clusters does


def draw_guests(rng: Random) -> GuestScenario:
    """Draw how bad a schedule is to be."""
    founders, max_voters = rng.choice(((1, 3), (1, 5), (3, 3), (3, 5), (3, 0)))
    harms = tuple(harm for harm in HARMS if harm != "reshape")
    by_people = ("delete", "delete") if max_voters else ("appoint", "appoint", "appoint", "appoint")
    options: dict[str, Any] = asdict(draw_scenario(rng), recurse=False)
    options |= {
        "members": rng.choice((3, 4, 5, 7)),
        "harms": (*harms, "move", "move", "exclude", "exclude", "wipe", *by_people),
        "loses_one": False,
        "bystanders": 0,
        "mixed_timing": False,
    }
    are_founders_idle = max_voters > 0 and options["members"] > founders and rng.random() < 0.5
    return GuestScenario(**options, founders=founders, max_voters=max_voters, are_founders_idle=are_founders_idle)


class WithGuests(World):
    """A group with guests."""

    scenario: GuestScenario

    def __init__(
        self,
        seed: int,
        *,
        scenario: GuestScenario | None = None,
        prepare: Callable[[Node], None] | None = None,
        trace: bool = False,
    ) -> None:
        """Draw a schedule; `prepare` as in `World`."""

        def make_impatient(node: Node) -> None:
            node.delays = IMPATIENT
            if prepare is not None:
                prepare(node)

        super().__init__(seed, scenario=scenario or draw_guests(Random(seed)), prepare=make_impatient, trace=trace)
        self._founders = {*list(self.machines)[: self.scenario.founders]}
        for name in self._founders:
            self.machines[name].is_bystander = self.scenario.are_founders_idle
        self.has_certificates |= self.scenario.max_voters > 0  # only a certificate admits a machine by itself
        self.held_by_guests = 0  # how often one held a group

    def play_faults(self) -> None:
        """Play the faults, and check that every group is held and every machine is a member afterwards."""
        for machine in self.machines.values():
            if not self.scenario.max_voters and machine.name not in self._founders:
                self.at(self.rng.uniform(0.5, 1.5), partial(self._appoint, machine))
        self._play_all(self.scenario.seconds + self.stretch * (LIVENESS_SECONDS + MORE_SECONDS))
        if not self.scenario.is_reckless and (wrong := self._find_wrong_members()):
            self.fail(wrong)

    def _settle(self, until: float) -> None:
        """Play on; when the network is good again, only until all is well."""
        while self.now < until:
            self.play(min(self.now + STEP_SECONDS, until))
            are_held = all(any(self.holds(it, group) for it in self.machines.values()) for group in self.groups)
            if self.now > self.scenario.seconds + LEAST_SECONDS and are_held and not self._find_wrong_members():
                return

    def _find_wrong_members(self) -> str:
        """Say who does not know the right members: everybody is there, so as many vote as may; "" if all do."""
        size = min(len(self.machines), self.scenario.max_voters)
        for machine in self.machines.values() if self.scenario.max_voters else ():
            if machine.node is None or len(machine.node.members) != size - (size + 1) % 2:
                return f"{machine.name} knows {machine.node and machine.node.members} as those that vote"
            if len(machine.node.members) + len(machine.node.non_voters) != len(self.machines):
                return f"{machine.name} does not know all members"
        return ""

    def _options_of(self, machine: Machine) -> dict[str, Any]:
        is_founder = machine.name in self._founders
        members = self._founders if is_founder else self.machines.keys() - {machine.name}
        return {
            "initial": initial_cluster(sorted(members), own=MemberRecord(name=machine.name), asks=True),
            "max_voters": self.scenario.max_voters,
        }

    def _check_only_holder(self, machine: Machine, group: str, until: float) -> None:
        assert machine.node is not None
        self.held_by_guests += machine.node.roster.is_non_voter and not self.holds(machine, group)
        super()._check_only_holder(machine, group, until)

    # Faults

    def _exclude(self, machine: Machine) -> None:
        """Remove a member, as after the deletion of its node; where the group organizes itself it comes again."""
        self._ask_leaders(partial(_remove, machine.name))

    def _delete(self, machine: Machine) -> None:
        """Mark a machine as deleted from the cluster at most members, until the faults end."""
        for other in self.machines.values():
            if other.node is not None and self.rng.random() < 0.8:
                roster = other.node.roster
                roster.cluster = ClusterView(deleted=roster.cluster.deleted | {machine.name})
                self.at(max(self.now, self.scenario.seconds), partial(setattr, roster, "cluster", ClusterView()))

    def _appoint(self, machine: Machine) -> None:
        """Make a stranger a guest, a guest a voter, and a voter a guest."""
        self._ask_leaders(partial(_appoint, machine.name))

    def _ask_leaders(self, change: Callable[[Node, float], Ready]) -> None:
        for leader in self.machines.values():
            if leader.node is not None and leader.node.state.role is Role.LEADER:
                for turn in range(5):
                    self.at(self.now + turn * 0.06, partial(self._do_as_leader, leader, change, ""))

    def _wipe(self, machine: Machine) -> None:
        """Lose the disk of a machine, unless it gets a vote in the moment in which it goes down."""
        self.crash(machine)
        self.at(self.now + 0.2, partial(self._lose_disk, machine))

    def _lose_state(self, machine: Machine) -> None:
        # A reinstalled first node runs `search_cluster` before raft starts. That returns the other members, even
        # while they have no leader, so the node never starts again from a list that has only itself.
        if self.scenario.founders == 1:
            self._founders.discard(machine.name)
        super()._lose_state(machine)

    def _lose_disk(self, machine: Machine) -> None:
        """Start a machine without its disk, if nobody knows it as a voter."""
        nodes = [other.node for other in self.machines.values() if other.node is not None]
        logs = [node.raft.log.members()[1] for node in nodes]
        for other in self.machines.values():
            logs.append(other.disk.snapshot.state.members)
            logs.append(other.disk.snapshot.state.after(other.disk.entries).members)
        is_voter = any(machine.name == record.name for members in logs for record in members)
        if machine.node is not None or is_voter or not any(logs):  # it runs again, or there is no group yet
            return
        self._note(machine, "loses its disk")
        machine.lose_disk()
        self._founders.discard(machine.name)
        self.at(self.now + self.rng.uniform(0.0, 0.1), partial(self.start, machine))


def _remove(name: str, node: Node, now: float) -> Ready:
    if name in node.members or name in node.non_voters:
        node.change_members(MemberRecord(name=name), is_removal=True, now=now)
    return node.tick(now)


def _appoint(name: str, node: Node, now: float) -> Ready:
    if name in node.non_voters:
        node.change_members(MemberRecord(name=name), is_removal=False, now=now)
    elif name in node.members:
        node.change_members(MemberRecord(name=name), is_removal=True, stays=True, now=now)
    elif node.member_changes is not None:
        node.member_changes.add_non_voters([MemberRecord(name=name)], now)
    return node.tick(now)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:], WithGuests, "guests"))
