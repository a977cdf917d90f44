"""Lets members in, and has the right ones vote, as leader of a group that organizes itself.

A machine that asks, and has proven its name, becomes a guest. `quorum` decides which of all members vote. A group whose
members stand in a file does none of this.
"""

from __future__ import annotations

import math

from attrs import evolve

from kubevip_election_raft._consensus.choices import quorum
from kubevip_election_raft._consensus.member_changes import MemberChanges
from kubevip_election_raft._consensus.state.leader import GUEST_SILENCE_SECONDS
from kubevip_election_raft._consensus.values.entries import MemberRecord


class SelfOrganizing(MemberChanges):
    """A member of a group that may organize itself."""

    patience = quorum.PATIENCE
    deleted: frozenset[str] = frozenset()
    """The machines that were deleted from their cluster; the owner keeps it up to date."""
    _review_at = -math.inf
    _admitted_count = -1  # of the introductions, when it was looked last who asks to be let in

    def passes_vote(self, now: float) -> bool:
        """Return whether this leader is being stopped, and has to pass its vote on first: the group needs it."""
        if not (self.offers.is_leaving and self.most_voters and self._leader is not None):
            return False
        return len(self.members) < quorum.FEW and self._next_change(now) is not None

    def _organize(self, now: float) -> None:
        """Do what is due, as leader; it may have to let another one lead."""
        if not self.most_voters or self._leader is None:
            return
        if self.introductions.count != self._admitted_count:
            self._admitted_count = self.introductions.count
            if asking := self._find_asking(now):
                self.add_guests(asking, now)
        if now >= self._review_at or self.passes_vote(now):
            self._review_at = now + self.patience.review_seconds
            self._review_voters(now)

    def _find_asking(self, now: float) -> list[MemberRecord]:
        """Return those that ask to be members, and are who they say."""
        asking = list[MemberRecord]()
        for met in self.introductions.newest(now):
            name, said = met.process.name, met.introduction.guests or ()
            record = next((record for record in said if record.name == name), None)
            is_new = name not in self.members and name not in self.guests
            if record is not None and is_new and met.source in ("", record.address):
                asking.append(evolve(record, birth=met.process.birth, is_witness=False))
        return asking

    def _review_voters(self, now: float) -> None:
        """Make the next change of those that vote, if there is one; it may have to wait for the one before it."""
        change = self._next_change(now)
        if change is None or not (change.votes or self._has_majority_without(change.name, now)):
            return
        answer = self.change_members(
            MemberRecord(name=change.name), is_removal=not change.votes, stays=not change.votes, now=now
        )
        self._review_at = now + (answer.wait_seconds or self.timing.promise_seconds)

    def _has_majority_without(self, name: str, now: float) -> bool:
        """Return whether most of the other voters answer now. Else the group would stop when `name` loses its vote."""
        assert self._leader is not None
        others = [voter for voter in self.members if voter != name]
        here = sum(voter == self.process.name or self._leader.has_just_answered(voter, now) for voter in others)
        return here > len(others) // 2

    def _next_change(self, now: float) -> quorum.Change | None:
        members = [self._describe(record, now) for record in (*self.records, *self.guests.values())]
        return quorum.next_change(members, self.most_voters, self.patience)

    def _describe(self, record: MemberRecord, now: float) -> quorum.Member:
        peer = self.peers.get(record.name)  # None: this leader
        assert self._leader is not None
        follower = self._leader.followers.get(record.name)
        hung_since = follower.disk.hung_since if follower is not None else now  # a member cannot vote without its disk
        away_seconds = now - min(peer.alive_at, hung_since) if peer is not None else 0.0
        is_here = away_seconds < GUEST_SILENCE_SECONDS and record.name not in self._leaving_members
        offers = self.offers if peer is None else peer.offers
        return quorum.Member(
            name=record.name,
            votes=record.name not in self.guests,
            zone=record.zone,
            is_control_plane=record.is_control_plane,
            here_seconds=now - peer.here_since if peer is not None and is_here else 0.0,
            away_seconds=away_seconds,
            is_stopping=offers is not None and offers.is_leaving,
            is_deleted=record.name in self.deleted,
        )
