"""The members of a group as one of them knows them: who votes, who is a guest, and the offers of each.

The log names the members. Until it does, they come from the configuration, and from the introductions of peers: a new
member founds the group or learns of it, and a removed one learns of its removal. `introductions` has the rules.
"""

from __future__ import annotations

import math
from collections.abc import Mapping

from attrs import evolve

from kubevip_election_raft._consensus.state.introductions import Introductions, Membership, ReceivedIntroduction
from kubevip_election_raft._consensus.state.log import Log
from kubevip_election_raft._consensus.state.peers import Peers, fitness_of
from kubevip_election_raft._consensus.values.cluster_view import ClusterView
from kubevip_election_raft._consensus.values.entries import NO_DISK, MemberRecord, Process
from kubevip_election_raft._consensus.values.messages import NO_CANDIDATE, Introduction, Offers


class Roster:
    """The voters and guests that the member `process` knows. Call `update` whenever the log names other ones.

    `records` are the voters, and `members` their names. `offers` are those of this member; `peers` has the others'.
    `cluster` is what a Kubernetes API server knows about the members; the owner keeps it up to date.
    The parameters are those of `Node`.
    """

    def __init__(
        self,
        process: Process,
        log: Log,
        seeds: tuple[MemberRecord, ...],
        *,
        asks: bool,
        own: MemberRecord | None,
        most_voters: int,
    ) -> None:
        self.process, self.most_voters = process, most_voters
        self._log, self._seeds, self._asks = log, seeds, asks
        self.members = tuple(record.name for record in seeds)
        self.guests: Mapping[str, MemberRecord] = {}
        self.peers, self.offers = Peers(), Offers(version=0)
        self.introductions = Introductions(process, seeds, own)
        self.cluster = ClusterView()
        self.removed_by: str | None = None
        self._is_founder = any(it.name == process.name and it.disk_id == process.disk_id for it in log.agreed.members)
        self._is_named = False  # as a voter, with this very disk, by the log of a member that may know more
        self._newer: Introduction | None = None  # names newer members than the log of this member does
        self._newer_index = 0
        self.update()

    def update(self) -> None:
        """Adopt the members that the log names last, committed or not (Raft thesis 4.1)."""
        own, (index, records) = self.process.name, self._log.members()
        if index >= self._newer_index:
            self._newer = None
        before = {*self.members, *self.guests}
        self.records = self._newer.members if self._newer is not None else records or self._seeds
        self.members = tuple(record.name for record in self.records)
        self._update_guests()
        self.introductions.known = names = {*self.members, *self.guests}
        if not self.is_new:
            self.introductions.forget(before - names)
        self._disk_ids = {record.name: record.disk_id for record in self.records}
        if self.guests:  # a guest that lost its disk lost no vote; an outdated voter would lose guests from the log
            outdated = [name for name in self.members if self.introductions.knows_guests(name) is False]
            self._disk_ids |= dict.fromkeys(self.guests, 0) | dict.fromkeys(outdated, -1)
        self.quorum = len(self.members) // 2 + 1
        self.other_voters = tuple([name for name in self.members if name != own])
        self.witnesses = frozenset(record.name for record in self.records if record.is_witness)
        self.possible_successors = [name for name in self.other_voters if name not in self.witnesses]
        # Guests have nothing to say to one another.
        self.peers.set_names((*self.other_voters, *self.guests) if self.is_member else self.other_voters)

    def _update_guests(self) -> None:
        """Adopt the guests that the log names last, and this member itself where others say that it is one."""
        said = self._newer.guests or () if self._newer is not None else ()
        records = (*self._log.guests(), *[record for record in said if record.name == self.process.name])
        guests = {record.name: record for record in records if record.name not in self.members}
        if [*guests.items()] != [*self.guests.items()]:
            self.guests = guests

    # This member

    @property
    def is_member(self) -> bool:
        """Whether this member votes, as far as it knows."""
        return self.process.name in self.members

    @property
    def is_guest(self) -> bool:
        """Whether this member is a guest, as far as it knows."""
        return self.process.name in self.guests

    @property
    def is_new(self) -> bool:
        """Whether this member has no state, and no entry of a leader's log."""
        return self._asks and not self._log.members()[1]

    @property
    def is_behind(self) -> bool:
        """Whether a peer has named newer members than the log of this member does."""
        return self._newer is not None

    @property
    def has_tentative_members(self) -> bool:
        """Whether peers may not know the voters: no committed entry has set the newest list."""
        index = self._log.members()[0]
        return index > self._log.commit or (self._asks and index == 0)

    @property
    def membership(self) -> Membership:
        """Whether this node is a member of its group, and if not, why."""
        own = next((record for record in self.records if record.name == self.process.name), None)
        if self.removed_by is not None:
            return Membership.REMOVED
        if self.is_guest:
            return Membership.GUEST
        if self.is_new and self.introductions.group is None:
            return Membership.ASKS
        if own is None:
            return Membership.STRANGER
        if own.disk_id == self.process.disk_id or (own.disk_id == 0 and self._is_founder):
            return Membership.MEMBER
        return Membership.REPLACED if own.disk_id else Membership.DISK_UNKNOWN

    @property
    def may_vote(self) -> bool:
        """Whether every vote that this member has given is on its disk."""
        # A member that joins a later epoch votes for those that were kept: it has given no vote in that epoch.
        return self.membership is Membership.MEMBER or self.joins_epoch or self._is_named

    @property
    def joins_epoch(self) -> bool:
        """Whether this member has put its state aside for a later epoch, and has no entry of that epoch yet."""
        return self.membership is Membership.STRANGER and not self.is_new and self._log.members()[0] == 0

    @property
    def leads_for_others(self) -> bool:
        """Whether voters lead although they hold nothing: the holders are guests, or may have to become some."""
        return bool(self.guests or self.most_voters)

    @property
    def own_fitness(self) -> int:
        """The fitness of this member to lead and to hold. A witness by the log has none, regardless of its own file."""
        is_able = self.is_member and self.process.name not in self.witnesses
        return fitness_of(self.offers, for_others=self.leads_for_others) if is_able else NO_CANDIDATE

    # Other members

    @property
    def agreed_voters(self) -> tuple[MemberRecord, ...]:
        """The committed list of voters; the first list while there is none."""
        return self._log.agreed.members or self._seeds

    @property
    def _possible_voters(self) -> tuple[MemberRecord, ...]:
        """The voters of every list that may be the committed one. After a restart a member does not know which is."""
        return (*self.agreed_voters, *self._log.list_proposed_voters())

    @property
    def has_candidate_peer(self) -> bool:
        """Whether another voter would lead, by its last offers."""
        return bool(self.peers.order_successors(self.possible_successors, -math.inf, for_others=self.leads_for_others))

    @property
    def may_split(self) -> bool:
        """Whether subgroups may be offered: no voter is known to run a release without them."""
        met = map(self.introductions.find, self.other_voters)
        return all(it is None or it.introduction.knows_subgroups for it in met)

    def position_of(self, name: str) -> int:
        """Return the index of `name` among the voters; any other name comes last."""
        return self.members.index(name) if name in self.members else len(self.members)

    def is_known(self, sender: Process) -> bool:
        """Return whether `sender` is the member of its name, and not one that lost its disk (or another machine)."""
        return self._disk_ids.get(sender.name) in (0, sender.disk_id)

    def has_known_disk(self, sender: Process) -> bool:
        """Return whether the log names this very `sender`, so that the entries on its disk count."""
        return self._disk_ids.get(sender.name) == sender.disk_id

    def may_lead(self, sender: Process) -> bool:
        """Return whether a list that may be the committed one names `sender`, which has proven its name."""
        records = [it for it in self._possible_voters if it.name == sender.name]
        return any(it.disk_id in (0, sender.disk_id) and self.introductions.is_proven(it) for it in records)

    def has_other_disk(self, sender: Process) -> bool:
        """Return whether `sender` has the name of a voter, but not that voter's disk."""
        if all(it.name != sender.name or it.disk_id in (0, sender.disk_id) for it in self.records):
            return False
        return all((it.name, it.disk_id) != sender.member for it in self._possible_voters)

    def is_of_other_cluster(self, introduction: Introduction) -> bool:
        """Return whether the sender has state that names no disk of this cluster.

        Reinstalled machines bootstrap such a cluster if they are a majority, and reach no member that has state.
        """
        disk_ids = {self.process.disk_id, *[record.disk_id for record in self.records]} - {0, NO_DISK}
        return introduction.has_state and disk_ids.isdisjoint(record.disk_id for record in introduction.members)

    # Introductions

    def introduce_to(self, peer: str = "") -> Introduction:
        """Return the introduction that this member sends to `peer`; it says so if that peer is a guest."""
        own = self.introductions.own_record
        # A leader may have lost the entry that made this member a voter, and then removed it as a guest.
        is_doubtful = self.removed_by is not None or all(it.name != self.process.name for it in self.agreed_voters)
        is_outside = not self.is_member or (is_doubtful and self.most_voters > 0)
        guests = (own,) if own is not None and is_outside else ()
        if self.is_new:
            return Introduction(has_state=False, members=self.introductions.listed, guests=guests, knows_subgroups=True)
        if peer in self.guests and peer != self.process.name:
            guests = (*guests, self.guests[peer])
        members = tuple(self.introductions.located(record) for record in self.records)
        index = self._log.agreed.members_index
        return Introduction(members=members, members_index=index, guests=guests, knows_subgroups=True)

    def object_to(self, introduction: Introduction | None) -> str:
        """Say why this member cannot work with the sender of `introduction`; "" if it can.

        A release that knows no guests would lose them from its log.
        """
        if not self.guests or (introduction is not None and introduction.guests is not None):
            return ""
        return "some members of this group do not vote, which that release does not know: install the one of the others"

    def found_group(self, founders: tuple[MemberRecord, ...]) -> None:
        """Begin the log with `founders` as its members, of which this member is one."""
        self._log.found(founders)
        self._is_founder = True

    def adopt_seeds(self, members: tuple[MemberRecord, ...]) -> bool:
        """Hear the members of an existing group, as a new member; return whether they are other ones than before."""
        # Others may have been replaced since, so they are heard with any disk id.
        seeds = tuple(it if it.name == self.process.name else evolve(it, disk_id=0) for it in members)
        before, self._seeds = self._seeds, seeds
        return seeds != before

    def confirm_own_disk(self, introduction: Introduction) -> bool:
        """Note if a peer's log names this member as a voter with its present disk; return whether that is new."""
        if not introduction.names(self.process):
            return False
        if self.membership is Membership.DISK_UNKNOWN:
            self._is_founder = True  # or as good as one: every vote this disk gave is on it
        elif self.is_guest and not self._is_named:
            self._is_named = True  # the leader that appended the entry may need this vote to lead again (4.1)
        else:
            return False
        return True

    def learn_removal(self, met: ReceivedIntroduction) -> bool:
        """Note if a known peer has a newer list without this member; return whether that is new."""
        is_removed = self._is_later(met) and not self._is_listed_by(met) and self.is_member
        if self.removed_by is not None or not is_removed or not self.is_known(met.process):
            return False
        self.removed_by = met.process.name
        return True

    def adopt_newer_members(self, met: ReceivedIntroduction) -> bool:
        """Hear the members that `met` names, until a leader has updated the log; return whether they are new.

        Thesis 4.1: a member follows a leader that its own list does not have. Here a member hears only listed peers, so
        the member adopts the list, from a peer that has proven its name or is where it is known to be.
        """
        newer = met.introduction
        may_return = self.is_guest or self.most_voters > 0  # it asks to be let in, and has to find the leader
        is_newest = self._is_later(met) and newer.members_index >= self._newer_index
        if not is_newest or not (may_return or self._is_listed_by(met)) or newer.members == self.records:
            return False
        if not may_return and self.has_other_disk(met.process) and self.is_of_other_cluster(newer):
            return False  # the two logs have nothing in common
        addresses = {(record.name, record.address) for record in (*self.records, *self.introductions.listed)}
        if met.source and (met.process.name, met.source) not in addresses:
            return False
        self._newer, self._newer_index = newer, newer.members_index
        return True

    def _is_later(self, met: ReceivedIntroduction) -> bool:
        return met.introduction.has_state and met.introduction.members_index > self._log.members()[0]

    def _is_listed_by(self, met: ReceivedIntroduction) -> bool:
        return any(record.name == self.process.name for record in met.introduction.records)
