"""Requests promises for the groups that the log places on this member, and gives promises to other holders.

The package `promise` implements the rule itself. This module connects its two sides to the log, the disk and the peers.
Holding is independent of the raft role: a member keeps its groups under any leader, as long as a majority promises.

Waking up costs a voter more CPU time than responding does. So holders align their requests with the leader's heartbeat,
when the voter is awake anyway. The alignment changes neither the rate of requests nor the length of promises, so safety
and failover time do not depend on it.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Mapping
from itertools import groupby

from kubevip_election_raft._consensus.promise.holder_side import Holder
from kubevip_election_raft._consensus.promise.readiness import Readiness
from kubevip_election_raft._consensus.promise.voter_side import AddressedResponse
from kubevip_election_raft._consensus.state.log import Log
from kubevip_election_raft._consensus.state.outbox import Outbox
from kubevip_election_raft._consensus.state.peers import Peer
from kubevip_election_raft._consensus.state.roster import Roster
from kubevip_election_raft._consensus.state.runs import Runs
from kubevip_election_raft._consensus.state.third_vote import ThirdVote
from kubevip_election_raft._consensus.state.voter import Voter
from kubevip_election_raft._consensus.values.addresses import Line
from kubevip_election_raft._consensus.values.entries import Entry, Grant, GroupState, Placement, Process
from kubevip_election_raft._consensus.values.messages import Claim, Offer, PromiseRequest, PromiseResponse, Release
from kubevip_election_raft._consensus.values.ready import Failover
from kubevip_election_raft._consensus.values.timing import ALONE_PROMISE_SECONDS, Timing

#: A non-voter aligns its requests with heartbeats only if its requests are at least this many heartbeats apart.
MIN_HEARTBEATS = 2

#: A voter waits this fraction of the interval for a late heartbeat. Then it sends its request anyway.
GRACE = 0.1


class Cadence:
    """Aligns the promise requests of a follower with the leader's heartbeats."""

    def __init__(self) -> None:
        self._heard_at = 0.0  # the last heartbeat
        self._due = self._in_step = math.inf  # the next renewal: as the holder has planned it, and as it is sent

    def note_heartbeat(self, now: float) -> None:
        """Record the arrival of a heartbeat that carried nothing new."""
        self._heard_at = now

    def forget_plan(self) -> None:
        """Let the next request leave as soon as it is due."""
        self._due = self._in_step = math.inf

    def plan_as_non_voter(self, due: float, interval_seconds: float, heartbeat_seconds: float) -> None:
        """Delay the renewal that is `due` until the expected time of a heartbeat. A non-voter receives few."""
        if interval_seconds >= MIN_HEARTBEATS * heartbeat_seconds:
            self._due = due
            self._in_step = due + (self._heard_at - due) % heartbeat_seconds

    def plan_as_voter(self, due: float, heartbeat_seconds: float, now: float) -> None:
        """Let the renewal that is `due` wait for the next heartbeat, if the last renewal was sent with one."""
        self._due = due
        self._in_step = due + (GRACE * heartbeat_seconds if now == self._heard_at else 0.0)

    def ask_at(self, due: float) -> float:
        """Return when to send the request that is `due`. Only the planned renewal waits: a failover never does."""
        return self._in_step if due == self._due else due


class Leases:
    """Renews the leases of one member, and gives its promises to other members.

    `is_alone` is true if both the newest and the committed list of members contain only this member. While this member
    leads, `stood_at` is the time at which it started its election.
    """

    def __init__(self, roster: Roster, runs: Runs, log: Log, voter: Voter, outbox: Outbox, timing: Timing) -> None:
        self._roster = roster
        self._runs = runs
        self._log = log
        self._voter = voter
        self._outbox = outbox
        self._timing = timing
        self._process = roster.process
        self._promises = voter.promises
        self.holder = Holder(roster.process, timing)
        self.third_vote = ThirdVote(roster)
        self._cadence = Cadence()
        self.readiness = Readiness(roster.process.name, voter.silent_until)
        self.is_alone = False
        self.stood_at: float | None = None
        self._non_voters: object = None  # the non-voters for which the holder's timing was chosen
        self._disk_ids: dict[str, int] = {}  # of the committed voters
        self._own_answer: PromiseResponse | None = None  # of this voter to this holder, while it waits for the disk
        self._term_began_at = -math.inf  # when the first entries of the current leader arrived
        self._decided_at = -math.inf  # when entries last arrived while all earlier ones were committed
        self._candidate_at = -math.inf  # when this member last became a candidate for a group

    @property
    def holding_timing(self) -> Timing:
        """The heartbeat interval and promise length that this member uses as a holder."""
        if self.is_alone:
            return self._timing.for_only_member()
        return self._timing.for_non_voters(len(self._roster.non_voters)) if self._roster.is_non_voter else self._timing

    def set_timing(self, timing: Timing) -> None:
        """Use other timing values from now on."""
        self._timing = timing
        self.holder.set_timing(self.holding_timing)

    # Time

    @property
    def deadline(self) -> float:
        """When `send_due` has a request or an answer to send."""
        return min(self._cadence.ask_at(self.holder.beat_at), self._promises.free_at)

    def expire(self, now: float) -> None:
        """End expired leases, and shorten the promise length on disk once all longer promises have ended."""
        self.holder.notice(now)
        self._voter.settle(now)

    def renew_with_heartbeat(self, now: float, *, is_own: bool) -> None:
        """Send the next request together with a heartbeat or its response, which saves a wake-up."""
        if not is_own:
            self._cadence.note_heartbeat(now)
        if self.holder.claims and is_own:
            self.holder.beat_at = min(self.holder.beat_at, now)
        elif self.holder.claims and not self._roster.is_non_voter:
            self.holder.beat_at = now
            self._cadence.forget_plan()

    def send_due(self, now: float) -> None:
        """Ask for promises if a renewal is due, and answer the waiting requests whose time has come."""
        if self._cadence.ask_at(self.holder.beat_at) <= now and (request := self.holder.ask(now)) is not None:
            due = self.holder.beat_at
            heartbeat_seconds = self._timing.heartbeat_seconds
            if self._roster.is_non_voter:
                self._cadence.plan_as_non_voter(due, self.holding_timing.heartbeat_seconds, heartbeat_seconds)
            else:
                self._cadence.plan_as_voter(due, heartbeat_seconds, now)
            self._outbox.send(self._roster.other_voters, request)
            self._promise_to_itself(request, now)
        self._send_answers(self._promises.answer_due_requests(self._log.agreed.placements, now), now)

    # Members

    def follow_members(self) -> None:
        """Use a long lease while no other member could take over, and the usual lease once a member joins."""
        roster = self._roster
        agreed = self._log.agreed
        self._promises.members_index = self._log.members()[0]
        self._promises.coverage.keep_listings({self._process.name, *roster.peers})
        has_company = roster.members != (self._process.name,) or bool(roster.non_voters)
        if has_company:
            self._voter.end_being_alone()
        may_be_replaced = roster.cluster.lease is not None or roster.cluster.expects_return
        is_alone = not has_company and len(agreed.members) == 1 and not agreed.guests and not may_be_replaced
        if is_alone != self.is_alone or roster.non_voters is not self._non_voters:
            self.is_alone = is_alone
            self._non_voters = roster.non_voters
            self.holder.set_timing(self.holding_timing)

    def count_on_agreed_voters(self, now: float) -> None:
        """Count only the promises of committed voters, because a newer list may be lost (see `holder_side`)."""
        disk_ids = {record.name: record.disk_id for record in self._roster.agreed_voters}
        for name, disk_id in disk_ids.items():
            if self._disk_ids.get(name, 0) not in (0, disk_id):
                self.holder.forget_voter(name)
        self._disk_ids = disk_ids
        if self.readiness.is_ready(now):
            self.readiness.excuse(now)  # this member has not asked the new voters yet
        self.readiness.set_voters(disk_ids)
        self.holder.set_voters(disk_ids, self._log.agreed.members_index, now)

    # Holding

    def note_entries(self, term: int, now: float) -> None:
        """Note when a leader's decisions arrive, before the log has them. Only reports depend on these times."""
        if term != self._log.last_term:
            self._term_began_at = now
        if self._log.commit == self._log.last_index:
            self._decided_at = now

    def note_offers(self, offers: Iterable[Offer], now: float) -> None:
        """Note this member's offers, before the roster has them. Only reports depend on their time."""
        known = self._roster.offers.by_group
        if any(offer.group not in known for offer in offers):
            self._candidate_at = now

    def apply_commit(self, before: GroupState, groups: Collection[str], now: float) -> None:
        """Apply a newly committed state, in which the placement of `groups` may differ from `before`."""
        self._promises.require_evaluation(groups)
        if self._log.agreed.members_index != before.members_index:
            self.count_on_agreed_voters(now)
        self.follow_members()
        self._apply_placements(groups, before.placements, now)

    def list_addresses(self, by_group: Mapping[str, Collection[str]], now: float) -> bool:
        """Set this member's addresses, and send them to the voters at once. Return whether they have changed."""
        is_changed = self.holder.addresses.set_listed(by_group)
        if is_changed:
            self.holder.update_addresses(now)
            self.probe_voters()
        return is_changed

    def follow_disputes(self, decided: tuple[Line, ...], now: float) -> None:
        """Request a disputed address only for the group that the leader has chosen."""
        if self.holder.addresses.set_decided(decided):
            self.holder.update_addresses(now)

    def claim_proposed(self, entry: Entry, now: float) -> None:
        """Ask for the groups that this leader has just placed on itself; it holds them only after the commit."""
        with self.holder.batch(now):
            for placement, groups in groupby(entry.placements, entry.placements.get):
                if placement is not None and placement.process == self._process:
                    self._claim(groups, placement, self._log.agreed.placements, now, is_committed=False)

    def release(self, groups: Iterable[str], now: float) -> list[str]:
        """Give back the promises for `groups`, whose addresses are withdrawn; return the groups that were claimed."""
        claims = self.holder.release(groups, now)
        released = [claim.group for claim in claims]
        if claims:
            self._release_claims(claims, now)
            self._apply_placements(released, {}, now)  # they may have been placed here again meanwhile
        return released

    def find_released_grants(self, groups: Iterable[str]) -> dict[str, Grant]:
        """Return the `groups` that are placed here under a grant that was already released, each with that grant."""
        return {
            group: placement.grant
            for placement, run in groupby(groups, self._log.agreed.placements.get)
            if placement is not None and placement.process == self._process
            for group in run
            if self.holder.has_released(group, placement.grant)
        }

    def _apply_placements(self, groups: Iterable[str], before: Mapping[str, Placement], now: float) -> None:
        """Claim or withdraw `groups` according to the committed state. `before` has their previous placements."""
        elsewhere: list[str] = []
        with self.holder.batch(now):
            for placement, run in groupby(groups, self._log.agreed.placements.get):
                if placement is not None and placement.process == self._process:
                    self._claim(run, placement, before, now, is_committed=True)
                else:
                    elsewhere += run
            unused = self.holder.withdraw(elsewhere, now)
        if unused:
            self._release_claims(unused, now)

    def _claim(
        self, groups: Iterable[str], by: Placement, before: Mapping[str, Placement], now: float, *, is_committed: bool
    ) -> None:
        """Ask for `groups`, which are placed here by the committed state or by this leader's newest decision."""
        for previous, run in groupby(groups, before.get):
            peer = self._roster.peers.get(previous.process.name) if previous else None
            silent_since = peer.find_last_contact(previous.process) if peer and previous else None
            failed_at = self._find_failure_time(peer, previous.process, now) if peer and previous else None
            stood_at = now
            if self.stood_at is not None and silent_since is not None and self.stood_at >= silent_since:
                stood_at = self.stood_at  # the election was a part of this failover
            has_returned = peer is not None and peer.has_returned_as_holder(now)
            failover = Failover(
                why=by.why, silent_since=silent_since, stood_at=stood_at, failed_at=failed_at, has_returned=has_returned
            )
            self.holder.place([*run], by.grant, failover, is_committed=is_committed, now=now)

    def _find_failure_time(self, peer: Peer, holder: Process, now: float) -> float | None:
        """Return when a holder fell silent. This member's last contact is too early if only this member was cut off.

        A leader moves the groups of a silent holder within one promise. So the holder was alive shortly before that
        decision, unless the leader is new or has waited for this member to become a candidate. A margin of a second
        promise leaves the usual, exact time as it is.
        """
        failed_at = peer.find_failure_time(holder, now)
        alive_at = self._decided_at - 2 * max(self._timing.promise_seconds, peer.promise_seconds)
        if failed_at is None or alive_at <= self._term_began_at or failed_at < self._candidate_at:
            return failed_at
        return max(failed_at, alive_at)

    def _release_claims(self, claims: tuple[Claim, ...], now: float) -> None:
        """Send every voter the release of `claims`, whose addresses are withdrawn."""
        self._outbox.send(self._roster.other_voters, Release(claims=claims))
        self._send_answers(self._promises.release(self._process, claims, self._log.agreed.placements, now), now)

    def on_response(self, sender: Process, response: PromiseResponse, now: float) -> None:
        """Count a voter's answer, unless the committed list has another disk under that name."""
        if self._disk_ids.get(sender.name, 0) not in (0, sender.disk_id):
            return
        if response.is_for(self._process):
            self.readiness.record_answer(sender.name, now)
        self.holder.answer(sender.name, response, now)

    def probe_voters(self) -> None:
        """Send the voters a request without claims, unless this member asks them for promises anyway."""
        if not self.holder.claims:
            self._outbox.send(self._roster.other_voters, self.holder.make_probe_request())

    # Promising

    def on_request(self, sender: Process, request: PromiseRequest, now: float) -> bool:
        """Give or refuse the promises that a peer asks for. Return whether it lists other addresses than before."""
        listings = self._promises.coverage.listings
        before = listings.get(sender.name)
        peer = self._roster.peers[sender.name]
        peer.unheld = request.unheld
        peer.claims_since = min(peer.claims_since, now) if request.claims else math.inf
        if request.claims:
            peer.promise_seconds = request.seconds
        response = self._voter.promise(sender, request, self._log.agreed.placements, now)
        if response is not None:
            self._give_promise(sender, response, request.seconds, now)
        return listings.get(sender.name) is not before

    def on_release(self, sender: Process, message: Release, now: float) -> None:
        """End the promises that a peer gives back, and answer the requests that waited for that."""
        self.holder.note_previous_release([claim.group for claim in message.claims], now)
        self._send_answers(self._promises.release(sender, message.claims, self._log.agreed.placements, now), now)

    def on_goodbye(self, sender: Process, now: float) -> None:
        """End all promises to a dead process, and answer the requests that waited for that."""
        self._send_answers(self._promises.end_promises_to(sender, self._log.agreed.placements, now), now)

    def on_saved(self, now: float) -> None:
        """Count this member's promise to itself, if that promise was waiting for the disk."""
        own = self._own_answer
        self._own_answer = None
        if own is not None:
            self._send_answers([(self._process, own)], now)

    def _promise_to_itself(self, request: PromiseRequest, now: float) -> None:
        placements = self._log.agreed.placements
        if self.is_alone and request.seconds == ALONE_PROMISE_SECONDS:  # an upgrade asks for longer ones
            own = self._voter.promise_alone(self._process, request, placements, now)
            if own is not None:
                self.holder.answer(self._process.name, own, now)
        elif (own := self._voter.promise(self._process, request, placements, now)) is not None:
            self._give_promise(self._process, own, request.seconds, now)

    def _send_answers(self, answers: Iterable[AddressedResponse], now: float) -> None:
        for process, response in answers:
            self._give_promise(process, response, self._voter.hard_state.promise_seconds, now)

    def _give_promise(self, to: Process, response: PromiseResponse, seconds: float, now: float) -> None:
        """Deliver a promise of at most `seconds`. If the disk records a shorter length, wait for the next save."""
        if self._runs.may_be_copy(now) or not self.third_vote.may_promise(now):
            return
        is_safe = seconds <= self._outbox.safe_promise_seconds
        is_own = to.name == self._process.name
        if is_own and is_safe:
            self.holder.answer(to.name, response, now)
        elif is_own:
            self._own_answer = response
        elif is_safe:
            self._outbox.send((to.name,), response)
        else:
            self._outbox.send_after_save(to.name, response)
