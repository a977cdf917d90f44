"""The state of a leader: how far each follower's log is, when it answered, and when the next heartbeat is due.

Guests follow, too, and do not vote. They get what is committed as soon as it is, and otherwise a heartbeat a second:
they hold by the promises of voters, which they ask for themselves.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable

from attrs import define, field

from kubevip_election_raft._consensus.state.log import Log
from kubevip_election_raft._consensus.state.outbox import HUNG_SECONDS, PROBATION_SECONDS
from kubevip_election_raft._consensus.values.messages import AppendEntries, AppendResponse
from kubevip_election_raft._consensus.values.timing import Timing

#: A guest for which there is nothing new is told so often that the leader lives, and answers that it does.
GUEST_BEAT_SECONDS = 1.0

#: After so long without an answer it is taken for dead, or deaf.
GUEST_SILENCE_SECONDS = 3.5

#: A guest has to have answered a heartbeat that is not older than so many before it gets a vote.
ANSWER_HEARTBEATS = 2

#: A guest that does not answer is asked again with the next heartbeats, so many times.
GUEST_RETRIES = 5


@define
class DiskLag:
    """Finds a disk that saves nothing while a majority of disks do. Where most are slow, no member is to blame.

    `is_on_probation`: the disk hangs, or did within PROBATION_SECONDS. Members of earlier releases do not report that.
    """

    hung_since: float = math.inf
    is_on_probation: bool = False
    _trusted_at: float = -math.inf
    _saved: int = 0
    _behind_since: float = math.inf
    _noted_at: float = -math.inf

    @property
    def is_hung(self) -> bool:
        """Whether the disk hung when it was last judged."""
        return self.hung_since < math.inf

    def note(self, saved: int, committed: int, now: float) -> None:
        """Note up to which index this disk is known to have the log (0: no news), and up to which a majority has."""
        # A member that was away says nothing about its disk. Only the usual pause between two answers counts.
        self._behind_since += max(now - self._noted_at - GUEST_BEAT_SECONDS, 0.0)
        self._noted_at = now
        if saved > self._saved or self._saved >= committed:
            self._saved, self._behind_since = max(saved, self._saved), math.inf
        else:
            self._behind_since = min(self._behind_since, now)
        self.hung_since = min(self.hung_since, now) if now > self._behind_since + HUNG_SECONDS else math.inf
        if self.is_hung:
            self._trusted_at = now + PROBATION_SECONDS
        self.is_on_probation = now < self._trusted_at


@define(kw_only=True)
class Progress:
    """The progress of one follower: up to where its log agrees (`matched`), and where to go on (`next_index`; 3.5).

    `contact`: when the newest round was sent that it answered. Of guests: `beat_at` is when it hears of the leader next
    although nothing is new, `retries` how often it is asked again before, as long as it does not answer;
    `has_caught_up`: by its last answer it had all that was committed.
    """

    next_index: int
    matched: int = 0
    contact: float = -math.inf
    beat_at: float = -math.inf
    retries: int = 0
    has_caught_up: bool = False
    disk: DiskLag = field(factory=DiskLag)


class Leader:
    """One leadership, from its election to its end.

    `ends_at`: when it is no leader any more, unless a majority answers (CheckQuorum, 6.2). `longest_promise_seconds`:
    the longest promise that any follower said it may have given, or 0.
    """

    def __init__(
        self, term: int, voters: Iterable[str], log: Log, timing: Timing, now: float, guests: Iterable[str] = ()
    ) -> None:
        self.term = term
        self._log, self._timing = log, timing
        self.followers = {name: Progress(next_index=log.last_index + 1) for name in voters}
        self._voters = tuple(self.followers.values())
        self._guests = dict[str, Progress]()
        self._add_guests(guests, now)
        self._sent: dict[int, float] = {}  # by round, when it was sent
        self._own_disk, self._inherited = DiskLag(), log.last_index
        self._round = 0
        self._began_at = now
        self.longest_promise_seconds = 0.0
        self.repeatable: AppendEntries | None = None  # the last heartbeat, if all followers got the same one
        self.beat_at = now
        self.excused_until = now  # its lateness until then is left out of the silence of followers
        self.ends_at = self._when_it_ends()

    def set_followers(self, voters: Iterable[str], guests: Collection[str] = ()) -> None:
        """Lead these from now on; one that is new gets everything from the start, or a snapshot.

        It counts as heard when the newest round began: a leader of one that adds a second one leads on meanwhile. The
        log on a guest's disk does not count when it becomes a voter: that may have been another disk.
        """
        newest_at = self._sent.get(self._round, self._began_at)
        disks = {name: progress.disk for name, progress in self.followers.items()}
        before = {name: progress for name, progress in self.followers.items() if name not in self._guests}
        self.followers = {
            name: before.get(name) or Progress(next_index=self._log.last_index + 1, contact=newest_at)
            for name in voters
        }
        self._voters = tuple(self.followers.values())
        self._guests = {name: progress for name, progress in self._guests.items() if name in guests}
        self._add_guests(guests, newest_at)
        for name in disks.keys() & self.followers.keys():  # a hung disk still hangs when its member loses its vote
            self.followers[name].disk = disks[name]
        self.ends_at = self._when_it_ends()

    def _add_guests(self, names: Iterable[str], now: float) -> None:
        """Lead these guests, too; their heartbeats are spread over time."""
        new = [name for name in names if name not in self._guests]
        for number, name in enumerate(new):
            self._guests[name] = Progress(
                next_index=self._log.commit + 1,
                beat_at=now + GUEST_BEAT_SECONDS * number / len(new),
                retries=GUEST_RETRIES,
            )
        self.followers |= self._guests

    def ask_again(self, guest: str) -> None:
        """Have `guest` hear the next heartbeats until it answers: it has just come."""
        if (progress := self._guests.get(guest)) is not None:
            progress.retries = GUEST_RETRIES

    def has_just_answered(self, name: str, now: float) -> bool:
        """Return whether a follower answered one of the last heartbeats, and its disk works."""
        since = now - ANSWER_HEARTBEATS * self._timing.heartbeat_seconds
        return not self.followers[name].disk.is_hung and self.followers[name].contact >= since

    def judge_disk(self, name: str, saved: int, now: float) -> DiskLag:
        """Note how far the disk of a follower is, or this leader's own; return its lag."""
        disk = self.followers[name].disk if name in self.followers else self._own_disk
        # A commit of an earlier leader does not show that a majority of disks work now.
        disk.note(saved, self._log.commit if self._log.commit > self._inherited else 0, now)
        return disk

    def last_for(self, name: str) -> int:
        """Return up to where a follower is to have the log: a guest needs only what is committed."""
        return self._log.commit if name in self._guests else self._log.last_index

    def take_due_guests(self, now: float) -> list[str]:
        """Return the guests that are to hear this heartbeat, and note that they do."""
        due, compacted, commit = list[str](), self._log.snapshot.index, self._log.commit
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

    def set_timing(self, timing: Timing, before: Timing) -> None:
        """Lead with other time spans from now on. Followers did not mention promises that `before` was longer than."""
        self._timing = timing
        self.longest_promise_seconds = max(self.longest_promise_seconds, before.promise_seconds)

    @property
    def has_quorum(self) -> bool:
        """Whether a majority ever answered."""
        answered = [follower for follower in self._voters if follower.contact > -math.inf]
        return len(answered) + 1 > (len(self._voters) + 1) // 2

    def begin_round(self, now: float) -> int:
        """Begin a round of entries; its answers count from now."""
        since = now - self._timing.promise_seconds
        for round_ in [round_ for round_, at in self._sent.items() if at < since]:
            del self._sent[round_]
        self._round += 1
        self._sent[self._round] = now
        return self._round

    def plan_beat(self, now: float) -> None:
        """Plan the next heartbeat: one interval after this one was due, or soon while nobody answered yet."""
        if self.has_quorum:
            due = max(min(self.beat_at, now), now - self._timing.heartbeat_seconds / 2)
            self.beat_at = due + self._timing.heartbeat_seconds
        else:
            self.beat_at = now + self._timing.ask_seconds

    def answered(self, name: str, response: AppendResponse, *, counts: bool) -> float | None:
        """Take an answer of this term into account; return when its round was sent, if that is known.

        :param counts: whether what it has on its disk counts for a majority.
        """
        follower = self.followers[name]
        follower.retries = 0
        if name not in self._guests:
            self.longest_promise_seconds = max(self.longest_promise_seconds, response.promise_seconds)
        else:
            follower.has_caught_up = (response.matched or 0) >= self._log.commit
        sent_at = self._sent.get(response.round)
        if sent_at is not None:
            follower.contact = max(follower.contact, sent_at)
            if name not in self._guests:
                self.ends_at = self._when_it_ends()
        if response.matched is not None:
            matched = min(response.matched, self._log.last_index)
            follower.next_index = max(follower.next_index, matched + 1)
            if counts:
                follower.matched = max(follower.matched, matched)
        else:
            self._go_back(follower, response)
        return sent_at

    def _when_it_ends(self) -> float:
        contacts = sorted([math.inf, *[follower.contact for follower in self._voters]], reverse=True)
        newest = contacts[len(contacts) // 2]  # of the majority, this leader included
        return max(newest + self._timing.promise_seconds, self._began_at + 2 * self._timing.promise_seconds)

    def committed(self) -> int:
        """Return up to where a majority has saved the log, entries of this term only (3.6.2)."""
        if self._log.commit == self._log.last_index:  # at rest
            return self._log.commit
        saved = sorted([self._log.saved, *[follower.matched for follower in self._voters]], reverse=True)
        index = saved[len(saved) // 2]
        return index if self._log.term_at(index) == self.term else self._log.commit

    def _go_back(self, follower: Progress, response: AppendResponse) -> None:
        """Go back to where the logs may agree: past the follower's whole conflicting term at once (3.5)."""
        last = self._log.last_of_term(response.hint_term, follower.next_index) if response.hint_term else None
        wanted = last + 1 if last is not None else max(response.hint_index, 1)
        follower.next_index = max(min(wanted, follower.next_index), follower.matched + 1)
