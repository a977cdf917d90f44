"""A member of a raft group, without input or output: messages and the time go in, what is to be done comes out.

It reads no clock, opens no socket, draws chance from the `rng` that it is given, and never waits. The caller

1. calls `receive_messages` on input, `tick` at `deadline`, and the other methods at the events that they name, always
   with the `now` of one clock that goes on while the machine sleeps (CLOCK_BOOTTIME), read right before the call;
2. may send `Ready.early` at once; writes what a Ready wants to persist to stable storage, then sends `Ready.messages`,
   then calls `saved` if there was anything to persist. It goes on with 1 meanwhile: no other Ready needs the disk
   before `saved`. Messages go in any order, each at most once; any of them may be lost;
3. looks at `state` after each Ready: it holds each of `holdings` while its `until` lies ahead;
4. withdraws what is in `leaving`, and calls `release` only when nothing of it is up any more.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from itertools import groupby

from attrs import evolve

from kubevip_election_raft._consensus.elector import OFFERS_PER_VOTE
from kubevip_election_raft._consensus.receiver import Receiver
from kubevip_election_raft._consensus.state.introductions import Met
from kubevip_election_raft._consensus.state.leader import GUEST_SILENCE_SECONDS, Leader
from kubevip_election_raft._consensus.state.overload import Overload
from kubevip_election_raft._consensus.values.entries import Grant, Process
from kubevip_election_raft._consensus.values.messages import (
    Introduction,
    MembersRequest,
    Message,
    MoveRequest,
    Offer,
    Offers,
    PromiseRequest,
    PromiseResponse,
    Repeated,
)
from kubevip_election_raft._consensus.values.ready import Ready, Role
from kubevip_election_raft._consensus.values.timing import ALONE_PROMISE_SECONDS, Timing

#: A leader at rest repeats its heartbeat for so long; then it looks at what the passing of time alone may change.
REST_SECONDS = 0.5


class Node(Receiver):
    """The state machine of one member. Not thread-safe."""

    _deadline: float | None = None  # None: to be worked out anew

    @property
    def deadline(self) -> float:
        """When `tick` wants to be called, if nothing else happens before."""
        if self._deadline is None:
            self._deadline = self._find_deadline()
        return self._deadline

    def _find_deadline(self) -> float:
        moment = min(self._cadence.ask_at(self._holder.beat_at), self._voter.promises.free_at)
        if not self._voter.is_entitled:
            moment = min(moment, self._found_at)
        if self._leader is not None:
            return min(moment, self._leader.beat_at, self._leader.ends_at, self._place_at)
        if self._role is Role.FOLLOWER:
            moment = min(moment, self._election_timer.due)
            return min(moment, self._leader_lost_at) if self.guests else moment
        is_waiting = self._role is Role.PRE_CANDIDATE and len(self._ballot.granted) + 1 >= self._quorum
        return min(moment, self._ballot.ask_at, self._give_up_at, self._free_at if is_waiting else math.inf)

    @property
    def epoch(self) -> int:
        """The epoch that this member is of."""
        return self._voter.hard_state.epoch

    @property
    def promise_seconds(self) -> float:
        """For how long this member asks others to promise."""
        return self._holder.promise_seconds

    def find_request_time(self, until: float) -> float | None:
        """Return when this member asked for the lease that ends at `until`; None if that round is forgotten."""
        return self._holder.find_request_time(until)

    @property
    def held_by_me(self) -> int:
        """The number of groups that stay with this leader although it leaves: nobody else takes them."""
        return self._placer.count_kept(self.process.name) if self._placer is not None else 0

    @property
    def has_disk_on_probation(self) -> bool:
        """Whether a save has hung, and the disk has not proven fast since."""
        return self._outbox.is_on_probation

    def has_hung_disk(self, now: float) -> bool:
        """Return whether the save that is under way takes too long."""
        return self._outbox.is_hung(now)

    def has_successor(self, now: float) -> bool:
        """Return whether this member leads and somebody can succeed it."""
        return self._leader is not None and bool(self._successors(now))

    @property
    def has_standing_peer(self) -> bool:
        """Whether another voter would lead, by its last offers."""
        return bool(self.peers.order_successors(self._possible_heirs, -math.inf, for_others=self._leads_for_others))

    def promised_to(self, group: str, now: float) -> str | None:
        """Return the member to which this one has promised `group`."""
        process = self._voter.promises.holder(group, now)
        return process.name if process is not None else None

    # Events

    def tick(self, now: float) -> Ready:
        """Do what is due."""
        self._expire_leases(now)
        if self._leader is not None:
            self._tick_as_leader(self._leader, now)
            return self._finish_step(now, is_heartbeat=True)
        self._found(now)
        if self._role is Role.FOLLOWER:
            if now >= self._election_timer.due:
                self._stand(now)
            elif now >= self._leader_lost_at:
                self._follow(None, now)
        elif now >= self._give_up_at and self._role is Role.CANDIDATE and self._outbox.is_saving:
            self._give_up_at = now + self.timing.heartbeat_seconds  # its own vote may be the only one that it lacks
        elif now >= self._give_up_at:
            self._fail(now)
        else:
            self._ask(now)
        return self._finish_step(now)

    def _tick_as_leader(self, leader: Leader, now: float) -> None:
        if self._silence_at is not None and now + self.timing.heartbeat_seconds >= self._silence_at:
            self._silence_at = None  # those that were heard since it was worked out are silent later: no alarm for them
        is_due = now >= leader.beat_at
        if not (is_due and now < self._rests_until and now < self._place_at and self._repeat_beat(leader, now)):
            if now >= self._place_at or (self._placer is not None and self._gone(now) != self._placer.gone):
                self._place_and_tell(now)
            if now < leader.beat_at:
                return
            self._record_disks(now)
            self._beat(leader, now)
            self._rests_until = now + REST_SECONDS
            self._compact()
            self._hand_over(now)
        self._organize(now)
        if self._holder.claims:  # both in one go, so that the machine wakes up once
            self._holder.beat_at = min(self._holder.beat_at, now)

    def receive_messages(self, sender: Process, messages: Iterable[Message], now: float) -> Ready:
        """Handle a batch of messages from `sender`, in any order, as one step: their consequences are drawn once.

        Messages from non-members are ignored.
        """
        self._expire_leases(now)
        for message in messages:
            self._handle(sender, message, now)
            if not isinstance(message, Repeated):
                self._rests_until = -math.inf
        return self._finish_step(now, is_heartbeat=True)

    def renew(self, sender: Process, request: PromiseRequest, now: float) -> PromiseResponse | None:
        """Answer a request that repeats a granted one, as `receive_messages` would; None: call that instead.

        Most of what a voter hears of guests is this. The answer may leave at once; state, disk and deadline stay.
        """
        peer = self.peers.get(sender.name)
        if peer is None or peer.promised is not request.claims or now >= self.deadline or not self._is_known(sender):
            return None
        if (peer.process is not sender and peer.process != sender) or self._is_back(sender):
            return None
        longest = min(self._voter.hard_state.promise_seconds, self._outbox.safe_promise_seconds)
        if not peer.promise_seconds == request.seconds <= longest:
            return None
        response = self._voter.promise(sender, request, self._agreed.placements, now)
        if response is None or response.refused:
            return None
        peer.heard_at = now
        return response

    def meet(self, process: Process, introduction: Introduction, now: float, source: str = "") -> Ready:
        """Take how a member introduced itself, or somebody who wants to be one.

        :param source: the address that it came from, unless its name was proven.
        """
        self._expire_leases(now)
        self._meet(Met(process=process, introduction=introduction, source=source, at=now), now)
        return self._finish_step(now)

    def saved(self, ready: Ready, now: float) -> Ready:
        """Take note that what `ready` wanted to persist is on disk: only now it counts for a majority."""
        self._expire_leases(now)
        self._outbox.note_saved(ready, now)
        own, self._own_answer = self._own_answer, None
        if own is not None:
            self._answer([(self.process, own)], now)
        self._count_own(ready, now)
        if self._leader is not None:
            self._advance(self._leader, now)
        return self._finish_step(now)

    def disconnected(self, peer: str, now: float) -> Ready:
        """Take the hint that a connection with `peer` ended. It may have died, or not: no promise gets shorter."""
        self._expire_leases(now)
        if peer == self._leader_name and self._role is Role.FOLLOWER:
            self._election_timer.hint(now, self._free_at)
            if now >= self._election_timer.due:
                self._stand(now)
        return self._finish_step(now)

    def suspended(self, now: float) -> Ready:
        """End all holdings because the machine slept: their addresses may have answered without being watched.

        Leadership ends as well.
        """
        self._awake_since = now
        self._expire_leases(now)
        self._holder.end_all(now)
        if self._leader is not None:
            self._follow(None, now)
            self._election_timer.wait(now, 0)
        return self._finish_step(now)

    # Requests of the owner

    def offer(
        self,
        offers: Iterable[Offer],
        now: float,
        *,
        is_leaving: bool = False,
        request: int = 0,
        promise_seconds: float = 0.0,
    ) -> Ready:
        """Say what this member would hold, and how fit it is for each.

        :param is_leaving: it is to keep only what nobody else takes.
        :param promise_seconds: how long promises to it are to be at least. Its holdings end when that gets longer.
        :param request: not 0: the leader answers with an OffersResponse that repeats it.
        """
        self._expire_leases(now)
        self._awake_since = now  # a first offer moves its turn to stand into the past, which is no lateness
        spent = self._find_spent(self._holder.released)
        marked = tuple(
            [it if it.spent == spent.get(it.group) else evolve(it, spent=spent.get(it.group)) for it in offers]
        )
        if marked and not self.offers.offers:  # starting its groups kept it busy, which says nothing of holding them
            self.overload.forget()
            self._note_lateness(0.0, now)
        new = evolve(self.offers, offers=marked, is_leaving=is_leaving)
        self._holder.ask_for_at_least(promise_seconds, now)
        if new != self.offers:
            self._replace_offers(new)
        was_candidate = self._election_timer.is_candidate
        self._election_timer.fitness = self._own_fitness
        if self._leader is not None:
            self._place_and_tell(now)
        elif was_candidate and not self._election_timer.is_candidate and self._role is not Role.FOLLOWER:
            self._fail(now)
        if self._leader_name is not None and self._leader is None:
            self._send_early((self._leader_name,), evolve(self.offers, request=request))
        return self._finish_step(now)

    def request(self, to: str, request: MoveRequest | MembersRequest, now: float) -> Ready:
        """Pass a request to `to`, which is believed to lead."""
        self._send_early((to,), request)
        return self._finish_step(now)

    def release(self, groups: Iterable[str], now: float) -> Ready:
        """Give back the promises for `groups`: nothing of them is up any more."""
        self._expire_leases(now)
        if claims := self._holder.release(groups, now):
            self._release_claims(claims, now)
            released = [claim.group for claim in claims]
            self._apply_placements(released, {}, now)  # they may have been placed here again meanwhile
            if any(group in self.offers.by_group for group in self._find_spent(released)):
                offered, seconds = self.offers.offers, self._holder.least_seconds
                return self.offer(offered, now, is_leaving=self.offers.is_leaving, promise_seconds=seconds)
        return self._finish_step(now)

    def release_leaving(self, groups: Iterable[str], now: float) -> Ready:
        """The same for those of `groups` that are in `state.leaving` still; others are held again by now."""
        return self.release([group for group in groups if group in self._holder.leaving], now)

    def lengthen(self, seconds: float, now: float) -> Ready:
        """Have what is held promised for at least so many seconds from now on; 0 for as long as usual."""
        self._expire_leases(now)
        self._holder.lengthen(seconds, now)
        return self._finish_step(now)

    def set_timing(self, timing: Timing, now: float) -> Ready:
        """Go on with other time spans. This is always safe; no lease lapses by way of `Timing.towards`."""
        self._expire_leases(now)
        self.overload = Overload(timing)
        self._voter.set_usual_seconds(timing.promise_seconds, now)
        self._use_timing(timing)
        self._report_overload(now)
        return self._finish_step(now)

    def resign(self, now: float) -> Ready:
        """Give leadership away, if this member leads; it keeps the groups that it holds."""
        self._expire_leases(now)
        if self._leader is not None:
            self._resign(self._successors_by_log(self._leader, now), f"{self.process.name} stopped", now)
        return self._finish_step(now)

    # Small things

    @property
    def _leader_lost_at(self) -> float:
        """When a guest knows of no leader any more, unless it hears it before; voters stand for leader by then."""
        leader = self.peers.get(self._leader_name or "") if self.is_guest else None
        return leader.heard_at + GUEST_SILENCE_SECONDS if leader is not None else math.inf

    def _expire_leases(self, now: float) -> None:
        """End expired leases before anything else, however long the process did not run."""
        self._note_lateness(now - max(self.deadline, self._awake_since), now)
        self._holder.notice(now)
        if now >= self._voter.settles_at:
            self._voter.settle(now)
        if self._leader is not None and now > self._leader.beat_at + self.timing.ask_seconds:
            self._excuse_followers(self._leader, now)
        if self._leader is not None and now >= self._leader.ends_at:
            if self._leader.has_quorum:
                self._follow(None, now)
                self._election_timer.at = now
            else:
                self._fail(now)

    def _note_lateness(self, seconds: float, now: float) -> None:
        """Note an action that was due `seconds` ago: a member that is late again and again needs more time."""
        if is_changed := self.overload.record_delay(seconds, now):
            self._use_timing(self.overload.timing)
        if is_changed or self._outbox.is_saving or self.offers.is_overloaded:
            self._report_overload(now)

    def _use_timing(self, timing: Timing) -> None:
        before, self.timing = self.timing, timing
        self._holder.set_timing(self.holding_timing)
        self._election_timer.timing = timing
        if self._leader is not None:
            self._leader.set_timing(timing, before)

    def _report_overload(self, now: float) -> None:
        """Say in the offers whether this member or its disk is too slow: then the leader prefers other members."""
        self._outbox.watch_disk(now)
        is_overloaded = self.overload.is_there or self._outbox.is_on_probation
        if is_overloaded != self.offers.is_overloaded:
            self._replace_offers(evolve(self.offers, is_overloaded=is_overloaded))  # a leader asks for the newest
            self._place_soon(now)

    def _replace_offers(self, offers: Offers) -> None:
        """Make `offers` the next version, and tell the voters that would not learn it in an election."""
        self.offers = evolve(offers, version=self.offers.version + 1)
        if len(offers.offers) > OFFERS_PER_VOTE or self.is_guest:  # the next leader has to know them
            self._send_early([name for name in self.other_voters if name != self._leader_name], self.offers)

    def _finish_step(self, now: float, *, is_heartbeat: bool = False) -> Ready:
        """Do what became due meanwhile, and hand out what there is to do. Any step but a heartbeat's ends the rest."""
        if not is_heartbeat:
            self._rests_until = -math.inf
        if self._cadence.ask_at(self._holder.beat_at) <= now and (request := self._holder.ask(now)) is not None:
            self._plan_renewal(now)
            self._send_early(self.other_voters, request)
            self._promise_to_itself(request, now)
        if self._voter.promises.free_at <= now:
            self._answer(self._voter.promises.answer_due_requests(self._agreed.placements, now), now)
        self._deadline = None
        return self._outbox.hand_out(self._voter.hard_state, now)

    def _promise_to_itself(self, request: PromiseRequest, now: float) -> None:
        if self.is_alone and request.seconds == ALONE_PROMISE_SECONDS:  # an upgrade asks for longer ones
            if (own := self._voter.promise_alone(self.process, request, self._agreed.placements, now)) is not None:
                self._holder.answer(self.process.name, own, now)
        elif (own := self._voter.promise(self.process, request, self._agreed.placements, now)) is not None:
            self._give_promise(self.process, own, request.seconds, now)

    def _plan_renewal(self, now: float) -> None:
        due, heartbeat_seconds = self._holder.beat_at, self.timing.heartbeat_seconds
        if self.is_guest:
            self._cadence.plan_as_guest(due, self.holding_timing.heartbeat_seconds, heartbeat_seconds)
        else:
            self._cadence.plan_as_voter(due, heartbeat_seconds, now)

    def _find_spent(self, groups: Iterable[str]) -> dict[str, Grant]:
        """Return those of `groups` that are placed here by a grant that was given back, each with that grant."""
        return {
            group: placement.grant
            for placement, run in groupby(groups, self._agreed.placements.get)
            if placement is not None and placement.process == self.process
            for group in run
            if self._holder.is_spent(group, placement.grant)
        }
