"""Replicates the log (Raft thesis 3.5, 3.6, 5), and places groups by entries in it."""

from __future__ import annotations

import math
from collections.abc import Iterable
from itertools import groupby

from attrs import evolve

from kubevip_election_raft._consensus.elector import Elector
from kubevip_election_raft._consensus.state.leader import GUEST_SILENCE_SECONDS, Leader
from kubevip_election_raft._consensus.values.entries import (
    Command,
    Entry,
    Place,
    Process,
    SetGuests,
    SetMembers,
)
from kubevip_election_raft._consensus.values.messages import (
    AppendEntries,
    AppendResponse,
    InstallSnapshot,
)
from kubevip_election_raft._consensus.values.ready import Role

#: Entries in one message, and groups that they place; more follow when they are answered.
ENTRIES_PER_MESSAGE, GROUPS_PER_MESSAGE = 32, 1024

#: So many committed entries become a snapshot, or fewer that place so many groups: a full file is written anew.
MOST_COMMITTED_ENTRIES, MOST_COMMITTED_GROUPS = 256, 8192

#: A new leader asks so many guests at once what they stand for: each may have thousands of offers to read.
GUESTS_ASKED_AT_ONCE = 8

#: A follower has confirmed the last heartbeat if it answered one within so many intervals.
CONFIRMED_HEARTBEATS = 1.5


class Replicator(Elector):
    """A member that appends to its log, as leader or as follower."""

    _silence_at: float | None = None  # when a holder is silent, if nobody is heard until then; None: to be looked for
    _members_since = math.inf  # when the leader learned that its newest members are committed
    _rests_until = -math.inf  # a leader may repeat its heartbeat until then; any news ends that
    _leaving_members: set[str]  # that are to be removed

    # Leading

    def _propose(self, command: Command, now: float) -> None:
        """Append a decision; it is sent with the next round."""
        entry = self._log.append(self.term, command)
        self._note_decided(entry, now)
        if isinstance(command, SetMembers | SetGuests):
            self._configure()
        if isinstance(command, Place):
            with self._holder.batch(now):
                for placement, groups in groupby(entry.placements, entry.placements.get):
                    if placement is not None and placement.process == self.process:
                        # asked for at once, in the same moment as the entries leave; held only when both came back
                        self._claim(groups, placement, self._agreed.placements, now, is_committed=False)

    def _note_decided(self, entry: Entry, now: float) -> None:
        assert self._placer is not None
        self._silence_at = None  # others hold from now on
        self._placer.record_placement(entry.placements)
        for placement, _ in groupby(entry.placements.values()):
            if placement is not None and (peer := self.peers.get(placement.process.name)) is not None:
                peer.placed_at = now

    def _beat(self, leader: Leader, now: float) -> None:
        """Send a heartbeat, with whatever each follower lacks; ask for promises in the same moment."""
        round_, self._rests_until = leader.begin_round(now), -math.inf
        heirs, unknown = self._successors(now), self._unknown(now)
        for name in unknown:
            leader.ask_again(name)
        alike = self._send_round(leader, (*self.other_voters, *leader.take_due_guests(now)), round_, heirs, unknown)
        leader.plan_beat(now)
        leader.repeatable = alike[0] if len(alike) == 1 and not unknown else None

    def _send_round(
        self, leader: Leader, names: Iterable[str], round_: int, heirs: tuple[str, ...], unknown: tuple[str, ...]
    ) -> list[AppendEntries]:
        """Send these followers what each lacks; return the different messages with parts of the log."""
        alike: dict[tuple[int, int], AppendEntries] = {}  # followers that are equally far get the same message
        for name in names:
            follower = leader.followers[name]
            if follower.next_index <= self._log.snapshot.index:
                self._send_snapshot(leader, name, round_, heirs)
                continue
            part = follower.next_index, leader.last_for(name)
            message = alike.get(part)
            if message is None:
                message = alike[part] = self._entries_of(part, round_, heirs, unknown)
            self._send_early((name,), message)
            follower.next_index += len(message.entries)
        return list(alike.values())

    def _repeat_beat(self, leader: Leader, now: float) -> bool:
        """Send the last heartbeat again, if every voter has just confirmed it; return whether that was so.

        The caller knows that nothing else has happened since, so the heirs are the same and no holder is gone.
        """
        last = leader.repeatable
        if last is None or last.previous_index != self._log.last_index or last.seconds != self.timing.promise_seconds:
            return False
        since = now - CONFIRMED_HEARTBEATS * self.timing.heartbeat_seconds
        for name in self.other_voters:
            follower = leader.followers[name]
            if follower.contact < since or follower.matched != last.previous_index:
                return False
        message = last.again(leader.begin_round(now))
        self._send_early(self.other_voters, message)
        for name in leader.take_due_guests(now) if self.guests else ():
            if leader.followers[name].next_index > last.previous_index:
                self._send_early((name,), message)
            else:
                self._send_round(leader, (name,), message.round, last.heirs, ())
        leader.plan_beat(now)
        return True

    def _entries_of(
        self, part: tuple[int, int], round_: int, heirs: tuple[str, ...], unknown: tuple[str, ...]
    ) -> AppendEntries:
        """Return a message with the part of the log from its first to its last index, or the beginning of it."""
        index, last = part
        term = self._log.term_at(index - 1)
        assert term is not None
        return AppendEntries(
            term=self.term,
            round=round_,
            previous_index=index - 1,
            previous_term=term,
            commit=self._log.commit,
            seconds=self.timing.promise_seconds,
            entries=_first_of(self._log.between(index - 1, min(index - 1 + ENTRIES_PER_MESSAGE, last))),
            heirs=heirs,
            unknown=unknown,
        )

    def _send_snapshot(self, leader: Leader, name: str, round_: int, heirs: tuple[str, ...]) -> None:
        """Send the snapshot once, and go on after it, as after entries.

        The follower answers the next heartbeats while it saves. If the snapshot is lost, it refuses them, and gets the
        snapshot again. `matched` moves only with the answer that follows the save.
        """
        snapshot, seconds = self._log.snapshot, self.timing.promise_seconds
        message = InstallSnapshot(term=self.term, round=round_, seconds=seconds, snapshot=snapshot, heirs=heirs)
        self._send_early((name,), message)
        leader.followers[name].next_index = snapshot.index + 1

    def _send_more(self, leader: Leader, name: str, now: float) -> None:
        """Send one follower what it lacks, without waiting for the next heartbeat."""
        follower, last = leader.followers[name], leader.last_for(name)
        if follower.next_index > last:
            return
        round_, heirs = leader.begin_round(now), self._successors(now)
        if follower.next_index <= self._log.snapshot.index:
            self._send_snapshot(leader, name, round_, heirs)
            return
        message = self._entries_of((follower.next_index, last), round_, heirs, ())
        follower.next_index += len(message.entries)
        self._send_early((name,), message)

    def _successors(self, now: float) -> tuple[str, ...]:
        since, names = now - self.timing.promise_seconds, self._possible_heirs
        if self._leader is not None:
            names = [name for name in names if not self._leader.followers[name].disk.is_hung]
        return self.peers.order_successors(names, since, for_others=self._leads_for_others)

    def _successors_by_log(self, leader: Leader, now: float) -> tuple[str, ...]:
        """Return the heirs in the order to ask them to stand at once: a complete log first, as it wins (3.10).

        Heartbeats do not name them in this order: it changes with each answer, and heirs have to agree on one.
        """
        return tuple(
            sorted(self._successors(now), key=lambda name: leader.followers[name].matched < self._log.last_index)
        )

    def _unknown(self, now: float) -> tuple[str, ...]:
        """Return the members whose offers this leader does not know, or not the newest of; a few guests at a time."""
        unknown = [
            name
            for name, peer in self.peers.items()
            if peer.offers is None or peer.offers.version != peer.offers_version
        ]
        if not self.guests:
            return tuple(unknown)
        since = now - GUEST_SILENCE_SECONDS
        guests = [name for name in unknown if name in self.guests and self.peers[name].heard_at >= since]
        return (*[name for name in unknown if name not in self.guests], *guests[:GUESTS_ASKED_AT_ONCE])

    def _on_append_response(self, sender: Process, response: AppendResponse, now: float) -> None:
        if response.term > self.term:
            self._enter_term(response.term, None, now)
            return
        leader = self._leader
        if leader is None or response.term != self.term:
            return
        peer = self.peers[sender.name]
        is_guest = sender.name in self.guests
        usual_seconds = GUEST_SILENCE_SECONDS if is_guest else CONFIRMED_HEARTBEATS * self.timing.heartbeat_seconds
        has_returned = now - peer.alive_at > usual_seconds
        has_moved = not is_guest and response.matched != leader.followers[sender.name].matched
        if has_returned or has_moved or response.offers_version != peer.offers_version:
            self._rests_until = -math.inf
        peer.answer(now, GUEST_SILENCE_SECONDS)
        disk = leader.followers[sender.name].disk
        was_hung, was_on_probation = disk.is_hung, disk.is_on_probation
        if leader.judge_disk(sender.name, response.matched or 0, now).is_hung != was_hung:
            peer.here_since = now  # it has to stay for a while before it gets a vote
        if disk.is_hung != was_hung or disk.is_on_probation != was_on_probation:
            self._place_soon(now)
        peer.offers_version = max(peer.offers_version, response.offers_version)
        sent_at = leader.answered(sender.name, response, counts=self._has_known_disk(sender))
        if sent_at is not None:
            peer.round_trip_seconds = now - sent_at
        if not self._advance(leader, now):
            self._send_more(leader, sender.name, now)

    def _place_soon(self, now: float) -> None:
        """Look where groups go with the next tick, which is due at once; only a leader does."""
        if self._placer is not None:
            self._placer.look_at, self._rests_until = min(self._placer.look_at, now), -math.inf

    def _advance(self, leader: Leader, now: float) -> bool:
        """Commit what a majority has, and tell everybody at once: somebody may wait for it."""
        before, committed = self._log.commit, leader.committed()
        if committed <= before or not self._commit(committed, now):
            return False
        newly = self._log.between(before, self._log.commit)
        if self._members_since == math.inf or any(isinstance(entry.command, SetMembers) for entry in newly):
            self._members_since = now
        self._beat(leader, now)
        return True

    def _compact(self) -> None:
        """Put what is committed into a snapshot, when it has become much."""
        log = self._log
        is_long = log.commit - log.snapshot.index >= MOST_COMMITTED_ENTRIES
        if (is_long or log.committed_groups >= MOST_COMMITTED_GROUPS) and log.saved >= log.commit:
            log.compact(log.commit, self._agreed)

    def _hand_over(self, now: float) -> None:
        """Pass leadership to an up-to-date candidate, if this leader stands for nothing or its disk hangs.

        Among guests it leads whatever it stands for: it is elected to place groups on others.
        """
        if self._leader is None:
            return
        stands = (self.offers.offers or self._leads_for_others) and self.process.name not in self._witnesses
        is_hung = self._leader.judge_disk(self.process.name, self._log.saved, now).is_hung
        if (stands and not is_hung) or self._log.commit < self._log.last_index:
            return
        followers = self._leader.followers
        heirs = tuple(name for name in self._successors(now) if followers[name].matched == self._log.last_index)
        if heirs:
            why = "cannot write to its disk" if is_hung else "stands for nothing"
            self._resign(heirs, f"{self.process.name} {why}", now)

    # Following

    def _on_append(self, sender: Process, message: AppendEntries | InstallSnapshot, now: float) -> None:
        if message.term < self.term or message.term == self._resigned_term:
            # An answer with the newer term frees a member that is stuck with it (thesis 9.6 and etcd's CheckQuorum).
            self._send_after_save(sender.name, AppendResponse(term=self.term, round=message.round))
            return
        if message.term > self.term:
            self._enter_term(message.term, sender.name, now)
        elif self._leader is not None:
            return  # 3.4: one leader a term; the sender is not one of us
        elif self._role is not Role.FOLLOWER or self._leader_name != sender.name:
            self._follow(sender.name, now)
        self._voter.record_leader(sender.name, message.seconds, now)
        if self.removed_by is not None:  # it was added again
            self.removed_by = None
            self._configure()
        self._election_timer.follow(message.heirs, now + message.seconds)
        if isinstance(message, InstallSnapshot):
            self._restore(message, now)
            matched: int | None = message.snapshot.index
        else:
            if not message.entries and message.commit == self._log.commit:
                self._cadence.note_heartbeat(now)
                if self._holder.claims and not self.is_guest:  # its request leaves with its answer
                    self._holder.beat_at = now
                    self._cadence.forget_plan()
            matched = self._merge(message, now)
            if not message.entries:  # at rest
                self._compact()
            if self.process.name in message.unknown:
                self._send_early((sender.name,), self.offers)
        longest_promise = self._voter.longest_seconds
        hint = (0, 0) if matched is not None or isinstance(message, InstallSnapshot) else self._hint(message)
        response = AppendResponse(
            term=self.term,
            round=message.round,
            matched=matched,
            hint_index=hint[0],
            hint_term=hint[1],
            offers_version=self.offers.version,
            promise_seconds=longest_promise if longest_promise > message.seconds else 0.0,
        )
        self._send_after_save(sender.name, response)
        if self._outbox.is_saving and isinstance(message, AppendEntries):
            # That answer waits for the disk. This one vouches for no entry, and only says that this member lives.
            self._send_early((sender.name,), response if matched is None else evolve(response, matched=0))

    def _hint(self, message: AppendEntries) -> tuple[int, int]:
        return self._log.hint(message.previous_index)

    def _merge(self, message: AppendEntries, now: float) -> int | None:
        """Append; return up to where this log is now known to be the leader's."""
        if not self._log.merge(message.previous_index, message.previous_term, message.entries):
            return None
        if message.entries:
            self._configure()
        matched = message.previous_index + len(message.entries)
        if message.commit > self._log.commit:
            self._commit(min(message.commit, matched), now)
        return matched

    def _restore(self, message: InstallSnapshot, now: float) -> None:
        if self._log.restore(message.snapshot):
            state = message.snapshot.state
            self._configure()
            self._apply_agreed(state, {**self._agreed.placements, **state.placements}, now)


def _first_of(entries: tuple[Entry, ...]) -> tuple[Entry, ...]:
    """Return as many of `entries` as one message takes: the first of them at least."""
    groups = 0
    for number, entry in enumerate(entries):
        groups += len(entry.command.placed) if isinstance(entry.command, Place) else 0
        if number and groups > GROUPS_PER_MESSAGE:
            return entries[:number]
    return entries
