"""The voter of a member: it votes once in each term, and promises each group to one process at a time.

A voter refuses votes and pre-votes of any term while it hears from a leader (leader stickiness, Raft thesis 4.2.3), and
after a start until its earlier promises have expired. Its current promises do not affect its vote, because leading and
holding are independent. If `can_vote` is false the member does not vote, because it may have lost an earlier vote with
its disk.

The only member of a cluster gives itself a long promise. It does not save that length, because it would then have to
wait that long after every restart. Two rules keep this safe. A voter that starts as the only member promises nothing to
other members for that length. And it saves the length with the first entry that names another member.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping

from attrs import evolve

from kubevip_election_raft._consensus.promise.voter_side import Promises
from kubevip_election_raft._consensus.state.log import Log
from kubevip_election_raft._consensus.values.continuation import Promised
from kubevip_election_raft._consensus.values.entries import HardState, Placement, Process
from kubevip_election_raft._consensus.values.messages import (
    Offers,
    PreVoteRequest,
    PreVoteResponse,
    PromiseRequest,
    PromiseResponse,
    VoteRequest,
    VoteResponse,
)
from kubevip_election_raft._consensus.values.timing import ALONE_PROMISE_SECONDS


class Voter:
    """One member's term, vote and promises, and the leader that it currently hears from."""

    def __init__(self, *, hard_state: HardState, log: Log, promise_seconds: float, now: float) -> None:
        self.hard_state = hard_state
        self._promise_seconds = promise_seconds
        self.silent_until = now + max(hard_state.promise_seconds, promise_seconds)
        self.can_vote = True
        self.settles_at = self.silent_until  # see `settle`
        self._long_promise_ends: dict[
            float, float
        ] = {}  # by each unusual length of promises, when the last of them ends
        self.promises = Promises(silent_until=self.silent_until)
        self._log = log
        self._leader: str | None = None
        self._leader_heard_until = -math.inf
        self._alone_until = -math.inf  # the end of the last promise whose length is not on disk
        _, members = log.members()
        if len(members) == 1 and not log.non_voters():
            self._alone_until = now + ALONE_PROMISE_SECONDS
            self.promises.reserve(members[0].name, self._alone_until)

    def free_at(self, name: str) -> float:
        """Return until when this voter refuses to vote for `name`; a time in the past if it may vote now."""
        if self._leader is None or self._leader == name:
            return self.silent_until
        return max(self.silent_until, self._leader_heard_until)

    def record_leader(self, leader: str, seconds: float, now: float) -> None:
        """Record that `leader` was heard; others are refused for `seconds`."""
        self._leader = leader
        self._leader_heard_until = now + seconds

    def forget_leader(self) -> None:
        """End leader stickiness, because the leader is gone."""
        self._leader = None

    def adopt(self, term: int) -> None:
        """Enter a newer term, in which no vote is given yet."""
        self.hard_state = evolve(self.hard_state, term=term, vote=None)

    @property
    def longest_seconds(self) -> float:
        """The longest promise that this voter may give. It is saved with a vote, which spares a second save."""
        return max(self.hard_state.promise_seconds, self._promise_seconds)

    def settle(self, now: float) -> None:
        """Lower the promise length in the hard state once all longer promises have ended, including an earlier run's.

        Lowering it sooner would be unsafe, because a voter that restarts must wait for those promises. A length that
        members still request stays in the hard state, so that responses to them need no save.
        """
        if now < self.settles_at:
            return
        self._long_promise_ends = {seconds: until for seconds, until in self._long_promise_ends.items() if until > now}
        self.settles_at = min(self._long_promise_ends.values(), default=math.inf)
        longest = max(self._promise_seconds, self.promises.longest_deferred_seconds, *self._long_promise_ends)
        if self.hard_state.promise_seconds <= longest:
            return
        left = self.promises.longest_left(now)
        if left > longest:
            self.settles_at = now + left
        else:
            self.hard_state = evolve(self.hard_state, promise_seconds=longest)

    def resume(self, promised: Iterable[Promised], silent_until: float) -> None:
        """Continue as the voter of the previous version."""
        self.silent_until = self.settles_at = silent_until
        self.promises.resume(promised, silent_until)

    def vote_for_self(self, name: str) -> None:
        """Enter the next term with the vote for `name`, which is this member."""
        self.hard_state = evolve(
            self.hard_state, term=self.hard_state.term + 1, vote=name, promise_seconds=self.longest_seconds
        )

    def pre_vote(self, request: PreVoteRequest, wait: float) -> PreVoteResponse:
        """Report whether a vote would be given; nothing changes.

        :param wait: for how long no vote is given to the candidate.
        """
        is_up_to_date = self._log.is_not_ahead_of(request.last_index, request.last_term)
        return PreVoteResponse(
            term=self.hard_state.term,
            asked=request.term,
            is_granted=self.can_vote and wait == 0 and request.term > self.hard_state.term and is_up_to_date,
            wait_seconds=wait,
        )

    def vote(self, name: str, request: VoteRequest, wait: float, offers: Offers | None) -> VoteResponse:
        """Give or refuse the vote of this term. The first candidate (3.4) with an up-to-date log (3.6.1) gets it.

        :param wait: for how long no vote is given to `name`.
        """
        is_granted = (
            self.can_vote
            and wait == 0
            and request.term == self.hard_state.term
            and self.hard_state.vote in (None, name)
            and self._log.is_not_ahead_of(request.last_index, request.last_term)
        )
        if is_granted:
            self.hard_state = evolve(self.hard_state, vote=name, promise_seconds=self.longest_seconds)
        return VoteResponse(
            term=self.hard_state.term,
            asked=request.term,
            is_granted=is_granted,
            wait_seconds=wait,
            offers=offers if is_granted else None,
        )

    # Promises. A longer one than any before is noted in the hard state.

    def promise(
        self, process: Process, request: PromiseRequest, agreed: Mapping[str, Placement], now: float
    ) -> PromiseResponse | None:
        """Give or refuse promises; None for a request that is out of date."""
        self._note_length(request.seconds, now + request.seconds)
        return self.promises.ask(process, request, agreed, now)

    def promise_alone(
        self, process: Process, request: PromiseRequest, agreed: Mapping[str, Placement], now: float
    ) -> PromiseResponse | None:
        """Give promises to this member itself while it is the only member, without saving their length."""
        self._alone_until = now + ALONE_PROMISE_SECONDS
        return self.promises.ask(process, request, agreed, now)

    def end_being_alone(self) -> None:
        """Save the length of the promises that this member gave itself, because another member has joined."""
        if self._alone_until > -math.inf:
            self._note_length(ALONE_PROMISE_SECONDS, self._alone_until)
            self._alone_until = -math.inf

    def set_usual_seconds(self, seconds: float, now: float) -> None:
        """Use another length as the usual one. The disk keeps a longer one until those promises are over."""
        self._promise_seconds = seconds
        self.settles_at = max(now, self.silent_until)

    def _note_length(self, seconds: float, until: float) -> None:
        if seconds > self.hard_state.promise_seconds:
            self.hard_state = evolve(self.hard_state, promise_seconds=seconds)
        if seconds > self._promise_seconds:
            self._long_promise_ends[seconds] = max(until, self._long_promise_ends.get(seconds, until))
            self.settles_at = max(min(self.settles_at, until), self.silent_until)
