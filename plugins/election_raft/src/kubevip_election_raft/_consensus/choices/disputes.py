"""Decides, on the leader, which group serves an address that the members have in different groups.

Such an address is *disputed*. That is the case while an edit is rolled out that renames a group, or moves an address to
another group. Safety does not depend on this module, because a voter promises each address to one process. But without
a decision two holders would compete for the voters, or no holder would have the address:

- **Both holders have the address.** n1 holds `web` with 10.0.0.5, and n2 holds the same address as `www`. The address
  stays where it is while that member can serve it. Otherwise it goes to the group with the oldest grant: the old name
  keeps moving as its holders get the edit, and the new name stays. So the address moves once at most.
- **Neither holder has it.** The edit moves 10.0.0.5 from `web` to `db`. The holder of `web` has the edit, and the
  holder of `db` does not. The leader then moves one of the groups to the holder of the other, because each member has
  the address in one of them.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Set

from attrs import frozen

from kubevip import FitnessScale
from kubevip_election_raft._consensus.choices.placement import UNFIT_MOVE_SECONDS, Condition, LiveMember
from kubevip_election_raft._consensus.values.addresses import AddressMap
from kubevip_election_raft._consensus.values.entries import Placed, Placement

#: An address is without a holder for this long before a group moves for it. An edit often reaches all members sooner.
PATIENCE_SECONDS = 0.2


@frozen(kw_only=True)
class Contender:
    """A group with disputed addresses that is placed on a running process.

    - `addresses`: the disputed addresses that this process has in the group.
    - `promised`: the addresses that the leader's own voter last promised to this process for the group.
    - `member`: None until the process has sent its offers.
    """

    group: str
    placement: Placement
    addresses: Set[str]
    promised: Set[str]
    member: LiveMember | None

    @property
    def can_serve(self) -> bool:
        """Whether the process is a good place for the addresses, as far as the leader knows."""
        if self.member is None:
            return True
        offer = self.member.offers.get(self.group)
        is_fit = offer is not None and offer.fitness > FitnessScale.LAST_CHOICE
        return is_fit and not (self.member.is_leaving or self.member.has_failed)


def find_disputed(maps: Collection[AddressMap]) -> dict[str, set[str]]:
    """Return, for each group, its addresses that one of `maps` has in another group."""
    if len({each.lines for each in maps}) <= 1:
        return {}
    by_group = dict[str, set[str]]()
    for group, addresses in {item for each in maps for item in each.by_group.items()}:
        by_group.setdefault(group, set()).update(addresses)
    seen = set[str]()
    disputed = set[str]()
    for united in by_group.values():
        disputed |= seen & united
        seen |= united
    return {group: by_group[group] & disputed for group in sorted(by_group) if not disputed.isdisjoint(by_group[group])}


def choose_groups(contenders: Iterable[Contender]) -> dict[str, set[str]]:
    """Return, for each group, the disputed addresses that it serves."""
    oldest_first = sorted(contenders, key=lambda contender: (contender.placement.grant, contender.group))
    able = [contender for contender in oldest_first if contender.can_serve]
    chosen = {contender.group: set[str]() for contender in oldest_first}
    taken = set[str]()
    for candidates in (able, oldest_first):
        held = [(contender.group, contender.addresses & contender.promised) for contender in candidates]
        listed = [(contender.group, contender.addresses) for contender in candidates]
        for group, addresses in (*held, *listed):
            chosen[group] |= addresses - taken
            taken |= addresses
    return chosen


class Gatherer:
    """Moves groups together when none of their holders has a disputed address, during one leadership.

    `moved_at` has the groups that it has moved, each with the time. They must not move back for a mere preference.
    """

    def __init__(self) -> None:
        self.moved_at: dict[str, float] = {}
        self.review_at = math.inf
        self._unserved_since = math.inf

    def reset(self) -> None:
        """Forget all moves, because no address is disputed any more."""
        self.moved_at.clear()
        self._unserved_since = math.inf

    def decide(
        self,
        unserved: Set[str],
        contenders: Collection[Contender],
        live: Mapping[str, LiveMember],
        maps: Mapping[str, AddressMap],
        now: float,
    ) -> tuple[Placed, ...]:
        """Return the moves that give the `unserved` addresses a holder.

        :param maps: by member name, the addresses that the member lists.
        """
        self._unserved_since = min(self._unserved_since, now) if unserved else math.inf
        self.review_at = self._unserved_since + PATIENCE_SECONDS
        if now < self.review_at:
            return ()
        self._unserved_since = now  # look again later, in case no move is possible now
        self.review_at = now + PATIENCE_SECONDS

        # Each move favours the member that has most of the groups already. So moves cannot go round in a circle.
        held = Counter(contender.placement.process.name for contender in contenders)
        left = set(unserved)
        moves = dict[str, Placed]()
        for name in sorted(live.keys() & maps.keys(), key=lambda name: (-held[name], name)):
            for contender in contenders:
                group = contender.group
                is_useful = group not in moves and not left.isdisjoint(maps[name][group])
                if is_useful and self._may_move(contender, live[name], now):
                    left -= maps[name][group]
                    self.moved_at[group] = now
                    moves[group] = Placed(group=group, process=live[name].process, why="the configurations differ")
        return tuple(moves.values())

    def _may_move(self, contender: Contender, to: LiveMember, now: float) -> bool:
        """Return whether `to` would keep the group, and the group has not just moved."""
        group = contender.group
        offer = to.offers.get(group)
        if offer is None or to.is_leaving or to.condition >= Condition.STALE:
            return False
        held_offer = contender.member.offers.get(group) if contender.member is not None else None
        is_as_fit = offer.fitness >= min(held_offer.fitness if held_offer else 0, FitnessScale.SERVES_ALL)
        return is_as_fit and now >= self.moved_at.get(group, -math.inf) + UNFIT_MOVE_SECONDS
