"""Decides when this member stands for leader.

The leader names its successors in every heartbeat. Each stands a little later than the one before it, so that there is
one candidate at a time and no split vote; random times are for the rounds after one that failed (Raft thesis 3.4).
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from random import Random

from kubevip_election_raft._consensus.values.messages import NO_CANDIDATE, PreVoteRequest
from kubevip_election_raft._consensus.values.timing import Timing

#: A voter that stands for no group stands for leader after so many promises more than others: it may be the only
#: one left whose log has all committed entries (Raft thesis 3.6.1). So long, because a node that starts has no
#: candidacy yet, and a member that can hold a group should lead.
RESERVE_PROMISES = 10


class ElectionTimer:
    """This member's place in the order of succession, and the time at which it stands.

    `fitness` is 0 (unfit) to 100, or NO_CANDIDATE. `position` is its place in the list of all members. `is_voter` is
    whether it is one of them, and has a vote.
    """

    def __init__(self, name: str, timing: Timing, rng: Random) -> None:
        self._name, self.position, self.timing, self._rng = name, 0, timing, rng
        self.fitness = NO_CANDIDATE
        self.is_voter = True
        self.rank = 0
        self.at = math.inf
        self._successors: tuple[str, ...] = ()
        self._has_deferred = False

    @property
    def is_candidate(self) -> bool:
        """Whether this member offers to hold a group, and so stands for leader as soon as its turn comes."""
        return self.fitness != NO_CANDIDATE

    @property
    def due(self) -> float:
        """When this member stands for leader: later if it is no candidate for any group, never if it has no vote."""
        if not self.is_voter:
            return math.inf
        return self.at if self.is_candidate else self.at + RESERVE_PROMISES * self.timing.promise_seconds

    @property
    def first_successor(self) -> str | None:
        """The first successor that the leader named."""
        return next(iter(self._successors), None)

    def form(self, moment: float, *, stands_first: bool) -> None:
        """Stand after `moment` in the order of the configuration: nobody was heard yet."""
        self.rank = 0 if stands_first else self.position + 1
        self.wait(moment)

    def follow(self, successors: Sequence[str], moment: float) -> None:
        """Stand after `moment` as one of `successors`, which the leader named."""
        self._successors, self.rank = tuple(successors), rank_of(self._name, successors)
        self._has_deferred = False
        self.wait(moment)

    def lead(self) -> None:
        """Note that this member leads: the previous leader's list of successors is out of date."""
        self._successors = ()

    def succeed(self, successor: str | None, now: float) -> None:
        """Stand after `successor`, whom the leader named as it resigned, and who stands now."""
        successors = (
            self._successors
            if successor is None
            else (successor, *(name for name in self._successors if name != successor))
        )
        self.wait(now, rank_of(self._name, successors))

    def wait(self, moment: float, rank: int | None = None) -> None:
        """Stand after `moment`, later by its own rank or `rank`, and by a little chance."""
        places = self.rank if rank is None else rank
        self.at = moment + places * self.timing.rank_seconds + self._rng.uniform(0.0, self.timing.jitter_seconds)

    def retry(self, now: float) -> None:
        """Stand again after a round that failed."""
        self.at = now + self._rng.uniform(self.timing.rank_seconds, self.timing.promise_seconds)

    def hint(self, now: float, free_at: float) -> None:
        """Stand sooner, as the leader may have died: the first successor at once, to learn when the voters are free.

        The others stand as soon as they are free themselves, in their order.
        """
        at = now if self.rank == 0 else max(now, free_at) + self.rank * self.timing.rank_seconds
        self.at = min(self.at, at)

    def defers(self, now: float) -> bool:
        """Return whether this member lets the fit ones go first, being unfit.

        It does that once, so that a member stands even if none is fit.

        The leader has named the fit before the unfit, so among its successors that is so already: were another one fit,
        its turn would have come before.
        """
        if self.fitness > 0 or self._has_deferred or self._name in self._successors:
            return False
        self._has_deferred = True
        self.at = now + self.timing.promise_seconds
        return True

    def goes_after(self, rival: PreVoteRequest, position: int) -> bool:
        """Return whether a rival that stands at the same time goes first; of two nodes exactly one says yes."""
        return (rival.fitness <= 0, rival.rank, position) < (self.fitness <= 0, self.rank, self.position)


def rank_of(name: str, successors: Sequence[str]) -> int:
    """Return the place of `name` in the order of succession: 0 = first successor; one who is not named comes last."""
    return successors.index(name) if name in successors else len(successors)


class Ballot:
    """One round of asking `voters`, none of them this node."""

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
        """Note that `voter` agreed."""
        if self._ask_at.pop(voter, None) is not None:
            self.granted.add(voter)

    def refuse(self, voter: str) -> None:
        """Note that `voter` will not agree in this round."""
        if self._ask_at.pop(voter, None) is not None:
            self.refused.add(voter)

    def postpone(self, voter: str, ask_at: float) -> None:
        """Note that `voter` cannot agree before `ask_at`."""
        if voter in self._ask_at:
            self._ask_at[voter], self._asked[voter] = ask_at, 0
