"""Computes from the voters' replies until when a quorum has promised groups to this process.

`holder_side` asks for promises in numbered rounds, records the rounds and the replies here, and decides from the
results which groups it holds. Times are readings of the member's clock, and minus infinity means that nothing is
promised.
"""

from __future__ import annotations

import math
from collections.abc import Collection

from attrs import evolve, frozen

from kubevip_election_raft._consensus.promise.claimed import ClaimSet
from kubevip_election_raft._consensus.values.addresses import NO_ADDRESSES
from kubevip_election_raft._consensus.values.messages import PromiseResponse


@frozen
class VoterReply:
    """The newest response of a voter: its round, the end of its promise, and what it refused and withheld."""

    round: int
    until: float
    refused: frozenset[str]
    withheld: frozenset[str] = NO_ADDRESSES


class Replies:
    """The recent rounds of one holder, and the newest reply of each voter. Only the replies of `voters` count."""

    def __init__(self) -> None:
        self.voters: frozenset[str] = frozenset()
        self.members_index = 0  # of the entry that set the voters
        self.asked: dict[int, tuple[float, float]] = {}  # by round: time before it was sent, and the end of its lease
        self.newest: dict[str, VoterReply] = {}  # by voter
        self.ahead: dict[str, PromiseResponse] = {}  # by voter, its newest response that names newer members

    @property
    def _quorum(self) -> int:
        return len(self.voters) // 2 + 1

    # Voters

    def set_voters(self, voters: Collection[str], members_index: int) -> dict[str, PromiseResponse]:
        """Count the replies of `voters` from now on. Return the responses that have waited for a newer list."""
        self.voters = frozenset(voters)
        self.members_index = members_index
        ahead = self.ahead
        self.ahead = {}
        return ahead

    def forget_voter(self, voter: str) -> None:
        """Forget all replies of a voter."""
        self.newest.pop(voter, None)
        self.ahead.pop(voter, None)

    # Rounds

    def start_round(self, round_: int, lease_seconds: float, now: float) -> None:
        """Record a round that is sent after `now`, and forget the rounds whose lease would have ended."""
        since = now - lease_seconds
        for expired in [number for number, (asked_at, _) in self.asked.items() if asked_at <= since]:
            del self.asked[expired]
        self.asked[round_] = now, now + lease_seconds

    def forget_rounds(self) -> None:
        """Forget all rounds, so that neither their replies nor late responses to them count."""
        self.asked.clear()
        self.newest.clear()

    def shorten(self, lease_seconds: float) -> None:
        """Limit the lease of every round to `lease_seconds`, so that no later round ends before an earlier round."""
        self.asked = {round_: (at, min(until, at + lease_seconds)) for round_, (at, until) in self.asked.items()}
        for voter, reply in self.newest.items():
            _, until = self.asked.get(reply.round, (-math.inf, -math.inf))
            self.newest[voter] = evolve(reply, until=until)

    def find_request_time(self, until: float) -> float | None:
        """Return when the round began whose lease ends at `until`; None if that round is forgotten."""
        for asked_at, end in reversed(self.asked.values()):
            if end == until:
                return asked_at
        return None

    # All groups

    def find_shared_end(self) -> float:
        """Return the end of the lease for the groups that no voter has refused."""
        return self._find_quorum_end([reply.until for voter, reply in self.newest.items() if voter in self.voters])

    def find_common_round(self) -> int:
        """Return the newest round that a quorum has reached; -1 if no quorum has replied."""
        rounds = sorted([reply.round for voter, reply in self.newest.items() if voter in self.voters], reverse=True)
        return rounds[self._quorum - 1] if len(rounds) >= self._quorum else -1

    def find_refused(self, now: float) -> frozenset[str]:
        """Return the groups that any voter refuses in a reply that is still valid."""
        valid = [reply for voter, reply in self.newest.items() if voter in self.voters and reply.until > now]
        return frozenset[str]().union(*[reply.refused for reply in valid])

    def find_withheld(self, now: float) -> frozenset[str]:
        """Return the addresses that a valid reply withholds. Its sender may become a voter, so every reply counts."""
        return NO_ADDRESSES.union(*[reply.withheld for reply in self.newest.values() if reply.until > now])

    def has_quorum_without(self, voter: str, round_: int) -> bool:
        """Return whether a quorum without `voter` has promised all groups, in this round or the previous one."""
        others = (reply for name, reply in self.newest.items() if name != voter and name in self.voters)
        willing = sum(not reply.refused and reply.round >= round_ - 1 for reply in others)
        return willing >= self._quorum

    # One claim set, which is a set of groups that were placed together

    def find_promise_end(self, claim_set: ClaimSet, voter: str) -> float:
        """Return until when `voter` has promised all groups of a claim set."""
        before = claim_set.promised.get(voter, -math.inf)
        newest = self.newest.get(voter)
        if newest is None or not claim_set.was_requested_in(newest.round):
            return before
        return max(before, newest.until) if newest.refused.isdisjoint(claim_set.claims) else before

    def list_promise_ends(self, claim_set: ClaimSet) -> dict[str, float]:
        """Return, for each voter, until when it has promised all groups of a claim set."""
        return {voter: self.find_promise_end(claim_set, voter) for voter in (*claim_set.promised, *self.newest)}

    def find_lease_end(self, claim_set: ClaimSet) -> float:
        """Return when the lease of a claim set ends."""
        ends = [self.find_promise_end(claim_set, voter) for voter in self.voters]
        return max(self._find_quorum_end(ends), claim_set.kept_until)

    def _find_quorum_end(self, ends: list[float]) -> float:
        """Return until when a quorum has promised, given the end of each voter's promise."""
        quorum = self._quorum
        if len(ends) < quorum:
            return -math.inf
        ends.sort(reverse=True)
        return ends[quorum - 1]
