"""The simulated machines of a raft group: virtual time, processes, disks, the network, and the check of holders."""

from __future__ import annotations

import heapq
import math
from collections.abc import Callable
from functools import partial
from random import Random
from typing import Any

from attrs import evolve
from tests.simulators.raft.group import initial_cluster, receive
from tests.simulators.raft.invariants import Invariants
from tests.simulators.raft.scenarios import Machine, RecklessNode, Scenario, draw_scenario

from kubevip_election_raft._consensus.node import Node
from kubevip_election_raft._consensus.promise.readiness import PROBE_INTERVAL_SECONDS
from kubevip_election_raft._consensus.resets import Evidence, OwnState, Reason, Reset, find_reset, state_after
from kubevip_election_raft._consensus.values.entries import Process, SetMembers
from kubevip_election_raft._consensus.values.messages import (
    AppendResponse,
    Introduction,
    Message,
    Offer,
    PreVoteResponse,
)
from kubevip_election_raft._consensus.values.ready import Outgoing, Ready, SoftState
from kubevip_election_raft._consensus.values.timing import FAST, RELAXED, Timing
from kubevip_election_raft._membership.quorum_watch import RETRY_SECONDS

#: The largest error of the conversion between real and local time.
ROUNDING_SECONDS = 1e-8

#: The most events in one moment: messages and ticks take time, and each causes only a few events at once.
MAX_AT_ONCE = 1000

#: How long after the last fault each group must have a holder: a few rounds with random timeouts.
LIVENESS_SECONDS = 4.0


class ViolationError(AssertionError):
    """An invariant does not hold."""


class Cluster:
    """The machines of a group, and their network. `faults.World` adds a schedule of faults."""

    #: If false, a member reads the close of a peer's previous process before it greets the next one. A process that may
    #: be a copy gives no promise for seconds, which would hide the faults of a quick restart in a short schedule.
    loses_closes = False

    #: See `use_timings`.
    timings: tuple[Timing, ...] = ()
    stretch = 1

    def __init__(
        self,
        seed: int,
        *,
        scenario: Scenario | None = None,
        prepare: Callable[[Node], None] | None = None,
        syncs: bool = True,
        trace: bool = False,
    ) -> None:
        """Draw a schedule.

        :param scenario: how bad it is; drawn if it is None.
        :param prepare: called with each node as it starts, to break something in it.
        :param syncs: whether a member waits for its disk before it sends; without, a crash loses its last writes.
        """
        self.seed = seed
        self.rng = Random(seed)
        self.now = 0.0
        self.scenario = scenario or draw_scenario(self.rng)
        self.trace: list[str] | None = [] if trace else None
        self._prepare = prepare
        self._syncs = syncs
        self._events: list[tuple[float, int, Callable[[], None]]] = []
        self._count = 0
        self._blocked: set[tuple[str, str]] = set()
        self.invariants = Invariants(self)
        self.groups = tuple(f"g{number + 1}" for number in range(self.scenario.groups))
        self.has_good_network = False
        self._wiped: Machine | None = None  # the machine that has lost its disk
        self._alone_at = -math.inf  # when a member was last the only one: others may have to wait for its long lease
        self.has_certificates = seed % 2 == 1
        self.checks_readiness = True  # also during the faults
        self.obsolete_disks: set[int] = set()  # with the log of a cluster that has lost its quorum for good
        self._gains = 0  # how often a machine got other holdings
        names = [f"n{number + 1}" for number in range(self.scenario.members)]
        self.machines = {name: self._new_machine(name) for name in names}
        for name in names[len(names) - self.scenario.bystanders :]:
            self.machines[name].is_bystander = True

    def use_timings(self, timings: tuple[Timing, ...]) -> None:
        """Give each machine one of these timings, and stretch faults and time limits to fit promises of seconds."""
        self.timings = timings
        self.stretch = 8
        for machine in self.machines.values():
            machine.timing = self.rng.choice(timings)
        scenario = self.scenario
        if scenario.seconds < 10:  # schedules in Kubernetes are slow already
            rate = scenario.faults_per_second / self.stretch
            self.scenario = evolve(scenario, seconds=scenario.seconds * self.stretch, faults_per_second=rate)

    def _new_machine(self, name: str) -> Machine:
        timing = self.rng.choice((Timing(), FAST, RELAXED)) if self.scenario.mixed_timing else Timing()
        if self.timings:
            timing = self.rng.choice(self.timings)
        rate = 1.0 + self.rng.choice((-1.0, 1.0, self.rng.uniform(-1.0, 1.0))) * self.scenario.skew
        return Machine(name=name, timing=timing, rate=rate, offset=self.rng.uniform(0.0, 1e6))

    # Running

    def at(self, moment: float, action: Callable[[], None]) -> None:
        """Do `action` at `moment` in real time."""
        self._count += 1
        heapq.heappush(self._events, (moment, self._count, action))

    def play(self, until: float) -> None:
        at_once = 0
        while self._events and self._events[0][0] <= until:
            before = self.now
            self.now, _, action = heapq.heappop(self._events)
            at_once = at_once + 1 if self.now == before else 0
            if at_once > MAX_AT_ONCE:
                self.fail("somebody is busy without end")
            action()
        self.now = until

    # Processes

    def start(self, machine: Machine) -> None:
        if machine.node is not None or machine.is_lost:
            return
        machine.run += 1
        machine.incarnation += 1
        machine.is_syncing = False
        machine.queue.clear()
        machine.admitted.clear()
        if not machine.disk_id:  # saved before anything else
            born = evolve(machine.disk.hard_state, disk_id=self.rng.getrandbits(40) + 1)
            machine.disk = evolve(machine.disk, hard_state=born)
        node_class = RecklessNode if self.scenario.is_reckless else Node
        machine.node = node_class(
            process=Process(name=machine.name, incarnation=machine.incarnation, disk_id=machine.disk_id),
            timing=machine.timing,
            saved=machine.disk,
            rng=Random(self.rng.random()),
            now=machine.local(self.now),
            has_certificates=self.has_certificates,
            **self._options_of(machine),
        )
        machine.withdrawing.clear()
        if len(self.scenario.promises) > 1:
            machine.promise_seconds = self.rng.choice(self.scenario.promises)
        if self._prepare is not None:
            self._prepare(machine.node)
        self._note(machine, "starts with %s", machine.disk.hard_state)
        self.do(machine, self.offers_of(machine))
        for name in self.machines:
            if name != machine.name:
                self.at(self.now + self._delay(), partial(self._greet, machine, machine.run, name, 0))
        self._watch_quorum(machine, machine.run)

    def _watch_quorum(self, machine: Machine, run: int) -> None:
        """Do the work of `watch_quorum`, and of the `Rejoin` that it may call."""
        if machine.run != run or machine.node is None:
            return
        if self.checks_readiness or self.has_good_network:
            self.do(machine, Node.check_readiness)
        now = machine.local(self.now)
        if machine.frozen_until <= self.now and machine.node.is_cluster_lost(now):
            self._consider(machine, Evidence(are_disks_lost=True))
            return
        pause = PROBE_INTERVAL_SECONDS if machine.node.leases.readiness.is_ready(now) else RETRY_SECONDS
        self.at(self.now + pause, partial(self._watch_quorum, machine, run))

    def _consider(self, machine: Machine, evidence: Evidence) -> None:
        reset = find_reset(OwnState.of_node(machine.node, machine.local(self.now)), evidence)
        if reset is not None:
            self._reset(machine, reset)

    def _reset(self, machine: Machine, reset: Reset) -> None:
        """Reset a member whose cluster is lost. No disk of this world is old or a copy, and none may seem so."""
        if reset.reason is Reason.DISKS_LOST:
            self._put_state_aside(machine, reset)
        elif reset.reason in (Reason.OLD_DISK, Reason.OLD_ONLY_DISK, Reason.COPY) and self._syncs:
            self.fail(f"{machine.name} resets itself for nothing: {reset}")

    def _put_state_aside(self, machine: Machine, reset: Reset) -> None:
        self.crash(machine)
        self._note(machine, "puts its state aside: %s", reset)
        machine.disk = state_after(reset, machine.disk, own=machine.name, rng=self.rng)
        self.at(self.now + self.rng.uniform(0.0, 0.3), partial(self.start, machine))

    def _options_of(self, machine: Machine) -> dict[str, Any]:
        """Return the further arguments of a node: its members."""
        return {"initial": initial_cluster(self.machines, asks=True)}

    def offers_of(self, machine: Machine) -> Callable[[Node, float], Ready]:
        offers = tuple(Offer(group=group, fitness=machine.fitness) for group in self.groups if not machine.is_bystander)
        return lambda node, now: node.offer(offers, now, promise_seconds=machine.promise_seconds)

    def crash(self, machine: Machine) -> None:
        if machine.node is None:
            return
        self._note(machine, "crashes")
        close = partial(read_close, machine.node.process)
        machine.node = None
        machine.tick_at = math.inf
        machine.frozen_until = 0.0
        for other in self.machines.values():  # its kernel ends its connections
            if other is not machine and (machine.name, other.name) not in self._blocked and self.rng.random() < 0.8:
                self.at(self.now + self._delay(), partial(self.do, other, close))

    def _freeze(self, machine: Machine, seconds: float) -> None:
        if machine.node is not None:
            self._note(machine, "is frozen for %.3f s", seconds)
            machine.frozen_until = max(machine.frozen_until, self.now + seconds)
            self.at(machine.frozen_until, partial(self._drain, machine))

    def do(self, machine: Machine, action: Callable[[Node, float], Ready]) -> None:
        """Let the process of `machine` do something, as soon as it runs; also while its disk is at work."""
        if machine.node is not None:
            machine.queue.append(action)
            self._drain(machine)

    def _drain(self, machine: Machine) -> None:
        while machine.queue and machine.node is not None:
            if machine.frozen_until > self.now:
                return
            self._perform(machine, machine.queue.popleft())
        self._schedule(machine)

    def _perform(self, machine: Machine, action: Callable[[Node, float], Ready]) -> None:
        assert machine.node is not None
        ready = action(machine.node, machine.local(self.now))
        for entry in ready.entries:
            if isinstance(entry.command, SetMembers):
                self._split()
        self.invariants.check_entries(machine, ready)
        self._emit(machine, ready.early)
        self._check(machine)
        if not ready.needs_disk:
            self._emit(machine, ready.messages)
            return
        if not self._syncs:  # as if it were saved: the disk has it later, and only if the process lives on
            self.at(self.now + 1.0, partial(self._write, machine, machine.run, ready))
            self._report_saved(machine, ready)
            return
        if machine.is_syncing:
            self.fail(f"{machine.name} begins a save before the last one has ended")
        machine.is_syncing = True
        seconds = self.rng.choice(self.scenario.disk) + max(machine.stalls_until - self.now, 0.0)
        if self.rng.random() < 0.3:  # it may be on disk although the node does not know yet
            self.at(self.now + seconds * 0.9, partial(self._write, machine, machine.run, ready))
        self.at(self.now + seconds, partial(self._synced, machine, machine.run, ready))

    def _write(self, machine: Machine, run: int, ready: Ready) -> None:
        if machine.run == run and machine.node is not None:
            disk = machine.disk.after(ready.hard_state, ready.snapshot, ready.entries)
            if disk.hard_state.term < machine.disk.hard_state.term:
                self.fail(f"{machine.name} takes back its term")
            machine.disk = disk

    def _synced(self, machine: Machine, run: int, ready: Ready) -> None:
        self._write(machine, run, ready)
        if machine.run == run and machine.node is not None:
            machine.is_syncing = False
            machine.queue.appendleft(partial(self._saved, machine, ready))
            self._drain(machine)

    def _saved(self, machine: Machine, ready: Ready, node: Node, now: float) -> Ready:
        self._emit(machine, ready.messages)
        return node.saved(ready, now)

    def _report_saved(self, machine: Machine, ready: Ready) -> None:
        machine.queue.appendleft(partial(self._saved, machine, ready))

    def _schedule(self, machine: Machine) -> None:
        is_able = machine.node is not None and machine.frozen_until <= self.now
        if machine.node is None or not is_able or machine.node.deadline == math.inf:
            return
        moment = max(machine.real(machine.node.deadline), self.now)
        if moment < machine.tick_at or machine.tick_at < self.now:
            machine.tick_at = moment
            self.at(moment, partial(self._tick, machine, machine.run, moment))

    def _tick(self, machine: Machine, run: int, moment: float) -> None:
        if machine.run != run or machine.node is None or machine.tick_at != moment:
            return
        machine.tick_at = math.inf
        if machine.local(self.now) + ROUNDING_SECONDS >= machine.node.deadline:
            self.do(machine, _tick)
        else:
            self._schedule(machine)

    # The network

    def _emit(self, machine: Machine, messages: tuple[Outgoing, ...]) -> None:
        assert machine.node is not None
        for outgoing in messages:
            self._check_sent(machine, outgoing.message)
            if self._syncs:
                self.invariants.check_saved(machine, outgoing.message)
            if not _has_other_disk(machine, self.machines[outgoing.to]):  # else it has no connection to that machine
                self._send(machine.node.process, outgoing.to, outgoing.message)

    def _send(self, sender: Process, to: str, message: Message) -> None:
        if (sender.name, to) in self._blocked or self.rng.random() < self._loss:
            return
        for _ in range(1 + (not self.has_good_network and self.rng.random() < self.scenario.duplication)):
            self.at(self.now + self._delay(), partial(self._deliver, sender, to, message))

    def _deliver(self, sender: Process, to: str, message: Message) -> None:
        machine = self.machines[to]
        if (sender.name, to) not in self._blocked and self._admit(sender, machine):
            self._receive(sender, machine, message)

    def _admit(self, sender: Process, machine: Machine) -> bool:
        """Refuse a sender with another disk, as the greeting does. A sender that was admitted may still deliver."""
        if machine.node is None or sender in machine.admitted:
            return True
        if machine.node.roster.has_other_disk(sender):
            return False
        machine.admitted.add(sender)
        return True

    def _receive(self, sender: Process, machine: Machine, message: Message) -> None:
        if self.trace is not None:
            self._note(machine, "<- %s: %s", sender, message)
        if isinstance(message, PreVoteResponse) and message.is_granted:
            self.invariants.agreed_to[machine.name, message.asked].add(sender.name)
        if isinstance(message, AppendResponse):
            self.invariants.answered_at[machine.name][sender.name] = self.now
        self.do(machine, partial(receive, sender, message))

    def _greet(self, machine: Machine, run: int, name: str, connected: int) -> None:
        """Let a machine and another one introduce themselves when it connects: again and again until it is welcome.

        `connected`: the run of the other one that it is connected to; 0 for none.
        """
        if machine.run != run or machine.node is None:
            return
        other = self.machines[name]
        pause = self.rng.uniform(0.03, 0.12)
        self._close_previous(other, machine.node.process)
        if other.node is not None:
            self._close_previous(machine, other.node.process)
        is_welcome = other.node is not None and machine.name in other.node.roster.peers
        is_welcome = is_welcome and not _refuse_disk(machine, other) and not self._suspects_copy(machine, other)
        if not is_welcome or connected != other.run:
            connected = 0
        is_cut = bool({(machine.name, name), (name, machine.name)} & self._blocked)
        if other.node is None or is_cut or name not in machine.node.roster.peers or other.frozen_until > self.now:
            pass
        elif connected:
            pause = 0.3
        else:
            self._introduce(machine, other)
            self._introduce(other, machine)
            connected = other.run if is_welcome else 0
        self.at(self.now + pause, partial(self._greet, machine, run, name, connected))

    def _close_previous(self, machine: Machine, sender: Process) -> None:
        """Let a machine know that the process before `sender` has ended, unless this world `loses_closes`."""
        peer = machine.node and machine.node.roster.peers.get(sender.name)
        if peer and peer.newest.process not in (None, sender) and not self.loses_closes:
            machine.node.runs.record_close(peer.newest.process)

    def _suspects_copy(self, machine: Machine, other: Machine) -> bool:
        """Return whether either side takes the process of `machine` for a copy, so that the greeting is repeated."""
        is_refused = other.node.runs.is_second_process(machine.node.process, other.local(self.now))
        return is_refused or machine.node.runs.may_be_copy(machine.local(self.now))

    def _introduce(self, machine: Machine, other: Machine) -> None:
        """Let one machine hear how another one introduces itself now, a little later."""
        assert machine.node is not None
        process = machine.node.process
        run = other.run
        introduction = self._introduction(machine, other)

        def meet() -> None:
            if other.run == run:
                self._close_previous(other, process)
                self._meet(other, process, introduction)

        self.at(self.now + self._delay(), meet)

    def _introduction(self, machine: Machine, other: Machine) -> Introduction:
        return machine.node.runs.introduce_to(other.name, machine.local(self.now))

    def _meet(self, machine: Machine, sender: Process, introduction: Introduction) -> None:
        self._note(machine, "meets %s: %s", sender, introduction)
        if machine.node is not None:
            self._consider(machine, Evidence(sender=sender, introduction=introduction))
        self.do(machine, lambda node, now: node.meet(sender, introduction, now))

    @property
    def _loss(self) -> float:
        return 0.0 if self.has_good_network else self.scenario.loss

    def _delay(self) -> float:
        if not self.has_good_network and self.rng.random() < self.scenario.slow:
            return self.rng.uniform(0.0, self.scenario.slowest)
        return self.rng.uniform(0.0001, 0.002)

    def _split(self) -> None:
        """Perhaps let the network fall in two for a while, whatever it was before."""
        if self.has_good_network or not self.scenario.splits or self.rng.random() >= self.scenario.splits:
            return
        half = self.rng.sample(list(self.machines), self.rng.randint(1, len(self.machines) // 2))
        pairs = {(one, two) for one in self.machines for two in self.machines if (one in half) != (two in half)}
        self._blocked.clear()
        self._blocked |= pairs
        self.at(self.now + self.stretch * self.rng.uniform(0.1, 1.0), partial(self._blocked.difference_update, pairs))
        if self.trace is not None:
            self.trace.append(f"{self.now * 1000:9.2f} ms  the network is {' '.join(sorted(half))} and the others")

    # Invariants

    def holds(self, machine: Machine, group: str) -> bool:
        return machine.holds_until.get(group, -math.inf) > machine.local(self.now)

    def _check_sent(self, machine: Machine, message: Message) -> None:
        self.invariants.check_sent(machine, message)

    def _check(self, machine: Machine) -> None:
        assert machine.node is not None
        node = machine.node
        state = node.state
        if node.leases.is_alone:
            self._alone_at = min(self.now, self.scenario.seconds + self.stretch * LIVENESS_SECONDS)
        self.invariants.check_step(machine)
        self._check_holders(machine, state)
        for group in state.leaving:
            if group not in machine.withdrawing:
                machine.withdrawing.add(group)
                self.at(self.now + 0.002, partial(self._withdraw, machine, machine.run, group))

    def _check_holders(self, machine: Machine, state: SoftState) -> None:
        """Check that no other machine holds this one's groups; a mere renewal of the shared lease needs no check."""
        if state.holdings is not machine.holdings:
            machine.holdings = state.holdings
            self._gains += 1
        if machine.checked_gains == self._gains and machine.shared_until <= state.until:
            for group in state.holdings:  # a shorter lease may not have reached the fence
                machine.holds_until[group] = max(machine.holds_until.get(group, -math.inf), state.until)
            machine.shared_until = state.until
            return
        for group, holding in state.holdings.items():
            if holding.until > machine.local(self.now):
                self._check_only_holder(machine, group, holding.until)
        is_shared = all(holding.lease.is_shared for holding in state.holdings.values())
        machine.checked_gains = self._gains if is_shared else -1
        machine.shared_until = state.until

    def _check_only_holder(self, machine: Machine, group: str, until: float) -> None:
        if not self.holds(machine, group):
            self._note(machine, "holds %s", group)
            self._split()
        for other in self.machines.values():
            if other is not machine and self.holds(other, group):
                left = other.real(other.holds_until[group]) - self.now
                self.fail(f"{machine.name} holds {group} {left * 1000:.1f} ms before the lease of {other.name} is over")
        machine.holds_until[group] = max(machine.holds_until.get(group, -math.inf), until)

    def _withdraw(self, machine: Machine, run: int, group: str) -> None:
        """Act as the owner of a node that loses a group: withdraw, then release."""

        def release(node: Node, now: float) -> Ready:
            machine.withdrawing.discard(group)
            if group not in node.state.leaving:
                return node.tick(now)
            machine.holds_until.pop(group, None)
            self._note(machine, "withdrew %s", group)
            return node.release((group,), now)

        if machine.run == run:
            self.do(machine, release)

    def fail(self, message: str) -> None:
        raise ViolationError(f"seed {self.seed}, {self.now:.4f} s: {message}")

    def _note(self, machine: Machine, message: str, *args: object) -> None:
        if self.trace is not None:
            role = machine.node.state.role.value if machine.node is not None else "down"
            term = machine.node.raft.term if machine.node is not None else machine.disk.hard_state.term
            text = f"{self.now * 1000:9.2f} ms  {machine.name} {role:13} term {term:3}  {message % args}"
            self.trace.append(text)


def _has_other_disk(machine: Machine, other: Machine) -> bool:
    """Return whether `machine` knows the name of `other` with another disk."""
    is_running = machine.node is not None and other.node is not None
    return is_running and machine.node.roster.has_other_disk(other.node.process)


def _refuse_disk(machine: Machine, other: Machine) -> bool:
    return _has_other_disk(machine, other) or _has_other_disk(other, machine)


def _tick(node: Node, now: float) -> Ready:
    is_due = now < node.deadline <= now + ROUNDING_SECONDS  # but for the rounding between real and local time
    return node.tick(node.deadline if is_due else now)


def read_close(sender: Process, node: Node, now: float) -> Ready:
    node.runs.record_close(sender)
    return node.disconnected(sender.name, now)


def lost_connection(name: str) -> Callable[[Node, float], Ready]:
    return lambda node, now: node.disconnected(name, now)
