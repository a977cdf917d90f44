"""Plays a schedule of faults on the simulated machines. `scenarios.HARMS` names the methods that cause them."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from tests.simulators.raft.cluster import LIVENESS_SECONDS, Cluster, lost_connection
from tests.simulators.raft.invariants import Invariants
from tests.simulators.raft.liveness import Liveness
from tests.simulators.raft.scenarios import Machine

from kubevip_election_raft._consensus.node import Node
from kubevip_election_raft._consensus.values.entries import MemberRecord, Process
from kubevip_election_raft._consensus.values.epoch import members_of
from kubevip_election_raft._consensus.values.messages import Goodbye, Offer
from kubevip_election_raft._consensus.values.ready import Ready, Role
from kubevip_election_raft._consensus.values.timing import ALONE_PROMISE_SECONDS, FAST, Timing


class World(Cluster):
    """A group and the faults that happen to it."""

    def run(self) -> None:
        """Play the schedule to its end.

        :raises ViolationError: naming the seed and the broken invariant.
        """
        self.play_faults()
        self.try_every_member()

    def play_faults(self) -> None:
        """Play the faults, and check that every group is held afterwards."""
        self._play_all(self.scenario.seconds + self.stretch * LIVENESS_SECONDS)

    def _play_all(self, until: float) -> None:
        """Start all machines, do harm for a while, heal everything, and see in the end that every group is held."""
        for machine in self.machines.values():
            self.at(self.rng.uniform(0.0, self.scenario.latest_start), partial(self.start, machine))
        moment = 0.0
        while (moment := moment + self.rng.expovariate(self.scenario.faults_per_second)) < self.scenario.seconds:
            self.at(moment, self._do_harm)
        self.at(self.scenario.seconds, self.heal)
        self._settle(until)
        self._settle(max(until, self._alone_at + 2 * ALONE_PROMISE_SECONDS + self.stretch * LIVENESS_SECONDS))
        for group in self.groups if not self.scenario.is_reckless else ():
            if not any(self.holds(machine, group) for machine in self.machines.values()):
                self.fail(f"nobody holds {group} although the network is good")

    def _settle(self, until: float) -> None:
        self.play(until)

    def try_every_member(self) -> None:
        """Check that the faults have left no damage, also when a machine is reinstalled afterwards."""
        if self.scenario.is_reckless:
            return
        liveness = Liveness(self)
        if self._wiped is not None:
            self._wait_for_replacement(self._wiped, liveness)
        liveness.try_each_member()
        self._reinstall(liveness)
        self._reinstall_majority(liveness)
        liveness.try_each_member()
        liveness.power_off_a_holder()

    def _reinstall(self, liveness: Liveness) -> None:
        """Reinstall a voter whose cluster has a quorum without it."""
        voters = liveness.list_voters()
        running = [machine for machine in voters if not machine.is_lost]
        if len(running) - 1 <= len(voters) // 2:
            return
        machine = self.rng.choice(running)
        old_state = machine.disk, machine.incarnation
        self._lose_state(machine)
        self._wait_for_replacement(machine, liveness)
        if self.rng.random() < 0.3:
            self.crash(machine)
            self._note(machine, "gets its old disk back")
            machine.disk, machine.incarnation = old_state
            self.start(machine)
            self._wait_for_replacement(machine, liveness)

    def _reinstall_majority(self, liveness: Liveness) -> None:
        """Reinstall most machines of a listed cluster with certificates. The others are sometimes off meanwhile."""
        voters = liveness.list_voters()
        is_listed = len(voters) == len(self.machines) and not any(
            it.is_lost or it.node.roster.max_voters for it in voters
        )
        if not self.has_certificates or not is_listed or self.rng.random() < 0.5:
            return
        names = {it.name for it in voters}
        if any({record.name for record in it.node.roster.introductions.listed} != names for it in voters):
            return  # a voter was added by command, and the configuration does not list it
        lost = self.rng.sample(voters, len(voters) // 2 + 1)
        for machine in lost:
            self.crash(machine)
        self.play(self.now + max(it.disk.hard_state.promise_seconds for it in lost))  # an installation takes longer
        self.obsolete_disks |= {machine.disk_id for machine in voters}
        self._forget_log()
        for machine in voters:
            if machine in lost:
                self._lose_state(machine)
            elif self.rng.random() < 0.3:
                self.crash(machine)
                self.at(self.now + 2.0, partial(self.start, machine))
        self.play(self.now + 2.0)

        def is_whole() -> bool:
            return all(it.is_known_by_disk and members_of(it.disk) == members_of(lost[0].disk) for it in voters)

        liveness.wait_for(is_whole, "the cluster does not form again")

    def _forget_log(self) -> None:
        """Let terms and entries count from the start, as in a new cluster."""
        self.invariants = Invariants(self)

    def _lose_state(self, machine: Machine) -> None:
        self.crash(machine)
        self._note(machine, "loses its disk")
        machine.lose_disk()
        self.at(self.now + self.rng.uniform(0.0, 0.1), partial(self.start, machine))

    def _wait_for_replacement(self, machine: Machine, liveness: Liveness) -> None:
        if not machine.is_lost:
            liveness.wait_for(partial(self._is_replaced, machine, liveness), f"{machine.name} is not replaced")

    def _is_replaced(self, machine: Machine, liveness: Liveness) -> bool:
        """Go on with the replacement of a machine that lost its disk; return whether it is complete."""
        self._replace(machine)
        if machine.node is None or machine.node.state.leader is None:
            return False
        return (machine.is_known_by_disk or machine.node.roster.is_non_voter) and liveness.can_vote(machine)

    # Faults

    def _do_harm(self) -> None:
        machine = self.rng.choice(list(self.machines.values()))
        leaders = [other for other in self.machines.values() if other.node and other.node.state.role is Role.LEADER]
        if leaders and self.rng.random() < 0.5:  # a leader's faults show most
            machine = self.rng.choice(leaders)
        name = self.rng.choice(self.scenario.harms)
        harm: Callable[[Machine], None] = getattr(self, "crash" if name == "crash" else f"_{name}")
        harm(machine)

    def heal(self) -> None:
        """End all faults: from now on the network is good and every member runs, but for the one that is lost."""
        self.has_good_network = True
        lost = self.rng.choice([machine for machine in self.machines.values() if not machine.is_bystander])
        if self.scenario.loses_one and self._can_spare(lost):
            self.crash(lost)
            lost.is_lost = True
        self._blocked.clear()
        for machine in self.machines.values():
            machine.frozen_until = min(machine.frozen_until, self.now)
            machine.fitness = max(machine.fitness, 0)
            self.start(machine)
            self.do(machine, self.offers_of(machine))

    def _pause(self, machine: Machine) -> None:
        self._freeze(machine, self.stretch * self.rng.choice((0.02, 0.1, 0.16, 0.2, 0.5)) * self.rng.uniform(0.5, 1.5))

    def _stall_disk(self, machine: Machine) -> None:
        machine.stalls_until = min(self.now + self.rng.uniform(0.1, 1.5), self.scenario.seconds)
        self._note(machine, "saves nothing until %.3f s", machine.stalls_until)

    def _crash_quickly(self, machine: Machine) -> None:
        self.crash(machine)
        self.at(self.now + self.rng.uniform(0.0, 0.05), partial(self.start, machine))

    def _cut(self, machine: Machine) -> None:
        """Cut one direction of one link."""
        other = self.rng.choice([name for name in self.machines if name != machine.name])
        self._blocked.add((machine.name, other))
        self._note(machine, "is not heard by %s", other)

    def _cut_off(self, machine: Machine) -> None:
        """Cut off a machine from all others, perhaps for a moment only."""
        pairs = {pair for name in self.machines for pair in ((machine.name, name), (name, machine.name))}
        self._blocked |= pairs
        self._note(machine, "is cut off")
        if self.rng.random() < 0.5:
            self.at(
                self.now + self.stretch * self.rng.uniform(0.05, 0.5), partial(self._blocked.difference_update, pairs)
            )

    def _mute(self, machine: Machine) -> None:
        """Let a machine hear, and not be heard, for a while."""
        pairs = {(machine.name, name) for name in self.machines}
        self._blocked |= pairs
        self._note(machine, "is mute")
        self.at(self.now + self.stretch * self.rng.uniform(0.2, 1.0), partial(self._blocked.difference_update, pairs))

    def _mend(self, machine: Machine) -> None:
        self._blocked.clear()
        for other in self.machines.values():
            self.start(other)
        self._note(machine, "and all others run, and all links work")

    def _can_spare(self, machine: Machine) -> bool:
        """Return whether the group can do without a machine's saved state."""
        others = [other for other in self.machines.values() if other is not machine and other.is_known_by_disk]
        return len(others) > len(self.machines) // 2

    def _wipe(self, machine: Machine) -> None:
        """Lose the disk of a machine while most others have theirs; an operator has it replaced then."""
        if not self._can_spare(machine) or self._wiped is not None:
            return
        self._wiped = machine
        self._lose_state(machine)
        began = self.now + self.rng.uniform(0.2, 1.0)
        for turn in range(12):
            self.at(began + turn * 0.25, partial(self._replace, machine))

    def _replace(self, machine: Machine) -> None:
        """Let the leader take the next step of `kubevip raft replace`. With certificates nobody has to ask."""
        if self.has_certificates:
            return

        def change(node: Node, now: float) -> Ready:
            disk_ids = {record.name: record.disk_id for record in node.records}
            if disk_ids.get(machine.name, -1) in (0, machine.disk_id):
                return node.tick(now)
            is_removal = machine.name in disk_ids
            answer = node.change_members(MemberRecord(name=machine.name), is_removal=is_removal, now=now)
            self._note(machine, "is to be replaced (removal: %s): %s", is_removal, answer.refusal or "yes")
            return node.tick(now)

        for leader in self.machines.values():
            if leader.node is not None and leader.node.state.role is Role.LEADER and machine.node is not None:
                self.do(leader, change)

    def _stop(self, machine: Machine) -> None:
        """Stop gracefully: be relieved, withdraw the rest, release, give leadership away, end; come back."""
        offers = () if machine.is_bystander else tuple(Offer(group=group) for group in self.groups)
        self._note(machine, "stops gracefully")
        seconds = machine.promise_seconds
        self.do(machine, lambda node, now: node.offer(offers, now, is_leaving=True, promise_seconds=seconds))
        leave_at = self.now + self.rng.choice((0.0, 0.02, 0.05))
        self.at(leave_at, partial(self.do, machine, partial(self._leave, machine)))
        self.at(leave_at + 0.1, partial(self.crash, machine))
        self.at(leave_at + self.rng.uniform(0.1, 0.5), partial(self.start, machine))

    def _leave(self, machine: Machine, node: Node, now: float) -> Ready:
        machine.holds_until.clear()  # withdrawn before the release
        machine.queue.appendleft(lambda node, now: node.resign(now))
        machine.queue.appendleft(lambda node, now: node.offer((), now))
        return node.release(self.groups, now)

    def _die(self, machine: Machine) -> None:
        """The process dies; its keeper makes sure that nothing is up, and says so."""
        if machine.node is None:
            return
        process = machine.node.process
        self.crash(machine)
        self.at(self.now + self.rng.uniform(0.001, 0.02), partial(self._say_goodbye, machine, machine.run, process))
        self.at(self.now + self.rng.uniform(0.0, 0.5), partial(self.start, machine))

    def _say_goodbye(self, machine: Machine, run: int, process: Process) -> None:
        if machine.run == run:  # a keeper starts the next one only after that
            machine.holds_until.clear()
            self.invariants.given_up |= {
                term
                for term, leader in self.invariants.leaders.items()
                if leader.name == process.name  # earlier runs are over
            }
            self._note(machine, "is spoken for by its keeper")
            for name in self.machines:
                if name != machine.name:
                    self._send(process, name, Goodbye())

    def _move(self, machine: Machine) -> None:
        to = self.rng.choice(list(self.machines))
        group = self.rng.choice(self.groups)

        def move(node: Node, now: float) -> Ready:
            refusal = node.move(group, to, now)
            self._note(machine, "is to move %s to %s: %s", group, to, refusal or "yes")
            return node.tick(now)

        self.do(machine, move)

    def _reshape(self, machine: Machine) -> None:
        """Add or remove a member, as the leader is asked to again and again until it is done."""
        name = self.rng.choice(list(self.machines))

        def change(node: Node, now: float) -> Ready:
            is_removal = name in node.members
            answer = node.change_members(MemberRecord(name=name), is_removal=is_removal, now=now)
            verb = "remove" if is_removal else "add"
            self._note(machine, "is to %s %s: %s", verb, name, answer.refusal or "yes")
            return node.tick(now)

        for leader in self.machines.values():
            if leader.node is not None and leader.node.state.role is Role.LEADER:
                for turn in range(10):
                    self.at(self.now + turn * 0.06, partial(self._do_as_leader, leader, change, name))

    def _do_as_leader(self, machine: Machine, change: Callable[[Node, float], Ready], name: str) -> None:
        if machine.node is not None and machine.node.state.role is Role.LEADER and not self.has_good_network:
            self.do(machine, change)

    def _resign(self, machine: Machine) -> None:
        self.do(machine, lambda node, now: node.resign(now))

    def _hint(self, machine: Machine) -> None:
        for other in self.machines.values():
            if other is not machine:
                self.do(other, lost_connection(machine.name))

    def _change_fitness(self, machine: Machine) -> None:
        machine.fitness = self.rng.choice((0, 50, 100))
        self.do(machine, self.offers_of(machine))

    def _stand(self, machine: Machine) -> None:
        """Let a member stand out of turn."""

        def stand(node: Node, now: float) -> Ready:
            if node.state.role is Role.FOLLOWER:
                node.raft.timer.at = now
            return node.tick(now)

        self.do(machine, stand)

    def _retime(self, machine: Machine) -> None:
        """Give a running member other time spans, at once."""
        timing = machine.timing = self.rng.choice(self.timings or (Timing(), FAST, Timing(promise_seconds=0.6)))
        self.do(machine, lambda node, now: node.set_timing(timing, now))

    def _suspend(self, machine: Machine) -> None:
        self.do(machine, lambda node, now: node.suspended(now))
