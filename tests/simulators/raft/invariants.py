"""The safety properties of Raft itself, as `simulator` lists them; `cluster` checks the holders of groups."""

from __future__ import annotations

import math
from collections import defaultdict

from tests.simulators.raft.scenarios import Machine

from kubevip_election_raft._consensus.values.entries import Command, Process
from kubevip_election_raft._consensus.values.messages import (
    AppendResponse,
    Message,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from kubevip_election_raft._consensus.values.ready import Ready, Role


class Invariants:
    """Remembers the leaders, entries and answers of one epoch of a world, and checks each step against them."""

    def __init__(self, world) -> None:
        self._world = world
        self._fail = world.fail
        self.leaders: dict[int, Process] = {}
        self._entries: dict[tuple[int, int], tuple[Command, int | None]] = {}  # by term and index, with the term before
        self.committed: dict[int, tuple[int, Command, int]] = {}  # by index, with the term in which that was
        self._led_since: dict[tuple[str, int], tuple[tuple[str, ...], float]] = {}  # with which members
        self.given_up: set[int] = set()  # terms whose leader resigned or died
        self.agreed_to: defaultdict[tuple[str, int], set[str]] = defaultdict(set)  # by member and term: pre-votes
        self.answered_at: defaultdict[str, dict[str, float]] = defaultdict(dict)  # by leader and follower

    def check_entries(self, machine: Machine, ready: Ready) -> None:
        """Log matching, for the entries that a member is about to write."""
        assert machine.node is not None
        log = machine.node.raft.log
        for entry in ready.entries:
            seen = entry.command, log.term_at(entry.index - 1)
            before = self._entries.setdefault((entry.term, entry.index), seen)
            if before[0] != seen[0] or (None not in (before[1], seen[1]) and before[1] != seen[1]):
                self._fail(f"entry {entry.term}.{entry.index} is {seen} at {machine.name}, and {before} elsewhere")

    def check_saved(self, machine: Machine, message: Message) -> None:
        """A member vouches only for the state on its disk, unless a later term is there."""
        disk = machine.disk
        last_index = disk.snapshot.index + len(disk.entries)
        match message:
            case VoteResponse(is_granted=True):
                is_saved = disk.hard_state.term == message.term and disk.hard_state.vote is not None
            case VoteRequest():  # with the term on its disk, no later run of it stands in that term
                is_saved = disk.hard_state.term == message.term or last_index >= message.last_index
            case AppendResponse() if message.matched:
                is_saved = disk.hard_state.term == message.term and last_index >= message.matched
            case _:
                return
        if not is_saved and disk.hard_state.term <= message.term:
            self._fail(f"{machine.name} says {message} before it is saved")

    def check_sent(self, machine: Machine, message: Message) -> None:
        """A new term begins for a reason only."""
        if isinstance(message, TimeoutNow):
            self.given_up.add(message.term)
        if not isinstance(message, VoteRequest) or self._world.scenario.is_reckless:
            return
        quorum = machine.node.roster.quorum if machine.node is not None else 1
        if message.is_succession:
            if message.term - 1 not in self.given_up:
                self._fail(f"{machine.name} succeeds a leader of term {message.term - 1} that is not gone")
        elif len(self.agreed_to[machine.name, message.term]) + 1 < quorum:
            self._fail(f"{machine.name} begins term {message.term} although no majority would vote")

    def _check_answered(self, machine: Machine) -> None:
        """Nobody leads on without a majority; one that has just been added is given time to answer."""
        assert machine.node is not None
        answered_at = self.answered_at[machine.name]
        answered = sorted((answered_at.get(name, -math.inf) for name in machine.node.roster.other_voters), reverse=True)
        needed = machine.node.roster.quorum - 1
        newest = self._world.now if not needed else answered[needed - 1] if len(answered) >= needed else -math.inf
        run = (machine.name, machine.run)
        members = machine.node.members
        if self._led_since.get(run, ((), 0.0))[0] != members:
            self._led_since[run] = members, self._world.now
        since = max(newest, self._led_since[run][1])
        if (
            self._world.now - since > 4 * machine.node.timing.promise_seconds
            and "retime" not in self._world.scenario.harms
        ):
            self._fail(f"{machine.name} leads although no majority answers it")

    def _check_complete(self, machine: Machine) -> None:
        """Leader completeness: a new leader has all entries that were committed in earlier terms (3.6.3)."""
        assert machine.node is not None
        log = machine.node.raft.log
        for index, (term, _, committed_in) in self.committed.items():
            if index > log.snapshot.index and log.term_at(index) != term and committed_in < machine.node.raft.term:
                self._fail(f"{machine.name} leads without the committed entry {term}.{index}")

    def check_step(self, machine: Machine) -> None:
        """Election safety and state-machine safety, after any step of a member."""
        if machine.disk_id in self._world.obsolete_disks:
            return
        node = machine.node
        state = node.state
        process = node.process
        log = node.raft.log
        for entry in log.between(max(log.commit - 40, 0), log.commit):
            agreed = self.committed.setdefault(entry.index, (entry.term, entry.command, state.term))
            if agreed[:2] != (entry.term, entry.command):
                self._fail(f"{machine.name} has {entry} as committed, and others {agreed}")
        if state.role is not Role.LEADER:
            self._led_since.pop((machine.name, machine.run), None)
        else:
            self._check_answered(machine)
            if state.term not in self.leaders:
                self._check_complete(machine)
            if self.leaders.setdefault(state.term, process) != process:
                self._fail(f"{process} and {self.leaders[state.term]} both lead in term {state.term}")
