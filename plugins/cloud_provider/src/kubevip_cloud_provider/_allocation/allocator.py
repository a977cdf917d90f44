"""Decides which addresses each Kubernetes Service of type LoadBalancer gets from the address pools. No I/O.

The cloud provider (the controller that allocates these addresses) reports each change in the cluster through the
`set_...` methods, which queue the affected Services. It then calls `settle`, and writes the results into the Services.
A `Claim` is the summary of one Service: the addresses that it requests, and the addresses in its status.

Services that have or request an address are decided first, so that a new Service cannot take that address. Otherwise
the oldest Service comes first. The rules are:

- A Service keeps its address even if the pool shrinks or is deleted, or if another controller allocated the address.
- If another machine answers for a newly allocated address, the address is taken back and skipped for a while.
- A request is granted exactly or refused. If a Service has 10.0.0.5 and requests 10.0.0.9, which is in use, it keeps
  10.0.0.5. A new Service with that request waits without an address.
- A Service that asks for another pool moves when that pool has a free address.
- A Service gets one address for each of its IP families, from the same pool if possible. `RequireDualStack` gets both
  addresses or none. With `PreferDualStack`, if a MetalLB pool gave the first address, the second must come from that
  pool.
- No Service gets a node's own address, unless a pool lists that address as a single address.
- An address becomes free only when the API server shows that no Service has it. The decision alone does not free it.
"""

from __future__ import annotations

from functools import partial
from heapq import heappop, heappush
from typing import TYPE_CHECKING

from attrs import frozen

from kubevip import why_unusable
from kubevip.status import list_some
from kubevip_cloud_provider._allocation.holdings import Holdings
from kubevip_cloud_provider._allocation.interfaces import Interfaces
from kubevip_cloud_provider._allocation.waiting import Waiting
from kubevip_k8s.pools import Pools

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping

    from kubevip import IPAddress
    from kubevip_cloud_provider._allocation.claim import Claim
    from kubevip_k8s import Key
    from kubevip_k8s.pools import Pool

_NONE: frozenset[IPAddress] = frozenset()
_OTHER_MACHINE = "another machine, which answers for it"


@frozen(kw_only=True)
class Outcome:
    """The addresses that a Service should have.

    `problem` explains why they differ from the request, and `is_new_problem` whether that problem is new. `interface`
    is the result of `Interfaces.choose`. `of_nodes` are those addresses that are nodes' own.
    """

    claim: Claim
    addresses: tuple[IPAddress, ...] = ()
    problem: str = ""
    is_new_problem: bool = False
    interface: str | None = None
    of_nodes: tuple[IPAddress, ...] = ()


class Allocator:
    """Tracks the addresses of all Services in a cluster, and allocates new ones.

    :param reserved: by Service uid, the addresses that an earlier run allocated but may not have written into the
        Service's status yet.
    """

    def __init__(self, reserved: Mapping[str, tuple[IPAddress, ...]] | None = None) -> None:
        self.pools = Pools()
        self.holdings = Holdings()  # who uses each address
        self._interfaces = Interfaces(self.holdings)
        self.waiting = Waiting()  # the Services that wait for an address to become free
        self.problems: dict[Key, str] = {}
        """The reason for each Service that lacks a requested address."""
        self.has_new_reservations = False
        """Whether the caller must store `reserved` in the cluster before it writes a Service. The caller resets it."""
        self.claims: dict[Key, Claim] = {}
        """The claim of each Service."""
        self._unmatched_reservations = dict(reserved or {})  # by uid, until `set_claim` sees the Service
        self._reserved: dict[Key, tuple[IPAddress, ...]] = {}  # allocated, but not in the Service's status yet
        self._nodes: dict[str, frozenset[IPAddress]] = {}  # the own addresses of each node
        self._single_addresses = _NONE  # the addresses that a pool lists one by one
        self._skipped: dict[IPAddress, float] = {}  # until when each address is skipped
        self._queue: list[tuple[bool, tuple[str, Key], Key]] = []  # a heap of the Services that need a decision
        self._queued: set[Key] = set()  # the Services in `_queue`
        self._may_have_free = False  # an address was freed, so a waiting Service may get it

    @property
    def reserved(self) -> dict[str, tuple[IPAddress, ...]]:
        """The addresses that were given and are not seen in the status of the Services yet, by their uid."""
        return {self.claims[key].uid: addresses for key, addresses in self._reserved.items()}

    def addresses_of(self, key: Key) -> tuple[IPAddress, ...]:
        """Return the addresses that the last decision gave to a Service."""
        return self._reserved.get(key) or self.claims[key].current

    def given_in(self, namespace: str) -> list[tuple[Claim, tuple[IPAddress, ...]]]:
        """Return the Services of a namespace that want and have addresses, the oldest first."""
        keys = {key for address in self.holdings.addresses_in(namespace) for key in self.holdings.services(address)}
        claims = sorted((self.claims[key] for key in keys if key[0] == namespace), key=lambda claim: claim.age_order)
        return [(claim, self.addresses_of(claim.key)) for claim in claims if claim.is_served]

    # Changes in the cluster

    def set_pools(self, pools: Pools) -> None:
        """Set the pools; Services keep their addresses."""
        if pools == self.pools:
            return
        self.pools = pools
        before = self._single_addresses
        self._single_addresses = pools.singles
        for name, addresses in self._nodes.items():
            self._exclude_node_addresses(name, addresses - before, addresses - self._single_addresses)
        self.holdings.space.set_order(is_descending=pools.is_descending)
        for key in self.claims:
            self._enqueue(key)

    def set_node(self, name: str, addresses: Iterable[IPAddress]) -> None:
        """Set the addresses that a node has itself; none: the node is gone."""
        before = self._nodes.pop(name, _NONE)
        now = frozenset(addresses)
        if now:
            self._nodes[name] = now
        self._exclude_node_addresses(name, before - self._single_addresses, now - self._single_addresses)

    def _exclude_node_addresses(self, name: str, before: frozenset[IPAddress], now: frozenset[IPAddress]) -> None:
        """Update the addresses that no Service may get because the node `name` has them."""
        for address in now - before:
            self.holdings.add_other(address, f"node {name}")
        for address in before - now:
            self.holdings.remove_other(address, f"node {name}")
            self._note_free(address)

    def skip_address(self, address: IPAddress, *, until: float) -> None:
        """Skip an address that another machine answers for, until `retry_skipped` is called with that time."""
        self._skipped[address] = until
        self.holdings.add_other(address, _OTHER_MACHINE)

    def retry_skipped(self, now: float) -> bool:
        """Try the skipped addresses again whose time is over; return whether there were any."""
        over = [address for address, until in self._skipped.items() if until <= now]
        for address in over:
            del self._skipped[address]
            self.holdings.remove_other(address, _OTHER_MACHINE)
            self._note_free(address)
        return bool(over)

    def set_claim(self, key: Key, claim: Claim | None) -> None:
        """Set the current claim of a Service; None: it is gone."""
        before = self.claims.get(key)
        had = self._held_by(key)
        if before is not None and (claim is None or before.uid != claim.uid):
            self._reserved.pop(key, None)
            self._interfaces.forget(key)
        self.waiting.forget(key)  # until the next decision on it
        if claim is None or not claim.is_served:
            self.problems.pop(key, None)
        if claim is None:
            self.claims.pop(key, None)
        else:
            self.claims[key] = claim
            early = self._unmatched_reservations.pop(claim.uid, None)
            if early:
                self._reserved[key] = early
            if self._reserved.get(key) == claim.given or not claim.is_served:
                self._reserved.pop(key, None)
            self._enqueue(key)
        self._update_holdings(key, had, self._held_by(key))
        self._update_other_users(key, before, claim)
        if before is not None and (claim is None or _sharing_fields(before) != _sharing_fields(claim)):
            self._enqueue_sharers(before, claim, had)

    def _held_by(self, key: Key) -> set[IPAddress]:
        """Return the addresses that belong to a Service: those in its status, and those reserved for it."""
        claim = self.claims.get(key)
        return {*claim.current, *self._reserved.get(key, ())} if claim is not None else set()

    def _update_holdings(self, key: Key, had: set[IPAddress], has: set[IPAddress]) -> None:
        for address in has:
            self.holdings.add(address, self.claims[key])
        for address in had - has:
            self.holdings.remove(address, key)
            self._note_free(address)

    def _update_other_users(self, key: Key, before: Claim | None, claim: Claim | None) -> None:
        """Record the addresses that a Service has from another load balancer, or in its `externalIPs`."""
        old = frozenset(before.elsewhere) if before is not None else _NONE
        new = frozenset(claim.elsewhere) if claim is not None else _NONE
        user = f"Service {'/'.join(key)}, which has it without this cloud provider"
        for address in new - old:
            self.holdings.add_other(address, user)
        for address in old - new:
            self.holdings.remove_other(address, user)
            self._note_free(address)
        for address in claim.external if claim is not None else ():
            self.holdings.add_external(address)
        for address in before.external if before is not None else ():
            self.holdings.remove_external(address)

    # Services that need a decision

    def reconsider(self, key: Key) -> None:
        """Decide on a Service once more: the last decision could not be written."""
        if key in self.claims:
            self._enqueue(key)

    def _enqueue(self, key: Key) -> None:
        """Queue a Service for a decision if we are responsible for it, or must remove our status condition from it."""
        claim = self.claims[key]
        if key not in self._queued and (claim.is_ours or claim.condition):
            self._queued.add(key)
            takes_any_address = not (self._held_by(key) or claim.asked or claim.listed_before)
            heappush(self._queue, (takes_any_address, claim.age_order, key))

    def _note_free(self, address: IPAddress) -> None:
        self._may_have_free = True
        for key in self.waiting.waiting_for(address):
            self._enqueue(key)

    def _enqueue_sharers(self, before: Claim, claim: Claim | None, addresses: Iterable[IPAddress]) -> None:
        """Decide again on the waiting Services that might share the addresses of one that changed."""
        keys = [key for address in addresses for key in self.waiting.waiting_for(address) if key != before.key]
        if self.pools.is_shared(before.namespace) or before.sharing_key or (claim is not None and claim.sharing_key):
            keys += self.waiting.waiting_in(before.namespace)
        for key in keys:
            self._enqueue(key)

    def _has_free(self, pool: str, version: int) -> bool:
        found = self.pools.pools.get(pool)
        return found is not None and self.holdings.first_free(found, version) is not None

    def _pop_next(self) -> Claim | None:
        """Return the Service to decide on next; if the queue is empty, a waiting Service whose pool has room."""
        while True:
            while self._queue:
                _, _, key = heappop(self._queue)
                self._queued.discard(key)
                claim = self.claims.get(key)
                if claim is not None:
                    return claim
            if not self._may_have_free:
                return None
            for key in self.waiting.next(self._has_free):
                self._enqueue(key)
            self._may_have_free = bool(self._queue)  # there may be room for the next waiting Services as well

    def settle(self, max_services: int) -> list[Outcome]:
        """Decide on up to `max_services` Services; empty: there is nothing to decide."""
        outcomes: list[Outcome] = []
        while len(outcomes) < max_services and (claim := self._pop_next()) is not None:
            outcomes.append(self._settle(claim))
        return outcomes

    # Decisions

    def _settle(self, claim: Claim) -> Outcome:
        """Decide on one Service, reserve its new addresses, and record its problem."""
        key = claim.key
        had = self._held_by(claim.key)
        self.waiting.forget(key)
        if claim.is_served:
            addresses, problem = self._decide(claim)
        else:
            addresses = ()
            problem = ""
        if addresses and addresses != claim.given:
            self.has_new_reservations |= self._reserved.get(key) != addresses
            self._reserved[key] = addresses
        else:
            self._reserved.pop(key, None)
        self._update_holdings(key, had, self._held_by(key))
        is_new_problem = bool(problem) and self.problems.get(key) != problem
        if problem:
            self.problems[key] = problem
        else:
            self.problems.pop(key, None)
        return Outcome(
            claim=claim,
            addresses=addresses,
            problem=problem,
            is_new_problem=is_new_problem,
            interface=self._interfaces.choose(claim, addresses, self.pools),
            of_nodes=tuple(it for it in addresses if self._is_of_node(claim, it)),
        )

    def _is_of_node(self, claim: Claim, address: IPAddress) -> bool:
        """Return whether `address` was a node's own address at the time of its allocation.

        The present state can mislead, because a kubelet may report a virtual IP as an address of its node.
        """
        if address in claim.given:
            return address in claim.of_nodes
        return address in self._single_addresses and any(address in it for it in self._nodes.values())

    def _decide(self, claim: Claim) -> tuple[tuple[IPAddress, ...], str]:
        """Return the addresses that a Service should have, and why they differ from its request ("" if they do not)."""
        current = tuple(address for address in self.addresses_of(claim.key) if not self.why_lost(claim, address))
        current, problem = self._apply_request(claim, current)
        if problem and not current:
            return (), problem

        kept = tuple(it for it in current if not self._is_in_wrong_pool(claim, it))
        addresses, shortage = self._add_missing_families(claim, kept)
        would_lose_family = not {it.version for it in current} <= {it.version for it in addresses}
        if would_lose_family:  # the new pool has no replacement, so the Service stays in its old pool
            return current, problem or shortage or self._why_no_pool(claim)
        return addresses, problem or shortage

    def _apply_request(self, claim: Claim, current: tuple[IPAddress, ...]) -> tuple[tuple[IPAddress, ...], str]:
        """Replace addresses in `current` with those that the Service requests. Also return the reason for a refusal."""
        asked = claim.asked or (() if claim.request_problem else claim.requested)
        if set(asked) <= set(current):
            if claim.listed_before and not current and not self._why_refused(claim, claim.listed_before):
                current = claim.listed_before  # an earlier cloud provider gave the Service these addresses
            return current, claim.request_problem

        refusal = self._why_refused(claim, asked)
        if refusal:
            self.waiting.wait_for(claim, asked)
            return current, refusal

        versions = {address.version for address in asked}
        of_other_family = [address for address in current if address.version not in versions]
        return (*asked, *of_other_family), ""

    def _is_in_wrong_pool(self, claim: Claim, address: IPAddress) -> bool:
        """Return whether a Service has an address of one pool, and asks for another pool."""
        if not claim.pool or address in claim.requested:
            return False
        having = [key for key, pool in self.pools.pools.items() if pool.offers(address)]
        return bool(having) and claim.pool not in having

    def _pools_for(self, claim: Claim, *, names_address: bool) -> list[Pool]:
        """Return the pools that a Service may get addresses from, in order of preference.

        A pool with `autoAssign: false` applies only if the Service names the pool, or names an address.
        """
        pools = self.pools.open_to(claim.namespace, claim.labels)
        if claim.pool:
            return [it for it in pools if it.key == claim.pool]
        return [it for it in pools if names_address or it.audience is None or it.audience.is_automatic]

    def _why_no_pool(self, claim: Claim) -> str:
        """Return why no pool can give a Service an address."""
        namespace = claim.namespace
        names = ", ".join(it.key for it in self.pools.open_to(claim.namespace, claim.labels))
        if claim.pool and self._pools_for(claim, names_address=False):
            return f"the pool {claim.pool} has no free address of each family that the Service has"
        if claim.pool:
            return f'there is no pool "{claim.pool[:80]}" for this Service (it may use: {names or "none"})'
        if names:
            return f"no pool has autoAssign: name one of {names} in the annotation kubevip.io/address-pool"
        return f"namespace {namespace} has no pool: add cidr-{namespace} or cidr-global to the ConfigMap of pools"

    def why_lost(self, claim: Claim, address: IPAddress) -> str:
        """Return why a Service cannot keep an address, or "" if it can.

        If two Services use the same port on the address, the Service that was allocated the address keeps it, or else
        the older Service. The losing Service is queued for a new decision.
        """
        if claim.versions and address.version not in claim.versions:
            return f"the Service has no IPv{address.version}"
        if address in claim.in_use:
            return f"{address} is in use by {_OTHER_MACHINE}"
        if address not in claim.given:
            why = why_unusable(address)
            if why:
                return f"{address} {why}"
            if user := self.holdings.other_user(address):  # k3s' ServiceLB writes the addresses of nodes
                return f"{address} is in use by {user}"
        why = ""
        for other in self.holdings.clashing(claim, address):
            other_wins = (address not in other.given, other.age_order) < (address not in claim.given, claim.age_order)
            if other_wins:
                why = f"Service {other.name} has the same port on {address}"
            else:
                self._enqueue(other.key)
        return why

    def _why_refused(self, claim: Claim, addresses: tuple[IPAddress, ...]) -> str:
        """Return why a Service cannot get these addresses, "" if it can."""
        own = self._held_by(claim.key)
        pools = self._pools_for(claim, names_address=True)
        for address in addresses:
            if address.is_unspecified:
                return f"{address} asks for an address by DHCPv6, which is not supported; name one, or none"
            if claim.versions and address.version not in claim.versions:
                families = " and ".join(f"IPv{version}" for version in claim.versions)
                return (
                    f"{address} is an IPv{address.version} address, and the Service has {families} only; set "
                    "spec.ipFamilyPolicy to PreferDualStack, or ask for another address"
                )
            if not pools:
                return self._why_no_pool(claim)
            if address not in own and not any(pool.offers(address) for pool in pools):
                return f"{address} is outside " + " and ".join(f"the pool {it.key} ({_ranges(it)})" for it in pools[:3])
            why = self.holdings.why_not(claim, address, self.pools)
            if why:
                return why
        return ""

    def _add_missing_families(self, claim: Claim, current: tuple[IPAddress, ...]) -> tuple[tuple[IPAddress, ...], str]:
        """Add an address of each missing family; return the Service's addresses, and the reason if one is lacking."""
        pools = self._pools_for(claim, names_address=False)
        found = list(current)
        shortage = ""
        if len(claim.versions) > 1 and not current:
            pools.sort(key=lambda pool: self._dual_stack_order(claim, pool))
        for version in self._missing_versions(claim, current, pools):
            if not claim.needs_all:  # as in MetalLB, an optional second address must come from the pool of the first
                pools = [it for it in pools if it.is_of_metallb and any(map(it.offers, found))] or pools
            pools.sort(key=lambda pool: not any(map(pool.offers, found)))  # both families of one pool, if it has them
            free = (self._find_address(claim, it, version) for it in pools)
            address = next((it for it in free if it is not None), None)
            if address is not None:
                found.append(address)
                continue
            shortage = "; ".join(_why_exhausted(it, version) for it in pools[:3]) or self._why_no_pool(claim)
            for pool in pools:
                self.waiting.wait_for_any(claim, pool.key, version)

        if shortage and claim.needs_all:
            return current, shortage
        order = {version: at for at, version in enumerate(claim.versions)}
        return tuple(sorted(found, key=lambda address: order.get(address.version, 0))), "" if found else shortage

    def _dual_stack_order(self, claim: Claim, pool: Pool) -> tuple[bool, bool]:
        """Return a sort key: pools for specific Services first, then pools with a free address of each family."""
        is_common = pool.audience is not None and pool.audience.is_everybody
        return is_common, any(self._find_address(claim, pool, version) is None for version in claim.versions)

    def _missing_versions(self, claim: Claim, current: tuple[IPAddress, ...], pools: list[Pool]) -> Iterator[int]:
        """Yield the IP versions (4 or 6) for which a Service still needs an address."""
        has = {address.version for address in current}
        if claim.versions:
            return (version for version in claim.versions if version not in has)
        # a cluster without the field ipFamilies has one family: that of the pool
        known = sorted({found.version for pool in pools for found in pool.usable})
        return iter(() if has else known[:1] or (4,))

    def _find_address(self, claim: Claim, pool: Pool, version: int) -> IPAddress | None:
        """Return an address of `pool` for a Service, or None if there is none.

        Try to share a recently allocated address first, then take a free one. Only if the pool is full, search all
        addresses of the namespace for one to share, because that search is slow.
        """
        shareable = partial(self.holdings.shareable, claim, pool, self.pools, version)
        return shareable(is_full=False) or self.holdings.first_free(pool, version) or shareable(is_full=True)


def _sharing_fields(claim: Claim) -> object:
    """Return the fields of a Service that decide whether it can share an address with another Service."""
    return claim.ports, claim.sharing_key, claim.is_local, claim.selector


def _why_exhausted(pool: Pool, version: int) -> str:
    if not any(found.version == version for found in pool.usable):
        return f"the pool {pool.key} has no IPv{version} addresses ({_ranges(pool)}): add some"
    return f"the pool {pool.key} has no free IPv{version} address ({_ranges(pool)}): enlarge it, or delete a Service"


def _ranges(pool: Pool) -> str:
    """Name the usable ranges of a pool; of many ranges the first."""
    return list_some(pool.usable) or "nothing that could be read"
