"""Runs on the raft leader: finds out which members are alive, and writes the holder of each group into the log.

To *place* a group is to assign it to a member. Each member sends *offers*, which list the groups that it could hold.
`choices.placement` chooses among the offers, and this module supplies its input and records its output. `Node` creates
one `Placing` each time it becomes the leader.

A member may use a group's addresses only while it has a lease. The leader moves a group when its holder is dead, and
also when the holder is alive but gets no lease.

For example, promises last 180 ms, and the holder n1 loses power. n1's lease would have ended after 150 ms. After 165 ms
of silence, the leader assigns n1's groups to n2. n2's request is therefore already waiting at the voters when their
promises to n1 expire.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping
from itertools import groupby

from attrs import evolve

from kubevip_election_raft._consensus.choices.disputes import Contender, Gatherer, choose_groups, find_disputed
from kubevip_election_raft._consensus.choices.placement import Condition, LiveMember, Placer, split
from kubevip_election_raft._consensus.choices.spreading import Spreader
from kubevip_election_raft._consensus.choices.subgroups import select_offers
from kubevip_election_raft._consensus.choices.watchdog import REVIEW_SECONDS, Watchdog
from kubevip_election_raft._consensus.promise.holder_side import Holder
from kubevip_election_raft._consensus.promise.voter_side import Promises
from kubevip_election_raft._consensus.state.leader import NON_VOTER_SILENCE_SECONDS, Leader
from kubevip_election_raft._consensus.state.peers import Peer
from kubevip_election_raft._consensus.state.roster import Roster
from kubevip_election_raft._consensus.values.addresses import NO_ADDRESSES, AddressMap, write_sorted_lines
from kubevip_election_raft._consensus.values.entries import (
    MOVED_BY_OPERATOR,
    OPENINGS_PER_PROCESS,
    Command,
    Entry,
    Place,
    Placed,
    Placement,
    Process,
)
from kubevip_election_raft._consensus.values.messages import Offer, SplitOffers
from kubevip_election_raft._consensus.values.timing import CLOCK_RATIO

#: A new group waits this many heartbeats for the offer of a preferred member.
PREFER_HEARTBEATS = 10

#: A removal counts as abandoned if it is not requested again within a promise plus this time. The member may then hold
#: groups again.
ABANDONED_SECONDS = 4.0

#: The offers of a witness. This is always the same object, so that the placer examines it only once.
_NOTHING: Mapping[str, Offer] = {}


class Placing:
    """Keeps every group assigned to a live member, for as long as this member is the leader.

    :param append: appends a command to the log, at the given time.
    :param promises: the promises of the leader's own voter. They show which processes are dead, and which request their
        groups.
    :param holder: has the leases and the addresses of the leader itself.
    """

    def __init__(
        self,
        leader: Leader,
        roster: Roster,
        append: Callable[[Command, float], Entry],
        promises: Promises,
        holder: Holder,
        now: float,
    ) -> None:
        self._leader = leader
        self._roster = roster
        self._append = append
        self._promises = promises
        self._holder = holder
        self._compared: Mapping[str, AddressMap] = {}  # by member name, the addresses from which `_disputed` results
        self._disputed: Mapping[str, set[str]] = {}
        self._gatherer = Gatherer()
        self.watchdog = Watchdog(now)
        self._spreader = Spreader()
        heartbeat_seconds = leader.timing.heartbeat_seconds
        self.placer = Placer(
            own=roster.process.name,
            order=(),
            settle_seconds=heartbeat_seconds,
            prefer_seconds=PREFER_HEARTBEATS * heartbeat_seconds,
        )
        self.placer.pinned = self._gatherer.moved_at
        self.leaving_members: dict[str, float] = {}  # members to remove once their groups have moved; when last asked
        self._excused_until = now  # until then, the leader's own delays have been credited to the followers
        self._silence_at: float | None = None  # when the first holder will count as silent; None: must be recomputed
        self.placer.record_placement(leader.log.agreed.placements)
        for entry in leader.log.between(leader.log.commit, leader.log.last_index):
            self.placer.record_placement(entry.placements)
        for name, peer in roster.peers.items():  # a peer that was never heard gets some time to be heard
            peer.alive_at = now if peer.heard_at == -math.inf or name in roster.non_voters else peer.heard_at
            peer.here_since = math.inf
            peer.placed_at = now

    @property
    def deadline(self) -> float:
        """When the leader must review the placements next, for example because a holder may be dead by then."""
        if self._silence_at is None:
            placer = self.placer
            peers = self._roster.peers.items()
            holders = [(name, peer) for name, peer in peers if placer.held.get(name) and name not in placer.gone]
            self._silence_at = min([self._silent_at(*holder) for holder in holders], default=math.inf)
        return min(self.placer.review_at, self._silence_at)

    def tick(self, now: float) -> None:
        """Place groups if that is due, or if members have come or gone."""
        for name, asked_at in tuple(self.leaving_members.items()):
            if now > asked_at + self._leader.timing.promise_seconds + ABANDONED_SECONDS:
                del self.leaving_members[name]
                self.place_soon(now)
        if self._silence_at is not None and now + self._leader.timing.heartbeat_seconds >= self._silence_at:
            self._silence_at = None  # recompute it, because holders have probably responded since
        if now >= self.deadline or self._find_gone(now) != self.placer.gone:
            self.place_and_send(now)

    def place_soon(self, now: float) -> None:
        """Decide where groups go with the next tick, which is due at once."""
        self.placer.review_at = min(self.placer.review_at, now)

    def place(self, now: float) -> bool:
        """Decide where groups go; return whether anything was decided."""
        placer = self.placer
        roster = self._roster
        placer.order = (*roster.members, *roster.non_voters)
        placer.draining = roster.cluster.draining | roster.cluster.deleted
        placer.gone = self._find_gone(now)
        self._silence_at = None
        placer.unserved = self.watchdog.overdue
        live = self._find_live_members(now)
        decided = placer.decide(live, lambda process: self._explain_absence(process, now), now)
        if roster.max_voters:  # only a cluster that chooses its own voters rebalances groups
            decided = decided or self._spreader.decide(placer, live, now)
            soonest = now + self._leader.timing.heartbeat_seconds
            placer.review_at = min(placer.review_at, max(self._spreader.review_at, soonest))
        self._propose_all(split(decided), now)
        if decided and any(member.split.parents for member in live.values()):  # `select_offers` may choose others now
            placer.review_at = min(placer.review_at, now + self._leader.timing.heartbeat_seconds)
        has_news = self._settle_disputes(live, now)
        return bool(decided) or has_news

    def place_and_send(self, now: float) -> None:
        """Decide where groups go, and send any decision to the followers at once."""
        if self.place(now):
            self._leader.beat(now)

    def move(self, group: str, to: str, now: float) -> str:
        """Place `group` on the member `to`; return why not, or "" when it is decided."""
        roster = self._roster
        if to not in roster.members and to not in roster.non_voters:
            return f"{to} is not a member (members: {', '.join((*roster.members, *roster.non_voters))})"
        if to in roster.witnesses:
            return f"{to} is a witness: it votes, but never holds an address"
        live = self._find_live_members(now)
        if to not in live:
            ago = now - roster.peers[to].heard_at
            return f"{to} does not answer; it was {'never seen' if ago == math.inf else f'last seen {ago:.1f} s ago'}"
        refusal = self.placer.refusal(group, to, live)
        if not refusal and ((wanted := self.placer.wanted.get(group)) is None or wanted.process != live[to].process):
            self._propose_all([(Placed(group=group, process=live[to].process, why=MOVED_BY_OPERATOR),)], now)
            self._settle_disputes(live, now)
            self._leader.beat(now)
        return refusal

    def propose(self, command: Command, now: float) -> None:
        """Append a command, and treat its placements as current from now on. It is sent with the next round."""
        placements = self._append(command, now).placements
        self._silence_at = None  # the set of holders has changed
        self.placer.record_placement(placements)
        for placement, _ in groupby(placements.values()):
            if placement is not None and (peer := self._roster.peers.get(placement.process.name)) is not None:
                peer.placed_at = now

    def _propose_all(self, parts: Iterable[tuple[Placed, ...]], now: float) -> None:
        for part in parts:
            self.propose(Place(placed=part), now)

    # Addresses that the members have in different groups

    def _settle_disputes(self, live: Mapping[str, LiveMember], now: float) -> bool:
        """Choose a group for each disputed address; return whether the followers have anything new to learn."""
        maps = self._find_listed_addresses(now)
        if maps != self._compared:
            self._compared = maps
            self._disputed = find_disputed(maps.values())
        if not self._disputed:
            if self._gatherer.moved_at:  # these groups may return to their preferred members now
                self.place_soon(now)
            self._gatherer.reset()
            return self._leader.set_disputed(())

        contenders = self._list_contenders(live, now)
        served = NO_ADDRESSES.union(*[contender.addresses for contender in contenders])
        # A group that has no holder yet gets one anyway, and so do its addresses.
        holderless = self._disputed.keys() - {contender.group for contender in contenders}
        awaited = NO_ADDRESSES.union(*[self._disputed[group] for group in holderless])
        unserved = NO_ADDRESSES.union(*self._disputed.values()) - served - awaited
        moves = self._gatherer.decide(unserved, contenders, live, maps, now)
        self.placer.review_at = min(self.placer.review_at, self._gatherer.review_at)
        if moves:
            self._propose_all(split(moves), now)
            contenders = self._list_contenders(live, now)
        return self._leader.set_disputed(write_sorted_lines(choose_groups(contenders))) or bool(moves)

    def _find_listed_addresses(self, now: float) -> dict[str, AddressMap]:
        """Return the addresses that each running member lists."""
        maps = {
            name: listing.addresses
            for name, listing in self._promises.coverage.listings.items()
            if listing.addresses.lines and not self._explain_absence(listing.process, now)
        }
        return maps | {self._roster.process.name: self._holder.addresses.listed}

    def _list_contenders(self, live: Mapping[str, LiveMember], now: float) -> list[Contender]:
        """Return the groups with disputed addresses that are placed on a running process."""
        contenders = list[Contender]()
        for group, disputed in self._disputed.items():
            placement = self.placer.wanted.get(group)
            if placement is None or self._explain_absence(placement.process, now):
                continue
            member = live.get(placement.process.name)
            listed = self._compared.get(placement.process.name)
            # A holder that has not listed its addresses yet, or whose release cannot, may have any of them up.
            is_known = listed is not None or (member is not None and member.lists_addresses)
            contender = Contender(
                group=group,
                placement=placement,
                addresses=disputed & (listed or AddressMap())[group] if is_known else disputed,
                promised=self._promises.list_promised_addresses(group, placement.process),
                member=member,
            )
            contenders.append(contender)
        return contenders

    # Groups without a lease

    def find_unserved(self, now: float) -> None:
        """Report to the watchdog which groups are assigned to a live member but have no lease, if a review is due."""
        if now < self.watchdog.review_at:
            return
        unserved: dict[str, Placement] = {}
        is_silent = self._promises.is_silent(now)
        placements: Mapping[str, Placement] = {} if is_silent else self._leader.log.agreed.placements
        for placement, groups in groupby(placements, placements.__getitem__):
            process = placement.process
            if self._explain_absence(process, now):
                continue  # its groups move anyway
            is_own = process == self._roster.process
            unheld = frozenset(self._holder.list_unheld(now) if is_own else self._roster.peers[process.name].unheld)
            unserved |= {group: placement for group in groups if self._lacks_lease(group, process, unheld, now)}
        if self.watchdog.review(unserved, self._leader.timing.promise_seconds, now):
            self.place_soon(now)

    def _lacks_lease(self, group: str, process: Process, unheld: frozenset[str], now: float) -> bool:
        """Return whether `process` does not request a group, or reports that its requests fail.

        The leader is a voter, so it sees the requests itself, and does not rely on a member that may be broken. A
        promise that has just expired still counts, because a delayed leader may not have read the next request yet.
        """
        promised_to = self._promises.holder(group, now - REVIEW_SECONDS)
        if promised_to is None:
            return True
        # While the group is still promised to its previous holder, any other member would have to wait, too.
        return group in unheld and promised_to == process

    # Live members

    def excuse_followers(self, now: float) -> None:
        """Do not count followers as silent for the time by which this leader's own heartbeat is late.

        For example, a leader that was paused for 200 ms has sent no heartbeat that the followers could have answered.
        Without this correction it would move their groups, and become even busier.
        """
        if now <= self._leader.beat_at + self._leader.timing.ask_seconds:
            return
        since = max(self._leader.beat_at, self._excused_until)
        peers = self._roster.peers
        for name in peers.keys() - self._find_gone(since):
            peer = peers[name]
            peer.alive_at = min(peer.alive_at + now - since, now)
            peer.placed_at = min(max(peer.placed_at, peer.heard_at) + now - since, now)
        self._excused_until = now
        self._silence_at = None

    def _find_live_members(self, now: float) -> Mapping[str, LiveMember]:
        """Return the live members that have sent their offers, by name. This leader comes first."""
        roster = self._roster
        live = {roster.process.name: LiveMember.of(roster.process, roster.offers)}
        for name, peer in roster.peers.items():
            if peer.process is not None and peer.offers is not None and not self._explain_absence(peer.process, now):
                live[name] = LiveMember.of(peer.process, peer.offers)
        for name in self.leaving_members.keys() & live.keys():
            live[name] = evolve(live[name], is_leaving=True, is_being_removed=True)
        for name, follower in self._leader.followers.items():
            if follower.disk.is_hung and name in live:
                live[name] = live[name].worsen(Condition.HUNG_DISK)
        for name, member in live.items():
            probation = self.watchdog.on_probation.get(member.process)
            if probation is not None:
                live[name] = evolve(member.worsen(Condition.FAILED), failed_at=probation.failed_at)
        for name in roster.witnesses & live.keys():  # the log decides, not the member's own file
            live[name] = evolve(live[name], offers=_NOTHING, preferring=(), split=SplitOffers())
        return select_offers(live, self.placer.wanted)

    def _find_gone(self, now: float) -> frozenset[str]:
        """Return the members that are silent or dead."""
        return frozenset(
            name
            for name, peer in self._roster.peers.items()
            if self._silent_at(name, peer) <= now or (peer.process is not None and self._promises.is_dead(peer.process))
        )

    def _explain_absence(self, process: Process, now: float) -> str:
        """Return the reason why `process` is gone, or "" if it may still be running."""
        own = self._roster.process
        if process.name == own.name:
            return "" if process == own else _why_replaced(process, own)
        peer = self._roster.peers.get(process.name)
        if peer is None:
            return f"{process.name} was removed"
        if self._promises.is_dead(process):
            return f"{process.name} died"
        if peer.process is not None and peer.process != process and not peer.process.is_earlier_run_of(process):
            return _why_replaced(process, peer.process)
        return f"{process.name} is silent" if now >= self._silent_at(process.name, peer) else ""

    def _silent_at(self, name: str, peer: Peer) -> float:
        """Return when a silent holder counts as dead: after its lease has ended, just before its promises end.

        So the next holder is already waiting at the voters when the promises end. A non-voter gets few heartbeats, so
        its promise requests serve as its sign of life while it holds groups.
        """
        promise_seconds = max(self._leader.timing.promise_seconds, peer.promise_seconds)
        timeout = (promise_seconds / CLOCK_RATIO + promise_seconds) / 2
        if name not in self._roster.non_voters:
            return peer.alive_at + timeout
        silent_at = peer.alive_at + NON_VOTER_SILENCE_SECONDS
        return min(silent_at, max(peer.heard_at, peer.placed_at) + timeout) if self.placer.held[name] else silent_at


def _why_replaced(before: Process, after: Process) -> str:
    """Report why a name has another process: a new disk, a restart, or a reopened election."""
    if before.disk_id != after.disk_id:
        return f"{before.name} was reinstalled"
    is_same_process = 0 < before.incarnation // OPENINGS_PER_PROCESS == after.incarnation // OPENINGS_PER_PROCESS
    return f"{before.name} reopened its election" if is_same_process else f"{before.name} was restarted"
