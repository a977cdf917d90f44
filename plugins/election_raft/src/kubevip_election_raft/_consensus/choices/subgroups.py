"""Decides whether the leader assigns a parent group or its subgroups, while a member of kubevip 0.3.0 runs.

Such a member lists no addresses, so `disputes` cannot see that `services` and `services+96` share some. If it offers to
hold subgroups, it offers to hold their parent, too. The leader assigns the parent while any member offers only the
parent, and the subgroups otherwise. When the leader switches, it assigns the new groups before it removes the old ones.
The next holders are then already waiting at the voters when the addresses are released.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping

from attrs import evolve

from kubevip_election_raft._consensus.choices.placement import LiveMember
from kubevip_election_raft._consensus.values.messages import Offer
from kubevip_election_raft._consensus.values.subgroups import parent_of


def select_offers(live: Mapping[str, LiveMember], placed: Container[str]) -> Mapping[str, LiveMember]:
    """Hide either the offers for parents or those for subgroups, so that the leader assigns only one kind.

    During a switch, both kinds stay visible until the new kind is in `placed`, the groups that have a holder in the
    log.
    """
    if all(member.lists_addresses for member in live.values()):
        return live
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
