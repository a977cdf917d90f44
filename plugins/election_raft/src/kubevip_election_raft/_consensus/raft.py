"""Raft itself: leader election and log replication for one member. Numbers such as 9.6 refer to Ongaro's Raft thesis.

The roles are FOLLOWER -> PRE_CANDIDATE (asks whether it would win; 9.6) -> CANDIDATE -> LEADER. A leader steps down
when no majority responds (CheckQuorum, 6.2). `Node` calls this module with messages and the time, and receives commits
and changes of leadership as `RaftEvents`. `state.leader` has the leader's side of replication.

This module does not decide who holds a virtual IP. It differs from textbook Raft in these ways:

- The leader's heartbeats list its *successors* in order, and a member's *rank* is its index in that list. If the leader
  n1 lists (n2, n3) and dies, n2 starts an election first, and n3 about 40 ms later. This avoids split votes.
- The election timeout is `Timing.promise_seconds`, 180 ms with `quick`.
- Members that could hold virtual IPs run for leader first. A member's *offers* list the groups of addresses that it
  could hold. This module also carries the offers to the leader.
- A member without saved state may have lost a vote with its disk. It votes only after the *introductions* of its peers,
  the lists of members that they send on connecting, have shown that voting is safe.
"""

from __future__ import annotations

import math
from collections.abc import Collection
from random import Random
from typing import Protocol

from attrs import evolve

from kubevip_election_raft._consensus.state.election_timer import Ballot, ElectionTimer
from kubevip_election_raft._consensus.state.introductions import ReceivedIntroduction
from kubevip_election_raft._consensus.state.leader import NON_VOTER_SILENCE_SECONDS, Leader
from kubevip_election_raft._consensus.state.log import Log
from kubevip_election_raft._consensus.state.outbox import Outbox
from kubevip_election_raft._consensus.state.roster import Roster
from kubevip_election_raft._consensus.state.voter import Voter
from kubevip_election_raft._consensus.values.entries import (
    Command,
    Entry,
    GroupState,
    HardState,
    Process,
    SetGuests,
    SetMembers,
    groups_of,
)
from kubevip_election_raft._consensus.values.messages import (
    AppendEntries,
    AppendResponse,
    InstallSnapshot,
    PreVoteRequest,
    PreVoteResponse,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from kubevip_election_raft._consensus.values.ready import Role
from kubevip_election_raft._consensus.values.sizes import MAX_COMMITTED_ENTRIES, MAX_COMMITTED_GROUPS, OFFERS_PER_VOTE
from kubevip_election_raft._consensus.values.timing import Timing


class RaftEvents(Protocol):
    """Receives the events of a `Raft` synchronously, as they happen."""

    def on_members_changed(self) -> None:
        """The roster was updated."""

    def on_committed(self, before: GroupState, groups: Collection[str], now: float) -> None:
        """The committed state of the log has changed from `before`; `groups` may be placed differently."""

    def on_elected(self, leader: Leader, now: float) -> None:
        """This member leads; the receiver proposes the first entry of the term, and sends it."""

    def on_deposed(self, now: float) -> None:
        """This member is no longer the leader."""


class Raft:
    """The role of one member, and its behavior in elections and as a follower.

    `leader` is the state of its own leadership, or None. `stood_at` is the time at which it last started an election.
    """

    def __init__(
        self, roster: Roster, log: Log, voter: Voter, outbox: Outbox, events: RaftEvents, timing: Timing, rng: Random
    ) -> None:
        self._roster = roster
        self.log = log
        self._voter = voter
        self._outbox = outbox
        self._events = events
        self._name = roster.process.name
        self.timing = timing
        self.timer = ElectionTimer(self._name, timing, rng)
        self.role = Role.FOLLOWER
        self.leader_name: str | None = None
        self.leader: Leader | None = None
        self._resigned_term = -1  # the leader of this term said that it leads no more
        self._is_succession = False  # whether this candidate runs because the leader is known to be gone
        self._ballot = Ballot((), 0.0)
        self.stood_at = self._give_up_at = 0.0

    @property
    def term(self) -> int:
        """The current term."""
        return self._voter.hard_state.term

    def set_timing(self, timing: Timing) -> None:
        """Use other timing values from now on."""
        self.timing = self.timer.timing = timing
        if self.leader is not None:
            self.leader.set_timing(timing)

    # Time

    @property
    def deadline(self) -> float:
        """When the next step is due: the heartbeat of a leader, otherwise `tick`."""
        if self.leader is not None:
            moment = min(self.leader.beat_at, self.leader.ends_at)
        elif self.role is Role.FOLLOWER:
            moment = min(self.timer.due, self._leader_lost_at)
        else:
            is_waiting = self.role is Role.PRE_CANDIDATE and len(self._ballot.granted) + 1 >= self._roster.quorum
            moment = min(self._ballot.ask_at, self._give_up_at, self._vote_free_at if is_waiting else math.inf)
        return moment if self._voter.can_vote else min(moment, self._bootstrap_at)

    def tick(self, now: float) -> None:
        """Take the step of an election that is due; not for leaders."""
        if self.role is Role.FOLLOWER:
            if now >= self.timer.due:
                self._start_pre_vote(now)
            elif now >= self._leader_lost_at:
                self._follow(None, now)
        elif now < self._give_up_at:
            self._request_votes(now)
        elif self.role is Role.CANDIDATE and self._outbox.is_saving:
            self._give_up_at = now + self.timing.heartbeat_seconds  # wait, because its own vote is still being saved
        else:
            self.give_up(now)

    def check_quorum(self, now: float) -> None:
        """End this member's leadership if no majority has answered in time (6.2)."""
        if self.leader is None or now < self.leader.ends_at:
            return
        if self.leader.has_quorum:
            self._follow(None, now)
            self.timer.at = now
        else:
            self.give_up(now)

    @property
    def _leader_lost_at(self) -> float:
        """When a non-voter forgets a silent leader. By that time the voters have started an election."""
        roster = self._roster
        # The log of a member that is still joining does not list that member at all.
        lacks_vote = roster.is_non_voter or (self._name not in roster.members and roster.removed_by is None)
        leader = roster.peers.get(self.leader_name or "") if lacks_vote else None
        return leader.heard_at + NON_VOTER_SILENCE_SECONDS if leader is not None else math.inf

    @property
    def _vote_free_at(self) -> float:
        """When this member may vote for itself: not while a leader is heard, nor right after a start."""
        return self._voter.free_at(self._name)

    # Members

    def update_members(self) -> None:
        """Update the roster, this member's right to vote and to be a candidate, and the leader's followers."""
        roster = self._roster
        roster.update()
        if not roster.is_behind:  # a list from a peer decides whose messages are accepted, not who may vote
            self._voter.can_vote = roster.may_vote
        # A member that is behind lacks committed entries, and can win no election (3.6.1).
        self.timer.is_voter = self._voter.can_vote and roster.is_member and not roster.is_behind
        self.timer.fitness = roster.own_fitness
        if roster.is_member:
            self.timer.position = roster.position_of(self._name)
        if self.leader is not None:
            self.leader.update_followers()
        self._events.on_members_changed()

    def bootstrap(self, now: float) -> bool:
        """Bootstrap the cluster if this member and a majority have no state. Return whether it did.

        A starting member cannot vote for a while anyway. It uses that time to wait for all listed members, so that each
        member learns all disk ids.
        """
        if self._bootstrap_at == math.inf or (now < self._bootstrap_at and not self._roster.introductions.is_complete):
            return False
        self._roster.bootstrap(self._roster.introductions.founders or ())
        self.update_members()
        if self.timer.at < now:
            self.timer.wait(now)
        return True

    @property
    def _bootstrap_at(self) -> float:
        """The latest time at which this new member bootstraps the cluster; infinity if it cannot."""
        founders = self._roster.introductions.founders if self._roster.is_new else None
        if founders is None:
            return math.inf
        if self._voter.hard_state.epoch and not all(record.disk_id for record in founders):
            return math.inf  # a later epoch has had a cluster, and any listed member that is missing may still be in it
        return self._voter.silent_until

    def on_introduction(self, received: ReceivedIntroduction, now: float) -> bool:
        """Learn from an introduction whether a cluster exists, and whether this member belongs to it.

        Return whether this new member's initial list of voters has changed.
        """
        roster = self._roster
        roster.introductions.record_introduction(received)
        if self.leader is not None:
            self.leader.ask_again(received.process.name)
        if roster.is_new:
            cluster = roster.introductions.existing_cluster
            if cluster is None:
                return self.bootstrap(now)
            is_changed = bool(cluster.members) and roster.adopt_seeds(cluster.members)
            if is_changed:
                self.update_members()
            return is_changed
        if roster.confirm_own_disk(received.introduction):
            self.update_members()
        if roster.learn_removal(received):
            self.timer.is_voter = False
            self._follow(None, now)
        if self.leader is None and roster.adopt_newer_members(received):
            self.update_members()
        return False

    # Voting

    def on_pre_vote(self, sender: Process, request: PreVoteRequest, now: float) -> None:
        """Reply whether `sender` would get the vote. If both members are pre-candidates, one of them yields."""
        response = self._voter.pre_vote(request, self._seconds_until_vote(sender, now))
        if response.is_granted and self.role is Role.PRE_CANDIDATE:
            # A peer with a newer log would never vote for this member (3.6.1), so this member yields.
            is_behind = (request.last_term, request.last_index) > (self.log.last_term, self.log.last_index)
            if is_behind or self.timer.goes_after(request, self._roster.position_of(sender.name)):
                self._follow(None, now)
                self.timer.wait(now, self.timer.rank + 1)
            else:
                response = evolve(response, is_granted=False, wait_seconds=self.timing.rank_seconds)
        self._outbox.send_after_save(sender.name, response)

    def on_vote(self, sender: Process, request: VoteRequest, now: float) -> None:
        """Give or refuse the vote."""
        wait = self._seconds_until_vote(sender, now)
        offers = self._roster.offers if len(self._roster.offers.offers) <= OFFERS_PER_VOTE else None
        if request.is_succession and self._voter.can_vote:
            # A voter normally refuses candidates while it has recently heard a leader (4.2.3). This leader has resigned
            # or is known to be dead, so only the wait after a start applies.
            wait = max(self._voter.silent_until - now, 0.0)
        if request.term > self.term and wait == 0:
            self._enter_term(request.term, None, now)
        response = self._voter.vote(sender.name, request, wait, offers)
        if response.is_granted:  # 3.4: only this and a leader's message postpone one's own candidacy
            self._follow(None, now)
            self.timer.wait(now + self.timing.promise_seconds)
        self._outbox.send_after_save(sender.name, response)

    def _seconds_until_vote(self, candidate: Process, now: float) -> float:
        """Return for how long `candidate` is refused because a leader, possibly this member, is alive.

        A member that cannot vote yet returns a short time, so that the candidate asks again soon.
        """
        if not self._voter.can_vote:
            return self.timing.heartbeat_seconds
        wait = max(self._voter.free_at(candidate.name) - now, 0.0)
        return wait if self.leader is None else max(wait, min(self.leader.ends_at - now, self.timing.promise_seconds))

    # Running for leader

    def on_disconnected(self, peer: str, now: float) -> None:
        """Start an election sooner if the connection that ended was the leader's."""
        if peer == self.leader_name and self.role is Role.FOLLOWER:
            self.timer.hint(now, self._vote_free_at)
            if now >= self.timer.due:
                self._start_pre_vote(now)

    def on_timeout_now(self, sender: Process, message: TimeoutNow, now: float) -> None:
        """Handle the resignation of the current leader (3.10)."""
        if message.term == self.term and self.leader_name in (None, sender.name) and self.role is not Role.LEADER:
            self._resigned_term = self.term
            self.succeed_leader(message.successor, now)

    def succeed_leader(self, successor: str | None, now: float) -> None:
        """Replace a leader that has resigned, or whose keeper has reported its death.

        The member `successor` starts an election at once, without a pre-vote. The other members wait for their turn.
        """
        self._voter.forget_leader()
        self._follow(None, now)
        if successor == self._name and self.timer.is_candidate:
            self.stood_at = now
            self._start_election(now, is_succession=True)
        else:
            self.timer.succeed(successor, now)

    def _start_pre_vote(self, now: float) -> None:
        """Begin a round of pre-votes."""
        if not self.timer.is_voter:
            return
        if self._outbox.is_saving:  # a member whose disk hangs would begin term after term, and win none
            self.timer.at = now + self.timing.ask_seconds
            return
        if self.timer.is_candidate and self._roster.other_voters and self.timer.defers(now):
            return
        self.role = Role.PRE_CANDIDATE
        self.stood_at = now
        if self._vote_free_at <= now:
            self.leader_name = None
        self._ballot = Ballot(self._roster.other_voters, now)
        self._give_up_at = max(now, self._vote_free_at) + self.timing.promise_seconds
        self._request_votes(now)

    def _start_election(self, now: float, *, is_succession: bool = False) -> None:
        """Enter a new term as candidate, and vote for this member. That vote counts once it is on disk."""
        if not self.timer.is_voter:
            return
        if self._vote_free_at > now:
            self.timer.at = self._vote_free_at
            return
        self._voter.forget_leader()
        self._voter.vote_for_self(self._name)
        self.role = Role.CANDIDATE
        self.leader_name = None
        self._is_succession = is_succession
        self._ballot = Ballot((self._name, *self._roster.other_voters), now)
        self._ballot.postpone(self._name, math.inf)
        self._give_up_at = now + self.timing.promise_seconds
        self._request_votes(now)

    def _request_votes(self, now: float) -> None:
        """Send the vote or pre-vote requests that are due, and take the next role once a majority has agreed."""
        if not self.timer.is_voter:  # it has lost its vote since the round began
            self._follow(None, now)
            return
        log = self.log
        granted = self._ballot.granted
        quorum = self._roster.quorum
        due = self._ballot.due(now, self.timing.ask_seconds, self.timing.heartbeat_seconds)
        if self.role is Role.PRE_CANDIDATE:
            pre_vote = PreVoteRequest(
                term=self.term + 1,
                last_index=log.last_index,
                last_term=log.last_term,
                fitness=self.timer.fitness,
                rank=self.timer.rank,
            )
            self._outbox.send(due, pre_vote)
            if len(granted) + 1 >= quorum and self._vote_free_at <= now:
                self._start_election(now)
            return
        request = VoteRequest(
            term=self.term, last_index=log.last_index, last_term=log.last_term, is_succession=self._is_succession
        )
        if log.saved == log.last_index:
            self._outbox.send(due, request)
        else:
            # Save the log first. Otherwise this member could crash, run again in the same term with a shorter log, and
            # count the votes that were given for the longer log.
            for name in due:
                self._outbox.send_after_save(name, request)
        if len(granted) >= quorum and self._name in granted:
            self._become_leader(now)

    def on_vote_response(self, sender: Process, response: PreVoteResponse | VoteResponse, now: float) -> None:
        """Count the answer of a voter, if it is for the current round."""
        was_asking = self.role is Role.PRE_CANDIDATE
        if response.term > self.term:
            self._enter_term(response.term, None, now)
            if was_asking:
                self._start_pre_vote(now)  # the same request with the newer term
        elif isinstance(response, PreVoteResponse):
            if was_asking and response.asked == self.term + 1:
                self._count_vote(sender.name, response, now)
        elif response.asked == self.term:
            if response.offers is not None:
                self._roster.peers[sender.name].learn(response.offers)
            if self.role is Role.CANDIDATE:
                self._count_vote(sender.name, response, now)

    def _count_vote(self, voter: str, response: PreVoteResponse | VoteResponse, now: float) -> None:
        if response.is_granted:
            self._ballot.grant(voter)
        elif response.wait_seconds > 0:
            self._ballot.postpone(voter, now + response.wait_seconds)
        else:
            self._ballot.refuse(voter)
        if len(self._ballot.refused) > len(self._roster.members) - self._roster.quorum:
            self.give_up(now)
        else:
            self._request_votes(now)

    def on_saved(self, saved: HardState | None, now: float) -> None:
        """Count this member's own vote and entries, now that they are on disk: before, a restart could lose them."""
        if saved is not None and self.role is Role.CANDIDATE and (saved.term, saved.vote) == (self.term, self._name):
            self._ballot.grant(self._name)
            self._request_votes(now)
        if self.leader is not None:
            self._advance_commit(self.leader, now)

    def give_up(self, now: float) -> None:
        """End a round that was not won; the next one begins after a random time."""
        if self._roster.has_tentative_members:
            # A peer that connected before this member became a voter needs a new introduction to vote for it.
            self._outbox.send(self._roster.other_voters, self._roster.introduce_to())
        self._follow(None, now)
        self.timer.retry(now)

    # Leading

    def _become_leader(self, now: float) -> None:
        self.timer.lead()
        self.role = Role.LEADER
        self.leader_name = self._name
        self.leader = Leader(self.term, self._roster, self.log, self._outbox, self.timing, now)
        self._events.on_elected(self.leader, now)

    def propose(self, command: Command) -> Entry:
        """Append a decision of this leader; it is sent with the next round."""
        entry = self.log.append(self.term, command)
        if isinstance(command, SetMembers | SetGuests):
            self.update_members()
        return entry

    def on_append_response(self, sender: Process, response: AppendResponse, now: float) -> bool:
        """Record a follower's progress, then commit or send more. Return whether its disk status changed."""
        if response.term > self.term:
            self._enter_term(response.term, None, now)
        leader = self.leader
        if leader is None or response.term != self.term:
            return False
        is_disk_changed = leader.record_answer(sender, response, now)
        if not self._advance_commit(leader, now):
            leader.send_more(sender.name, now)
        return is_disk_changed

    def _advance_commit(self, leader: Leader, now: float) -> bool:
        """Commit the entries that a majority has, and send that at once: a holder may wait for it."""
        newly = self.commit(leader.committed(), now)
        if not newly:
            return False
        if leader.members_since == math.inf or any(isinstance(entry.command, SetMembers) for entry in newly):
            leader.members_since = now
        leader.beat(now)
        return True

    def hand_over_if_unfit(self, leader: Leader, now: float) -> None:
        """Transfer leadership to an up-to-date successor if this leader can hold no virtual IP, or if its disk hangs.

        In a cluster with non-voters, a leader that can hold nothing stays, because it assigns addresses to other
        members.
        """
        roster = self._roster
        stands = (roster.offers.offers or roster.leads_for_others) and self._name not in roster.witnesses
        is_hung = leader.check_own_disk(now)
        if (stands and not is_hung) or self.log.commit < self.log.last_index:
            return
        if any(leader.followers[name].matched == self.log.last_index for name in leader.successors(now)):
            self.resign("cannot write to its disk" if is_hung else "is not a candidate for any group", now)

    def resign(self, why: str, now: float) -> None:
        """End this member's leadership, if it leads, and name a successor that starts an election at once (3.10)."""
        if self.leader is None:
            return
        successor = self.leader.choose_successor(now)
        message = TimeoutNow(term=self.term, successor=successor, why=f"{self._name} {why}")
        # The successor gets the message after all other voters.
        self._outbox.send(sorted(self._roster.other_voters, key=lambda name: name == successor), message)
        self._resigned_term = self.term
        self._follow(None, now)
        self.timer.wait(now + self.timing.promise_seconds, len(self._roster.members))

    def step_down(self, now: float) -> None:
        """End this member's leadership, if it leads, and run for leader again at once."""
        if self.leader is not None:
            self._follow(None, now)
            self.timer.wait(now, 0)

    # Following

    def _enter_term(self, term: int, leader: str | None, now: float) -> None:
        """Enter a newer term as follower."""
        self._follow(leader, now)
        self._voter.adopt(term)

    def _follow(self, leader: str | None, now: float) -> None:
        """Become a follower of `leader`, or of nobody."""
        if self.leader is not None:
            self._events.on_deposed(now)
        self.role = Role.FOLLOWER
        self.leader_name = leader
        self.leader = None
        self._is_succession = False
        self.timer.wait(now + self.timing.promise_seconds)

    def on_append(self, sender: Process, message: AppendEntries | InstallSnapshot, now: float) -> bool:
        """Follow `sender` and respond, unless its term is over. Return whether the message had nothing new."""
        if message.term < self.term or message.term == self._resigned_term:
            # Tell the outdated leader this member's term. Otherwise a member with a higher term could never follow that
            # leader, nor make it step down (thesis 9.6 and etcd's CheckQuorum).
            self._outbox.send_after_save(sender.name, AppendResponse(term=self.term, round=message.round))
            return False
        if message.term > self.term:
            self._enter_term(message.term, sender.name, now)
        elif self.leader is not None:
            return False  # 3.4: one leader a term; the sender cannot be a leader of this cluster
        elif self.role is not Role.FOLLOWER or self.leader_name != sender.name:
            self._follow(sender.name, now)
        self._voter.record_leader(sender.name, message.seconds, now)
        if self._roster.removed_by is not None:  # this member had been removed, and was added again
            self._roster.removed_by = None
            self.update_members()
        self.timer.follow(message.successors, now + message.seconds)
        if isinstance(message, InstallSnapshot):
            self._restore(message, now)
            self._outbox.send_after_save(sender.name, self._respond_to(message, message.snapshot.index))
            return False
        is_idle = not message.entries and message.commit == self.log.commit
        matched = self._merge(message, now)
        if not message.entries:  # compact only when idle
            self.compact()
        if self._name in message.unknown:  # the leader lacks this member's newest offers
            self._outbox.send((sender.name,), self._roster.offers)
        response = self._respond_to(message, matched)
        if matched is None:
            index, term = self.log.hint(message.previous_index)
            response = evolve(response, hint_index=index, hint_term=term)
        self._outbox.send_after_save(sender.name, response)
        if self._outbox.is_saving:
            # The response above waits for the disk. This one confirms no entry, and only shows that the member is
            # alive.
            self._outbox.send((sender.name,), response if matched is None else evolve(response, matched=0))
        return is_idle

    def _respond_to(self, message: AppendEntries | InstallSnapshot, matched: int | None) -> AppendResponse:
        longest_promise = self._voter.longest_seconds
        return AppendResponse(
            term=self.term,
            round=message.round,
            matched=matched,
            offers_version=self._roster.offers.version,
            promise_seconds=longest_promise if longest_promise > message.seconds else 0.0,
        )

    def _merge(self, message: AppendEntries, now: float) -> int | None:
        """Append the leader's entries. Return the last index known to match the leader's log, or None on a mismatch."""
        if not self.log.merge(message.previous_index, message.previous_term, message.entries):
            return None
        if message.entries:
            self.update_members()
        matched = message.previous_index + len(message.entries)
        self.commit(min(message.commit, matched), now)
        return matched

    def _restore(self, message: InstallSnapshot, now: float) -> None:
        before = self.log.agreed
        if self.log.restore(message.snapshot):
            self.update_members()
            self._events.on_committed(before, {**before.placements, **self.log.agreed.placements}, now)

    # The log

    def commit(self, index: int, now: float) -> tuple[Entry, ...]:
        """Commit the log up to `index`; return the entries that were not committed before."""
        before = self.log.agreed
        newly = self.log.commit_to(index)
        if newly:
            self._events.on_committed(before, groups_of(newly), now)
        return newly

    def compact(self) -> None:
        """Put the committed entries into a snapshot, when they have become many."""
        log = self.log
        is_long = log.commit - log.snapshot.index >= MAX_COMMITTED_ENTRIES
        if (is_long or log.committed_groups >= MAX_COMMITTED_GROUPS) and log.saved >= log.commit:
            log.compact()
