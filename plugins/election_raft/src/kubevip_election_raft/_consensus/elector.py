"""Elects a leader: pre-votes, votes, and the transfer of leadership (Raft thesis 3.4, 3.10, 9.6)."""

from __future__ import annotations

import math

from kubevip_election_raft._consensus.newcomer import Newcomer
from kubevip_election_raft._consensus.state.ballot import Ballot
from kubevip_election_raft._consensus.state.member import position_of
from kubevip_election_raft._consensus.values.entries import Process
from kubevip_election_raft._consensus.values.messages import (
    PreVoteRequest,
    PreVoteResponse,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from kubevip_election_raft._consensus.values.ready import Ready, Role

#: A vote says what the voter stands for, unless that is more: a vote is not to wait for it. Then everybody is told
#: beforehand, whenever it changes.
OFFERS_PER_VOTE = 64


class Elector(Newcomer):
    """A member that votes and stands."""

    def _become_leader(self, now: float) -> None:
        raise NotImplementedError

    # Messages

    def _on_pre_vote(self, sender: Process, request: PreVoteRequest, now: float) -> None:
        self._found(now)
        response = self._voter.pre_vote(request, self._wait_of(sender, now))
        if response.is_granted and self._role is Role.PRE_CANDIDATE:
            # A peer with a newer log would refuse this member for ever (3.6.1), so there is nothing to be first in.
            is_behind = (request.last_term, request.last_index) > (self._log.last_term, self._log.last_index)
            if is_behind or self._election_timer.goes_after(request, position_of(sender.name, self.members)):
                self._follow(None, now)
                self._election_timer.wait(now, self._election_timer.rank + 1)
            else:
                response = self._voter.put_off(request, self.timing.rank_seconds)
        self._send_after_save(sender.name, response)

    def _on_vote(self, sender: Process, request: VoteRequest, now: float) -> None:
        self._found(now)
        wait = self._wait_of(sender, now)
        if request.is_succession and self._voter.is_entitled:
            # Nobody sticks to a leader that is gone; only the silence after a start counts.
            wait = max(self._voter.silent_until - now, 0.0)
        if request.term > self.term and wait == 0:
            self._enter_term(request.term, None, now)
        offers = self.offers if len(self.offers.offers) <= OFFERS_PER_VOTE else None
        response = self._voter.vote(sender.name, request, wait, offers)
        if response.is_granted:  # 3.4: only this and a leader's word postpone one's own standing
            self._follow(None, now)
            self._election_timer.wait(now + self.timing.promise_seconds)
        self._send_after_save(sender.name, response)

    def _on_answer(self, sender: Process, response: PreVoteResponse | VoteResponse, now: float) -> None:
        was_asking = self._role is Role.PRE_CANDIDATE
        if response.term > self.term:
            self._enter_term(response.term, None, now)
            if was_asking:
                self._stand(now)  # the same question with the newer term
        elif isinstance(response, PreVoteResponse):
            if was_asking and response.asked == self.term + 1:
                self._count(sender.name, response, now)
        elif response.asked == self.term:
            if response.offers is not None:
                self.peers[sender.name].learn(response.offers)
            if self._role is Role.CANDIDATE:
                self._count(sender.name, response, now)

    def _on_timeout_now(self, sender: Process, message: TimeoutNow, now: float) -> None:
        if message.term != self.term or self._leader_name not in (None, sender.name) or self._role is Role.LEADER:
            return
        self._resigned_term = self.term
        self._succeed_leader(message.heir, now)

    def _succeed_leader(self, heir: str | None, now: float) -> None:
        """The leader is gone by its own word, or its keeper's: `heir` stands at once, without asking beforehand."""
        self._voter.forget_leader()
        self._follow(None, now)
        if heir == self.process.name and self._election_timer.is_candidate:
            self._stood_at = now
            self._start_election(now, is_succession=True)
        else:
            self._election_timer.succeed(heir, now)

    # ElectionTimer

    def _stand(self, now: float) -> None:
        """Begin a round of pre-votes."""
        if not self._election_timer.is_voter:
            return
        if self._outbox.is_saving:  # a member whose disk hangs would begin term after term, and win none
            self._election_timer.at = now + self.timing.ask_seconds
            return
        if self._election_timer.is_candidate and self.other_voters and self._election_timer.defers(now):
            return
        self._role, self._stood_at = Role.PRE_CANDIDATE, now
        if self._free_at <= now:
            self._leader_name = None
        self._ballot = Ballot(self.other_voters, now)
        self._give_up_at = max(now, self._free_at) + self.timing.promise_seconds
        self._ask(now)

    def _start_election(self, now: float, *, is_succession: bool = False) -> None:
        """Enter a new term as candidate, with one's own vote, which counts when it is on disk."""
        if not self._election_timer.is_voter:
            return
        if self._free_at > now:
            self._election_timer.at = self._free_at
            return
        self._voter.forget_leader()
        self._voter.vote_for_self(self.process.name)
        self._role, self._leader_name, self._is_succession = Role.CANDIDATE, None, is_succession
        self._ballot = Ballot((self.process.name, *self.other_voters), now)
        self._ballot.postpone(self.process.name, math.inf)
        self._give_up_at = now + self.timing.promise_seconds
        self._ask(now)

    def _ask(self, now: float) -> None:
        """Ask the voters that are due, and go on when a majority agreed."""
        if not self._election_timer.is_voter:  # any more: it has learned since that others are to vote
            self._follow(None, now)
            return
        due = self._ballot.due(now, self.timing.ask_seconds, self.timing.heartbeat_seconds)
        log = self._log
        if self._role is Role.PRE_CANDIDATE:
            if due:
                question = PreVoteRequest(
                    term=self.term + 1,
                    last_index=log.last_index,
                    last_term=log.last_term,
                    fitness=self._election_timer.fitness,
                    rank=self._election_timer.rank,
                )
                self._send_early(due, question)
            if len(self._ballot.granted) + 1 >= self._quorum and self._free_at <= now:
                self._start_election(now)
            return
        if due:
            request = VoteRequest(
                term=self.term,
                last_index=log.last_index,
                last_term=log.last_term,
                is_succession=self._is_succession,
            )
            if log.saved == log.last_index:
                self._send_early(due, request)
            else:  # after a crash it could stand in the same term with a shorter log, and count the votes for this one
                for name in due:
                    self._send_after_save(name, request)
        if len(self._ballot.granted) >= self._quorum and self.process.name in self._ballot.granted:
            self._election_timer.lead()
            self._become_leader(now)

    def _count(self, voter: str, response: PreVoteResponse | VoteResponse, now: float) -> None:
        if response.is_granted:
            self._ballot.grant(voter)
        elif response.wait_seconds > 0:
            self._ballot.postpone(voter, now + response.wait_seconds)
        else:
            self._ballot.refuse(voter)
        if len(self._ballot.refused) > len(self.members) - self._quorum:
            self._fail(now)
        else:
            self._ask(now)

    def _count_own(self, ready: Ready, now: float) -> None:
        """Count one's own vote, if it is what was saved: before that, a restart could give it to somebody else."""
        saved = ready.hard_state
        if saved is None or self._role is not Role.CANDIDATE:
            return
        if saved.term == self.term and saved.vote == self.process.name:
            self._ballot.grant(self.process.name)
            self._ask(now)

    def _fail(self, now: float) -> None:
        """End a round that was not won; the next one begins after a random time."""
        members_index = self._log.members()[0]
        if members_index > self._log.commit or (self._asks and members_index == 0):
            # A peer that met this member before its log named it as one that votes has no vote without its word.
            self._send_early(self.other_voters, self.introduction)
        self._follow(None, now)
        self._election_timer.retry(now)

    # Leaving

    def _resign(self, heirs: tuple[str, ...], why: str, now: float) -> None:
        """Lead no more, and name the heir, who stands at once."""
        heir = next(iter(heirs), None)
        message = TimeoutNow(term=self.term, heir=heir, why=why)
        self._send_early(sorted(self.other_voters, key=lambda name: name == heir), message)  # the heir last
        self._resigned_term = self.term
        self._follow(None, now)
        self._election_timer.wait(now + self.timing.promise_seconds, len(self.members))

    def _wait_of(self, candidate: Process, now: float) -> float:
        """Return for how long `candidate` gets no vote: while a leader is heard, which this member may be itself.

        A member that cannot vote yet is asked again soon.
        """
        if not self._voter.is_entitled:
            return self.timing.heartbeat_seconds
        wait = self._voter.wait_seconds(candidate.name, now)
        if self._leader is None:
            return wait
        return max(wait, min(self._leader.ends_at - now, self.timing.promise_seconds))

    @property
    def _free_at(self) -> float:
        """When this member's own voter is free to vote for it; a time in the past if it is."""
        return self._voter.free_at(self.process.name)
