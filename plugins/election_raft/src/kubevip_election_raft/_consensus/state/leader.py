"""The leader's side of log replication: sends followers the entries that they lack, and counts their responses.

`Raft` creates a `Leader` when this member wins an election. Numbers such as 3.5 refer to Ongaro's Raft thesis. A
*round* is one numbered sending to the followers. A response repeats the number, so the leader knows how recent the
contact is.

Heartbeats also list the leader's successors, and ask for missing *offers*: the groups of virtual IPs that a member
could hold. Responses report the longest promise that the follower may have given to the holder of a group. The leader
must wait that long between two changes of the voters.

Non-voters are followers, too. They get entries once these are committed, and otherwise one heartbeat a second. That is
enough, because a non-voter requests its promises directly from the voters.
"""

from __future__ import annotations

import math
from collections.abc import Iterable

from attrs import define, field

from kubevip_election_raft._consensus.state.disk_lag import DiskLag
from kubevip_election_raft._consensus.state.log import Log
from kubevip_election_raft._consensus.state.outbox import Outbox
from kubevip_election_raft._consensus.state.roster import Roster
from kubevip_election_raft._consensus.values.addresses import Line
from kubevip_election_raft._consensus.values.entries import Entry, Place, Process
from kubevip_election_raft._consensus.values.messages import AppendEntries, AppendResponse, InstallSnapshot
from kubevip_election_raft._consensus.values.sizes import (
    ENTRIES_PER_MESSAGE,
    GROUPS_PER_MESSAGE,
    NON_VOTERS_ASKED_AT_ONCE,
)
from kubevip_election_raft._consensus.values.timing import Timing

#: The heartbeat interval for a non-voter that has all entries.
NON_VOTER_HEARTBEAT_SECONDS = 1.0

#: A non-voter that has not responded for this long counts as unreachable.
NON_VOTER_SILENCE_SECONDS = 3.5

#: A non-voter is promoted only if it has responded to one of this many most recent heartbeats.
ANSWER_HEARTBEATS = 2

#: A non-voter that does not respond gets this many of the following heartbeats, too.
NON_VOTER_RETRIES = 5


@define(kw_only=True)
class Progress:
    """The replication progress of one follower (3.5).

    `matched` is the last index known to match the leader's log, and `next_index` is the next entry to send. `contact`
    is when the leader sent the newest round that the follower has responded to.

    Three fields apply only to non-voters. `beat_at` is the time of the next idle heartbeat. `retries` is how many
    earlier heartbeats the non-voter still gets unless it responds. `has_caught_up` means that it had all committed
    entries at its last response.
    """

    next_index: int
    matched: int = 0
    contact: float = -math.inf
    beat_at: float = -math.inf
    retries: int = 0
    has_caught_up: bool = False
    process: Process | None = None  # of the last answer
    disk: DiskLag = field(factory=DiskLag)


class Leader:
    """The state of one leadership, from the election to its end.

    The leader steps down at `ends_at` unless a majority responds before then (CheckQuorum, 6.2). `members_since` is
    when this leader learned that the newest list of members is committed.
    """

    def __init__(self, term: int, roster: Roster, log: Log, outbox: Outbox, timing: Timing, now: float) -> None:
        self.term = term
        self._roster = roster
        self.log = log
        self._outbox = outbox
        self.timing = timing
        self.followers = {name: Progress(next_index=log.last_index + 1) for name in roster.other_voters}
        self._non_voters = dict[str, Progress]()
        self._sent: dict[int, float] = {}  # by round, when it was sent
        self._own_disk = DiskLag()
        self._inherited = log.last_index  # the last entry from before this leadership
        self._round = 0
        self._records = roster.records  # the voters at the last update
        self._began_at = self.beat_at = now
        self.members_since = math.inf
        self.disputed: tuple[Line, ...] = ()  # sent with each heartbeat
        self._long_promises: dict[
            float, float
        ] = {}  # for each promise length that a voter has reported, the time by which such promises have expired
        self.update_followers()

    def update_followers(self) -> None:
        """Make the followers match the roster.

        A new voter counts as having responded to the newest round, so that a single voter stays leader when it adds a
        second. The progress of a non-voter is reset when it is promoted, because the progress may refer to another
        disk.
        """
        newest_at = self._sent.get(self._round, self._began_at)
        self._forget_replaced_voters()
        disks = {name: progress.disk for name, progress in self.followers.items()}
        before = {name: progress for name, progress in self.followers.items() if name not in self._non_voters}
        self.followers = {
            name: before.get(name) or Progress(next_index=self.log.last_index + 1, contact=newest_at)
            for name in self._roster.other_voters
        }
        self._voters = tuple(self.followers.values())
        self._non_voters = {
            name: progress for name, progress in self._non_voters.items() if name in self._roster.non_voters
        }
        self._add_non_voters(self._roster.non_voters, newest_at)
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

    def _add_non_voters(self, names: Iterable[str], now: float) -> None:
        """Add these non-voters as followers, and stagger their heartbeats."""
        new = [name for name in names if name not in self._non_voters]
        for number, name in enumerate(new):
            self._non_voters[name] = Progress(
                next_index=self.log.commit + 1,
                beat_at=now + NON_VOTER_HEARTBEAT_SECONDS * number / len(new),
                retries=NON_VOTER_RETRIES,
            )
        self.followers |= self._non_voters

    def ask_again(self, non_voter: str) -> None:
        """Send the next heartbeats to `non_voter` until it responds, for example because it has just connected."""
        progress = self._non_voters.get(non_voter)
        if progress is not None:
            progress.retries = NON_VOTER_RETRIES

    def has_just_answered(self, name: str, now: float) -> bool:
        """Return whether a follower answered one of the last heartbeats, and its disk works."""
        since = now - ANSWER_HEARTBEATS * self.timing.heartbeat_seconds
        return not self.followers[name].disk.is_hung and self.followers[name].contact >= since

    def check_own_disk(self, now: float) -> bool:
        """Record how much of the log this leader has saved, and return whether its disk hangs."""
        self._own_disk.note(self.log.saved, self._own_commit, now)
        return self._own_disk.is_hung

    @property
    def _own_commit(self) -> int:
        """The commit index if this leader has committed an entry of its own, else 0.

        Only such a commit proves that most disks work now. `DiskLag` compares each member's disk with it.
        """
        return self.log.commit if self.log.commit > self._inherited else 0

    def _last_for(self, name: str) -> int:
        """Return the last index that a follower should have. A non-voter gets only committed entries."""
        return self.log.commit if name in self._non_voters else self.log.last_index

    def _pick_due_non_voters(self, now: float) -> list[str]:
        """Return the non-voters that get this heartbeat, and schedule their next one."""
        due = list[str]()
        compacted = self.log.snapshot.index
        commit = self.log.commit
        for name, non_voter in self._non_voters.items():
            if compacted < non_voter.next_index <= commit:
                non_voter.retries = NON_VOTER_RETRIES
            elif now >= non_voter.beat_at:
                non_voter.beat_at = max(non_voter.beat_at + NON_VOTER_HEARTBEAT_SECONDS, now)
            elif non_voter.retries:
                non_voter.retries -= 1
            else:
                continue
            due.append(name)
        return due

    def set_timing(self, timing: Timing) -> None:
        """Use another timing. Remember the old promise length, because followers report only longer ones."""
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
        """Send a heartbeat, with the entries that each follower lacks, and schedule the next heartbeat.

        The next heartbeat is due one interval after this one was due, or sooner while no majority has answered yet.
        """
        unknown = self._find_unknown_offers(now)
        for name in unknown:
            self.ask_again(name)
        self._send_round((*self._roster.other_voters, *self._pick_due_non_voters(now)), unknown, now)
        if self.has_quorum:
            due = max(min(self.beat_at, now), now - self.timing.heartbeat_seconds / 2)
            self.beat_at = due + self.timing.heartbeat_seconds
        else:
            self.beat_at = now + self.timing.ask_seconds

    def set_disputed(self, lines: tuple[Line, ...]) -> bool:
        """Send `lines` as `AppendEntries.disputed` from the next round on. Return whether they have changed."""
        if lines == self.disputed:
            return False
        self.disputed = lines
        for follower in self._non_voters.values():
            follower.beat_at = -math.inf
        return True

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
        log = self.log
        round_ = self._begin_round(now)
        successors = self.successors(now)
        term = self.term
        seconds = self.timing.promise_seconds
        snapshot = self.log.snapshot
        alike: dict[tuple[int, int], AppendEntries] = {}  # followers that are equally far get the same message
        for name in names:
            follower = self.followers[name]
            previous = follower.next_index - 1
            last = self._last_for(name)
            if previous < snapshot.index:
                install = InstallSnapshot(
                    term=term, round=round_, seconds=seconds, snapshot=snapshot, successors=successors
                )
                self._outbox.send((name,), install)
                follower.next_index = snapshot.index + 1
                continue
            message = alike.get((previous, last))
            if message is None:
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
                    saved=log.saved,
                    disputed=self.disputed,
                )
            self._outbox.send((name,), message)
            follower.next_index += len(message.entries)

    def _find_unknown_offers(self, now: float) -> tuple[str, ...]:
        """Return the members whose newest offers this leader lacks, but only a few non-voters at a time."""
        peers = self._roster.peers
        since = now - NON_VOTER_SILENCE_SECONDS
        unknown = [name for name, it in peers.items() if it.offers is None or it.offers.version != it.offers_version]
        non_voters = [name for name in unknown if name in self._non_voters and peers[name].heard_at >= since]
        return (*[name for name in unknown if name not in self._non_voters], *non_voters[:NON_VOTERS_ASKED_AT_ONCE])

    def successors(self, now: float) -> tuple[str, ...]:
        """Return the voters that can succeed this leader, best first."""
        roster = self._roster
        names = [name for name in roster.possible_successors if not self.followers[name].disk.is_hung]
        since = now - self.timing.promise_seconds
        return roster.peers.order_successors(names, since, for_others=roster.leads_for_others)

    def choose_successor(self, now: float) -> str | None:
        """Return the voter to transfer leadership to: the best one with a complete log, which will win (3.10).

        Heartbeats use a different order, because this order changes with each response and followers need a stable one.
        """
        last = self.log.last_index
        return min(self.successors(now), key=lambda name: self.followers[name].matched < last, default=None)

    def record_answer(self, sender: Process, response: AppendResponse, now: float) -> bool:
        """Record a response of this term, and return whether the status of the follower's disk has changed."""
        follower = self.followers[sender.name]
        peer = self._roster.peers[sender.name]
        before = follower.process
        if before is not None and before is not sender and before != sender:
            follower.matched = 0  # a member of an earlier release does not notice that its disk was restored
            if before.member != sender.member:  # a non-voter was reinstalled
                follower.disk = DiskLag()
        follower.process = sender
        disk = follower.disk
        is_non_voter = sender.name in self._non_voters
        was_hung = disk.is_hung
        disk.note(response.matched or 0, self._own_commit, now)
        if disk.is_hung != was_hung or peer.here_since == math.inf or now - peer.alive_at > NON_VOTER_SILENCE_SECONDS:
            peer.here_since = now  # it has to stay for a while before it gets a vote
        peer.alive_at = now
        peer.offers_version = max(peer.offers_version, response.offers_version)
        follower.contact = max(follower.contact, self._sent.get(response.round, -math.inf))
        follower.retries = 0
        if is_non_voter:
            follower.has_caught_up = (response.matched or 0) >= self.log.commit
        else:
            seconds = response.promise_seconds
            if seconds:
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
        return disk.is_hung != was_hung

    def _when_it_ends(self) -> float:
        """Return when this leader must step down, unless a majority responds again before then."""
        contacts = sorted([math.inf, *[follower.contact for follower in self._voters]], reverse=True)
        newest = contacts[len(contacts) // 2]  # of the majority, this leader included
        return max(newest + self.timing.promise_seconds, self._began_at + 2 * self.timing.promise_seconds)

    def committed(self) -> int:
        """Return the highest index that a majority has saved, if its entry is of this term (3.6.2)."""
        if self.log.commit == self.log.last_index:  # nothing has changed
            return self.log.commit
        saved = sorted([self.log.saved, *[follower.matched for follower in self._voters]], reverse=True)
        index = saved[len(saved) // 2]
        return index if self.log.term_at(index) == self.term else self.log.commit

    def _go_back(self, follower: Progress, response: AppendResponse) -> None:
        """Move `next_index` back after a rejection, skipping the follower's whole conflicting term (3.5)."""
        last = self.log.last_of_term(response.hint_term, follower.next_index) if response.hint_term else None
        wanted = last + 1 if last is not None else max(response.hint_index, 1)
        follower.next_index = max(min(wanted, follower.next_index), follower.matched + 1)


def _first_of(entries: tuple[Entry, ...]) -> tuple[Entry, ...]:
    """Return as many of `entries` as fit into one message, but at least one."""
    groups = 0
    for number, entry in enumerate(entries):
        groups += len(entry.command.placed) if isinstance(entry.command, Place) else 0
        if number and groups > GROUPS_PER_MESSAGE:
            return entries[:number]
    return entries
