"""Schedules in which a majority is lost for good, an operator recovers the group, and the old members come back.

First the same faults as ever, in `simulator`. Then most machines are off; a human makes sure of it, begins the next
epoch on one that is left, alone or with all that are left, and adds the machines that wait. The old members run again
later, with their old disks, and reach the others: from then on they hear of the later epoch. When all are members
again, one loses its disk. The invariants are the same, within each epoch; at any instant there is at most one holder of
a group, of whatever epoch; and nobody votes with a new disk that no log names, in an epoch in which it voted with
another one.

    python -m tests.simulators.raft.recovery --seeds 1000      # or --replay 4711
"""

from __future__ import annotations

import sys
from collections import defaultdict
from collections.abc import Callable
from functools import partial
from random import Random

from attrs import evolve
from tests.simulators.raft.cluster import LIVENESS_SECONDS
from tests.simulators.raft.invariants import Invariants
from tests.simulators.raft.liveness import Liveness
from tests.simulators.raft.scenarios import Machine, Scenario, draw_scenario
from tests.simulators.raft.simulator import World, main

from kubevip_election_raft._consensus.node import Node
from kubevip_election_raft._consensus.state.introductions import Membership
from kubevip_election_raft._consensus.values.entries import MemberRecord, Process
from kubevip_election_raft._consensus.values.epoch import joining, recovered
from kubevip_election_raft._consensus.values.messages import Message, VoteResponse
from kubevip_election_raft._consensus.values.ready import Ready, Role

#: The times of the events after the last of the ordinary faults.
LOSS_SECONDS = 1.5
RECOVERY_SECONDS = 2.0
RETURN_SECONDS = 2.5
LAST_RETURN_SECONDS = 3.5

#: When a disk is lost, and for how long leaders resign then.
WIPE_SECONDS = 8.0
RESIGNING_SECONDS = 1.0


def draw_recovery(rng: Random) -> Scenario:
    """Draw how bad a schedule is to be before the loss. Everybody is a member when it happens."""
    scenario = draw_scenario(rng)
    harms = tuple(harm for harm in scenario.harms if harm not in ("reshape", "wipe"))
    return evolve(
        scenario,
        members=max(scenario.members, 3),
        harms=harms,
        mixed_timing=False,
        is_reckless=False,
        loses_one=False,
        seconds=1.5,
    )


class Recovery(World):
    """A group that loses its majority."""

    def __init__(self, seed: int, *, scenario: Scenario | None = None, trace: bool = False) -> None:
        """Draw a schedule."""
        super().__init__(seed, scenario=scenario or draw_recovery(Random(seed)), trace=trace)
        self._epochs: dict[Process, int] = {}
        self._machine_epochs: dict[str, int] = {}  # of the last process of each
        self._invariants_by_epoch = defaultdict(lambda: Invariants(self))
        self._voted: defaultdict[tuple[str, int], set[int]] = defaultdict(set)  # by name and epoch: with which disk ids

    def play_faults(self) -> None:
        """Play the faults and the recovery, and check that every group is held afterwards."""
        lost = self.rng.sample(list(self.machines.values()), len(self.machines) // 2 + 1)
        left = [machine for machine in self.machines.values() if machine not in lost]

        def after_faults(seconds: float) -> float:
            return self.scenario.seconds + self.stretch * seconds

        for machine in lost:
            self.at(after_faults(LOSS_SECONDS), partial(self._lose, machine))
            back = self.rng.uniform(RETURN_SECONDS, LAST_RETURN_SECONDS)
            self.at(after_faults(back), partial(self._return, machine))
        self.at(after_faults(RECOVERY_SECONDS), partial(self._recover, left))
        for turn in range(20):
            self.at(after_faults(LAST_RETURN_SECONDS + turn * 0.25), self._add_one)
        self.at(after_faults(WIPE_SECONDS), partial(self._wipe, self.rng.choice(list(self.machines.values()))))
        for turn in range(5):
            self.at(after_faults(WIPE_SECONDS + turn * RESIGNING_SECONDS / 5), self._resign_all)
        self._play_all(after_faults(LAST_RETURN_SECONDS + 5.0 + LIVENESS_SECONDS))

    # The operator

    def _lose(self, machine: Machine) -> None:
        self.crash(machine)
        machine.is_lost = True

    def _return(self, machine: Machine) -> None:
        machine.is_lost = False
        self.start(machine)

    def _recover(self, left: list[Machine]) -> None:
        """Stop the daemon of the machine that knows most, begin an epoch there, and start it again."""
        own = max(left, key=lambda machine: machine.disk.hard_state.term)
        keep = [machine.name for machine in left] if self.rng.random() < 0.5 else [own.name]
        self.crash(own)
        own.disk = recovered(own.disk, own=own.name, keep=keep, rng=self.rng)
        self._note(own, "is recovered with %s", keep)
        self.at(self.now + self.rng.uniform(0.0, 0.2), partial(self.start, own))

    def _add_one(self) -> None:
        """Let the leader of the newest epoch add a machine that waits for it."""
        newest = max(self._epochs.values())
        strangers = [
            machine.name
            for machine in self.machines.values()
            if machine.node is not None and machine.node.roster.membership is Membership.STRANGER
        ]

        def add(node: Node, now: float) -> Ready:
            if waiting := [name for name in strangers if name not in node.members]:
                node.change_members(MemberRecord(name=waiting[0]), is_removal=False, now=now)
            return node.tick(now)

        for leader in self.machines.values():
            if leader.node is not None and leader.node.epoch == newest and leader.node.state.role is Role.LEADER:
                self.do(leader, add)

    def _is_replaced(self, machine: Machine, liveness: Liveness) -> bool:
        self._add_one()  # the machine may have lost its disk before it was added
        return super()._is_replaced(machine, liveness)

    def _resign_all(self) -> None:
        for machine in self.machines.values():
            self._resign(machine)

    # Epochs

    def start(self, machine: Machine) -> None:
        if machine.node is None and not machine.is_lost:
            self._machine_epochs[machine.name] = machine.disk.hard_state.epoch
        super().start(machine)
        if machine.node is not None:
            self._epochs[machine.node.process] = machine.node.epoch

    def _epoch_of(self, machine: Machine) -> int:
        return self._machine_epochs.get(machine.name, 0)

    def _hears(self, machine: Machine, sender: Process, epoch: int) -> bool:
        """Return whether a machine accepts a message of `epoch`; a member of an earlier epoch begins anew."""
        own = self._epoch_of(machine)
        other = self.machines[sender.name]
        if epoch > own:
            self._supersede(machine, epoch)
        elif epoch < own and other.node is not None and other.node.process == sender:
            self._supersede(other, own)
        return epoch == own

    def _supersede(self, machine: Machine, epoch: int) -> None:
        if machine.node is None:
            return
        known = tuple(machine.node.records)
        self.crash(machine)
        self._note(machine, "begins anew in epoch %d", epoch)
        machine.disk = joining(machine.disk, own=machine.name, epoch=epoch, known=known)
        self.at(self.now + self.rng.uniform(0.0, 0.3), partial(self.start, machine))

    def _introduce(self, machine: Machine, other: Machine) -> None:
        if machine.node is None or other.node is None:  # it has just begun anew
            return
        if self._hears(other, machine.node.process, self._epoch_of(machine)):
            super()._introduce(machine, other)

    def _deliver(self, sender: Process, to: str, message: Message) -> None:
        machine = self.machines[to]
        epoch = self._epochs[sender]
        if machine.node is None or (sender.name, to) in self._blocked or not self._hears(machine, sender, epoch):
            return
        self._open(machine)
        super()._deliver(sender, to, message)

    # Invariants, within an epoch

    def _check_sent(self, machine: Machine, message: Message) -> None:
        super()._check_sent(machine, message)
        if isinstance(message, VoteResponse) and message.is_granted:
            disk_ids = self._voted[machine.name, self._epoch_of(machine)]
            disk_ids.add(machine.disk_id)
            if len(disk_ids) > 1 and not machine.is_known_by_disk:
                self.fail(f"{machine.name} votes, although it lost its disk and is not replaced")

    def _forget_log(self) -> None:
        self._invariants_by_epoch.clear()
        self._voted.clear()  # a reinstalled majority starts a new cluster, whose epochs count from 0 again

    def _open(self, machine: Machine) -> None:
        """Check against the epoch that a machine is of: terms and entries count within one."""
        self.invariants = self._invariants_by_epoch[self._epoch_of(machine)]

    def do(self, machine: Machine, action: Callable[[Node, float], Ready]) -> None:
        self._open(machine)
        super().do(machine, action)

    def _drain(self, machine: Machine) -> None:
        self._open(machine)
        super()._drain(machine)

    def _say_goodbye(self, machine: Machine, run: int, process: Process) -> None:
        self._open(machine)
        super()._say_goodbye(machine, run, process)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:], Recovery, "recovery"))
