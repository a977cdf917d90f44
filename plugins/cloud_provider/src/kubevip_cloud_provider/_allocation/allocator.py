"""Decides which Service gets which addresses. No I/O.

Each change in the cluster marks the affected Services, and `settle` decides on the marked Services. Services that have
or ask for an address come first, then all others, oldest first. The rules are:

- A Service keeps its address for as long as it needs one, even if the pool shrinks or is deleted, or if another
  provider allocated the address.
- If another machine answers for an address that is not yet in the Service's status, the address is taken back and
  skipped for a while.
- A requested address is either given or refused. While it is refused, the Service keeps its current address. A Service
  without a current address gets no substitute.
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
    is the interface of the Service's pool, or "" for any. `of_nodes` are those addresses that are nodes' own.
    """

    claim: Claim
    addresses: tuple[IPAddress, ...] = ()
    problem: str = ""
    is_new_problem: bool = False
    interface: str = ""
    of_nodes: tuple[IPAddress, ...] = ()


class Allocator:
    """The addresses of a cluster.

    :param reserved: addresses that were given and may not be in the status yet, by the uid of the Service.
    """

    def __init__(self, reserved: Mapping[str, tuple[IPAddress, ...]] | None = None) -> None:
        self.pools = Pools()
        self.holdings = Holdings()
        self.waiting = Waiting()
        self.problems: dict[Key, str] = {}
        """The reason for each Service that lacks a requested address."""
        self.has_new_reservations = False
        """Whether new addresses have to be reserved first; the caller resets it once it has reserved them."""
        self.claims: dict[Key, Claim] = {}
        """The claim of each Service."""
        self._early = dict(reserved or {})
        self._reserved: dict[Key, tuple[IPAddress, ...]] = {}
        self._nodes: dict[str, frozenset[IPAddress]] = {}
        self._singles = _NONE
        self._skipped: dict[IPAddress, float] = {}
        self._due: list[tuple[bool, tuple[str, Key], Key]] = []
        self._marked: set[Key] = set()
        self._is_any_free = False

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
        claims = sorted((self.claims[key] for key in keys if key[0] == namespace), key=lambda claim: claim.rank)
        return [(claim, self.addresses_of(claim.key)) for claim in claims if claim.is_served]

    # Changes in the cluster

    def set_pools(self, pools: Pools) -> None:
        """Set the pools; Services keep their addresses."""
        if pools == self.pools:
            return
        self.pools = pools
        before = self._singles
        self._singles = pools.singles
        for name, addresses in self._nodes.items():
            self._exclude_node_addresses(name, addresses - before, addresses - self._singles)
        self.holdings.space.set_order(is_descending=pools.is_descending)
        for key in self.claims:
            self._mark(key)

    def set_node(self, name: str, addresses: Iterable[IPAddress]) -> None:
        """Set the addresses that a node has itself; none: the node is gone."""
        before = self._nodes.pop(name, _NONE)
        now = frozenset(addresses)
        if now:
            self._nodes[name] = now
        self._exclude_node_addresses(name, before - self._singles, now - self._singles)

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
        had = self._has(key)
        if before is not None and (claim is None or before.uid != claim.uid):
            self._reserved.pop(key, None)
        self.waiting.forget(key)  # until the next decision on it
        if claim is None or not claim.is_served:
            self.problems.pop(key, None)
        if claim is None:
            self.claims.pop(key, None)
        else:
            self.claims[key] = claim
            if early := self._early.pop(claim.uid, None):
                self._reserved[key] = early
            if self._reserved.get(key) == claim.given or not claim.is_served:
                self._reserved.pop(key, None)
            self._mark(key)
        self._update_holdings(key, had, self._has(key))
        self._note_elsewhere(key, before, claim)
        if before is not None and (claim is None or _sharing_fields(before) != _sharing_fields(claim)):
            self._wake_sharers(before, claim, had)

    def _has(self, key: Key) -> set[IPAddress]:
        """Return the addresses that are a Service's: given and seen, or given and on the way."""
        claim = self.claims.get(key)
        return {*claim.current, *self._reserved.get(key, ())} if claim is not None else set()

    def _update_holdings(self, key: Key, had: set[IPAddress], has: set[IPAddress]) -> None:
        for address in has:
            self.holdings.add(address, self.claims[key])
        for address in had - has:
            self.holdings.remove(address, key)
            self._note_free(address)

    def _note_elsewhere(self, key: Key, before: Claim | None, claim: Claim | None) -> None:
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
            self._mark(key)

    def _mark(self, key: Key) -> None:
        claim = self.claims[key]
        if key not in self._marked and (claim.is_ours or claim.condition):
            self._marked.add(key)
            heappush(self._due, (not (self._has(key) or claim.asked or claim.before), claim.rank, key))

    def _note_free(self, address: IPAddress) -> None:
        self._is_any_free = True
        for key in self.waiting.waiting_for(address):
            self._mark(key)

    def _wake_sharers(self, before: Claim, claim: Claim | None, addresses: Iterable[IPAddress]) -> None:
        """Decide again on the waiting Services that might share the addresses of one that changed."""
        keys = [key for address in addresses for key in self.waiting.waiting_for(address) if key != before.key]
        if self.pools.is_shared(before.namespace) or before.sharing_key or (claim is not None and claim.sharing_key):
            keys += self.waiting.waiting_in(before.namespace)
        for key in keys:
            self._mark(key)

    def _has_free(self, pool: str, version: int) -> bool:
        found = self.pools.pools.get(pool)
        return found is not None and self.holdings.first_free(found, version) is not None

    def _next(self) -> Claim | None:
        """Return the Service to decide on next; when none is marked, a waiting Service whose pool has room."""
        while True:
            while self._due:
                _, _, key = heappop(self._due)
                self._marked.discard(key)
                if (claim := self.claims.get(key)) is not None:
                    return claim
            if not self._is_any_free:
                return None
            for key in self.waiting.next(self._has_free):
                self._mark(key)
            self._is_any_free = bool(self._due)  # there may be room for the next waiting Services as well

    def settle(self, max_services: int) -> list[Outcome]:
        """Decide on up to `max_services` Services; empty: there is nothing to decide."""
        outcomes: list[Outcome] = []
        while len(outcomes) < max_services and (claim := self._next()) is not None:
            outcomes.append(self._settle(claim))
        return outcomes

    # Decisions

    def _settle(self, claim: Claim) -> Outcome:
        key = claim.key
        had = self._has(claim.key)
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
        self._update_holdings(key, had, self._has(key))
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
            interface=self.pools.interface_of(key[0]),
            of_nodes=tuple(it for it in addresses if self._is_of_node(claim, it)),
        )

    def _is_of_node(self, claim: Claim, address: IPAddress) -> bool:
        """Return whether a node had the address when it was given: later a kubelet may report a virtual IP."""
        if address in claim.given:
            return address in claim.of_nodes
        return address in self._singles and any(address in it for it in self._nodes.values())

    def _decide(self, claim: Claim) -> tuple[tuple[IPAddress, ...], str]:
        current = tuple(address for address in self.addresses_of(claim.key) if not self.why_lost(claim, address))
        problem = claim.asked_badly
        asked = claim.asked or (() if problem else claim.pinned)
        if not set(asked) <= set(current):
            if problem := self._why_not(claim, asked):
                self.waiting.wait_for(claim, asked)
            else:
                versions = {address.version for address in asked}
                current = (*asked, *(address for address in current if address.version not in versions))
        elif claim.before and not current and not self._why_not(claim, claim.before):
            current = claim.before
        if problem and not current:
            return (), problem
        addresses, lack = self._complete(claim, tuple(it for it in current if not self._is_misplaced(claim, it)))
        if not {it.version for it in current} <= {it.version for it in addresses}:
            return current, problem or lack or self._why_no_pool(claim)
        return addresses, problem or lack

    def _is_misplaced(self, claim: Claim, address: IPAddress) -> bool:
        """Return whether a Service has an address of one pool, and asks for another pool."""
        if not claim.pool or address in claim.pinned:
            return False
        having = [key for key, pool in self.pools.pools.items() if pool.offers(address)]
        return bool(having) and claim.pool not in having

    def _pools_for(self, claim: Claim, *, is_asking: bool) -> list[Pool]:
        """Return the pools that a Service gets addresses from, in order; `is_asking`: it names an address."""
        pools = self.pools.open_to(claim.namespace, claim.labels)
        if claim.pool:
            return [it for it in pools if it.key == claim.pool]
        return [it for it in pools if is_asking or it.audience is None or it.audience.is_automatic]

    def _why_no_pool(self, claim: Claim) -> str:
        """Return why no pool can give a Service an address."""
        namespace = claim.namespace
        names = ", ".join(it.key for it in self.pools.open_to(claim.namespace, claim.labels))
        if claim.pool and self._pools_for(claim, is_asking=False):
            return f"the pool {claim.pool} has no free address of each family that the Service has"
        if claim.pool:
            return f'there is no pool "{claim.pool[:80]}" for this Service (it may use: {names or "none"})'
        if names:
            return f"no pool has autoAssign: name one of {names} in the annotation kubevip.io/address-pool"
        return f"namespace {namespace} has no pool: add cidr-{namespace} or cidr-global to the ConfigMap of pools"

    def why_lost(self, claim: Claim, address: IPAddress) -> str:
        """Return why a Service cannot keep an address, or "" if it can.

        If two Services use the same port on the address, the Service that was allocated the address keeps it, or else
        the older Service. The losing Service is marked for a new decision.
        """
        if claim.versions and address.version not in claim.versions:
            return f"the Service has no IPv{address.version}"
        if address in claim.in_use:
            return f"{address} is in use by {_OTHER_MACHINE}"
        if address not in claim.given:
            if why := why_unusable(address):
                return f"{address} {why}"
            if user := self.holdings.other_user(address):  # k3s' ServiceLB writes the addresses of nodes
                return f"{address} is in use by {user}"
        why = ""
        for other in self.holdings.clashing(claim, address):
            if (address not in other.given, other.rank) < (address not in claim.given, claim.rank):
                why = f"Service {other.name} has the same port on {address}"
            else:
                self._mark(other.key)
        return why

    def _why_not(self, claim: Claim, addresses: tuple[IPAddress, ...]) -> str:
        """Return why a Service cannot get these addresses, "" if it can."""
        own = self._has(claim.key)
        pools = self._pools_for(claim, is_asking=True)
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
            if why := self.holdings.why_not(claim, address, self.pools):
                return why
        return ""

    def _complete(self, claim: Claim, current: tuple[IPAddress, ...]) -> tuple[tuple[IPAddress, ...], str]:
        """Add an address of each missing family; return the Service's addresses, and the reason if one is lacking."""
        pools = self._pools_for(claim, is_asking=False)
        found = list(current)
        lack = ""
        if len(claim.versions) > 1 and not current:
            pools.sort(key=lambda pool: self._rank_for_both(claim, pool))
        for version in self._missing(claim, current, pools):
            if own := [it for it in pools if it.is_of_metallb and not claim.needs_all and any(map(it.offers, found))]:
                pools = own
            pools.sort(key=lambda pool: not any(map(pool.offers, found)))  # both families of one pool, if it has them
            free = (self._free(claim, it, version) for it in pools)
            if (address := next((it for it in free if it is not None), None)) is not None:
                found.append(address)
                continue
            lack = "; ".join(_why_none(it, version) for it in pools[:3]) or self._why_no_pool(claim)
            for pool in pools:
                self.waiting.wait_for_any(claim, pool.key, version)
        if lack and claim.needs_all:
            return current, lack
        order = {version: at for at, version in enumerate(claim.versions)}
        return tuple(sorted(found, key=lambda address: order.get(address.version, 0))), "" if found else lack

    def _rank_for_both(self, claim: Claim, pool: Pool) -> tuple[bool, bool]:
        """Return a sort key: reserved pools stay first, and among equals those come first that have both families."""
        is_common = pool.audience is not None and pool.audience.is_everybody
        return is_common, any(self._free(claim, pool, version) is None for version in claim.versions)

    def _missing(self, claim: Claim, current: tuple[IPAddress, ...], pools: list[Pool]) -> Iterator[int]:
        has = {address.version for address in current}
        if claim.versions:
            return (version for version in claim.versions if version not in has)
        # a cluster without the field ipFamilies has one family: that of the pool
        known = sorted({found.version for pool in pools for found in pool.usable})
        return iter(() if has else known[:1] or (4,))

    def _free(self, claim: Claim, pool: Pool, version: int) -> IPAddress | None:
        shareable = partial(self.holdings.shareable, claim, pool, self.pools, version)
        return shareable(is_full=False) or self.holdings.first_free(pool, version) or shareable(is_full=True)


def _sharing_fields(claim: Claim) -> object:
    return claim.ports, claim.sharing_key, claim.is_local, claim.selector


def _why_none(pool: Pool, version: int) -> str:
    if not any(found.version == version for found in pool.usable):
        return f"the pool {pool.key} has no IPv{version} addresses ({_ranges(pool)}): add some"
    return f"the pool {pool.key} has no free IPv{version} address ({_ranges(pool)}): enlarge it, or delete a Service"


def _ranges(pool: Pool) -> str:
    """Name the usable ranges of a pool; of many ranges the first."""
    return list_some(pool.usable) or "nothing that could be read"
