"""Computes the report of `kubevip pools`: how much of each address pool is in use, and by which Services. No I/O.

The command loads the cluster into an `Allocator`, which assigns pool addresses to Kubernetes Services. Its decisions
are only reported here, and never written. A `Claim` is the summary of one Service.
"""

from __future__ import annotations

import sys
from bisect import bisect_left, bisect_right
from typing import TYPE_CHECKING

from attrs import field, frozen

from kubevip.status import list_some

if TYPE_CHECKING:
    from collections.abc import Iterator

    from kubevip import IPAddress
    from kubevip_cloud_provider._allocation.allocator import Allocator
    from kubevip_cloud_provider._allocation.claim import Claim
    from kubevip_k8s.pools import AddressRange, Pool

_NOT_DECIDED_YET = "no cloud provider has looked at it yet"


@frozen(kw_only=True)
class Use:
    """An address that a Service has."""

    address: IPAddress
    claim: Claim


@frozen(kw_only=True)
class PoolUse:
    """A pool and its addresses in use. `taken` also counts the addresses of nodes and of other load balancers."""

    pool: Pool
    size: int
    taken: int
    uses: tuple[Use, ...]


@frozen(kw_only=True)
class Renumbering:
    """A Service that would lose an address of its status, the addresses that it would have then, and why."""

    claim: Claim
    addresses: tuple[IPAddress, ...]
    reason: str


@frozen(kw_only=True)
class Overview:
    """The state of all pools, for `kubevip pools`.

    :param outside: allocated addresses that are no longer in any pool.
    :param others: addresses in the pools that a node or another load balancer uses, each with its user.
    :param waiting: the Services without an address, each with the reason.
    :param changes: the addresses that a cloud provider would take away.
    :param differences: where MetalLB would behave differently with these objects.
    """

    pools: tuple[PoolUse, ...]
    outside: tuple[Use, ...] = ()
    others: tuple[tuple[IPAddress, str], ...] = ()
    waiting: tuple[tuple[Claim, str], ...] = ()
    changes: tuple[Renumbering, ...] = ()
    problems: tuple[str, ...] = field(default=())
    differences: tuple[str, ...] = ()


def overview(allocator: Allocator) -> Overview:
    """Sum up the allocator's state; then let it decide, to see which addresses would change."""
    pools = allocator.pools.pools
    uses: dict[str, list[Use]] = {key: [] for key in pools}
    outside: list[Use] = []
    claims = sorted(allocator.claims.values(), key=lambda claim: claim.key)
    for claim in claims:
        for address in claim.current:
            candidates = (*allocator.pools.open_to(claim.namespace, claim.labels), *pools.values())
            found = next((pool for pool in candidates if _has(pool, address)), None)
            (uses[found.key] if found is not None else outside).append(Use(address=address, claim=claim))
    taken = {
        version: sorted(int(it) for it in allocator.holdings.taken() if it.version == version) for version in (4, 6)
    }
    others = [it for it in allocator.holdings.others() if any(_has(pool, it[0]) for pool in pools.values())]
    return Overview(
        pools=tuple(
            PoolUse(
                pool=pool,
                size=sum(each.size for each in pool.usable),
                taken=sum(_count(taken[each.version], each) for each in pool.usable),
                uses=tuple(sorted(uses[key], key=_by_address)),
            )
            for key, pool in pools.items()
        ),
        outside=tuple(sorted(outside, key=_by_address)),
        others=tuple(sorted(others, key=lambda it: (it[0].version, int(it[0])))),
        waiting=tuple(_waiting(claims)),
        changes=tuple(_changes(allocator)),
        problems=tuple(map(str, allocator.pools.problems)),
        differences=tuple(_differences(allocator, claims)),
    )


def _changes(allocator: Allocator) -> Iterator[Renumbering]:
    """Yield each Service that would lose an address if a cloud provider ran now."""
    decided = {it.claim.key: it for it in allocator.settle(sys.maxsize)}
    for _, outcome in sorted(decided.items()):
        claim = outcome.claim
        if claim.is_served and (lost := [it for it in claim.current if it not in outcome.addresses]):
            asked = "pool" if claim.pool and not claim.asked else "address"
            reason = allocator.why_lost(claim, lost[0]) or f"the Service asks for another {asked}"
            yield Renumbering(claim=claim, addresses=outcome.addresses, reason=reason)


def _differences(allocator: Allocator, claims: list[Claim]) -> Iterator[str]:
    """Yield the "Differences" of docs/how-to/migrate/from-metallb.md that concern this cluster."""
    pools = [it for it in allocator.pools.pools.values() if it.is_of_metallb]
    if not pools:
        return
    yield "kubevip writes no status of MetalLB's objects, and its metrics have other names"
    served = [it for it in claims if it.is_served and it.current]
    if served:
        yield "a Service keeps its address when its pool shrinks or goes; name another pool or address to move it"
    sharers = [it.name for it in served if any(len(allocator.holdings.services(own)) > 1 for own in it.current)]
    if sharers:
        yield f"these keep sharing when their key, policy or selector changes: {list_some(sharers)}"
    with_one_family = [it.name for it in served if len(it.current) < len(it.versions)]
    if with_one_family:
        yield f"these keep their one address if they turn to RequireDualStack: {list_some(with_one_family)}"
    advertisements = [it for pool in pools for it in pool.advertisements]
    if any(it.route is None for it in advertisements):
        yield "an address does not return to a node that is back, unless preferredNodeSelectors ask for that"
    if any(it.route is not None for it in advertisements):
        yield "a node that is cordoned or has NetworkUnavailable announces its routes as the last choice"


def _has(pool: Pool, address: IPAddress) -> bool:
    return any(address in found for found in pool.ranges)


def _count(taken: list[int], found: AddressRange) -> int:
    """Return how many addresses of the sorted list `taken` lie in the range `found`."""
    return bisect_right(taken, int(found.last)) - bisect_left(taken, int(found.first))


def _by_address(use: Use) -> tuple[int, int, str]:
    return use.address.version, int(use.address), use.claim.name


def _waiting(claims: list[Claim]) -> Iterator[tuple[Claim, str]]:
    for claim in claims:
        if claim.is_served and not claim.current:
            yield claim, str(claim.condition.get("message") or _NOT_DECIDED_YET)
