"""Decides whether the leader assigns a group of virtual IPs as a whole, or split into parts.

A *subgroup* is such a part: `services+96` has some of the addresses of its *parent*, the group `services`. Splitting
lets several members share the addresses. During a rolling update, only some members may split the group.

A member that offers to hold subgroups therefore offers to hold their parent, too. The leader assigns the parent while
any member offers only the parent, and the subgroups otherwise. When the leader switches, it assigns the new groups
before it removes the old ones. The next holders are then already waiting at the voters when the addresses are released.

Safety does not depend on this choice, because a voter never promises a parent and its subgroup to different processes.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Container, Iterable, Mapping

from attrs import evolve

from kubevip_election_raft._consensus.choices.placement import LiveMember
from kubevip_election_raft._consensus.values.messages import Offer
from kubevip_election_raft._consensus.values.subgroups import parent_of


def add_parents(offers: Iterable[Offer], *, may_split: bool) -> list[Offer]:
    """Return a member's offers with one for each parent, whose fitness is the mean of its subgroups.

    :param may_split: whether all voters know subgroups. If not, the subgroups are left out.
    """
    offers = tuple(offers)
    fitness = defaultdict[str, list[int]](list)
    for offer in offers:
        parent = parent_of(offer.group)
        if parent:
            fitness[parent].append(offer.fitness)
    kept = [it for it in offers if it.group not in fitness and (may_split or not parent_of(it.group))]
    return kept + [Offer(group=parent, fitness=math.ceil(sum(each) / len(each))) for parent, each in fitness.items()]


def select_offers(live: Mapping[str, LiveMember], placed: Container[str]) -> Mapping[str, LiveMember]:
    """Hide either the offers for parents or those for subgroups, so that the leader assigns only one kind.

    During a switch, both kinds stay visible until the new kind is in `placed`, the groups that have a holder in the
    log.
    """
    parents = {parent for member in live.values() for parent in member.split.parents}
    if not parents:
        return live
    # Does any member offer a parent without its subgroups?
    if any(it in member.offers for member in live.values() for it in parents - member.split.parents):
        if not all(it in placed for it in parents):
            return live
        return {name: _with_offers(member, member.split.without_subgroups) for name, member in live.items()}
    if any(it in placed for it in parents) and not _are_subgroups_placed(live.values(), placed):
        return live
    return {name: _with_offers(member, member.split.without_parents) for name, member in live.items()}


def _are_subgroups_placed(members: Iterable[LiveMember], placed: Container[str]) -> bool:
    return all(it in placed for member in members if not member.is_leaving for it in member.offers if parent_of(it))


def _with_offers(member: LiveMember, offers: Mapping[str, Offer]) -> LiveMember:
    return evolve(member, offers=offers) if member.split.parents else member
