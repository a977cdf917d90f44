"""The promises of one member, both ways: it asks for the groups that the log places on it, and answers other holders.

`promise` has the rule itself; this module connects its two sides with the log, the disk and the peers. Holding does not
depend on the role in raft: a member keeps its groups under any leader, for as long as a majority promises.

Waking up costs a voter more than answering does. Requests that are in step arrive together, while it is awake anyway.
Holders ask as often as otherwise, and for promises of the same length, so safety and takeovers do not depend on this.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Mapping
from itertools import groupby

from kubevip_election_raft._consensus.promise.holder_side import Holder
from kubevip_election_raft._consensus.promise.readiness import Readiness
from kubevip_election_raft._consensus.promise.voter_side import Answer
from kubevip_election_raft._consensus.state.log import Log
from kubevip_election_raft._consensus.state.outbox import Outbox
from kubevip_election_raft._consensus.state.roster import Roster
from kubevip_election_raft._consensus.state.voter import Voter
from kubevip_election_raft._consensus.values.entries import Entry, Grant, GroupState, Placement, Process
from kubevip_election_raft._consensus.values.messages import Claim, PromiseRequest, PromiseResponse, Release
from kubevip_election_raft._consensus.values.ready import Takeover
from kubevip_election_raft._consensus.values.timing import ALONE_PROMISE_SECONDS, Timing

#: A guest that asks more often than once in so many heartbeats has no time to wait for the next one.
LEAST_HEARTBEATS = 2

#: A voter waits for a late heartbeat for this part of the interval; then it asks without it.
GRACE = 0.1


class Cadence:
    """The moments at which one follower asks."""

    def __init__(self) -> None:
        self._heard_at = 0.0  # the last heartbeat
        self._due = self._in_step = math.inf  # the next renewal: as the holder has planned it, and as it is sent

    def note_heartbeat(self, now: float) -> None:
        """Note that the leader was heard at rest."""
        self._heard_at = now

    def forget_plan(self) -> None:
        """Let the next request leave as soon as it is due."""
        self._due = self._in_step = math.inf

    def plan_as_guest(self, due: float, interval_seconds: float, heartbeat_seconds: float) -> None:
        """Put the renewal that is `due` off until a heartbeat, of which a guest hears only a few."""
        if interval_seconds >= LEAST_HEARTBEATS * heartbeat_seconds:
            self._due, self._in_step = due, due + (self._heard_at - due) % heartbeat_seconds

    def plan_as_voter(self, due: float, heartbeat_seconds: float, now: float) -> None:
        """Leave the renewal that is `due` to the next heartbeat, if the last one went with one, too."""
        self._due, self._in_step = due, due + (GRACE * heartbeat_seconds if now == self._heard_at else 0.0)

    def ask_at(self, due: float) -> float:
        """Return when to send the request that is `due`. Only the planned renewal waits: a takeover never does."""
        return self._in_step if due == self._due else due


class Leases:
    """Renews the leases of one member, and gives its promises to others.

    `is_alone`: the newest list of members and the agreed one name this member and nobody else. `stood_at`: while this
    member leads, when it began to ask for votes.
    """

    def __init__(self, roster: Roster, log: Log, voter: Voter, outbox: Outbox, timing: Timing) -> None:
        self._roster, self._log, self._voter, self._outbox, self._timing = roster, log, voter, outbox, timing
        self._process, self._promises = roster.process, voter.promises
        self.holder, self._cadence = Holder(roster.process, timing), Cadence()
        self.readiness = Readiness(roster.process.name, voter.silent_until)
        self.is_alone = False
        self.stood_at: float | None = None
        self._guests: object = None  # the guests for which the holder's timing was chosen
        self._disk_ids: dict[str, int] = {}  # of the agreed voters
        self._own_answer: PromiseResponse | None = None  # of this voter to this holder, while it waits for the disk

    @property
    def holding_timing(self) -> Timing:
        """The time spans by which this member holds."""
        if self.is_alone:
            return self._timing.for_only_member()
        return self._timing.for_guests(len(self._roster.guests)) if self._roster.is_guest else self._timing

    def set_timing(self, timing: Timing) -> None:
        """Use other time spans from now on."""
        self._timing = timing
        self.holder.set_timing(self.holding_timing)

    # Time

    @property
    def deadline(self) -> float:
        """When `send_due` has a request or an answer to send."""
        return min(self._cadence.ask_at(self.holder.beat_at), self._promises.free_at)

    def expire(self, now: float) -> None:
        """End the leases that have run out, and the silence that long promises demand after a start."""
        self.holder.notice(now)
        self._voter.settle(now)

    def renew_with_heartbeat(self, now: float, *, is_own: bool) -> None:
        """Send the next request together with this member's own heartbeat, or its answer to one: one wake-up less."""
        if not is_own:
            self._cadence.note_heartbeat(now)
        if self.holder.claims and is_own:
            self.holder.beat_at = min(self.holder.beat_at, now)
        elif self.holder.claims and not self._roster.is_guest:
            self.holder.beat_at = now
            self._cadence.forget_plan()

    def send_due(self, now: float) -> None:
        """Ask for promises if a renewal is due, and answer the waiting requests whose time has come."""
        if self._cadence.ask_at(self.holder.beat_at) <= now and (request := self.holder.ask(now)) is not None:
            due, heartbeat_seconds = self.holder.beat_at, self._timing.heartbeat_seconds
            if self._roster.is_guest:
                self._cadence.plan_as_guest(due, self.holding_timing.heartbeat_seconds, heartbeat_seconds)
            else:
                self._cadence.plan_as_voter(due, heartbeat_seconds, now)
            self._outbox.send(self._roster.other_voters, request)
            self._promise_to_itself(request, now)
        self._send_answers(self._promises.answer_due_requests(self._log.agreed.placements, now), now)

    # Members

    def follow_members(self) -> None:
        """Hold by a long lease while nobody could take over, and by the usual one as soon as a member joins."""
        roster, agreed = self._roster, self._log.agreed
        self._promises.members_index = self._log.members()[0]
        has_company = roster.members != (self._process.name,) or bool(roster.guests)
        if has_company:
            self._voter.end_being_alone()
        is_alone = not has_company and len(agreed.members) == 1 and not agreed.guests
        if is_alone != self.is_alone or roster.guests is not self._guests:
            self.is_alone, self._guests = is_alone, roster.guests
            self.holder.set_timing(self.holding_timing)

    def count_on_agreed_voters(self, now: float) -> None:
        """Count the promises of the agreed members only: a newer list may never be agreed (see `holder_side`)."""
        disk_ids = {record.name: record.disk_id for record in self._roster.agreed_voters}
        for name, disk_id in disk_ids.items():
            if self._disk_ids.get(name, 0) not in (0, disk_id):
                self.holder.forget_voter(name)
        self._disk_ids = disk_ids
        self.readiness.set_voters(disk_ids)
        self.holder.set_voters(disk_ids, self._log.agreed.members_index, now)

    # Holding

    def apply_commit(self, before: GroupState, groups: Collection[str], now: float) -> None:
        """Follow a new agreed state, in which `groups` may be placed differently than `before`."""
        self._promises.judge_again(groups)
        if self._log.agreed.members_index != before.members_index:
            self.count_on_agreed_voters(now)
        self.follow_members()
        self._apply_placements(groups, before.placements, now)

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

    def find_spent(self, groups: Iterable[str]) -> dict[str, Grant]:
        """Return the `groups` that are placed here by a grant that was given back, each with that grant."""
        return {
            group: placement.grant
            for placement, run in groupby(groups, self._log.agreed.placements.get)
            if placement is not None and placement.process == self._process
            for group in run
            if self.holder.is_spent(group, placement.grant)
        }

    def _apply_placements(self, groups: Iterable[str], before: Mapping[str, Placement], now: float) -> None:
        """Hold these groups, or hold them no more, as is agreed; `before` has their placements until now."""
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
        """Ask for `groups`, which are placed here by the agreed state or by this leader's newest decision."""
        for previous, run in groupby(groups, before.get):
            peer = previous and self._roster.peers.get(previous.process.name)
            silent_since = peer.find_last_contact(previous.process) if peer and previous else None
            stood_at = now
            if self.stood_at is not None and silent_since is not None and self.stood_at >= silent_since:
                stood_at = self.stood_at  # the election was a part of this takeover
            takeover = Takeover(why=by.why, silent_since=silent_since, stood_at=stood_at)
            self.holder.place([*run], by.grant, takeover, is_committed=is_committed, now=now)

    def _release_claims(self, claims: tuple[Claim, ...], now: float) -> None:
        """Send every voter the release of `claims`, whose addresses are withdrawn."""
        self._outbox.send(self._roster.other_voters, Release(claims=claims))
        self._send_answers(self._promises.release(self._process, claims, self._log.agreed.placements, now), now)

    def on_response(self, sender: Process, response: PromiseResponse, now: float) -> None:
        """Count a voter's answer, unless the agreed list has another disk under that name.

        A voter that knows no subgroups may promise their parent to another process, so it never counts for them.
        """
        if self._disk_ids.get(sender.name, 0) not in (0, sender.disk_id):
            return
        if response.is_for(self._process):
            self.readiness.record_answer(sender.name, now)
        if self._roster.introductions.knows_subgroups(sender) or not self.holder.claims_subgroups:
            self.holder.answer(sender.name, response, now)

    def try_voters(self) -> None:
        """Send the voters a request without claims, unless this member asks them for promises anyway."""
        if not self.holder.claims:
            self._outbox.send(self._roster.other_voters, self.holder.ask_for_nothing())

    # Promising

    def on_request(self, sender: Process, request: PromiseRequest, now: float) -> None:
        """Give or refuse the promises that a peer asks for."""
        peer = self._roster.peers[sender.name]
        peer.unheld = request.unheld
        if request.claims:
            peer.promise_seconds = request.seconds
        if (response := self._voter.promise(sender, request, self._log.agreed.placements, now)) is not None:
            self._give_promise(sender, response, request.seconds, now)

    def on_release(self, sender: Process, message: Release, now: float) -> None:
        """End the promises that a peer gives back, and answer the requests that waited for that."""
        self.holder.note_let_go([claim.group for claim in message.claims], now)
        self._send_answers(self._promises.release(sender, message.claims, self._log.agreed.placements, now), now)

    def on_goodbye(self, sender: Process, now: float) -> None:
        """End all promises to a dead process, and answer the requests that waited for that."""
        self._send_answers(self._promises.end_promises_to(sender, self._log.agreed.placements, now), now)

    def on_saved(self, now: float) -> None:
        """Count this member's promise to itself, if that waited for the disk."""
        own, self._own_answer = self._own_answer, None
        if own is not None:
            self._send_answers([(self._process, own)], now)

    def _promise_to_itself(self, request: PromiseRequest, now: float) -> None:
        placements = self._log.agreed.placements
        if self.is_alone and request.seconds == ALONE_PROMISE_SECONDS:  # an upgrade asks for longer ones
            if (own := self._voter.promise_alone(self._process, request, placements, now)) is not None:
                self.holder.answer(self._process.name, own, now)
        elif (own := self._voter.promise(self._process, request, placements, now)) is not None:
            self._give_promise(self._process, own, request.seconds, now)

    def _send_answers(self, answers: Iterable[Answer], now: float) -> None:
        for process, response in answers:
            self._give_promise(process, response, self._voter.hard_state.promise_seconds, now)

    def _give_promise(self, to: Process, response: PromiseResponse, seconds: float, now: float) -> None:
        """Pass on a promise of at most `seconds`; one that is longer than the disk knows of waits for the disk."""
        is_safe, is_own = seconds <= self._outbox.safe_promise_seconds, to.name == self._process.name
        if is_own and is_safe:
            self.holder.answer(to.name, response, now)
        elif is_own:
            self._own_answer = response
        elif is_safe:
            self._outbox.send((to.name,), response)
        else:
            self._outbox.send_after_save(to.name, response)
