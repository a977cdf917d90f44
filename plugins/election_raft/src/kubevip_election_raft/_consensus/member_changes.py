"""Adds and removes members as leader: those that vote one at a time (Raft thesis 4.1), guests at any time."""

from __future__ import annotations

import math
from collections.abc import Iterable

from attrs import evolve

from kubevip_election_raft._consensus.placing import Placing
from kubevip_election_raft._consensus.state.leader import GUEST_SILENCE_SECONDS
from kubevip_election_raft._consensus.values.entries import MemberRecord, SetGuests, SetMembers
from kubevip_election_raft._consensus.values.messages import MembersResponse


class MemberChanges(Placing):
    """A member that keeps the list of all, as leader."""

    _noted: tuple[object, ...] = ()  # the facts about the members that are in the log, or on their way there

    def change_members(
        self, member: MemberRecord, *, is_removal: bool, now: float, stays: bool = False
    ) -> MembersResponse:
        """Add or remove one member, as leader (Raft thesis 4.1); the answer says why not, and whether to ask again.

        :param stays: a member that is removed from the voters stays as a guest.

        One change at a time: the next one is appended no sooner than the longest promise after the last was committed,
        so that no lease is left that counts on the members before it. The voters that committed it said how long that
        is: a lease needs the promise of one of them at least, also that of a holder that this leader never heard.
        """
        leader = self._leader
        if leader is None:
            refusal = f"{self.process.name} does not lead"  # any more: the caller will soon hear who does
            return MembersResponse(request=0, refusal=refusal, wait_seconds=self.timing.ask_seconds)
        if is_removal and member.name in self._leaving_members and self._moves_in_parts(now):
            return self._groups_first
        if is_removal and member.name in self.guests:
            return self._remove_guest(member.name, now)
        if is_removal == (member.name not in self.members):
            refusal = f"{member.name} is {'no' if is_removal else 'a'} member already"
            return MembersResponse(request=0, refusal=refusal, is_so=True)
        if is_removal and len(self.members) == 1:
            return MembersResponse(request=0, refusal=f"{member.name} is the last member")
        longest_promise = max(self._voter.longest_seconds, leader.longest_promise_seconds)
        due = self._members_since + longest_promise
        if now < due or self._log.members()[0] > self._log.commit:
            wait = min(max(due - now, self.timing.ask_seconds), longest_promise)
            return MembersResponse(
                request=0, refusal="another change of the members is still under way", wait_seconds=wait
            )
        if is_removal and member.name == self.process.name:
            why = "gives its vote to another member" if stays else "is removed"
            self._resign(self._successors_by_log(leader, now), f"{member.name} {why}", now)
            return MembersResponse(
                request=0, refusal="another member has to lead first", wait_seconds=self.timing.promise_seconds
            )
        if is_removal and not stays and member.name not in self._leaving_members:
            self._leaving_members.add(member.name)  # its groups move elsewhere first
            self._place_and_tell(now)
            return self._groups_first
        if not is_removal and member.name in self.guests and not leader.has_just_answered(member.name, now):
            leader.ask_again(member.name)  # the others may need its vote from the next moment on
            return MembersResponse(
                request=0, refusal=f"{member.name} does not answer", wait_seconds=self.timing.heartbeat_seconds
            )
        if not is_removal and member.name in self.guests and not leader.followers[member.name].has_caught_up:
            leader.ask_again(member.name)  # 4.2.1; without a log it might never learn that it has a vote
            return MembersResponse(
                request=0, refusal=f"{member.name} has to catch up first", wait_seconds=self.timing.heartbeat_seconds
            )
        members = tuple(record for record in self.records if record.name != member.name)
        if not is_removal:
            guest = self.guests.get(member.name)  # a guest votes from now on
            heard = self.peers[member.name].process if guest is not None else None
            birth = heard.birth if heard is not None else member.birth or self.introductions.disk_id_of(member, now)
            members = (*members, evolve(guest or member, birth=birth))
        unborn = [record.name for record in members if not record.birth]
        if self.process.birth and len(members) - len(unborn) <= len(members) // 2:
            return MembersResponse(
                request=0,
                refusal=f"{', '.join(unborn)} does not answer yet, and the others are no majority: start it first",
                wait_seconds=self.timing.promise_seconds,
            )
        self._leaving_members.discard(member.name)
        guests = tuple(record for record in self.records if record.name == member.name) if stays else ()
        self._propose(SetMembers(members=members, guests=guests), now)
        self._place(now)
        self._beat(leader, now)
        return MembersResponse(request=0)

    # Guests

    def add_guests(self, guests: Iterable[MemberRecord], now: float) -> str:
        """Add members that do not vote, as leader; return why not, or "". Nobody has to wait for it.

        The first one is refused while somebody votes who does not know what a guest is.
        """
        if self._leader is None:
            return f"{self.process.name} does not lead"
        outdated = [name for name in self.other_voters if not self.introductions.knows_guests(name)]
        if outdated and not self.guests:
            return f"{', '.join(outdated)} has to run this release first: it may not know members that do not vote"
        new = tuple(record for record in guests if record.name not in self.members)
        if new:
            self._propose(SetGuests(guests=new), now)
            self._beat(self._leader, now)
        return ""

    def _remove_guest(self, name: str, now: float) -> MembersResponse:
        assert self._placer is not None
        if name not in self._leaving_members:
            self._leaving_members.add(name)
            if self._placer.held[name]:
                self._place_and_tell(now)
                return self._groups_first
        self._leaving_members.discard(name)
        self._propose(SetGuests(removed=(name,)), now)
        self._place_and_tell(now)
        return MembersResponse(request=0)

    def _moves_in_parts(self, now: float) -> bool:
        """Return whether groups wait for a later part, or the last part may still be on its way."""
        return self._placer is not None and now < self._placer.next_part_at + self.timing.promise_seconds

    @property
    def _groups_first(self) -> MembersResponse:
        return MembersResponse(
            request=0, refusal="its groups have to move to others first", wait_seconds=self.timing.promise_seconds
        )

    def _record_disks(self, now: float) -> None:
        """Write down which machine a member is, when it is heard for the first time, and where, when it has moved."""
        since, long_since = now - self.timing.promise_seconds, now - GUEST_SILENCE_SECONDS
        heard = [self.peers[name].process if self.peers[name].heard_at >= since else None for name in self.other_voters]
        heard += [self.peers[name].process if self.peers[name].heard_at >= long_since else None for name in self.guests]
        news = (self.records, self.introductions.count, self.introductions.have_stayed(now), heard)
        if self._leader is None or news == self._noted:  # at rest
            return
        if changed := self._guests_as_heard(now):
            self._propose(SetGuests(guests=changed), now)
        if self._members_since == math.inf or self._log.members()[0] > self._log.commit:
            return  # one change at a time
        self._noted = news
        records = self._as_heard(now)
        if records != self.records:
            self._propose(SetMembers(members=records), now)
