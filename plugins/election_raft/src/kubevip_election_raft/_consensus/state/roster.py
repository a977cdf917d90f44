"""One member's view of the raft cluster: who the voters and non-voters are, and whether this member may vote.

The raft log defines the members. Until it does, they come from the configuration and from the *introductions* of peers.
An introduction is the list of members that a peer sends when it connects. Through introductions a new member bootstraps
or discovers the cluster, and a removed member learns of its removal. `introductions` has the rules.

A member is identified by its name and its *disk id*, a random number in its state file; 0 means not yet known. For
example, n2 is reinstalled, and comes back with another disk id. It has forgotten its votes, so it may not vote until
the log records its new disk id. A *founder* is one of the members that bootstrapped the cluster.

The roster also stores each member's *offers*, the groups of virtual IPs that the member could hold. The wire format
calls the non-voters `guests`.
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
from kubevip_election_raft._consensus.values.initial_cluster import InitialCluster
from kubevip_election_raft._consensus.values.messages import NO_CANDIDATE, Introduction, Offers


class Roster:
    """The voters and non-voters that the member `process` knows. Call `update` whenever the log changes them.

    `records` are the voters, and `members` are their names. `offers` are this member's offers; `peers` has those of the
    other members. `cluster` is what a Kubernetes API server knows about the members; the caller keeps it up to date.
    The parameters are those of `Node`.
    """

    def __init__(self, process: Process, log: Log, initial: InitialCluster, max_voters: int) -> None:
        self.process = process
        self.max_voters = max_voters
        self._log = log
        self._seeds = initial.voters  # the voters until the log names them
        self._asks = initial.asks  # whether a member without state asks its peers before it votes
        self.members = tuple(record.name for record in initial.voters)
        self.non_voters: Mapping[str, MemberRecord] = {}
        self.peers = Peers()
        self.offers = Offers(version=0)
        self.introductions = Introductions(process, initial.voters, initial.own)
        self.cluster = ClusterView()
        self.removed_by: str | None = None  # the peer that has reported this member's removal
        self.has_bootstrapped = False  # whether this process has initialized the log
        self._is_founder = any(it.name == process.name and it.disk_id == process.disk_id for it in log.agreed.members)
        self._is_named = False  # a peer's log lists this member as a voter, with its current disk
        self._newer: Introduction | None = None  # names newer members than the log of this member does
        self._newer_index = 0
        self.update()

    def update(self) -> None:
        """Adopt the members that the log names last, committed or not (Raft thesis 4.1)."""
        own = self.process.name
        (index, records) = self._log.members()
        if index >= self._newer_index:
            self._newer = None
        before = {*self.members, *self.non_voters}
        self.records = self._newer.members if self._newer is not None else records or self._seeds
        self.members = tuple(record.name for record in self.records)
        self._update_non_voters()
        self.introductions.known = names = {*self.members, *self.non_voters}
        if not self.is_new:
            self.introductions.forget(before - names)
        self._disk_ids = {record.name: record.disk_id for record in self.records}
        # Accept a non-voter with any disk id (0), because it has no vote to lose. Accept no process (-1) of a voter
        # whose release does not support non-voters, because that voter would drop them from the log.
        if self.non_voters:
            outdated = [name for name in self.members if self.introductions.supports_non_voters(name) is False]
            self._disk_ids |= dict.fromkeys(self.non_voters, 0) | dict.fromkeys(outdated, -1)
        self.other_voters = tuple([name for name in self.members if name != own])
        # Non-voters do not connect to each other.
        self.peers.set_names((*self.other_voters, *self.non_voters) if self.is_member else self.other_voters)

    def _update_non_voters(self) -> None:
        """Adopt the newest non-voters from the log, and add this member if a peer reports it as a non-voter."""
        reported = self._newer.guests or () if self._newer is not None else ()
        records = (*self._log.non_voters(), *[record for record in reported if record.name == self.process.name])
        non_voters = {record.name: record for record in records if record.name not in self.members}
        if [*non_voters.items()] != [*self.non_voters.items()]:
            self.non_voters = non_voters

    # This member

    @property
    def is_member(self) -> bool:
        """Whether this member votes, as far as it knows."""
        return self.process.name in self.members

    @property
    def is_non_voter(self) -> bool:
        """Whether this member is a non-voter, as far as it knows."""
        return self.process.name in self.non_voters

    @property
    def is_new(self) -> bool:
        """Whether this member has no state, and no entry of a leader's log."""
        return self._asks and not self._log.members()[1]

    @property
    def is_behind(self) -> bool:
        """Whether a peer has reported a newer list of members than this member's log has."""
        return self._newer is not None

    @property
    def has_tentative_members(self) -> bool:
        """Whether peers may not know the voters: no committed entry has set the newest list."""
        index = self._log.members()[0]
        return index > self._log.commit or (self._asks and index == 0)

    @property
    def membership(self) -> Membership:
        """Whether this node is a member of its cluster, and if not, why."""
        own = next((record for record in self.records if record.name == self.process.name), None)
        if self.removed_by is not None:
            return Membership.REMOVED
        if self.is_non_voter:
            return Membership.NON_VOTER
        if self.is_new and self.introductions.existing_cluster is None:
            return Membership.ASKS
        if own is None:
            return Membership.STRANGER
        if own.disk_id == self.process.disk_id or (own.disk_id == 0 and self._is_founder):
            return Membership.MEMBER
        return Membership.REPLACED if own.disk_id else Membership.DISK_UNKNOWN

    @property
    def may_vote(self) -> bool:
        """Whether this member may vote, which requires that every vote it has given is on its disk."""
        # A member that joins a later epoch may vote, because it has given no vote in that epoch yet.
        return self.membership is Membership.MEMBER or self.joins_epoch or self._is_named

    @property
    def joins_epoch(self) -> bool:
        """Whether this member has put its state aside for a later epoch, and has no entry of that epoch yet."""
        return self.membership is Membership.STRANGER and not self.is_new and self._log.members()[0] == 0

    @property
    def leads_for_others(self) -> bool:
        """Whether voters run for leader even without offers, because the holders are or may become non-voters."""
        return bool(self.non_voters or self.max_voters)

    @property
    def own_fitness(self) -> int:
        """How suitable this member is as the leader, from 0 to 100; NO_CANDIDATE if it is only a last resort.

        A member that the log lists as a witness gets NO_CANDIDATE whatever its configuration says.
        """
        is_able = self.is_member and self.process.name not in self.witnesses
        return fitness_of(self.offers, for_others=self.leads_for_others) if is_able else NO_CANDIDATE

    # Other members

    @property
    def quorum(self) -> int:
        """The number of voters that form a majority."""
        return len(self.members) // 2 + 1

    @property
    def witnesses(self) -> frozenset[str]:
        """The voters that never hold a group."""
        return frozenset([record.name for record in self.records if record.is_witness])

    @property
    def possible_successors(self) -> list[str]:
        """The other voters to which a leader may transfer its leadership."""
        return [record.name for record in self.records if not record.is_witness and record.name != self.process.name]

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

    def is_deleted(self, name: str) -> bool:
        """Return whether a member leaves for good, as its Node or its own offers say."""
        offers = self.peers[name].offers if name in self.peers else self.offers
        return name in self.cluster.deleted or (offers is not None and offers.is_removed)

    def position_of(self, name: str) -> int:
        """Return the index of `name` among the voters; any other name comes last."""
        return self.members.index(name) if name in self.members else len(self.members)

    def is_known(self, sender: Process) -> bool:
        """Return whether `sender` is a member, and has the disk id that is recorded for its name, if any."""
        return self._disk_ids.get(sender.name) in (0, sender.disk_id)

    def has_known_disk(self, sender: Process) -> bool:
        """Return whether the log records the disk id of `sender`, so that its saved entries count."""
        return self._disk_ids.get(sender.name) == sender.disk_id

    def may_lead(self, sender: Process) -> bool:
        """Return whether a list that may be the committed one names `sender`, which has proven its name."""
        records = [it for it in self._possible_voters if it.name == sender.name]
        return any(it.disk_id in (0, sender.disk_id) and self.introductions.is_proven(it) for it in records)

    def has_other_disk(self, sender: Process) -> bool:
        """Return whether `sender` has the name of a voter, but not that voter's disk."""
        if all(it.name != sender.name or it.disk_id in (0, sender.disk_id) for it in self.records):
            return self.has_joined_other_cluster(sender)
        return all((it.name, it.disk_id) != sender.member for it in self._possible_voters)

    def has_joined_other_cluster(self, sender: Process) -> bool:
        """Return whether `sender`, a voter whose disk was never recorded here, votes in another cluster.

        Any disk is accepted for such a voter, so only its introduction shows that the two logs have nothing in common.
        """
        if self._disk_ids.get(sender.name) != 0 or sender.name not in self.members or self.max_voters:
            return False
        if self.membership is not Membership.MEMBER:
            return False  # a member that still reads the log may know only disks that were replaced since
        received = self.introductions.find(sender.name)
        if received is None or not received.introduction.names(sender):
            return False
        return self._lists_other_disk(received.introduction) and self.is_of_other_cluster(received.introduction)

    def is_of_other_cluster(self, introduction: Introduction) -> bool:
        """Return whether the sender's state shares no disk id with this cluster.

        Reinstalled machines bootstrap such a cluster if they are a majority, and reach no member that has state.
        """
        disk_ids = {self.process.disk_id, *[record.disk_id for record in self.records]} - {0, NO_DISK}
        return introduction.has_state and disk_ids.isdisjoint(record.disk_id for record in introduction.members)

    # Introductions

    def introduce_to(self, peer: str = "") -> Introduction:
        """Return the introduction that this member sends to `peer`. If `peer` is a non-voter, `guests` includes it."""
        own = self.introductions.own_record
        # A leader may have lost the entry that made this member a voter, and then removed it as a non-voter.
        may_be_removed = self.removed_by is not None or all(it.name != self.process.name for it in self.agreed_voters)
        is_outside = not self.is_member or (may_be_removed and self.max_voters > 0)
        # A replacement is a voter by its name, but the cluster's record has the address of the previous machine.
        is_unlisted = self.is_new and all(it.name != self.process.name for it in self.introductions.listed)
        guests: tuple[MemberRecord, ...] = (own,) if own is not None and (is_outside or is_unlisted) else ()
        if self.is_new:
            return Introduction(has_state=False, members=self.introductions.listed, guests=guests, knows_subgroups=True)
        if peer in self.non_voters and peer != self.process.name:
            guests = (*guests, self.non_voters[peer])
        members = tuple(self.introductions.located(record) for record in self.records)
        index = self._log.find_committed_members_index()
        return Introduction(members=members, members_index=index, guests=guests, knows_subgroups=True)

    def check_compatibility(self, introduction: Introduction | None) -> str:
        """Return why this member cannot work with the sender of `introduction`, or "" if it can.

        A release that does not support non-voters would drop them from its log.
        """
        if not self.non_voters or (introduction is not None and introduction.guests is not None):
            return ""
        return "the cluster has non-voting members, which that release does not support: upgrade that node"

    def bootstrap(self, founders: tuple[MemberRecord, ...]) -> None:
        """Initialize the log with `founders` as the members. This member is one of them."""
        self._log.bootstrap(founders)
        self.has_bootstrapped = True
        self._is_founder = True

    def adopt_seeds(self, members: tuple[MemberRecord, ...]) -> bool:
        """As a new member, accept messages from the members of an existing cluster. Return whether they changed."""
        # The other members may have been replaced since, so any disk id is accepted.
        seeds = tuple(it if it.name == self.process.name else evolve(it, disk_id=0) for it in members)
        before = self._seeds
        self._seeds = seeds
        return seeds != before

    def confirm_own_disk(self, introduction: Introduction) -> bool:
        """Record if a peer's log names this member as a voter with its present disk; return whether that is new."""
        if not introduction.names(self.process):
            return False
        if self.membership is Membership.DISK_UNKNOWN:
            self._is_founder = True  # equivalent to a founder: this disk has every vote that it gave
        elif self.is_non_voter and not self._is_named:
            self._is_named = True  # the leader that appended the entry may need this vote to lead again (4.1)
        else:
            return False
        return True

    def learn_removal(self, received: ReceivedIntroduction) -> bool:
        """Record if a known peer has a newer list without this member; return whether that is new."""
        is_removed = self._is_later(received) and not self._is_listed_by(received) and self.is_member
        if self.removed_by is not None or not is_removed or not self.is_known(received.process):
            return False
        self.removed_by = received.process.name
        return True

    def adopt_newer_members(self, received: ReceivedIntroduction) -> bool:
        """Use the newer list of members in `received` until a leader updates the log. Return whether it was adopted.

        In Raft (thesis 4.1) a member follows a leader that is missing from its own list. Here a member accepts only
        listed peers, so it has to adopt the list instead. The sender must have proven its name, or connected from its
        known address.
        """
        newer = received.introduction
        may_return = self.is_non_voter or self.max_voters > 0  # such a member rejoins by asking the leader
        is_newest = self._is_later(received) and newer.members_index >= self._newer_index
        if not is_newest or not (may_return or self._is_listed_by(received)) or newer.members == self.records:
            return False
        if not may_return and self._contradicts_disks(received) and self.is_of_other_cluster(newer):
            return False  # the two logs have nothing in common
        addresses = {(record.name, record.address) for record in (*self.records, *self.introductions.listed)}
        if received.source and (received.process.name, received.source) not in addresses:
            return False
        self._newer = newer
        self._newer_index = newer.members_index
        return True

    def _contradicts_disks(self, received: ReceivedIntroduction) -> bool:
        """Return whether the sender, or a voter in its list, has another disk than this member knows."""
        return self._lists_other_disk(received.introduction) or self.has_other_disk(received.process)

    def _lists_other_disk(self, introduction: Introduction) -> bool:
        listed = [it for it in introduction.members if it.disk_id]
        return any(self._disk_ids.get(it.name, 0) not in (0, it.disk_id) for it in listed)

    def _is_later(self, received: ReceivedIntroduction) -> bool:
        return received.introduction.has_state and received.introduction.members_index > self._log.members()[0]

    def _is_listed_by(self, received: ReceivedIntroduction) -> bool:
        return any(record.name == self.process.name for record in received.introduction.records)
