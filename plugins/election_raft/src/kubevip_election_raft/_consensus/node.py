"""The state machine of one cluster member. It takes messages and the time, and returns what to save and to send.

The members elect a raft leader, and the leader assigns groups (sets of virtual IPs that fail over together) to members.
A group reaches its holder in three steps:

- Each member *offers* to hold the groups that it could serve, and says how well it could (its *fitness*).
- The leader *places* the group: it writes a log entry that assigns the group to one of these members.
- That member asks every voter for a *promise* to support no other holder for a short time, and repeats the request with
  each heartbeat. The member *holds* the group while a majority has promised it.

A node does no I/O: it reads no clock, opens no socket, never waits, and takes random numbers from the given `rng`. The
caller must do the following:

1. Call `receive_messages` on input, `tick` at `deadline`, and the other methods at the events that they name. Read
   `now` right before each call, from a clock that keeps running during suspend (CLOCK_BOOTTIME).
2. Carry out each `Ready`. `Ready.early` may be sent at once. Write the data to stable storage, then send
   `Ready.messages`, then call `saved` if there was any data. Continue with step 1 meanwhile: no other Ready needs the
   disk before `saved` is called. Messages may be reordered or lost, but must be sent at most once.
3. Read `state` after each Ready. The member holds each group in `holdings` until the holding's `until`, with the
   addresses that `addresses` has for the group.
4. Withdraw the groups in `leaving`, and call `release` only when their addresses are gone.

A node passes events between these parts, each of which has its own state:

- `Roster` knows the members, and `Runs` accepts one process for each. `Raft` elects a leader, and replicates the log.
- `Leases` requests promises for the groups that the log places here, and gives promises to other members.
- On the leader, `Placing` decides where groups go, and `MemberChanges` decides who the members are.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Mapping
from random import Random
from typing import assert_never

from attrs import evolve

from kubevip_election_raft._consensus.choices.quorum import DELAYS
from kubevip_election_raft._consensus.leases import Leases
from kubevip_election_raft._consensus.member_changes import MemberChanges, refuse
from kubevip_election_raft._consensus.placing import Placing
from kubevip_election_raft._consensus.raft import Raft
from kubevip_election_raft._consensus.state.introductions import ReceivedIntroduction
from kubevip_election_raft._consensus.state.leader import NON_VOTER_HEARTBEAT_SECONDS, Leader
from kubevip_election_raft._consensus.state.log import Log
from kubevip_election_raft._consensus.state.lost_disks import LostDisks
from kubevip_election_raft._consensus.state.outbox import Outbox
from kubevip_election_raft._consensus.state.overload import Overload
from kubevip_election_raft._consensus.state.roster import Roster
from kubevip_election_raft._consensus.state.runs import Runs
from kubevip_election_raft._consensus.state.voter import Voter
from kubevip_election_raft._consensus.values import messages as wire
from kubevip_election_raft._consensus.values.addresses import AddressMap, write_sorted_lines
from kubevip_election_raft._consensus.values.cluster_view import ClusterView
from kubevip_election_raft._consensus.values.continuation import Continuation
from kubevip_election_raft._consensus.values.entries import (
    Command,
    Entry,
    GroupState,
    MemberRecord,
    Place,
    Process,
    Saved,
)
from kubevip_election_raft._consensus.values.initial_cluster import InitialCluster
from kubevip_election_raft._consensus.values.ready import Ready, Role, SoftState
from kubevip_election_raft._consensus.values.sizes import OFFERS_PER_VOTE
from kubevip_election_raft._consensus.values.timing import Timing

#: A message whose term exceeds this member's term by more than this is ignored, because it could use up the term
#: numbers. At one election a millisecond, this many terms take a month and a half.
MAX_TERMS_AHEAD = 2**32


class Node:
    """The state machine of one member. Not thread-safe."""

    def __init__(
        self,
        *,
        process: Process,
        initial: InitialCluster,
        timing: Timing,
        saved: Saved,
        rng: Random,
        now: float,
        max_voters: int = 0,
        has_certificates: bool = False,
        ended: Process | None = None,
    ) -> None:
        """Start as a follower that gives no vote and no promise until its earlier promises have expired.

        :param saved: the state that the last run of this member left on its disk.
        :param max_voters: the maximum number of voters in a self-organizing cluster; 0 if the operator chooses them.
        :param has_certificates: members prove their names, so a reinstalled machine may rejoin without an operator.
        :param ended: the previous run of this member, if the caller has stopped that run itself.
        """
        log = Log(saved.snapshot, saved.entries)
        hard_state = evolve(saved.hard_state, disk_id=process.disk_id)
        self.process = process
        self.saved_at_start = hard_state.term, log.last_index
        self.overload = Overload(timing)
        self.delays = DELAYS
        self.roster = Roster(process, log, initial, max_voters)
        self.outbox = Outbox(saved.hard_state, log)  # a new disk id is saved with the first step
        self.voter = Voter(hard_state=hard_state, log=log, promise_seconds=timing.promise_seconds, now=now)
        self.raft = Raft(self.roster, log, self.voter, self.outbox, self, timing, rng)
        self.runs = Runs(self.roster, self.voter.promises, ended)
        self.leases = Leases(self.roster, self.runs, log, self.voter, self.outbox, timing)
        self.lost_disks = LostDisks(self.roster, self.runs, self.voter, now, has_certificates=has_certificates)
        self.placing: Placing | None = None  # only while this member leads
        self.member_changes: MemberChanges | None = None  # only while this member leads
        self.started_at = now
        self._awake_since = now
        self._deadline: float | None = None  # None: must be recomputed
        self._shown: SoftState | None = None  # the last value of `state`
        self.raft.timer.position = initial.position_of(process.name)
        self.raft.timer.form(self.voter.silent_until, stands_first=initial.stands_first)
        self.raft.update_members()
        self.leases.count_on_agreed_voters(now)

    def continuation(self, now: float) -> Continuation:
        """Return the state that the next version of kubevip needs, in an upgrade, to continue as this member."""
        holder = self.leases.holder
        return Continuation(
            process=self.process,
            commit=self.raft.log.commit,
            round=holder.round,
            silent_until=self.voter.silent_until,
            held_until=max(holder.until, 0.0),
            promise_seconds=holder.promise_seconds,
            offers=self.roster.offers,
            released=holder.released,
            promised=self.voter.promises.describe(now),
            usable=write_sorted_lines(holder.addresses.usable.by_group),
            covered=write_sorted_lines(self.voter.promises.coverage.by_group),
        )

    def resume(self, before: Continuation, now: float) -> None:
        """Continue as the member that the previous version was. Call this before any other method."""
        self.voter.resume(before.promised, before.silent_until)
        self.voter.promises.coverage.resume(AddressMap(before.covered).by_group)
        self.leases.holder.resume(before.round, before.released, before.promise_seconds)
        self.leases.list_addresses(AddressMap(before.usable).by_group, now)
        self.raft.timer.form(max(before.silent_until, now) + self.timing.promise_seconds, stands_first=False)
        self.roster.offers = before.offers
        self.raft.timer.fitness = self.roster.own_fitness
        self.raft.commit(before.commit, now)
        self.leases.holder.note_all_held()

    # State

    @property
    def state(self) -> SoftState:
        """The state for the caller; the same object as long as nothing changes."""
        shown = self._shown
        holder = self.leases.holder
        raft = self.raft
        roster = self.roster
        if (
            shown is None
            or not (shown.holdings is holder.holdings and shown.leaving is holder.leaving)
            or shown.addresses is not holder.addresses.usable
            or not (
                shown.agreed is raft.log.agreed
                and shown.members is roster.records
                and shown.non_voters is roster.non_voters
            )
            or (shown.until, shown.introduction_count) != (holder.until, roster.introductions.count)
            or (shown.role, shown.leader, shown.term) != (raft.role, raft.leader_name, raft.term)
        ):
            shown = self._shown = SoftState(
                role=raft.role,
                term=raft.term,
                leader=raft.leader_name,
                holdings=holder.holdings,
                leaving=holder.leaving,
                addresses=holder.addresses.usable,
                until=holder.until,
                agreed=raft.log.agreed,
                members=roster.records,
                non_voters=roster.non_voters,
                introduction_count=roster.introductions.count,
            )
        return shown

    @property
    def deadline(self) -> float:
        """When the caller must call `tick`, unless another event comes first."""
        if self._deadline is None:
            placing_at = self.placing.deadline if self.placing is not None else math.inf
            self._deadline = min(self.leases.deadline, self.raft.deadline, placing_at)
        return self._deadline

    @property
    def timing(self) -> Timing:
        """The timing values in use: longer ones than configured while this member is overloaded."""
        return self.raft.timing

    @property
    def members(self) -> tuple[str, ...]:
        """The names of the voters."""
        return self.roster.members

    @property
    def records(self) -> tuple[MemberRecord, ...]:
        """The voters."""
        return self.roster.records

    @property
    def non_voters(self) -> Mapping[str, MemberRecord]:
        """The members that do not vote, by name."""
        return self.roster.non_voters

    @property
    def epoch(self) -> int:
        """The epoch of this member."""
        return self.voter.hard_state.epoch

    def has_successor(self, now: float) -> bool:
        """Return whether this member leads and another one can succeed it."""
        return self.raft.leader is not None and bool(self.raft.leader.successors(now))

    def hears_peer(self, now: float) -> bool:
        """Return whether this member follows a leader, or leads a recorded voter that responds."""
        if self.raft.leader is None:
            return self.raft.leader_name is not None
        recorded = self.roster.cluster.recorded
        followers = self.raft.leader.followers
        names = [name for name in recorded.names if name in followers] if recorded is not None else []
        return any(now - followers[name].contact < 2 * NON_VOTER_HEARTBEAT_SECONDS for name in names)

    def is_cluster_lost(self, now: float) -> bool:
        """Return whether this member has to put its state aside, because most voters have lost their disks."""
        return self.raft.leader_name is None and self.lost_disks.is_cluster_lost(now)

    def promised_to(self, group: str, now: float) -> str | None:
        """Return the member to which this one has promised `group`."""
        process = self.voter.promises.holder(group, now)
        return process.name if process is not None else None

    def find_holder(self, group: str, now: float) -> str | None:
        """Return the member that has `group`, as far as this member can tell."""
        if self.roster.is_member:
            return self.promised_to(group, now)
        # Holders ask only the voters for promises, so a non-voter knows no more than the log.
        placement = self.state.agreed.placements.get(group)
        return placement.process.name if placement is not None else None

    # Events

    def tick(self, now: float) -> Ready:
        """Take the steps that are due."""
        self._begin_step(now)
        leader = self.raft.leader
        placing = self.placing
        member_changes = self.member_changes
        if leader is None or placing is None or member_changes is None:
            self._try_bootstrap(now)
            self.raft.tick(now)
            return self._finish_step(now)
        placing.find_unserved(now)
        placing.tick(now)
        if now >= leader.beat_at:
            member_changes.record_disks(now)
            member_changes.replace_lost_disk(self.lost_disks, now)
            self.leases.third_vote.follow_partner(leader)
            leader.beat(now)
            self.raft.compact()
            self.raft.hand_over_if_unfit(leader, now)
            if self.raft.leader is not None:
                member_changes.organize(now)
            self.leases.renew_with_heartbeat(now, is_own=True)
        return self._finish_step(now)

    def receive_messages(self, sender: Process, messages: Iterable[wire.Message], now: float) -> Ready:
        """Handle a batch of messages from `sender` as one step. Ignore messages from non-members."""
        self._begin_step(now)
        for message in messages:
            self._receive(sender, message, now)
        return self._finish_step(now)

    def meet(self, process: Process, introduction: wire.Introduction, now: float, source: str = "") -> Ready:
        """Handle an introduction: the list of members that a machine sends when it connects.

        :param source: the address that the introduction came from; "" if the sender has proven its name.
        """
        self._begin_step(now)
        self.runs.record_introduction(introduction, now)
        if self.runs.may_be_copy(now):
            self.leases.holder.end_all(now)
        if not self.runs.is_second_process(process, now):  # a copy of the only voter lists its own address
            received = ReceivedIntroduction(process=process, introduction=introduction, source=source, at=now)
            self._on_introduction(received, now)
        return self._finish_step(now)

    def saved(self, ready: Ready, now: float) -> Ready:
        """Record that the data of `ready` is on disk. Only saved data counts towards a majority."""
        self._begin_step(now)
        self.outbox.note_saved(ready, now)
        self.leases.on_saved(now)
        self.raft.on_saved(ready.hard_state, now)
        return self._finish_step(now)

    def disconnected(self, peer: str, now: float) -> Ready:
        """Handle the end of a connection with `peer`. The peer may still run, so no promise is shortened."""
        self._begin_step(now)
        self.raft.on_disconnected(peer, now)
        return self._finish_step(now)

    def suspended(self, now: float) -> Ready:
        """End all holdings and the leadership after a suspend, because the addresses may have been up unsupervised."""
        self._awake_since = now
        self._begin_step(now)
        self.leases.holder.end_all(now)
        self.raft.step_down(now)
        return self._finish_step(now)

    # Requests from the code that runs this node

    def list_addresses(self, by_group: Mapping[str, Collection[str]], now: float) -> Ready:
        """Set the addresses of this member's groups. An address must stay listed until it is withdrawn."""
        self._begin_step(now)
        if self.leases.list_addresses(by_group, now) and self.placing is not None:
            self.placing.place_and_send(now)
        return self._finish_step(now)

    def offer(
        self,
        offers: Iterable[wire.Offer],
        now: float,
        *,
        is_leaving: bool = False,
        request: int = 0,
        promise_seconds: float = 0.0,
    ) -> Ready:
        """Set the groups that this member is willing to hold, and its fitness for each.

        :param is_leaving: the member wants to keep only the groups that no other member takes.
        :param promise_seconds: the minimum length of promises to this member. Raising it ends the current holdings.
        :param request: if not 0, the leader replies with an OffersResponse that repeats this number.
        """
        self._begin_step(now)
        self._awake_since = now  # a first offer moves the election timer into the past; that is not a delay
        raft = self.raft
        roster = self.roster
        # A released group cannot be held again under the same log entry. The offer asks the leader for a new one.
        released = self.leases.find_released_grants(self.leases.holder.released)
        marked = tuple(
            [it if it.spent == released.get(it.group) else evolve(it, spent=released.get(it.group)) for it in offers]
        )
        if marked and not roster.offers.offers:  # delays while groups were starting do not indicate overload
            self.overload.forget()
            self._note_lateness(0.0, now)
        self.leases.holder.ask_for_at_least(promise_seconds, now)
        self.leases.note_offers(marked, now)
        self._set_offers(evolve(roster.offers, offers=marked, is_leaving=is_leaving, lists_addresses=bool(marked)))
        was_candidate = raft.timer.is_candidate
        raft.timer.fitness = roster.own_fitness
        if self.placing is not None:
            self.placing.place_and_send(now)
        elif was_candidate and not raft.timer.is_candidate and raft.role is not Role.FOLLOWER:
            raft.give_up(now)
        elif raft.leader_name is not None:
            self.outbox.send((raft.leader_name,), evolve(roster.offers, request=request))
        return self._finish_step(now)

    def set_cluster(self, view: ClusterView, now: float) -> Ready:
        """Use other facts from the Kubernetes API server from now on."""
        self._begin_step(now)
        self.roster.cluster = view
        self._set_offers(evolve(self.roster.offers, departure_revision=view.departure_revision))
        self.leases.follow_members()
        if self.raft.leader is not None:
            self.leases.third_vote.follow_partner(self.raft.leader)
        return self._finish_step(now)

    def mark_offers(self, now: float, *, is_stale: bool, is_removed: bool) -> Ready:
        """Set these two fields of the offers, which the leader asks for when they have changed."""
        self._begin_step(now)
        self._set_offers(evolve(self.roster.offers, is_stale=is_stale, is_removed=is_removed))
        if self.placing is not None:
            self.placing.place_soon(now)
        return self._finish_step(now)

    def check_readiness(self, now: float) -> Ready:
        """Test whether this member could get promises, and tell the leader if it could not. To be called regularly."""
        self._begin_step(now)
        self.leases.probe_voters()
        if self.raft.leader_name is None:  # without a quorum no member gets promises; that is not this one's fault
            self.leases.readiness.excuse(now)
        lacks_quorum = self.leases.readiness.has_failed(now)
        if lacks_quorum != self.roster.offers.lacks_quorum:
            self._set_offers(evolve(self.roster.offers, lacks_quorum=lacks_quorum))  # a leader asks for the newest
        return self._finish_step(now)

    def release(self, groups: Iterable[str], now: float) -> Ready:
        """Give back the promises for `groups`: their addresses are withdrawn."""
        self._begin_step(now)
        released = self.leases.find_released_grants(self.leases.release(groups, now))
        offers = self.roster.offers
        if any(group in offers.by_group for group in released):
            seconds = self.leases.holder.min_promise_seconds
            return self.offer(offers.offers, now, is_leaving=offers.is_leaving, promise_seconds=seconds)
        return self._finish_step(now)

    def release_leaving(self, groups: Iterable[str], now: float) -> Ready:
        """Release those `groups` that are still in `state.leaving`. The other groups are held again by now."""
        return self.release([group for group in groups if group in self.leases.holder.leaving], now)

    def lengthen(self, seconds: float, now: float) -> Ready:
        """Request promises of at least `seconds` from now on; 0 restores the usual length."""
        self._begin_step(now)
        self.leases.holder.lengthen(seconds, now)
        return self._finish_step(now)

    def set_timing(self, timing: Timing, now: float) -> Ready:
        """Switch to another timing. This is always safe. To keep all leases, switch to `Timing.towards` first."""
        self._begin_step(now)
        self.overload = Overload(timing)
        self.voter.set_usual_seconds(timing.promise_seconds, now)
        self._use_timing(timing)
        self._report_overload(now)
        return self._finish_step(now)

    def resign(self, now: float) -> Ready:
        """Give leadership away, if this member leads; it keeps the groups that it holds."""
        self._begin_step(now)
        self.raft.resign("stopped", now)
        return self._finish_step(now)

    # Requests to the leader. The messages to send come with the next Ready.

    def request(self, to: str, request: wire.MoveRequest | wire.MembersRequest, now: float) -> Ready:
        """Pass a request to `to`, which is believed to lead."""
        self.outbox.send((to,), request)
        return self._finish_step(now)

    def decide(
        self, request: wire.MoveRequest | wire.MembersRequest, now: float
    ) -> wire.MoveResponse | wire.MembersResponse:
        """Handle a request to the leader. If this member no longer leads, the response asks the sender to retry."""
        if isinstance(request, wire.MembersRequest):
            answer = self.change_members(request.member, is_removal=request.is_removal, now=now)
            return evolve(answer, request=request.request)
        wait_seconds = self.timing.ask_seconds if self.placing is None else 0.0
        refusal = self.move(request.group, request.to, now)
        return wire.MoveResponse(request=request.request, refusal=refusal, wait_seconds=wait_seconds)

    def answer_leaving(self, name: str, request: int, now: float) -> wire.OffersResponse | None:
        """Return the response that tells a stopping member what to wait for; None if this member does not lead."""
        if self.placing is None or self.member_changes is None:
            return None
        kept = self.placing.placer.count_kept(name)
        return wire.OffersResponse(request=request, kept=kept, passes_vote=self.member_changes.passes_vote(name, now))

    def move(self, group: str, to: str, now: float) -> str:
        """Place `group` on the member `to`; return why not, or "" when it is decided."""
        if self.placing is None:
            leader = self.raft.leader_name
            return f"{self.process.name} does not lead" + (f"; {leader} does" if leader else "")
        return self.placing.move(group, to, now)

    def change_members(
        self, member: MemberRecord, *, is_removal: bool, now: float, stays: bool = False
    ) -> wire.MembersResponse:
        """Add or remove one member; see `MemberChanges.change`."""
        if self.member_changes is None:  # no longer the leader: the caller will soon know the new one
            return refuse(f"{self.process.name} does not lead", self.timing.ask_seconds)
        return self.member_changes.change(member, is_removal=is_removal, now=now, stays=stays)

    # Events of raft

    def on_members_changed(self) -> None:
        """Adjust the leases to the new members."""
        self.leases.follow_members()

    def on_committed(self, before: GroupState, groups: Collection[str], now: float) -> None:
        """Hold the groups that are placed here now, and withdraw those that are placed elsewhere."""
        self.leases.apply_commit(before, groups, now)

    def on_elected(self, leader: Leader, now: float) -> None:
        """Begin to place groups and to keep the list of members."""
        self.leases.stood_at = self.raft.stood_at
        self.placing = placing = Placing(
            leader, self.roster, self._append, self.voter.promises, self.leases.holder, now
        )
        self.member_changes = MemberChanges(leader, self.roster, placing, self.voter, self.delays, self.raft.resign)
        self.member_changes.propose_first_entry(now)
        placing.place(now)
        leader.beat(now)

    def on_deposed(self, now: float) -> None:
        """Keep the held groups, and stop asking for placements that are not committed."""
        self.placing = self.member_changes = self.leases.stood_at = None
        self.leases.holder.forget_uncommitted(now)

    def _append(self, command: Command, now: float) -> Entry:
        entry = self.raft.propose(command)
        if isinstance(command, Place):  # the request for promises leaves together with the entry
            self.leases.claim_proposed(entry, now)
        return entry

    # Messages

    def _receive(self, sender: Process, message: wire.Message, now: float) -> None:
        """Check the sender of a message, and pass the message on if it counts."""
        peer = self.roster.peers.get(sender.name)
        is_far_ahead = getattr(message, "term", 0) > self.raft.term + MAX_TERMS_AHEAD  # it could exhaust the terms
        if self.voter.promises.is_dead(sender):
            return
        if peer is None or not self.roster.is_known(sender):
            # Follow a leader even if the newest list omits it, because that list may never be committed (4.1).
            is_append = isinstance(message, wire.AppendEntries | wire.InstallSnapshot)  # an older term gets a refusal
            if is_append and not is_far_ahead and self.roster.may_lead(sender):
                self._dispatch(sender, message, now)
            return
        is_newest = not peer.newest.is_later_than(sender)
        if isinstance(message, wire.Goodbye):
            is_newest = is_newest and (peer.process is None or sender.disk_id == peer.process.disk_id)
            if is_newest:
                peer.record_contact(sender, now)
                self.runs.record_message(sender, message, now)
            self._on_goodbye(sender, now, is_newest=is_newest)
        elif is_newest and not is_far_ahead:
            is_restarted = peer.record_contact(sender, now)
            self.runs.record_message(sender, message, now)
            if is_restarted and self.placing is not None and self.placing.placer.held[sender.name] > 0:
                self.placing.place_and_send(now)
            self._dispatch(sender, message, now)

    def _dispatch(self, sender: Process, message: wire.Message, now: float) -> None:
        raft = self.raft
        leases = self.leases
        match message:  # the messages of a heartbeat first
            case wire.AppendEntries() | wire.InstallSnapshot():
                if isinstance(message, wire.InstallSnapshot) or message.entries:
                    leases.note_entries(message.term, now)
                if raft.on_append(sender, message, now):
                    leases.renew_with_heartbeat(now, is_own=False)
                if isinstance(message, wire.AppendEntries) and sender.name == raft.leader_name:
                    leases.follow_disputes(message.disputed, now)
            case wire.AppendResponse():
                if raft.on_append_response(sender, message, now) and self.placing is not None:
                    self.placing.place_soon(now)
            case wire.PromiseRequest():
                if leases.on_request(sender, message, now) and self.placing is not None:
                    self.placing.place_soon(now)
            case wire.PromiseResponse():
                leases.on_response(sender, message, now)
            case wire.Release():
                leases.on_release(sender, message, now)
            case wire.Introduction():
                self._on_introduction(
                    ReceivedIntroduction(process=sender, introduction=message, source="", at=now), now
                )
            case wire.PreVoteRequest():
                self._try_bootstrap(now)
                raft.on_pre_vote(sender, message, now)
            case wire.VoteRequest():
                self._try_bootstrap(now)
                raft.on_vote(sender, message, now)
            case wire.PreVoteResponse() | wire.VoteResponse():
                self._on_vote_response(sender, message, now)
            case wire.TimeoutNow():
                raft.on_timeout_now(sender, message, now)
            case wire.Offers():
                self._on_offers(sender.name, message, now)
            case wire.MoveRequest() | wire.MembersRequest():
                self.outbox.send((sender.name,), self.decide(message, now))
            case wire.OffersResponse() | wire.MoveResponse() | wire.MembersResponse() | wire.Goodbye():
                pass  # answers are for the caller, who asked
            case _:
                assert_never(message)

    def _on_vote_response(self, sender: Process, message: wire.PreVoteResponse | wire.VoteResponse, now: float) -> None:
        peer = self.roster.peers[sender.name]
        placing = self.placing
        known = peer.offers
        self.raft.on_vote_response(sender, message, now)
        if placing is not None and known is not None and peer.offers is not known:  # a late vote, with newer offers
            placing.place_soon(now)

    def _on_goodbye(self, sender: Process, now: float, *, is_newest: bool) -> None:
        """Handle the report of a peer's keeper that the peer is dead and its addresses are down."""
        self.leases.on_goodbye(sender, now)
        if self.placing is not None:
            self.placing.place_and_send(now)
        elif is_newest and sender.name == self.raft.leader_name:
            self.raft.succeed_leader(self.raft.timer.first_successor, now)

    def _on_offers(self, name: str, offers: wire.Offers, now: float) -> None:
        peer = self.roster.peers[name]
        own = self.roster.offers
        if peer.offers is None and name in self.members and len(own.offers) > OFFERS_PER_VOTE:
            self.outbox.send((name,), own)  # that voter has just started, and needs the offers if it becomes leader
        if peer.learn(offers) and self.placing is not None:
            self.placing.place_and_send(now)
        answer = self.answer_leaving(name, offers.request, now) if offers.request else None
        if answer is not None:
            self.outbox.send((name,), answer)

    def _on_introduction(self, received: ReceivedIntroduction, now: float) -> None:
        if self.raft.on_introduction(received, now):
            self.leases.count_on_agreed_voters(now)

    def _try_bootstrap(self, now: float) -> None:
        if self.raft.bootstrap(now):
            self.leases.count_on_agreed_voters(now)

    # Each step

    def _begin_step(self, now: float) -> None:
        """End expired leases and an expired leadership first, because the process may have been paused."""
        self._note_lateness(now - max(self.deadline, self._awake_since), now)
        self.leases.expire(now)
        if self.placing is not None:
            self.placing.excuse_followers(now)
            self.raft.check_quorum(now)

    def _finish_step(self, now: float) -> Ready:
        """Queue the requests and responses that have become due, and return the caller's work."""
        if self.raft.leader is not None:
            self.leases.follow_disputes(self.raft.leader.disputed, now)
        self.leases.send_due(now)
        self._deadline = None
        return self.outbox.take_ready(self.voter.hard_state, now)

    def _note_lateness(self, seconds: float, now: float) -> None:
        """Record that a step runs `seconds` late. A member that is repeatedly late switches to longer promises."""
        is_changed = self.overload.record_delay(seconds, now)
        if is_changed:
            self._use_timing(self.overload.timing)
        if is_changed or self.outbox.is_saving or self.roster.offers.is_overloaded:
            self._report_overload(now)

    def _use_timing(self, timing: Timing) -> None:
        self.raft.set_timing(timing)
        self.leases.set_timing(timing)

    def _report_overload(self, now: float) -> None:
        """Mark the offers if this member or its disk is too slow, so that the leader prefers other members."""
        self.outbox.watch_disk(now)
        is_overloaded = self.overload.is_active or self.outbox.is_on_probation
        if is_overloaded != self.roster.offers.is_overloaded:
            self._set_offers(evolve(self.roster.offers, is_overloaded=is_overloaded))  # a leader asks for the newest
            if self.placing is not None:
                self.placing.place_soon(now)

    def _set_offers(self, offers: wire.Offers) -> None:
        """Store this member's changed offers under the next version number.

        A new leader normally learns a voter's offers from its vote. A non-voter has no vote, and a long list would
        delay the vote. In these two cases the offers are sent to the other voters in advance.
        """
        roster = self.roster
        if offers != roster.offers:
            roster.offers = evolve(offers, version=roster.offers.version + 1)
            if len(offers.offers) > OFFERS_PER_VOTE or roster.is_non_voter:  # the next leader has to know them
                self.outbox.send([name for name in roster.other_voters if name != self.raft.leader_name], roster.offers)
