"""Schedules in which disks go back in time or exist twice: snapshots, clones, and members that were off for long.

First the same faults as in `simulator`, then some of the `EPISODES` on a good network. The invariants are the same, and
count a clone as one more machine. After each episode every member has to vote and to hold again.

Unlike `cluster`, this world has connections: only a machine whose greeting was accepted can send, and it pings.

    python -m tests.simulators.raft.copies --seeds 1000      # or --replay 4711
"""

from __future__ import annotations

import sys
from functools import partial
from random import Random
from types import SimpleNamespace

from attrs import evolve
from tests.simulators.raft.cluster import lost_connection, read_close
from tests.simulators.raft.group import initial_cluster
from tests.simulators.raft.liveness import Liveness
from tests.simulators.raft.scenarios import draw_scenario
from tests.simulators.raft.simulator import World, main

from kubevip_election_raft._consensus.resets import COPY_SECONDS
from kubevip_election_raft._consensus.state.runs import RUNNING_SECONDS
from kubevip_election_raft._consensus.values.entries import OPENINGS_PER_PROCESS
from kubevip_election_raft._membership import start_state
from kubevip_election_raft._wire.transport import PING_SECONDS

EPISODES = ("roll_back", "clone_stopped", "clone_running", "return_late")

#: The key of the clone among the machines. Its name is that of the original.
CLONE = "clone"


def draw_copies(rng: Random):
    """Draw the faults before the episodes. Everybody stays a member."""
    scenario = draw_scenario(rng)
    harms = tuple(harm for harm in scenario.harms if harm not in ("reshape", "wipe"))
    members = rng.choice((3, 3, 5))
    return evolve(scenario, members=members, harms=harms, is_reckless=False, loses_one=False, seconds=1.0)


class WithCopies(World):
    """A cluster of virtual machines."""

    loses_closes = True

    def __init__(self, seed, *, episodes=None, trace=False):
        super().__init__(seed, scenario=draw_copies(Random(seed)), trace=trace)
        self.has_certificates = True
        self._episodes = episodes or self.rng.sample(EPISODES, 2)
        self._names = tuple(self.machines)
        self._links = {}  # by machine and name of the peer: the machine at the other end of the outgoing connection
        self._reached = {}  # while there is a clone, by name: the copies that it can talk to; it dials the first
        self._liveness = Liveness(self)

    def run(self):
        self.play_faults()
        self._liveness.try_each_member()
        for episode in self._episodes:
            getattr(self, f"_{episode}")(self.machines[self.rng.choice(self._names)])
            self._wait_until_whole()
        self._liveness.power_off_a_holder()

    def _wait_until_whole(self):
        self.play(self.now + 2 * RUNNING_SECONDS + 2 * PING_SECONDS)  # until the peers have judged the new process
        self._liveness.try_each_member()

    # Episodes

    def _roll_back(self, machine):
        snapshot = machine.disk, machine.incarnation
        self._operate(2.0, restarts=[machine])
        self.crash(machine, is_power_cut=self.rng.random() < 0.5)
        self.play(self.now + self.stretch * 1.0)  # it boots for longer than a promise lasts
        self._note(machine, "is rolled back")
        machine.disk, machine.incarnation = snapshot
        self.start(machine)

    def _clone_stopped(self, machine):
        """Start a machine and its clone together. Their neighbours disagree about which has the address."""
        self.crash(machine)
        self.play(self.now + self.stretch * 1.0)
        clone = self._clone(machine, machine.disk, machine.incarnation)
        for each in (machine, clone):
            self.at(self.now + self.rng.choice((0.0, 0.0, 0.5)), partial(self.start, each))
        self.play(self.now + self.stretch * 1.0)  # a copy that no member with knowledge has met yet cannot be detected
        self._operate(self.rng.choice((3.0, COPY_SECONDS + 2)), restarts=self._list_others(machine))
        self._remove(clone)

    def _clone_running(self, machine):
        """Start a clone, perhaps several times. An original that any member still hears must keep its disk."""
        snapshot = machine.disk, machine.incarnation
        self._operate(self.rng.choice((0.0, 1.0)), restarts=[])
        clone = self._clone(machine, *snapshot)
        process = machine.node.process
        is_heard = any(machine in copies for copies in self._reached.values())
        if not is_heard and self.rng.random() < 0.5:  # the address conflict flaps
            self.at(self.now + 0.5, partial(self._reached[self._list_others(machine)[0].name].insert, 0, machine))
            is_heard = True
        self.at(self.now + 0.01, partial(self.start, clone))
        self._operate(self.rng.choice((3.0, COPY_SECONDS + 6)), restarts=[clone])
        if is_heard and not (machine.node and machine.node.process == process and machine.node.voter.can_vote):
            self.fail(f"a clone has displaced {machine.name}")
        self._remove(clone)

    def _return_late(self, machine):
        """Keep a member off while two others are replaced. After a power cut, only these three start."""
        if len(self._names) < 5:
            return
        replaced = self.rng.sample(self._list_others(machine), 2)
        self.crash(machine)
        for each in replaced:
            self._lose_state(each)
            self._wait_for_replacement(each, self._liveness)
            self.play(self.now + 0.5)
        for each in self.machines.values():
            self.crash(each)
        self.play(self.now + 2.0)
        for each in (machine, *replaced):
            self.start(each)
        self._liveness.list_voters()
        for each in self.machines.values():
            self.start(each)

    def _operate(self, seconds, *, restarts):
        """Move groups and the leadership for a while, and sometimes restart one of the machines `restarts`."""
        until = self.now + seconds
        while self.now < until:
            self.play(self.now + self.rng.uniform(0.05, 0.6))
            action = self.rng.choice((self._move, self._move, self._move, self._resign))
            for machine in self.machines.values():
                action(machine)
            if restarts and self.rng.random() < 0.1:
                machine = self.rng.choice(restarts)
                self.crash(machine)
                self.play(self.now + 0.3)
                self.start(machine)

    def _list_others(self, machine):
        return [self.machines[name] for name in self._names if name != machine.name]

    def _clone(self, machine, disk, incarnation):
        clone = self.machines[CLONE] = self._new_machine(machine.name)
        clone.is_bystander = machine.is_bystander
        clone.disk = disk
        clone.incarnation = incarnation
        for other in self._list_others(machine):
            self._reached[other.name] = self.rng.choice(([machine], [clone], [clone], [machine, clone]))
            if machine not in self._reached[other.name]:
                self._hang_up(machine, other)
        self._note(machine, "is cloned; %s reach the clone", [it for it in self._reached if clone in self._reached[it]])
        return clone

    def _remove(self, clone):
        self.crash(clone, is_power_cut=self.rng.random() < 0.5)
        clone.is_lost = True
        self.play(self.now + self.stretch * 1.0)  # until its leases are over
        self._note(clone, "exists once again")
        del self.machines[CLONE]
        self._reached.clear()

    # Processes

    def start(self, machine):
        if machine.node is None and not machine.is_lost:
            host = SimpleNamespace(incarnation=machine.incarnation // OPENINGS_PER_PROCESS + 1, state_dir=machine)
            machine.incarnation = start_state._next_incarnation(host, None, self.rng) - 1
            del start_state._openings[machine]
        super().start(machine)

    def crash(self, machine, *, is_power_cut=False):
        if machine.node is None:
            return
        process = machine.node.process
        self._note(machine, "crashes")
        machine.node = None
        machine.tick_at = float("inf")
        machine.frozen_until = 0.0
        for other in self.machines.values():
            if (machine, other.name) in self._links and other.node is not None and not is_power_cut:
                self._close(process, other)
            self._hang_up(machine, other)

    def _options_of(self, machine):
        return {"initial": initial_cluster(self._names, asks=True)}

    def _reset(self, machine, reset):
        self._put_state_aside(machine, reset)

    # Connections, as `Transport` keeps them

    def _greet(self, machine, run, name, connected):
        if machine.run != run or machine.node is None or name == CLONE:
            return
        other = self._links.get((machine, name))
        if other is None:
            self._connect(machine, self._dial(machine, name))
        elif self._refuses(other, machine):
            self._hang_up(machine, other)
        else:
            self._ping(machine, other)
        pause = PING_SECONDS if (machine, name) in self._links else self.rng.uniform(0.03, 0.12)
        self.at(self.now + pause, partial(self._greet, machine, run, name, 0))

    def _dial(self, machine, name):
        is_cloned = CLONE in self.machines and self.machines[CLONE].name == name
        return self._reached[machine.name][0] if is_cloned else self.machines[name]

    def _can_talk(self, machine, other):
        if {(machine.name, other.name), (other.name, machine.name)} & self._blocked:
            return False
        if machine.name in self._reached and other.name not in self._reached:
            return other in self._reached[machine.name]
        if other.name in self._reached and machine.name not in self._reached:
            return machine in self._reached[other.name]
        return True

    def _connect(self, machine, other):
        is_frozen = max(machine.frozen_until, other.frozen_until) > self.now
        if other.node is None or is_frozen or not self._can_talk(machine, other):
            return
        hello = machine.node.process, self._introduction(machine, other)
        welcome = other.node.process, self._introduction(other, machine)
        self._meet(other, *hello)
        self._meet(machine, *welcome)
        if machine.node and other.node and not self._refuses(other, machine) and not self._refuses(machine, other):
            self._links[machine, other.name] = other
            self._ping(machine, other)

    def _refuses(self, machine, other):
        return machine.node.runs.find_refusal(other.node.process, machine.local(self.now))

    def _close(self, sender, machine):
        """Let a machine read the end of a connection. A frozen one first reads the messages that came before it."""

        def close(node, now):
            ready = read_close(sender, node, now)
            self._ping_all(machine)
            return ready

        if machine.queue:
            self.do(machine, close)
        else:
            machine.node.runs.record_close(sender)

    def _hang_up(self, machine, other):
        ends = [
            (one, two) for one, two in ((machine, other), (other, machine)) if self._links.get((one, two.name)) is two
        ]
        for one, two in ends:
            del self._links[one, two.name]
        for one, two in ((machine, other), (other, machine)) if ends else ():
            self.do(one, lost_connection(two.name))
            self._ping_all(one)

    def _ping_all(self, machine):
        for (one, _), other in self._links.items():
            if one is machine and machine.node is not None:
                self._ping(machine, other)

    def _ping(self, machine, other):
        running = machine.node.runs.list_running_voters(machine.local(self.now))
        self.at(self.now + self._delay(), partial(self._hear_ping, machine, machine.node.process, running, other))

    def _hear_ping(self, machine, sender, running, other):
        is_open = self._links.get((machine, other.name)) is other and (machine.name, other.name) not in self._blocked
        if is_open and other.node.runs.record_ping(sender, running, other.local(self.now)):
            self._ping_all(other)

    def _emit(self, machine, messages):
        for to, message in messages:
            self._check_sent(machine, message)
            self.invariants.check_saved(machine, message)
            other = self._links.get((machine, to))
            if other is not None and (machine.name, to) not in self._blocked and self.rng.random() >= self._loss:
                self.at(self.now + self._delay(), partial(self._arrive, machine, machine.node.process, other, message))

    def _arrive(self, machine, sender, other, message):
        if self._links.get((machine, other.name)) is other:
            self._receive(sender, other, message)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:], WithCopies, "copies"))
