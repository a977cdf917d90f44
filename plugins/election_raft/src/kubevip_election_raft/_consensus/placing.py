"""Places groups by entries of the log, as leader: knows who is there, and asks `placement` where groups go."""

from __future__ import annotations

import math
from collections.abc import Mapping

from attrs import evolve

from kubevip_election_raft._consensus.choices.placement import Placer, Stand, split
from kubevip_election_raft._consensus.choices.spreading import Spreader
from kubevip_election_raft._consensus.elector import OFFERS_PER_VOTE
from kubevip_election_raft._consensus.replicator import Replicator
from kubevip_election_raft._consensus.state.leader import GUEST_SILENCE_SECONDS, Leader
from kubevip_election_raft._consensus.state.peers import Peer
from kubevip_election_raft._consensus.values.entries import (
    OPENINGS_PER_PROCESS,
    MemberRecord,
    NoOp,
    Place,
    Process,
    SetMembers,
)
from kubevip_election_raft._consensus.values.messages import Offer, Offers, OffersResponse
from kubevip_election_raft._consensus.values.ready import Role
from kubevip_election_raft._consensus.values.timing import CLOCK_RATIO

#: For so long a group that is placed for the first time waits for a preferred member.
PREFER_HEARTBEATS = 10

#: The offers of a witness; one object, so that it is looked at once.
_NOTHING: Mapping[str, Offer] = {}


class Placing(Replicator):
    """A member that places groups, as leader."""

    _spreader: Spreader  # of leaders

    def _become_leader(self, now: float) -> None:
        self._role, self._leader_name = Role.LEADER, self.process.name
        self._leader = Leader(self.term, self.other_voters, self._log, self.timing, now, self.guests)
        self._placer = Placer(
            own=self.process.name,
            order=(*self.members, *self.guests),
            settle_seconds=self.timing.heartbeat_seconds,
            prefer_seconds=PREFER_HEARTBEATS * self.timing.heartbeat_seconds,
        )
        self._spreader = Spreader()
        self._placer.record_placement(self._agreed.placements)
        for entry in self._log.between(self._log.commit, self._log.last_index):
            self._note_decided(entry, now)
        for name, peer in self.peers.items():  # a peer that was never heard gets some time to be heard
            peer.alive_at = now if peer.heard_at == -math.inf or name in self.guests else peer.heard_at
            peer.here_since, peer.placed_at = math.inf, now
        self._members_since, self._leaving_members = math.inf, set()
        records = self._as_heard(now)
        is_first = self._log.members()[0] == 0 and any(record.birth for record in records)  # joiners have to know
        self._propose(SetMembers(members=records) if is_first or records != self.records else NoOp(), now)
        self._place(now)
        self._beat(self._leader, now)

    def _place(self, now: float) -> bool:
        """Decide where groups go; return whether anything was decided."""
        placer = self._placer
        assert placer is not None
        placer.gone, self._silence_at = self._gone(now), None
        stands = self._stands(now)
        decided = placer.decide(stands, lambda process: self._why_gone(process, now), now)
        if self.most_voters:
            decided = decided or self._spreader.decide(placer, stands, now)
            placer.look_at = min(placer.look_at, max(self._spreader.look_at, now + self.timing.heartbeat_seconds))
        for part in split(decided):
            self._propose(Place(placed=part), now)
        return bool(decided)

    def _place_and_tell(self, now: float) -> None:
        """The same, and tell the followers if anything was decided."""
        if self._leader is not None and self._place(now):
            self._beat(self._leader, now)

    def _stands(self, now: float) -> Mapping[str, Stand]:
        """Return who is there, by name, of those that said what they stand for; this leader first."""
        stands = {self.process.name: Stand.of(self.process, self.offers)}
        for name, peer in self.peers.items():
            if peer.process is not None and peer.offers is not None and not self._why_gone(peer.process, now):
                stands[name] = Stand.of(peer.process, peer.offers)
        for name in self._leaving_members & stands.keys():
            stands[name] = evolve(stands[name], is_leaving=True)
        for name, follower in self._leader.followers.items() if self._leader is not None else ():
            if follower.disk.is_on_probation and name in stands:
                stands[name] = evolve(stands[name], has_hung_disk=follower.disk.is_hung, is_overloaded=True)
        for name in self._witnesses & stands.keys():  # as the log says, whatever its own file does
            stands[name] = evolve(stands[name], offers=_NOTHING, preferring=())
        return stands

    # Members

    def _as_heard(self, now: float) -> tuple[MemberRecord, ...]:
        """Return the members with the births of those that were heard, and where those listen that are heard now."""
        heard = {name: peer.process for name, peer in self.peers.items() if peer.process is not None}
        heard[self.process.name] = self.process
        records = list[MemberRecord]()
        for record in self.records:
            process, peer = heard.get(record.name), self.peers.get(record.name)
            if process is not None and record.birth == 0:
                record = evolve(record, birth=process.birth)
            is_there = peer is None or now - peer.heard_at <= self.timing.promise_seconds
            records.append(self.introductions.located(record, process, now) if is_there else record)
        return tuple(records)

    def _guests_as_heard(self, now: float) -> tuple[MemberRecord, ...]:
        """Return the guests that have another disk, or listen elsewhere, than the log says."""
        changed = list[MemberRecord]()
        for name, record in self.guests.items():
            peer = self.peers[name]
            if peer.process is not None and now - peer.heard_at <= GUEST_SILENCE_SECONDS:
                heard = self.introductions.located(evolve(record, birth=peer.process.birth), peer.process, now)
                if heard != record:
                    changed.append(heard)
        return tuple(changed)

    def _why_gone(self, process: Process, now: float) -> str:
        """Say why `process` is not there; "" when it is, or may be."""
        if process.name == self.process.name:
            return "" if process == self.process else _why_replaced(process, self.process)
        peer = self.peers.get(process.name)
        if peer is None:
            return f"{process.name} was removed"
        if self._voter.promises.is_dead(process):
            return f"{process.name} died"
        if peer.process is not None and peer.process.incarnation > process.incarnation:
            return _why_replaced(process, peer.process)
        return f"{process.name} is silent" if now >= self._silent_at(process.name, peer) else ""

    def _silent_at(self, name: str, peer: Peer) -> float:
        """Return when a holder is taken for dead, if it is not heard before: its lease is over, its promises nearly.

        So its group is placed elsewhere, and asked for, by the time at which the voters are free. A guest answers
        heartbeats seldom, but what it holds it asks for all the time.
        """
        promise_seconds = max(self.timing.promise_seconds, peer.promise_seconds)
        patience = (promise_seconds / CLOCK_RATIO + promise_seconds) / 2
        if name not in self.guests:
            return peer.alive_at + patience
        silent_at = peer.alive_at + GUEST_SILENCE_SECONDS
        if self._placer is None or not self._placer.held[name]:
            return silent_at
        return min(silent_at, max(peer.heard_at, peer.placed_at) + patience)

    def _excuse_followers(self, leader: Leader, now: float) -> None:
        """Leave the time by which this leader's heartbeat is late out of its followers' silence: it has not asked them.

        Otherwise a busy leader would take their groups, and be busier still.
        """
        since = max(leader.beat_at, leader.excused_until)
        for name in self.peers.keys() - self._gone(since):
            peer = self.peers[name]
            peer.alive_at = min(peer.alive_at + now - since, now)
            peer.placed_at = min(max(peer.placed_at, peer.heard_at) + now - since, now)
        leader.excused_until, self._silence_at = now, None

    def _gone(self, now: float) -> frozenset[str]:
        """Return the members that are not there."""
        return frozenset(
            name
            for name, peer in self.peers.items()
            if self._silent_at(name, peer) <= now
            or (peer.process is not None and self._voter.promises.is_dead(peer.process))
        )

    @property
    def _place_at(self) -> float:
        """When the leader has to look again where groups are: a holder may be dead then."""
        placer = self._placer
        if placer is None:
            return math.inf
        if self._silence_at is None:
            silent_at = [
                self._silent_at(name, peer)
                for name, peer in self.peers.items()
                if placer.held.get(name) and name not in placer.gone
            ]
            self._silence_at = min(silent_at, default=math.inf)
        return min(placer.look_at, self._silence_at)

    def _on_offers(self, sender: Process, offers: Offers, now: float) -> None:
        peer = self.peers[sender.name]
        if peer.offers is None and sender.name in self.members and len(self.offers.offers) > OFFERS_PER_VOTE:
            self._send_early((sender.name,), self.offers)  # it has just started, and needs them if it comes to lead
        is_new = peer.learn(offers)
        if self._leader is None:
            return
        if is_new:
            self._place_and_tell(now)
        if offers.request:
            assert self._placer is not None
            kept = self._placer.count_kept(sender.name)
            self._send_early((sender.name,), OffersResponse(request=offers.request, kept=kept))


def _why_replaced(before: Process, after: Process) -> str:
    """Say how a member came to be another run of itself."""
    is_same_process = 0 < before.incarnation // OPENINGS_PER_PROCESS == after.incarnation // OPENINGS_PER_PROCESS
    return f"{before.name} reopened its election" if is_same_process else f"{before.name} was restarted"
