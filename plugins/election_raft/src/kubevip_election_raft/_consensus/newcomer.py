"""How members get to know one another: a new one founds the group or learns of it, a removed one hears that it is.

`introductions` has what they say of themselves, and what follows from it.
"""

from __future__ import annotations

import math

from attrs import evolve

from kubevip_election_raft._consensus.state.introductions import Membership, Met
from kubevip_election_raft._consensus.state.member import Member
from kubevip_election_raft._consensus.values.entries import GroupState
from kubevip_election_raft._consensus.values.messages import Introduction


class Newcomer(Member):
    """A member that introduces itself, and learns from the introductions of others."""

    @property
    def introduction(self) -> Introduction:
        """The introduction that this member sends to each peer it meets."""
        return self.introduce_to("")

    def introduce_to(self, peer: str) -> Introduction:
        """Return the introduction that this member sends to `peer`, which is told if it is a guest."""
        own = self.introductions.own_record
        is_outside = not self.is_member or (self.removed_by is not None and self.most_voters > 0)
        guests = (own,) if own is not None and is_outside else ()
        if self._is_new:
            return Introduction(has_state=False, members=self.introductions.listed, guests=guests)
        if peer in self.guests and peer != self.process.name:
            guests = (*guests, self.guests[peer])
        members = tuple(self.introductions.located(record) for record in self.records)
        return Introduction(members=members, members_index=self._agreed.members_index, guests=guests)

    def object_to(self, introduction: Introduction | None) -> str:
        """Say why this member cannot work with one that introduces itself so; "" if it can.

        A release that knows no guests would lose them from its log.
        """
        if not self.guests or (introduction is not None and introduction.guests is not None):
            return ""
        return "some members of this group do not vote, which that release does not know: install the one of the others"

    def _found(self, now: float) -> None:
        """Found the group, if this member is new and nobody of a majority has state: from now on it votes.

        All that are listed are waited for as long as it is silent anyway, so that everybody knows the births of all.
        """
        if not self._may_found or (now < self._voter.silent_until and not self.introductions.is_complete):
            return
        founders = self.introductions.founders
        if founders is None:
            return
        self._agreed = GroupState(members=founders)
        self._log.found(self._agreed)
        self._is_founder = True
        self._configure()
        self._count_on_members(now)
        if self._election_timer.at < now:
            self._election_timer.wait(now)

    @property
    def _may_found(self) -> bool:
        """Whether there may be no group yet: a later epoch than the first is that of one."""
        return self._is_new and not self._voter.hard_state.epoch

    @property
    def _found_at(self) -> float:
        """When this newcomer founds the group if nothing happens before; infinity if that is not to be expected."""
        if self._voter.is_entitled or not self._may_found or self.introductions.founders is None:
            return math.inf
        return self._voter.silent_until

    def _handle_introduction(self, met: Met, now: float) -> None:
        """Learn from how a member introduced itself: whether there is a group, and whether this member is in it."""
        introduction, own = met.introduction, self.process.name
        if self._is_new:
            group = self.introductions.group
            if group is None:
                self._found(now)
            elif group.members:
                # Others may have been replaced since, so they are heard whatever their birth.
                seeds = tuple(record if record.name == own else evolve(record, birth=0) for record in group.members)
                if seeds != self._seeds:
                    self._seeds = seeds
                    self._configure()
                    self._count_on_members(now)
            return
        if self.membership is Membership.DISK_UNKNOWN and introduction.names(self.process):
            self._is_founder = True  # or as good as one: every vote this disk gave is on it
            self._configure()
        if self.is_guest and not self._is_named and introduction.names(self.process):
            self._is_named = True  # the leader that appended the entry may need this vote to lead again (4.1)
            self._configure()
        is_later = introduction.has_state and introduction.members_index > self._log.members()[0]
        is_left_out = own not in {record.name for record in introduction.records}
        if self.removed_by is None and is_later and is_left_out and self.is_member and self._is_known(met.process):
            self.removed_by = met.process.name
            self._election_timer.is_voter = False
            self._follow(None, now)
        may_return = self.is_guest or self.most_voters > 0  # it asks to be let in, and has to find who leads
        is_newest = is_later and introduction.members_index >= self._told_index
        if is_newest and self._leader is None and (may_return or not is_left_out):
            self._hear_newer(met)

    def _hear_newer(self, met: Met) -> None:
        """Hear the members that `met` names, until a leader has brought this log up to date: it may be none of before.

        Thesis 4.1: a leader is followed that one's own list does not have. Here nobody is heard that no list has, so it
        is the list that is taken, from whoever has proven its name, or is where it is known to be.
        """
        name, newer = met.process.name, met.introduction
        places = {(record.name, record.address) for record in (*self.records, *self.introductions.listed)}
        is_proven = not met.source or (name, met.source) in places
        if is_proven and newer.members != self.records:
            self._told, self._told_index = newer, newer.members_index
            self._configure()
