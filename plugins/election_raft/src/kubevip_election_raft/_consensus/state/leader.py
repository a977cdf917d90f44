"""The leader's side of replication (Raft thesis 3.5): sends each follower the entries it lacks, and counts answers.

Guests follow, too, and do not vote. They get entries as soon as these are committed, and otherwise a heartbeat a
second: they hold by the promises of voters, which they ask for themselves.
"""

from __future__ import annotations

import math
from collections.abc import Iterable

from attrs import define, field

from kubevip_election_raft._consensus.state.disk_lag import DiskLag
from kubevip_election_raft._consensus.state.log import Log
from kubevip_election_raft._consensus.state.older_members import DiskLagWithProbation
from kubevip_election_raft._consensus.state.outbox import Outbox
from kubevip_election_raft._consensus.state.roster import Roster
from kubevip_election_raft._consensus.values.entries import Entry, Place, Process
from kubevip_election_raft._consensus.values.messages import AppendEntries, AppendResponse, InstallSnapshot
from kubevip_election_raft._consensus.values.sizes import ENTRIES_PER_MESSAGE, GROUPS_PER_MESSAGE, GUESTS_ASKED_AT_ONCE
from kubevip_election_raft._consensus.values.timing import Timing

#: A guest that lacks no entry gets a heartbeat so often, and answers it.
GUEST_BEAT_SECONDS = 1.0

#: After so long without an answer a guest counts as dead, or deaf.
GUEST_SILENCE_SECONDS = 3.5

#: A guest has to have answered a heartbeat that is not older than so many before it gets a vote.
ANSWER_HEARTBEATS = 2

#: A guest that does not answer is asked again with the next heartbeats, so many times.
GUEST_RETRIES = 5


@define(kw_only=True)
class Progress:
    """The progress of one follower: up to where its log agrees (`matched`), and where to go on (`next_index`; 3.5).

    `contact`: when the newest round was sent that it answered. Of guests: `beat_at` is when it hears of the leader next
    although nothing is new, `retries` how often it is asked again before, as long as it does not answer;
    `has_caught_up`: by its last answer it had all committed entries.
    """

    next_index: int
    matched: int = 0
    contact: float = -math.inf
    beat_at: float = -math.inf
    retries: int = 0
    has_caught_up: bool = False
    disk_id: int = 0  # of the last answer
    disk: DiskLagWithProbation = field(factory=DiskLagWithProbation)


class Leader:
    """One leadership, from its election to its end.

    `ends_at`: when it is no leader any more, unless a majority answers (CheckQuorum, 6.2). `members_since`: when this
    leader learned that the newest list of members is committed.
    """

    def __init__(self, term: int, roster: Roster, log: Log, outbox: Outbox, timing: Timing, now: float) -> None:
        self.term, self._roster, self.log, self._outbox, self.timing = term, roster, log, outbox, timing
        self.followers = {name: Progress(next_index=log.last_index + 1) for name in roster.other_voters}
        self._guests = dict[str, Progress]()
        self._sent: dict[int, float] = {}  # by round, when it was sent
        self._own_disk, self._inherited = DiskLag(), log.last_index
        self._round = 0
        self._records = roster.records  # the voters at the last update
        self._began_at = self.beat_at = now
        self.members_since = math.inf
        self._long_promises: dict[
            float, float
        ] = {}  # by length, when those that voters have reported end at the latest
        self.update_followers()

    def update_followers(self) -> None:
        """Lead the members of the roster from now on; a new one gets the log from the start, or a snapshot.

        It counts as heard when the newest round began: a leader of one that adds a second one leads on meanwhile. The
        log on a guest's disk does not count when it becomes a voter: that may have been another disk.
        """
        newest_at = self._sent.get(self._round, self._began_at)
        self._forget_replaced_voters()
        disks = {name: progress.disk for name, progress in self.followers.items()}
        before = {name: progress for name, progress in self.followers.items() if name not in self._guests}
        self.followers = {
            name: before.get(name) or Progress(next_index=self.log.last_index + 1, contact=newest_at)
            for name in self._roster.other_voters
        }
        self._voters = tuple(self.followers.values())
        self._guests = {name: progress for name, progress in self._guests.items() if name in self._roster.guests}
        self._add_guests(self._roster.guests, newest_at)
        for name in disks.keys() & self.followers.keys():  # a hung disk still hangs when its member loses its vote
            self.followers[name].disk = disks[name]
        self.ends_at = self._when_it_ends()

    def _forget_replaced_voters(self) -> None:
        """Forget the progress of each voter whose name belongs to another disk now."""
        before = {record.name: record.disk_id for record in self._records}
        self._records = self._roster.records
        for record in self._records:
            if before.get(record.name, 0) not in (0, record.disk_id):
                self.followers.pop(record.name, None)

    def _add_guests(self, names: Iterable[str], now: float) -> None:
        """Lead these guests, too; their heartbeats are spread over time."""
        new = [name for name in names if name not in self._guests]
        for number, name in enumerate(new):
            self._guests[name] = Progress(
                next_index=self.log.commit + 1,
                beat_at=now + GUEST_BEAT_SECONDS * number / len(new),
                retries=GUEST_RETRIES,
            )
        self.followers |= self._guests

    def ask_again(self, guest: str) -> None:
        """Send `guest` the next heartbeats until it answers: it has just come."""
        if (progress := self._guests.get(guest)) is not None:
            progress.retries = GUEST_RETRIES

    def has_just_answered(self, name: str, now: float) -> bool:
        """Return whether a follower answered one of the last heartbeats, and its disk works."""
        since = now - ANSWER_HEARTBEATS * self.timing.heartbeat_seconds
        return not self.followers[name].disk.is_hung and self.followers[name].contact >= since

    def judge_own_disk(self, now: float) -> bool:
        """Note how far this leader's own disk is; return whether it hangs."""
        self._own_disk.note(self.log.saved, self._own_commit, now)
        return self._own_disk.is_hung

    @property
    def _own_commit(self) -> int:
        """The commit index, if this leader has moved it: only that shows that a majority of disks work now."""
        return self.log.commit if self.log.commit > self._inherited else 0

    def _last_for(self, name: str) -> int:
        """Return up to where a follower is to have the log: a guest needs only committed entries."""
        return self.log.commit if name in self._guests else self.log.last_index

    def _pick_due_guests(self, now: float) -> list[str]:
        """Return the guests that are to hear this heartbeat, and note that they do."""
        due, compacted, commit = list[str](), self.log.snapshot.index, self.log.commit
        for name, guest in self._guests.items():
            if compacted < guest.next_index <= commit:
                guest.retries = GUEST_RETRIES
            elif now >= guest.beat_at:
                guest.beat_at = max(guest.beat_at + GUEST_BEAT_SECONDS, now)
            elif guest.retries:
                guest.retries -= 1
            else:
                continue
            due.append(name)
        return due

    def set_timing(self, timing: Timing) -> None:
        """Lead with other time spans from now on. Followers mentioned no promise shorter than the leader's own."""
        self._long_promises[self.timing.promise_seconds] = math.inf
        self.timing = timing

    def find_longest_promise(self, now: float) -> float:
        """Return the length of the longest promise that a follower has reported, and that may still run; else 0."""
        self._long_promises = {seconds: until for seconds, until in self._long_promises.items() if now < until}
        return max(self._long_promises, default=0.0)

    @property
    def has_quorum(self) -> bool:
        """Whether a majority ever answered."""
        answered = [follower for follower in self._voters if follower.contact > -math.inf]
        return len(answered) + 1 > (len(self._voters) + 1) // 2

    def _begin_round(self, now: float) -> int:
        """Begin a round of entries; its answers count from now."""
        since = now - self.timing.promise_seconds
        for round_ in [round_ for round_, at in self._sent.items() if at < since]:
            del self._sent[round_]
        self._round += 1
        self._sent[self._round] = now
        return self._round

    def beat(self, now: float) -> None:
        """Send a heartbeat, with the entries that each follower lacks, and plan the next one.

        That is one interval after this one was due, or soon while no majority has answered yet.
        """
        unknown = self._find_unknown_offers(now)
        for name in unknown:
            self.ask_again(name)
        self._send_round((*self._roster.other_voters, *self._pick_due_guests(now)), unknown, now)
        if self.has_quorum:
            due = max(min(self.beat_at, now), now - self.timing.heartbeat_seconds / 2)
            self.beat_at = due + self.timing.heartbeat_seconds
        else:
            self.beat_at = now + self.timing.ask_seconds

    def send_more(self, name: str, now: float) -> None:
        """Send one follower the entries that it lacks, without waiting for the next heartbeat."""
        if self.followers[name].next_index <= self._last_for(name):
            self._send_round((name,), (), now)

    def _send_round(self, names: Iterable[str], unknown: tuple[str, ...], now: float) -> None:
        """Send each of these followers its next entries, or the snapshot.

        The snapshot is sent once, and the leader goes on after it, as after entries. The follower answers the next
        heartbeats while it saves. If the snapshot is lost, it refuses them, and gets the snapshot again. `matched`
        moves only with the answer that follows the save.
        """
        log, round_, successors = self.log, self._begin_round(now), self.successors(now)
        term, seconds, snapshot = self.term, self.timing.promise_seconds, self.log.snapshot
        alike: dict[tuple[int, int], AppendEntries] = {}  # followers that are equally far get the same message
        for name in names:
            follower = self.followers[name]
            previous, last = follower.next_index - 1, self._last_for(name)
            if previous < snapshot.index:
                install = InstallSnapshot(
                    term=term, round=round_, seconds=seconds, snapshot=snapshot, successors=successors
                )
                self._outbox.send((name,), install)
                follower.next_index = snapshot.index + 1
                continue
            if (message := alike.get((previous, last))) is None:
                previous_term = log.term_at(previous)
                assert previous_term is not None
                message = alike[previous, last] = AppendEntries(
                    term=term,
                    round=round_,
                    previous_index=previous,
                    previous_term=previous_term,
                    commit=log.commit,
                    seconds=seconds,
                    entries=_first_of(log.between(previous, min(previous + ENTRIES_PER_MESSAGE, last))),
                    successors=successors,
                    unknown=unknown,
                )
            self._outbox.send((name,), message)
            follower.next_index += len(message.entries)

    def _find_unknown_offers(self, now: float) -> tuple[str, ...]:
        """Return the members whose offers this leader does not know, or not the newest of; a few guests at a time."""
        peers, since = self._roster.peers, now - GUEST_SILENCE_SECONDS
        unknown = [name for name, it in peers.items() if it.offers is None or it.offers.version != it.offers_version]
        guests = [name for name in unknown if name in self._guests and peers[name].heard_at >= since]
        return (*[name for name in unknown if name not in self._guests], *guests[:GUESTS_ASKED_AT_ONCE])

    def successors(self, now: float) -> tuple[str, ...]:
        """Return the voters that can succeed this leader, best first."""
        roster = self._roster
        names = [name for name in roster.possible_successors if not self.followers[name].disk.is_hung]
        since = now - self.timing.promise_seconds
        return roster.peers.order_successors(names, since, for_others=roster.leads_for_others)

    def choose_successor(self, now: float) -> str | None:
        """Return the voter that is to stand at once: the best one with a complete log, as that wins (3.10).

        Heartbeats do not name successors in this order: it changes with each answer, and they have to agree on one.
        """
        last = self.log.last_index
        return min(self.successors(now), key=lambda name: self.followers[name].matched < last, default=None)

    def record_answer(self, sender: Process, response: AppendResponse, now: float) -> bool:
        """Note an answer of this term; return whether the verdict on the follower's disk has changed."""
        follower, peer = self.followers[sender.name], self._roster.peers[sender.name]
        if follower.disk_id not in (0, sender.disk_id):  # a guest was reinstalled
            follower.disk = DiskLagWithProbation()
        follower.disk_id = sender.disk_id
        disk, is_guest = follower.disk, sender.name in self._guests
        was_hung, was_on_probation = disk.is_hung, disk.is_on_probation
        disk.note(response.matched or 0, self._own_commit, now)
        if disk.is_hung != was_hung or peer.here_since == math.inf or now - peer.alive_at > GUEST_SILENCE_SECONDS:
            peer.here_since = now  # it has to stay for a while before it gets a vote
        peer.alive_at, peer.offers_version = now, max(peer.offers_version, response.offers_version)
        follower.retries, follower.contact = 0, max(follower.contact, self._sent.get(response.round, -math.inf))
        if is_guest:
            follower.has_caught_up = (response.matched or 0) >= self.log.commit
        else:
            if seconds := response.promise_seconds:
                self._long_promises[seconds] = max(now + seconds, self._long_promises.get(seconds, now))
            if response.round in self._sent:
                self.ends_at = self._when_it_ends()
        if response.matched is None:
            self._go_back(follower, response)
        else:
            matched = min(response.matched, self.log.last_index)
            follower.next_index = max(follower.next_index, matched + 1)
            if self._roster.has_known_disk(sender):  # else its entries do not count for a majority
                follower.matched = max(follower.matched, matched)
        return (disk.is_hung, disk.is_on_probation) != (was_hung, was_on_probation)

    def _when_it_ends(self) -> float:
        contacts = sorted([math.inf, *[follower.contact for follower in self._voters]], reverse=True)
        newest = contacts[len(contacts) // 2]  # of the majority, this leader included
        return max(newest + self.timing.promise_seconds, self._began_at + 2 * self.timing.promise_seconds)

    def committed(self) -> int:
        """Return up to where a majority has saved the log, entries of this term only (3.6.2)."""
        if self.log.commit == self.log.last_index:  # at rest
            return self.log.commit
        saved = sorted([self.log.saved, *[follower.matched for follower in self._voters]], reverse=True)
        index = saved[len(saved) // 2]
        return index if self.log.term_at(index) == self.term else self.log.commit

    def _go_back(self, follower: Progress, response: AppendResponse) -> None:
        """Go back to where the logs may agree: past the follower's whole conflicting term at once (3.5)."""
        last = self.log.last_of_term(response.hint_term, follower.next_index) if response.hint_term else None
        wanted = last + 1 if last is not None else max(response.hint_index, 1)
        follower.next_index = max(min(wanted, follower.next_index), follower.matched + 1)


def _first_of(entries: tuple[Entry, ...]) -> tuple[Entry, ...]:
    """Return as many of `entries` as one message takes: the first of them at least."""
    groups = 0
    for number, entry in enumerate(entries):
        groups += len(entry.command.placed) if isinstance(entry.command, Place) else 0
        if number and groups > GROUPS_PER_MESSAGE:
            return entries[:number]
    return entries
