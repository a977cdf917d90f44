"""Tells the operator which addresses the members have in different groups, and why such an address has moved."""

from __future__ import annotations

import math
from collections.abc import Iterator

from kubevip import Cause
from kubevip_election_raft._consensus.node import Node
from kubevip_election_raft._consensus.values.addresses import NO_ADDRESSES, AddressMap


def describe_disputes(node: Node, *, is_from_init: bool = False) -> str:
    """Report how the groups of this member differ from those of other members; "" if they do not."""
    own = node.leases.holder.addresses
    disputed = NO_ADDRESSES.union(*own.decided.by_group.values())
    if not disputed:
        return ""
    address = min(disputed)
    chosen = own.decided.find_group(address) or ""
    members_by_group: dict[str, list[str]] = {chosen: []}
    for name, listed in sorted(_list_addresses(node), key=lambda pair: pair[0]):
        group = listed.find_group(address)
        if group is not None:
            members_by_group.setdefault(group, []).append(name)

    # A non-voter gets no requests, so it knows only its own group and the leader's choice.
    places = [f"in {group} on {', '.join(names) or 'another member'}" for group, names in members_by_group.items()]
    if len(places) == 1:
        places.append("in another group on another member")
    more = f" (and {len(disputed) - 1} more)" if len(disputed) > 1 else ""
    how = " with `kubevip apply`" if is_from_init else ""
    return (
        f"the members have an address in different groups{more}: {address} is {', and '.join(places)}. "
        f"The holder of {chosen} serves it. Give all members the same configuration{how}"
    )


def explain_regrouping(node: Node, holder: str, group: str, address: str, offset: float) -> Cause:
    """Return why another group serves an address now, which `holder` has served as part of `group`.

    The log does not say: the other group may have had its holder for a long time.

    :param offset: by how much the event loop's time is ahead of the node's.
    """
    listed = dict(_list_addresses(node)).get(holder)
    peer = node.roster.peers.get(holder)
    silent_since = peer.heard_at + offset if peer is not None and math.isfinite(peer.heard_at) else None
    if listed is not None and address not in listed[group]:
        return Cause(why=f"an edit on {holder} changed the group", kind="moved", silent_since=silent_since)
    return Cause(why=f"{holder} failed or stopped", kind="other", silent_since=silent_since)


def _list_addresses(node: Node) -> Iterator[tuple[str, AddressMap]]:
    yield node.process.name, node.leases.holder.addresses.listed
    for name, listing in node.voter.promises.coverage.listings.items():
        if name != node.process.name:
            yield name, listing.addresses
