"""Decides when this member starts a raft election.

The leader lists its successors in every heartbeat, and a member's *rank* is its index in that list. Each rank starts a
little later than the previous rank, so there is one candidate at a time and no split vote. With the list (n2, n3) and
the timing `quick`, n2 starts about 180 ms after the last heartbeat, and n3 about 40 ms later. Random timeouts are used
only after a failed round (Raft thesis 3.4).

Members that could hold virtual IPs go first. Such a member *offers* to hold a group of addresses. Times are multiples
of `Timing.promise_seconds`, which is the election timeout.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from random import Random

from kubevip_election_raft._consensus.values.messages import NO_CANDIDATE, PreVoteRequest
from kubevip_election_raft._consensus.values.timing import Timing


class ElectionTimer:
    """This member's rank among the leader's successors, and the time at which it starts an election.

    `fitness` is 0 (unfit) to 100, or NO_CANDIDATE. `position` is the member's index in the list of voters. `is_voter`
    says whether it may run for leader at all.
    """

    def __init__(self, name: str, timing: Timing, rng: Random) -> None:
        self._name = name
        self.position = 0
        self.timing = timing
        self._rng = rng
        self.fitness = NO_CANDIDATE
        self.is_voter = True
        self.rank = 0
        self.at = math.inf
        self._successors: tuple[str, ...] = ()
        self._has_deferred = False

    @property
    def is_candidate(self) -> bool:
        """Whether this member offers to hold a group, and so runs for leader without the extra delay."""
        return self.fitness != NO_CANDIDATE

    @property
    def due(self) -> float:
        """When this member starts an election: later if it offers no group, and never if it is not a voter."""
        if not self.is_voter:
            return math.inf
        return self.at if self.is_candidate else self.at + self.timing.reserve_seconds

    @property
    def first_successor(self) -> str | None:
        """The first successor that the leader named."""
        return next(iter(self._successors), None)

    def form(self, moment: float, *, stands_first: bool) -> None:
        """Schedule the first election after `moment`, in configuration order, because no successors are known."""
        self.rank = 0 if stands_first else self.position + 1
        self.wait(moment)

    def follow(self, successors: Sequence[str], moment: float) -> None:
        """Schedule an election after `moment`, according to this member's rank among `successors`."""
        self._successors = tuple(successors)
        self.rank = rank_of(self._name, successors)
        self._has_deferred = False
        self.wait(moment)

    def lead(self) -> None:
        """Record that this member leads: the previous leader's list of successors is out of date."""
        self._successors = ()

    def succeed(self, successor: str | None, now: float) -> None:
        """Schedule an election after that of `successor`, which the resigning leader has named."""
        successors = (
            self._successors
            if successor is None
            else (successor, *(name for name in self._successors if name != successor))
        )
        self.wait(now, rank_of(self._name, successors))

    def wait(self, moment: float, rank: int | None = None) -> None:
        """Schedule an election after `moment`, delayed by this member's rank (or `rank`) and a little jitter."""
        steps = self.rank if rank is None else rank
        self.at = moment + steps * self.timing.rank_seconds + self._rng.uniform(0.0, self.timing.jitter_seconds)

    def retry(self, now: float) -> None:
        """Schedule an election after a random time, because a round has failed."""
        self.at = now + self._rng.uniform(self.timing.rank_seconds, self.timing.promise_seconds)

    def hint(self, now: float, free_at: float) -> None:
        """Start the election sooner, because the leader may have died.

        The first successor starts at once, to learn when the voters will be free. The other members start in their
        order, once they are free to vote themselves.
        """
        at = now if self.rank == 0 else max(now, free_at) + self.rank * self.timing.rank_seconds
        self.at = min(self.at, at)

    def defers(self, now: float) -> bool:
        """Return whether this member postpones its election because it is unfit, so that fit members go first.

        It postpones only once, so that a leader is elected even if no member is fit. A named successor never postpones,
        because the leader has already ranked fit members first.
        """
        if self.fitness > 0 or self._has_deferred or self._name in self._successors:
            return False
        self._has_deferred = True
        self.at = now + self.timing.promise_seconds
        return True

    def goes_after(self, rival: PreVoteRequest, position: int) -> bool:
        """Return whether a simultaneous `rival` has priority. Of two rivals, exactly one gets True."""
        return (rival.fitness <= 0, rival.rank, position) < (self.fitness <= 0, self.rank, self.position)


def rank_of(name: str, successors: Sequence[str]) -> int:
    """Return the index of `name` among `successors`. A member that is not listed comes last."""
    return successors.index(name) if name in successors else len(successors)


class Ballot:
    """Tracks one round of vote or pre-vote requests: which voters agreed, which refused, and when to ask again."""

    def __init__(self, voters: Iterable[str], now: float) -> None:
        self._ask_at = dict.fromkeys(voters, now)
        self._asked = dict.fromkeys(self._ask_at, 0)
        self.granted: set[str] = set()
        self.refused: set[str] = set()

    @property
    def ask_at(self) -> float:
        """When a voter is to be asked again; infinity when nobody is."""
        return min(self._ask_at.values(), default=math.inf)

    def due(self, now: float, again_seconds: float, longest_seconds: float) -> tuple[str, ...]:
        """Return the voters to ask now.

        Without an answer each is due again after `again_seconds`, then twice that, and so on up to `longest_seconds`:
        at first a connection may just be coming up; later the voter is probably away.
        """
        due = tuple(voter for voter, ask_at in self._ask_at.items() if ask_at <= now)
        for voter in due:
            self._ask_at[voter] = now + min(again_seconds * 2 ** self._asked[voter], longest_seconds)
            self._asked[voter] += 1
        return due

    def grant(self, voter: str) -> None:
        """Record that `voter` agreed."""
        if self._ask_at.pop(voter, None) is not None:
            self.granted.add(voter)

    def refuse(self, voter: str) -> None:
        """Record that `voter` will not agree in this round."""
        if self._ask_at.pop(voter, None) is not None:
            self.refused.add(voter)

    def postpone(self, voter: str, ask_at: float) -> None:
        """Record that `voter` cannot agree before `ask_at`."""
        if voter in self._ask_at:
            self._ask_at[voter] = ask_at
            self._asked[voter] = 0
