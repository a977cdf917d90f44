"""Rebalances groups to a member that holds few, for example because it joined late or was unfit.

The raft leader calls `Spreader.decide` when no group has to move for another reason. A member can get only groups that
it *offers* to hold, and its *load* is the total weight of its groups. For example, n1 holds six groups of equal weight
when n2 and n3 join. Each of them then gets two.

Without this, the first machine of a cluster would keep every group that was placed before the other machines joined. A
move briefly interrupts clients, so a member gets groups only if it holds less than half the average. It is then filled
up to the average, from members that hold more. This happens only once while the member stays healthy. Otherwise a few
groups that come and go, such as those of one tenant, would keep moving all other groups.

A group that an operator has moved stays where it is. The log records that reason, so later leaders know it too.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Mapping

from attrs import define, field

from kubevip import FitnessScale
from kubevip_election_raft._consensus.choices.placement import Condition, LiveMember, Placer
from kubevip_election_raft._consensus.values.entries import MOVED_BY_OPERATOR, Placed, Process
from kubevip_election_raft._consensus.values.sizes import (
    BATCH_SECONDS,
    GROUPS_PER_BATCH,
    MAX_OFFERS_PER_STEP,
    PAUSE_SECONDS,
)

#: A member gets groups only after it has been up for this long, because it is then likely to stay.
SETTLED_SECONDS = 10.0

#: From this average on, a member can get its share more than once, because it may have offered many new groups too
#: late.
HIGH_AVERAGE = 16


@define(eq=False)
class Spreader:
    """Rebalances groups during one leadership. `review_at` is when to call `decide` again."""

    review_at: float = -math.inf
    _here_since: dict[Process, float] = field(factory=dict[Process, float])
    _had_share: set[Process] = field(factory=set[Process])  # members that got their share, and have stayed healthy
    _considered: set[str] = field(factory=set[str])  # the members that were considered in this round
    _unfinished: str = ""  # the member that has got only a part of its share

    def decide(self, placer: Placer, live: Mapping[str, LiveMember], now: float) -> tuple[Placed, ...]:
        """Return the moves to the next members that hold little; nothing if it is too early, or none holds little."""
        if now < self.review_at:
            return ()
        self.review_at = now + PAUSE_SECONDS
        able = {name: member for name, member in live.items() if member.offers and not member.is_leaving}
        self._here_since = {member.process: self._here_since.get(member.process, now) for member in able.values()}
        load = placer.load(live)
        average = sum(load.values()) / max(len(able), 1)
        self._had_share = {
            member.process
            for name, member in able.items()
            if 0 < average < HIGH_AVERAGE
            and _is_well(member)
            and (member.process in self._had_share or load[name] >= average / 2)
        }
        needy = [
            name
            for name, member in able.items()
            if ((load[name] < average / 2 and member.process not in self._had_share) or name == self._unfinished)
            and member.condition is Condition.GOOD
            and self._is_settled(member, now)
        ]
        left = [name for name in needy if name not in self._considered]
        share = dict[str, Placed]()
        inspected = 0
        if needy and not left:  # they do not offer to hold the others' groups
            self._considered.clear()
            self.review_at = now + SETTLED_SECONDS / 2
        self._unfinished = ""
        for name in left:
            if inspected >= MAX_OFFERS_PER_STEP:
                break
            _add_share(share, able[name], live, placer, load, average)
            if len(share) == GROUPS_PER_BATCH:
                self._unfinished = name
                self.review_at = now + BATCH_SECONDS
                break
            self._considered.add(name)
            inspected += len(able[name].offers)
        return tuple(share.values())

    def _is_settled(self, member: LiveMember, now: float) -> bool:
        return now >= self._here_since[member.process] + SETTLED_SECONDS


def _is_well(member: LiveMember) -> bool:
    return member.condition is Condition.GOOD and any(
        offer.fitness >= FitnessScale.SERVES_ALL for offer in member.offers.values()
    )


def _add_share(
    moves: dict[str, Placed],
    member: LiveMember,
    live: Mapping[str, LiveMember],
    placer: Placer,
    load: Counter[str],
    average: float,
) -> None:
    """Add to `moves` the groups that a member gets from members that hold more than the average."""
    name = member.process.name
    for group, offer in member.offers.items():
        placement = placer.wanted.get(group)
        if placement is None or group in moves or group in placer.pinned or offer.prefer or not offer.fitness:
            continue
        if placement.why == MOVED_BY_OPERATOR:
            continue
        holder = placement.process.name
        if load[holder] - offer.weight < math.floor(average) or load[name] + offer.weight > math.ceil(average):
            continue
        if load[name] + offer.weight >= load[holder]:
            continue  # nothing would be gained
        held = live[holder].offers.get(group, offer) if holder in live else offer
        if offer.fitness < min(held.fitness, FitnessScale.SERVES_ALL):
            continue  # the group would come back
        if held.prefer or held.weight != offer.weight:
            continue  # the holder's file says otherwise, so the group might come back
        load[holder] -= offer.weight
        load[name] += offer.weight
        moves[group] = Placed(group=group, process=member.process, why=f"{name} held less than others")
        if len(moves) == GROUPS_PER_BATCH:
            return
