"""Decides, on the raft leader, which member should hold each group.

Every member sends the leader one *offer* for each group that it could hold. The offer has the member's fitness.
`placing` passes the offers to `Placer.decide`, and writes the result into the raft log. A *placement* is such an
assignment of a group to a member.

The best member for a group is the first by these criteria:

1. It has not recently failed to get a lease.
2. It can serve more of the group.
3. Its `Condition` is better.
4. It comes earlier in the group's `prefer` list.
5. The groups that it already has weigh less in total.

For example, n1 dies while it holds `web`. n2 and n3 can both serve all of `web`, and n2 already holds two groups. n3
holds none, so n3 gets `web`. When n1 returns, `web` stays on n3, because a move interrupts clients. A group moves only
for one of these reasons:

- Its holder is dead or restarted, or no longer offers to hold the group, or does not get the lease.
- Its holder cannot serve all of the group, and another member could serve more.
- The holder's disk hangs or its configuration is out of date, and another member is just as fit.
- An operator asked for the move, or a preferred member has been back for long enough.

Each decision is computed from the current state, not from events. Each member makes its offers from its own
configuration, so offers can disagree while a new configuration is being rolled out.
"""

from __future__ import annotations

import enum
import math
from collections import Counter
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from itertools import batched, groupby, islice

from attrs import define, evolve, field, frozen

from kubevip import FitnessScale
from kubevip_election_raft._consensus.values.entries import Placed, Placement, Process
from kubevip_election_raft._consensus.values.messages import Offer, Offers, SplitOffers
from kubevip_election_raft._consensus.values.sizes import (
    BATCH_SECONDS,
    FEW_MEMBERS,
    FEW_NEW_GROUPS,
    GROUPS_PER_BATCH,
    GROUPS_PER_ENTRY,
    MAX_AT_ONCE,
    MAX_SMALL_BATCHES,
    MIN_BATCH_SIZE,
    NEW_GROUPS_PER_BATCH,
    SETTLE_SECONDS_PER_GROUP,
)

#: The minimum interval between two moves of the same group to a fitter member.
UNFIT_MOVE_SECONDS = 10.0

#: A stale holder keeps its groups this long. When the API server fails, all members notice within that time.
STALE_SECONDS = 15.0
#: The same after an outage that all members had. Their retries are then up to 30 s apart, and a retry succeeds only
#: after the node's kube-proxy, which backs off too, has restored its route to the API server.
AFTER_OUTAGE_SECONDS = 90.0


#: Returns the reason why a process is gone, for the operator; "" if the process may still be running.
Gone = Callable[[Process], str]

#: For each member's name, the total weight of the groups that are assigned to that member.
Load = Mapping[str, int]


def choose_batch_size(groups: int) -> int:
    """Return how many groups move in one batch, given the total number of groups."""
    return min(max(math.ceil(groups / MAX_SMALL_BATCHES), MIN_BATCH_SIZE), GROUPS_PER_BATCH)


class BatchLimit:
    """Spreads many moves over time, so that an address is down only while its own batch moves.

    A batch lasts BATCH_SECONDS from its first decision. A few decisions fit into one batch, and therefore never wait.
    """

    def __init__(self) -> None:
        self._size = 0
        self._count = 0
        self._ends_at = -math.inf

    @property
    def next_at(self) -> float:
        """When the next batch starts if this batch is full; infinity while it has room."""
        return self._ends_at if 0 < self._count == self._size else math.inf

    def admit(self, decisions: Iterator[Placed], size: int, now: float) -> tuple[Placed, ...]:
        """Return as many decisions as fit into a batch of `size`. The remaining decisions are not consumed."""
        if now >= self._ends_at or not self._count:
            self._size = size
            self._count = 0
            self._ends_at = now + BATCH_SECONDS
        admitted = tuple(islice(decisions, self._size - self._count))
        self._count += len(admitted)
        return admitted


class Condition(enum.IntEnum):
    """How strongly the leader avoids a member, whatever its fitness is. A member has the worst value that applies."""

    GOOD = 0
    OVERLOADED = 1  # it keeps its groups
    STALE = 2  # it cannot follow the Kubernetes API server
    HUNG_DISK = 3
    FAILED = 4  # it has recently failed to get a lease; see `watchdog`
    WITHOUT_QUORUM = 5  # it reports that it would get no lease


@frozen(kw_only=True)
class LiveMember:
    """The facts about one running member that decide which groups it gets. `offers` is keyed by group name."""

    process: Process
    offers: Mapping[str, Offer] = field(factory=dict[str, Offer])
    preferring: Sequence[Offer] = ()  # the offers whose groups prefer certain members
    split: SplitOffers = field(factory=SplitOffers)  # used by `subgroups`, for groups that are split into parts
    lists_addresses: bool = True  # false for the releases up to 0.3.0
    is_leaving: bool = False  # the member is stopping, and keeps only the groups that no other member takes
    is_being_removed: bool = False  # an operator asked for that; such a member counts as leaving, too
    condition: Condition = Condition.GOOD
    failed_at: float = 0.0  # orders the members whose condition is FAILED

    @property
    def has_failed(self) -> bool:
        """Whether this member would probably get no lease."""
        return self.condition >= Condition.FAILED

    def worsen(self, condition: Condition) -> LiveMember:
        """Return this member with at least `condition`."""
        return evolve(self, condition=max(self.condition, condition))

    @classmethod
    def of(cls, process: Process, offers: Offers) -> LiveMember:
        """Build a `LiveMember` from the offers that `process` has sent."""
        reported = {
            Condition.OVERLOADED: offers.is_overloaded,
            Condition.STALE: offers.is_stale,
            Condition.WITHOUT_QUORUM: offers.lacks_quorum,
        }
        return cls(
            process=process,
            offers=offers.by_group,
            preferring=offers.preferring,
            split=offers.split,
            lists_addresses=offers.lists_addresses or not offers.offers,
            is_leaving=offers.is_leaving,
            condition=max([condition for condition, applies in reported.items() if applies], default=Condition.GOOD),
        )


@define(eq=False)
class Placer:
    """Assigns groups to members, for as long as this member is the leader.

    `own` is the leader's name, and `order` has the names of all members.

    Members do not all offer a new group at the same moment, and the fastest member would get every group. So a new
    group is assigned when all members have offered to hold it, or `settle_seconds` after the first offer. If the offer
    of a preferred member is still missing, the wait is `prefer_seconds` instead.
    """

    own: str
    order: Sequence[str]
    settle_seconds: float = 0.0
    prefer_seconds: float = 0.0
    #: by group, its placement once the whole log is committed
    wanted: dict[str, Placement] = field(factory=dict[str, Placement])
    #: by member, how many groups it is to hold
    held: Counter[str] = field(factory=Counter[str])
    #: the members that were unreachable or dead at the last decision
    gone: frozenset[str] = frozenset()
    #: by group, a placement whose member does not get the lease
    unserved: Mapping[str, Placement] = field(factory=dict[str, Placement])
    #: the groups that must not move for a preference or for balance, because an address would lose its holder
    pinned: Container[str] = ()
    #: the members whose Node is cordoned or deleted; a stale member does not learn that itself
    draining: Container[str] = ()
    #: when to decide again even without an event
    review_at: float = math.inf
    #: when the next batch of postponed groups moves; afterwards, when the last batch moved
    next_batch_at: float = -math.inf
    _postponed: list[str] = field(factory=list[str])  # the groups that wait for a later batch
    _moves: BatchLimit = field(factory=BatchLimit)  # for groups whose holder is still serving them
    _firsts: BatchLimit = field(factory=BatchLimit)  # for groups that get their first holder
    _unplaced: dict[str, None] = field(factory=dict[str, None])  # offered, but not placed yet
    _live: Mapping[str, LiveMember] = field(factory=dict[str, LiveMember])  # at the last decision
    _offered_at: dict[str, float] = field(factory=dict[str, float])  # by new group, when its wait for offers began
    # by (member, group), since when the member has been able to take the group; the wait of `failBack` counts from then
    _there_since: dict[tuple[str, str], float] = field(factory=dict[tuple[str, str], float])
    # by member, since when it has been stale while another member was in good condition
    _stale_since: dict[str, float] = field(factory=dict[str, float])
    _stale_together: set[str] = field(factory=set[str])  # the members that are stale since an outage that all had
    _moved_unfit_at: dict[str, float] = field(factory=dict[str, float])  # by group, its last move to a fitter member

    def record_placement(self, placements: Mapping[str, Placement | None]) -> None:
        """Update `wanted` and `held` with placements from the log. None means that the group has no holder any more."""
        for before, run in groupby([self.wanted.pop(group, None) for group in placements]):
            if before is not None:
                self.held[before.process.name] -= len([*run])
        placed = {group: placement for group, placement in placements.items() if placement is not None}
        self.wanted |= placed
        self.held.update([placement.process.name for placement in placed.values()])
        for group in self._unplaced.keys() & placed.keys():
            del self._unplaced[group]

    def decide(self, live: Mapping[str, LiveMember], gone: Gone, now: float) -> tuple[Placed, ...]:
        """Return the necessary changes, or the first batch of them. Call it again at `review_at`.

        :param live: by name, every live member that has sent its offers.
        :param gone: returns the reason why a process is gone.
        """
        self.review_at = math.inf
        self._note_live_members(live, now)
        self._note_offers(live)
        down, served = self._find_groups_to_move(live, gone)
        self._postponed = []
        if not (down or served or self._unplaced):
            return ()
        load = dict(self.load(live))
        # Groups that are down move first. Only the CPU time of one step limits their number.
        max_urgent = max(MAX_AT_ONCE * FEW_MEMBERS // max(len(live), FEW_MEMBERS), 1)
        urgent = tuple(islice(self._decide_each(down.items(), live, load, now), max_urgent))
        # Groups that are still served, and new groups, are assigned in batches.
        waiting = iter(served.items())
        new = ((group, "first") for group in self._unplaced)
        moves = self._moves.admit(self._decide_each(waiting, live, load, now), choose_batch_size(len(self.wanted)), now)
        firsts = self._firsts.admit(self._decide_each(new, live, load, now), NEW_GROUPS_PER_BATCH, now)
        self._postponed = [group for group, _ in waiting]  # the batch had no room for these
        if self._postponed:
            self.next_batch_at = self._moves.next_at
        self.review_at = (
            now if len(urgent) == max_urgent else min(self.review_at, self._moves.next_at, self._firsts.next_at)
        )
        return urgent + moves + firsts

    def count_kept(self, name: str) -> int:
        """Return how many groups stay on a leaving member after the last batch, because no member takes them."""
        takers = [member for member in self._live.values() if not member.is_leaving]
        postponed = [group for group in self._postponed if self.wanted[group].process.name == name]
        return self.held[name] - sum(any(group in taker.offers for taker in takers) for group in postponed)

    def _find_groups_to_move(self, live: Mapping[str, LiveMember], gone: Gone) -> tuple[dict[str, str], dict[str, str]]:
        """Return the groups that are down, which move at once, and the served groups, which move in batches.

        Each group comes with the reason to move it. An empty reason means that it moves only if a better member exists.
        """
        down = dict[str, str]()
        served = dict[str, str]()
        for placement, groups in groupby(self.wanted, self.wanted.__getitem__):
            member = live.get(placement.process.name)
            stopped = f"{placement.process.name} stopped"
            if member is None or member.process != placement.process:
                why = gone(placement.process)
                if why:  # otherwise it may still be running
                    down |= dict.fromkeys(groups, why)
                continue
            offers = member.offers
            is_leaving = member.is_leaving
            why_leaving = f"{placement.process.name} was being removed" if member.is_being_removed else stopped
            is_impaired = member.condition in (Condition.STALE, Condition.HUNG_DISK)
            for group in groups:
                offer = offers.get(group)
                # `spent` means that the member has released the group, and needs a new log entry to hold it again.
                if offer is None or (offer.spent is not None and placement.grant <= offer.spent):
                    down[group] = stopped
                elif is_leaving:
                    served[group] = why_leaving
                elif offer.fitness < FitnessScale.SERVES_ALL or offer.prefer or is_impaired:
                    served[group] = ""
        for group, placement in self.unserved.items():
            if self.wanted.get(group) == placement and group not in down:
                down[group] = f"{placement.process.name} did not get the lease"
                served.pop(group, None)
        return down, served

    def _decide_each(
        self, groups: Iterable[tuple[str, str]], live: Mapping[str, LiveMember], load: dict[str, int], now: float
    ) -> Iterator[Placed]:
        """Yield the moves of these groups lazily, and keep `load` up to date."""
        takers = sorted([member for member in live.values() if not member.is_leaving], key=self._precedence)
        for group, why in groups:
            placed = self._decide_one(group, why, live, takers, load, now)
            if placed is not None:
                weight = self._weight(live, group)
                before = self.wanted.get(group)
                if before is not None:
                    load[before.process.name] -= weight
                if placed.process is not None:
                    load[placed.process.name] = load.get(placed.process.name, 0) + weight
                yield placed

    def load(self, live: Mapping[str, LiveMember]) -> Counter[str]:
        """Return, for each member, the total weight of the groups that are placed on it."""
        load = Counter[str]()
        for placement, groups in groupby(self.wanted, self.wanted.__getitem__):
            name = placement.process.name
            offers = (live.get(name) or LiveMember(process=placement.process)).offers
            load[name] += sum([offers[it].weight if it in offers else self._weight(live, it) for it in groups])
        return load

    def refusal(self, group: str, to: str, live: Mapping[str, LiveMember]) -> str:
        """Return why `group` cannot move to the live member `to`, or "" if it can."""
        member = live[to]
        if group not in member.offers:
            return (
                f"{to} is not a candidate for any group"
                if not member.offers
                else f"{to} is not a candidate for {group}"
            )
        if member.is_leaving:
            return f"{to} is being removed" if member.is_being_removed else f"{to} is stopping"
        if member.condition is Condition.HUNG_DISK:
            return f"{to} cannot write to its disk"
        if member.condition is Condition.STALE and any(it.condition < Condition.STALE for it in live.values()):
            return f"{to} does not reach the Kubernetes API server, and would give {group} away again"
        if member.condition is Condition.WITHOUT_QUORUM:
            return f"{to} does not reach a quorum of the voters"
        rivals = [other for other in live.values() if group in other.offers and not other.has_failed]
        best = max((_effective_fitness(other, group) for other in rivals), default=0)
        fitness = _effective_fitness(member, group)
        if fitness < best:
            what = f"cannot hold all of {group}" if fitness else f"is unfit for {group}, or drained"
            return f"{to} {what}, and would give it away again"
        return ""

    # One group

    def _decide_one(
        self, group: str, why: str, live: Mapping[str, LiveMember], takers: Sequence[LiveMember], load: Load, now: float
    ) -> Placed | None:
        """Return the new assignment of one group, or None if nothing changes now.

        :param why: the reason why the group must move; "" if it moves only to a better member.
        :param takers: the live members that accept further groups, because they are not leaving.
        """
        placement = self.wanted.get(group)
        if placement is None and not self._is_settled(group, _offering(group, live.values()), now):
            return None
        if placement is not None and not why:
            return self._find_better_holder(group, live[placement.process.name], _offering(group, takers), load, now)
        best = _choose(group, takers, load)
        if best is not None:
            return Placed(group=group, process=best.process, why=why)
        if placement is not None and placement.process.name in live and not _offering(group, live.values()):
            return Placed(group=group, process=None, why=f"nobody stands for {group}")
        return None

    def _is_settled(self, group: str, candidates: Sequence[LiveMember], now: float) -> bool:
        """Return whether a new group has waited long enough for the offers of all members."""
        if len(candidates) == len(self.order):
            return True
        awaits_preferred = any(self._awaits_preferred(group, member, candidates) for member in candidates)
        wait = self.prefer_seconds if awaits_preferred else self.settle_seconds
        if len(self._unplaced) > FEW_NEW_GROUPS:
            wait += SETTLE_SECONDS_PER_GROUP * len(self._unplaced)
        due = self._offered_at.setdefault(group, now) + wait
        if now < due:
            self.review_at = min(self.review_at, due)
        return now >= due

    def _awaits_preferred(self, group: str, member: LiveMember, candidates: Sequence[LiveMember]) -> bool:
        """Return whether the group should wait for the offer of a member that is preferred to all `candidates`.

        For example, `member` has `prefer: [n1, n2]` for the group, and so far only n2 and n3 have offered to hold it.
        """
        held_offer = member.offers[group]
        if not held_offer.prefer:
            return False
        best = min(_rank(other, held_offer) for other in candidates)
        return any(name in self.order for name in held_offer.prefer[:best])

    def _find_better_holder(
        self, group: str, holder: LiveMember, candidates: Sequence[LiveMember], load: Load, now: float
    ) -> Placed | None:
        """Return a move to a fitter or preferred member, for a group whose holder is alive and offers to keep it."""
        others = [member for member in candidates if member is not holder]
        holder_fitness = _effective_fitness(holder, group)
        fit = [
            member for member in others if _effective_fitness(member, group) > holder_fitness and not member.has_failed
        ]
        best = _choose(group, fit, load)
        if best is not None:
            due = self._moved_unfit_at.get(group, -math.inf) + UNFIT_MOVE_SECONDS
            if now < due:
                self.review_at = min(self.review_at, due)
                return None
            self._moved_unfit_at[group] = now
            why = _explain_low_fitness(holder.offers[group])
            return Placed(group=group, process=best.process, why=f"{holder.process.name} {why}")
        # No member is fitter. That leaves two reasons to move: the holder's condition, and a preferred member.
        # Skip overloaded members, because the holder serves as much as they could.
        held_offer = holder.offers[group]
        able = [member for member in others if member.condition is Condition.GOOD]
        as_fit = [member for member in able if 0 < member.offers[group].fitness >= held_offer.fitness]
        best = _choose(group, as_fit, load)
        name = holder.process.name
        if best is not None and holder.condition is Condition.HUNG_DISK:
            return Placed(group=group, process=best.process, why=f"{name} cannot write to its disk")
        if best is not None and holder.condition is Condition.STALE and self._is_alone_stale(name, now):
            return Placed(group=group, process=best.process, why=f"{name} does not reach the API server")
        if not held_offer.prefer or held_offer.fail_back_seconds is None or group in self.pinned:
            return None
        ranked = [
            member
            for member in able
            if _rank(member, held_offer) < _rank(holder, held_offer)
            and 0 < _effective_fitness(member, group) >= holder_fitness
            and member.offers[group].prefer == held_offer.prefer  # with another list, the group might move again
        ]
        for member in sorted(ranked, key=lambda member: _rank(member, held_offer)):
            due = self._there_since[member.process.name, group] + held_offer.fail_back_seconds
            if now >= due:
                return Placed(group=group, process=member.process, why="preferred")
            self.review_at = min(self.review_at, due)
        return None

    def _is_alone_stale(self, name: str, now: float) -> bool:
        """Return whether a stale member has been so for long enough while another member was not."""
        seconds = AFTER_OUTAGE_SECONDS if name in self._stale_together else STALE_SECONDS
        due = self._stale_since[name] + (0.0 if name in self.draining else seconds)
        if now < due:
            self.review_at = min(self.review_at, due)
        return now >= due

    def _precedence(self, member: LiveMember) -> tuple[bool, int]:
        """Return the order of members that are equally good: the leader first, then as configured."""
        name = member.process.name
        return name != self.own, self.order.index(name) if name in self.order else len(self.order)

    @staticmethod
    def _weight(live: Mapping[str, LiveMember], group: str) -> int:
        """Return the weight of a group from the first offer for it; 1 if no member offers to hold it."""
        for member in live.values():
            offer = member.offers.get(group)
            if offer is not None:
                return offer.weight
        return 1

    def _note_offers(self, live: Mapping[str, LiveMember]) -> None:
        """Update `_unplaced`, the groups that some member offers to hold and that have no holder yet."""
        offers = {name: member.offers for name, member in live.items()}
        known = {name: member.offers for name, member in self._live.items()}
        new = [offered for name, offered in offers.items() if known.get(name) is not offered]
        if new or len(offers) != len(known):
            offered_now = offers.values()
            self._unplaced = {group: None for group in self._unplaced if any(group in them for them in offered_now)}
            for offered in new:
                self._unplaced |= dict.fromkeys([group for group in offered if group not in self.wanted])
        self._live = live

    def _note_live_members(self, live: Mapping[str, LiveMember], now: float) -> None:
        """Update `_there_since` and the records of stale members. Each time starts again after any interruption."""
        there = {
            (name, offer.group)
            for name, member in live.items()
            if not member.is_leaving and member.condition is Condition.GOOD
            for offer in member.preferring
            if offer.fitness > 0
        }
        self._there_since = {key: self._there_since.get(key, now) for key in there}
        has_good_member = any(member.condition is Condition.GOOD and member.offers for member in live.values())
        stale = {name for name, member in live.items() if member.condition is Condition.STALE}
        is_outage = len(stale) > 1 and not has_good_member
        self._stale_together = stale if is_outage else self._stale_together & stale
        self._stale_since = {name: self._stale_since.get(name, now) for name in stale if has_good_member}


def _explain_low_fitness(offer: Offer) -> str:
    """Return why the member that made `offer` loses the group to a fitter member."""
    if offer.is_drained:
        return "was drained"
    return "cannot hold all of it" if offer.fitness else "is unfit"


def _offering(group: str, live: Iterable[LiveMember]) -> list[LiveMember]:
    return [member for member in live if group in member.offers]


def _choose(group: str, live: Iterable[LiveMember], load: Load) -> LiveMember | None:
    """Return the best member for a group (the first, on a tie), or None if no member offers to hold it."""
    best = None
    lowest = None
    for member in live:
        offer = member.offers.get(group)
        if offer is not None:
            rank = _rank(member, offer) if offer.prefer else 0
            held = load.get(member.process.name, 0)
            failure = (member.condition, member.failed_at) if member.has_failed else (Condition.GOOD, 0.0)
            cost = failure, -_effective_fitness(member, group), member.condition, rank, held
            if lowest is None or cost < lowest:
                best = member
                lowest = cost
    return best


def _effective_fitness(member: LiveMember, group: str) -> int:
    """Return how much of a group a member would serve: from 0 for nothing to `FitnessScale.SERVES_ALL` for all."""
    return min(member.offers[group].fitness, FitnessScale.SERVES_ALL)


def _rank(member: LiveMember, held_offer: Offer) -> int:
    """Return the member's index in the offer's `prefer` list. 0 is best, and a member that is not listed comes last."""
    name = member.process.name
    return held_offer.prefer.index(name) if name in held_offer.prefer else len(held_offer.prefer)


def split(placed: Sequence[Placed]) -> list[tuple[Placed, ...]]:
    """Split decisions into chunks that fit into one log entry each.

    The decisions are sorted by member, because adjacent groups with the same holder are encoded and handled together.
    """
    placed = sorted(placed, key=lambda it: it.process.name if it.process is not None else "")
    return list(batched(placed, GROUPS_PER_ENTRY, strict=False))
