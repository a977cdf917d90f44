"""Adds, removes and replaces the members of the raft cluster. Runs on the leader; `Node` calls it.

Voters change one at a time (Raft thesis 4.1). Non-voters can hold virtual IPs but do not affect the quorum, so they
change at any time. The log calls them `guests`. Before a member is removed, `Placing` moves its groups of virtual IPs
to other members.

The holder of a group relies on promises from the voters. After each change of the voters, the leader therefore waits
until all promises of the previous voters have expired. A method that has to wait returns a refusal with `wait_seconds`,
and the caller asks again. For example, the first request to remove n3 starts to move its groups and is refused. A later
request removes n3.

A cluster is *self-organizing* if no configuration lists its members. There, a machine that asks to join and has proven
its name becomes a non-voter, and `quorum` chooses the voters.

A member is identified by its name and its *disk id*, a random number in its state file. A reinstalled machine has a new
disk id. In both kinds of cluster, the leader gives it the old member's place if `lost_disks` has proof of the
reinstallation.

The leader learns about the other members from two kinds of message. An *introduction* opens each connection, and has
the sender's own record, with its address. A member's *offers* list the groups that it could hold, and say whether it is
stopping. The `Roster` keeps both. Its `records` are the voters.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable

from attrs import evolve

from kubevip_election_raft._consensus.choices import quorum
from kubevip_election_raft._consensus.placing import Placing
from kubevip_election_raft._consensus.state import recording
from kubevip_election_raft._consensus.state.leader import NON_VOTER_SILENCE_SECONDS, Leader
from kubevip_election_raft._consensus.state.lost_disks import LostDisks
from kubevip_election_raft._consensus.state.roster import Roster
from kubevip_election_raft._consensus.state.voter import Voter
from kubevip_election_raft._consensus.values.entries import NO_DISK, MemberRecord, NoOp, SetGuests, SetMembers
from kubevip_election_raft._consensus.values.messages import MembersResponse


class MemberChanges:
    """Maintains the list of members during one leadership.

    :param resign: ends that leadership, given the reason and the time.
    """

    def __init__(
        self,
        leader: Leader,
        roster: Roster,
        placing: Placing,
        voter: Voter,
        delays: quorum.Delays,
        resign: Callable[[str, float], None],
    ) -> None:
        self._leader = leader
        self._roster = roster
        self._placing = placing
        self._voter = voter
        self._delays = delays
        self._resign = resign
        self._recorded: tuple[object, ...] = ()  # the input of the last `record_disks`, to skip unchanged input
        self._review_at = -math.inf  # when `organize` next considers a change of the voters
        self._disk_review_at = -math.inf  # when `replace_lost_disk` next looks for a reinstalled machine
        self._admitted_count = -1  # the count of introductions at the last search for applicants

    def propose_first_entry(self, now: float) -> None:
        """Begin the term with an entry that updates the members' records, or an empty entry if they are current."""
        records = self._voters_as_heard(now)
        # `log.members()[0]` is the index of the newest log entry that lists the voters, or 0 if there is none.
        is_first = self._leader.log.members()[0] == 0 and any(it.disk_id for it in records)  # new members need the list
        is_new = is_first or records != self._roster.records
        self._placing.propose(SetMembers(members=records) if is_new else NoOp(), now)

    def change(self, member: MemberRecord, *, is_removal: bool, now: float, stays: bool = False) -> MembersResponse:
        """Add or remove one member. A refusal says why, and whether to retry.

        After a change of the voters is committed, the next change waits for the length of the longest promise, so that
        no lease still depends on the previous voters. The leader knows that length even for a holder that it has never
        heard from. The voters that committed the change have reported their longest promises, and they are a majority,
        so every lease needs a promise from at least one of them.

        :param stays: a removed voter stays in the cluster as a non-voter.
        """
        name = member.name
        roster = self._roster
        timing = self._leader.timing
        is_moving = now < self._placing.placer.next_batch_at + timing.promise_seconds  # some groups may still move
        if is_removal and name in self._placing.leaving_members:
            self._placing.leaving_members[name] = now
            if is_moving:
                return self._groups_first
        if is_removal and name in roster.non_voters:
            return self._remove_non_voter(name, now)
        if is_removal == (name not in roster.members):
            # `is_so` tells the caller that nothing had to change, which is a success if an earlier answer was lost.
            return evolve(refuse(f"{name} is {'no' if is_removal else 'a'} member already"), is_so=True)
        if is_removal and len(roster.members) == 1:
            return refuse(f"{name} is the last member")
        wait = self._seconds_until_next_change(now)
        if wait and not (is_removal and self._may_resign_early(name, now)):
            return refuse("another membership change is still in progress", wait)
        # In Kubernetes, the voters may be at most one change ahead of the list on the API server (see `recording`).
        if not recording.permits_change(roster.cluster.recorded, self._leader.log, is_removal=is_removal):
            return refuse("the API server has not recorded the present voters yet", timing.heartbeat_seconds)
        return self._remove_voter(name, now, stays=stays) if is_removal else self._add_voter(member, now)

    def _may_resign_early(self, name: str, now: float) -> bool:
        """Return whether `name` is this leader, which stops, and need not wait before it resigns for its removal.

        Resigning changes no voter, and the next leader waits for a whole promise before its first change. Waiting here
        too would double the time that the only voter of two machines needs to stop.
        """
        log = self._leader.log
        return name == self._roster.process.name and log.commit == log.last_index and self.passes_vote(name, now)

    def _seconds_until_next_change(self, now: float) -> float:
        """Return how long to wait before trying to change the voters; 0 if they can change now."""
        leader = self._leader
        longest_promise = max(self._voter.longest_seconds, leader.find_longest_promise(now))
        due = leader.members_since + longest_promise
        # The second test says that the newest log entry that lists the voters is committed.
        if now >= due and leader.log.members()[0] <= leader.log.commit:
            return 0.0
        return min(max(due - now, leader.timing.ask_seconds), longest_promise)

    def _remove_voter(self, name: str, now: float, *, stays: bool) -> MembersResponse:
        """Take the next step to remove a voter: this leader resigns, the voter's groups move, or the list changes."""
        if name == self._roster.process.name:
            self._resign("gives its vote to another member" if stays else "is removed", now)
            return refuse("another member has to lead first", self._leader.timing.promise_seconds)
        if not stays and name not in self._placing.leaving_members:
            self._placing.leaving_members[name] = now
            self._placing.place_and_send(now)
            return self._groups_first
        members = tuple(record for record in self._roster.records if record.name != name)
        guests = tuple(record for record in self._roster.records if stays and record.name == name)
        return self._set_voters(name, SetMembers(members=members, guests=guests), now)

    def _add_voter(self, member: MemberRecord, now: float) -> MembersResponse:
        """Add a new voter, or promote a non-voter once its log has caught up."""
        name = member.name
        leader = self._leader
        roster = self._roster
        non_voter = roster.non_voters.get(name)
        # The quorum may need the new voter at once, and without a current log it might never learn that it votes
        # (Raft thesis 4.2.1).
        if non_voter is not None and not (leader.has_just_answered(name, now) and leader.followers[name].has_caught_up):
            leader.ask_again(name)
            why = "has to catch up first" if leader.has_just_answered(name, now) else "does not answer"
            return refuse(f"{name} {why}", leader.timing.heartbeat_seconds)
        heard = roster.peers[name].process if non_voter is not None else None
        disk_id = heard.disk_id if heard is not None else member.disk_id or roster.introductions.disk_id_of(member, now)
        return self._set_voters(
            name, SetMembers(members=(*roster.records, evolve(non_voter or member, disk_id=disk_id))), now
        )

    def _set_voters(self, changed: str, command: SetMembers, now: float) -> MembersResponse:
        """Append the new list of voters, unless too few of them have ever been heard from to form a quorum."""
        unheard = [record.name for record in command.members if not record.disk_id]
        count = len(command.members)
        if self._roster.process.disk_id and count - len(unheard) <= count // 2:
            why = f"{', '.join(unheard)} does not answer yet, and the others have no quorum: start it first"
            return refuse(why, self._leader.timing.promise_seconds)
        self._placing.leaving_members.pop(changed, None)
        self._placing.propose(command, now)
        self._placing.place(now)
        self._leader.beat(now)
        return MembersResponse(request=0)

    @property
    def _groups_first(self) -> MembersResponse:
        """The refusal for a member that can be removed only after its groups have moved."""
        return refuse("its groups have to move to others first", self._leader.timing.promise_seconds)

    # Non-voters

    def add_non_voters(self, guests: Iterable[MemberRecord], now: float) -> str:
        """Add non-voting members, which needs no waiting period. Return the reason for a refusal, or "".

        The first non-voter is refused while any voter runs a release that does not support non-voters.
        """
        roster = self._roster
        outdated = [name for name in roster.other_voters if not roster.introductions.supports_non_voters(name)]
        if outdated and not roster.non_voters:
            return f"{', '.join(outdated)} has to run this release first: it may not support non-voting members"
        new = tuple(record for record in guests if record.name not in roster.members)
        if new:
            self._placing.propose(SetGuests(guests=new), now)
            self._leader.beat(now)
        return ""

    def _remove_non_voter(self, name: str, now: float) -> MembersResponse:
        placing = self._placing
        if name not in placing.leaving_members and placing.placer.held[name]:
            placing.leaving_members[name] = now
            placing.place_and_send(now)
            return self._groups_first
        placing.leaving_members.pop(name, None)
        placing.propose(SetGuests(removed=(name,)), now)
        placing.place_and_send(now)
        return MembersResponse(request=0)

    # Disks and addresses

    def record_disks(self, now: float) -> None:
        """Write the disk ids and addresses that members have reported into the log, where the log differs.

        A disk id is recorded when the member is first heard from, and an address when the member has moved. The method
        returns early if none of its inputs has changed since the last complete run.
        """
        roster = self._roster
        peers = self._roster.peers
        log = self._leader.log
        since = now - self._leader.timing.promise_seconds
        long_since = now - NON_VOTER_SILENCE_SECONDS
        # For each other member: its process if it was heard recently, or else None.
        heard = [peers[name].process if peers[name].heard_at >= since else None for name in roster.other_voters]
        heard += [peers[name].process if peers[name].heard_at >= long_since else None for name in roster.non_voters]
        # A new address counts only after it has been stable for a while. `have_stayed` turns true at that time.
        facts = (roster.records, roster.introductions.count, roster.introductions.have_stayed(now), heard)
        if facts == self._recorded:  # nothing has changed
            return
        changed = self._find_changed_non_voters(now)
        if changed:
            self._placing.propose(SetGuests(guests=changed), now)
        if self._leader.members_since == math.inf or log.members()[0] > log.commit:
            return  # one change at a time: this leader does not know yet that the newest voters are committed
        self._recorded = facts
        records = self._voters_as_heard(now)
        if records != roster.records:
            self._placing.propose(SetMembers(members=records), now)

    def replace_lost_disk(self, lost_disks: LostDisks, now: float) -> None:
        """Take the next of the two steps that give the name of a voter to its reinstalled machine.

        One step would not be safe. If C still ran, the quorum {A, C} of the old list would share no voter with the
        quorum {B, new C} of the new list. So the first step gives the name to `NO_DISK`. Every quorum of that list is
        also a quorum of the list before it and of the list after it. The name stays in the log, so any later leader
        can take the second step.
        """
        if now < self._disk_review_at:
            return
        self._disk_review_at = now + self._delays.review_seconds
        received = lost_disks.find_replacement(now, self._leader.find_longest_promise(now))
        if received is None or self._seconds_until_next_change(now):
            return
        roster = self._roster
        old = roster.records[roster.position_of(received.process.name)]
        new = evolve(old, disk_id=NO_DISK)
        if old.disk_id == NO_DISK:
            reported = next((it for it in received.introduction.records if it.name == old.name and it.has_address), old)
            new = evolve(reported, is_witness=old.is_witness, disk_id=received.process.disk_id)
        members = tuple(new if record is old else record for record in roster.records)
        self._set_voters(old.name, SetMembers(members=members), now)

    def _voters_as_heard(self, now: float) -> tuple[MemberRecord, ...]:
        """Return the records of the voters, updated with the disk ids and addresses that they have reported."""
        roster = self._roster
        records = list[MemberRecord]()
        for record in roster.records:
            peer = roster.peers.get(record.name)  # None: this leader
            process = roster.process if peer is None else peer.process
            if process is not None and record.disk_id == 0:
                record = evolve(record, disk_id=process.disk_id)
            is_there = peer is None or now - peer.heard_at <= self._leader.timing.promise_seconds
            # `located` copies what the member says about itself, such as its address, into the record.
            records.append(roster.introductions.located(record, process, now) if is_there else record)
        return tuple(records)

    def _find_changed_non_voters(self, now: float) -> tuple[MemberRecord, ...]:
        """Return new records for the non-voters whose disk id or address differs from the log."""
        roster = self._roster
        changed = list[MemberRecord]()
        for name, record in roster.non_voters.items():
            peer = roster.peers[name]
            if peer.process is not None and now - peer.heard_at <= NON_VOTER_SILENCE_SECONDS:
                heard = roster.introductions.located(evolve(record, disk_id=peer.process.disk_id), peer.process, now)
                if heard != record:
                    changed.append(heard)
        return tuple(changed)

    # A cluster that organizes itself

    def organize(self, now: float) -> None:
        """Admit machines that ask to join, and make the next change of the voters. This may end the leadership."""
        roster = self._roster
        if not roster.max_voters:  # the configuration lists the members
            return
        if roster.introductions.count != self._admitted_count:
            self._admitted_count = roster.introductions.count
            self.add_non_voters(self._find_asking(now), now)
        if now < self._review_at and not self.passes_vote(roster.process.name, now):
            return
        is_idle = not self._seconds_until_next_change(now)
        if is_idle and recording.needs_new_entry(roster.cluster.recorded, self._leader.log):
            self._placing.propose(SetMembers(members=roster.records), now)
        self._review_at = now + self._delays.review_seconds
        change = self._next_change(now)
        if change is not None and (change.votes or self._has_quorum_without(change.name, now)):
            answer = self.change(MemberRecord(name=change.name), is_removal=not change.votes, stays=True, now=now)
            self._review_at = now + (answer.wait_seconds or self._leader.timing.promise_seconds)

    def passes_vote(self, name: str, now: float) -> bool:
        """Return whether the voter `name` is stopping, and must first transfer its vote to preserve the quorum."""
        roster = self._roster
        # A member announces in its offers that it is stopping (`is_leaving`).
        offers = roster.offers if name == roster.process.name else roster.peers[name].offers
        if not roster.max_voters or offers is None or not offers.is_leaving:
            return False
        voters = [self._describe(record, now) for record in roster.records]
        return name in quorum.list_passing(voters) and self._next_change(now) is not None

    def _find_asking(self, now: float) -> list[MemberRecord]:
        """Return the machines that ask to be members, and have proven their name or address."""
        asking = list[MemberRecord]()
        for received in self._roster.introductions.newest(now):
            name = received.process.name
            reported = received.introduction.guests or ()
            record = next((record for record in reported if record.name == name), None)
            is_new = name not in self._roster.members and name not in self._roster.non_voters
            if record is not None and is_new and received.source in ("", record.address):
                asking.append(evolve(record, disk_id=received.process.disk_id))
        return asking

    def _has_quorum_without(self, name: str, now: float) -> bool:
        """Return whether a majority of the other voters responds. If not, demoting `name` would stop the cluster."""
        own = self._roster.process.name
        others = [voter for voter in self._roster.members if voter != name]
        return sum(voter == own or self._leader.has_just_answered(voter, now) for voter in others) > len(others) // 2

    def _next_change(self, now: float) -> quorum.Change | None:
        members = [self._describe(record, now) for record in (*self._roster.records, *self._roster.non_voters.values())]
        return quorum.next_change(members, self._roster.max_voters, self._delays)

    def _describe(self, record: MemberRecord, now: float) -> quorum.Member:
        """Collect the facts about a member from which `quorum` decides whether the member should vote."""
        roster = self._roster
        # `peer` and `follower` are None for the leader itself.
        peer = roster.peers.get(record.name)
        follower = self._leader.followers.get(record.name)
        hung_since = follower.disk.hung_since if follower is not None else now  # a member cannot vote without its disk
        away_seconds = now - min(peer.alive_at, hung_since) if peer is not None else 0.0
        is_here = away_seconds < NON_VOTER_SILENCE_SECONDS and record.name not in self._placing.leaving_members
        offers = roster.offers if peer is None else peer.offers
        return quorum.Member(
            name=record.name,
            votes=record.name not in roster.non_voters,
            zone=record.zone,
            is_control_plane=record.is_control_plane,
            here_seconds=now - peer.here_since if peer is not None and is_here else 0.0,
            away_seconds=away_seconds,
            is_leader=record.name == roster.process.name,
            is_stopping=offers is not None and offers.is_leaving,
            is_deleted=roster.is_deleted(record.name),
            is_draining=record.name in roster.cluster.draining,
            created=roster.cluster.created.get(record.name, ""),
        )


def refuse(why: str, wait_seconds: float = 0.0) -> MembersResponse:
    """Return the refusal of a change of the members; with `wait_seconds` it is worth another request after that."""
    return MembersResponse(request=0, refusal=why, wait_seconds=wait_seconds)
