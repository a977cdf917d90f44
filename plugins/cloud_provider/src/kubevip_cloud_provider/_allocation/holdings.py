"""Records who uses each address, and decides whether a Kubernetes Service may share an address with other Services.

The allocator keeps one `Holdings` for the cluster. A `Claim` is the summary of one Service, and a `Key` is its
namespace and name. Two Services can share an address if their ports differ and sharing is enabled: for example, both
have the same sharing key (the annotation `allow-shared-ip`), or their namespace has `allow-share-NAMESPACE: true`.
"""

from __future__ import annotations

from collections import Counter
from itertools import islice
from typing import TYPE_CHECKING

from kubevip_cloud_provider._allocation.space import Space

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping

    from kubevip import IPAddress
    from kubevip_cloud_provider._allocation.claim import Claim
    from kubevip_k8s import Key
    from kubevip_k8s.pools import Pool, Pools

_NOBODY: Mapping[Key, Claim] = {}

#: The number of a namespace's addresses that are tried for sharing, newest first. If the pool is full, all are tried.
MAX_SHARING_CANDIDATES = 8


class Holdings:
    """The users of each address: Services, nodes, and other load balancers.

    `space` tracks which addresses of the pools are free. Any user may write any address into `externalIPs`, so such an
    address is not blocked; its pool only hands it out last.
    """

    def __init__(self) -> None:
        self.space = Space()
        self._services: dict[IPAddress, dict[Key, Claim]] = {}
        self._others: dict[IPAddress, dict[str, None]] = {}  # users such as "node n1", as an ordered set
        self._external: Counter[IPAddress] = Counter()  # how many Services list each address in `externalIPs`
        self._of_namespace: dict[tuple[str, int], dict[IPAddress, None]] = {}  # by namespace and IP version
        self._of_sharing_key: dict[tuple[str, str], dict[tuple[IPAddress, Key], None]] = {}  # by namespace and key

    def taken(self) -> Iterable[IPAddress]:
        """Return every address in use."""
        return self._services.keys() | self._others.keys()

    def others(self) -> Iterator[tuple[IPAddress, str]]:
        """Yield the addresses that no Service of ours uses, each with its user: "node n1"."""
        for address, users in self._others.items():
            yield address, next(iter(users))

    def services(self, address: IPAddress) -> Mapping[Key, Claim]:
        """Return the Services that have an address."""
        return self._services.get(address, _NOBODY)

    def addresses_in(self, namespace: str) -> Iterator[IPAddress]:
        """Yield the addresses that Services of a namespace have."""
        for version in (4, 6):
            yield from self._of_namespace.get((namespace, version), ())

    def add(self, address: IPAddress, claim: Claim) -> None:
        """Note that a Service has an address, or has it with other ports than before."""
        self.space.take_address(address)
        before = self.services(address).get(claim.key)
        if before is not None:
            self._forget_sharing_key(address, before)
        if claim.sharing_key:
            self._of_sharing_key.setdefault((claim.namespace, claim.sharing_key), {})[address, claim.key] = None
        self._services.setdefault(address, {})[claim.key] = claim
        self._of_namespace.setdefault((claim.namespace, address.version), {})[address] = None

    def remove(self, address: IPAddress, key: Key) -> None:
        """Note that a Service does not have an address any more."""
        users = self._services[address]
        self._forget_sharing_key(address, users.pop(key))
        namespace, _ = key
        if not any(other.namespace == namespace for other in users.values()):
            addresses = self._of_namespace[namespace, address.version]
            del addresses[address]
            if not addresses:
                del self._of_namespace[namespace, address.version]
        if not users:
            del self._services[address]
            self._release(address)

    def _forget_sharing_key(self, address: IPAddress, claim: Claim) -> None:
        if claim.sharing_key:
            sharers = self._of_sharing_key[claim.namespace, claim.sharing_key]
            del sharers[address, claim.key]
            if not sharers:
                del self._of_sharing_key[claim.namespace, claim.sharing_key]

    def add_other(self, address: IPAddress, user: str) -> None:
        """Note a user of an address that is none of our Services: "node n1"."""
        self.space.take_address(address)
        self._others.setdefault(address, {})[user] = None

    def remove_other(self, address: IPAddress, user: str) -> None:
        """Note that the other user has left the address."""
        users = self._others[address]
        del users[user]
        if not users:
            del self._others[address]
            self._release(address)

    def add_external(self, address: IPAddress) -> None:
        """Note that a Service has an address among its `externalIPs`."""
        self.space.take_address(address)
        self._external[address] += 1

    def remove_external(self, address: IPAddress) -> None:
        """Note that a Service no longer has an address among its `externalIPs`."""
        self._external[address] -= 1
        if not self._external[address]:
            del self._external[address]
            self._release(address)

    def first_free(self, pool: Pool, version: int) -> IPAddress | None:
        """Return the address that a pool gives next; None: it is full."""
        found = self.space.first_free(pool.usable, version)
        if found is not None:
            return found
        external_only = (it for it in self._external if it not in self._services and it not in self._others)
        return next((it for it in external_only if it.version == version and pool.offers(it)), None)

    def other_user(self, address: IPAddress) -> str:
        """Return a user of an address besides our Services, such as "node n1"; "" if there is none."""
        return next(iter(self._others.get(address, ())), "")

    def _release(self, address: IPAddress) -> None:
        if address not in self._services and address not in self._others and address not in self._external:
            self.space.give_back(address)

    def why_not(self, claim: Claim, address: IPAddress, pools: Pools) -> str:
        """Return why a Service that does not have an address cannot get it, "" if it can."""
        user = self.other_user(address)
        if user:
            return f"{address} is in use by {user}"
        for key, other in self.services(address).items():
            if key == claim.key:
                continue
            user = f"Service {other.name}"
            why = _why_not_agreed(claim, other, address, pools)
            if why:
                return f"{address} is in use by {user}{why}"
            why = _why_incompatible(claim, other, pools.interface_of(other.namespace))
            if why:
                return f"{address} is in use by {user}, {why}"
        return ""

    def shareable(self, claim: Claim, pool: Pool, pools: Pools, version: int, *, is_full: bool) -> IPAddress | None:
        """Return an address of `pool` that the Service can share with others in its namespace, or None.

        :param is_full: the pool has no free address, so try all addresses instead of only the newest.
        """
        namespace = claim.namespace
        known: Iterable[IPAddress] = ()
        if claim.sharing_key:
            known = (address for address, _ in reversed(self._of_sharing_key.get((namespace, claim.sharing_key), {})))
        elif pools.is_shared(namespace):
            known = reversed(self._of_namespace.get((namespace, version), {}))
        known = (it for it in known if it.version == version)
        for address in known if is_full else islice(known, MAX_SHARING_CANDIDATES):
            if pool.offers(address) and not self.why_not(claim, address, pools):
                return address
        return None

    def clashing(self, claim: Claim, address: IPAddress) -> Iterator[Claim]:
        """Yield the other Services on an address that use a port of `claim`.

        Services of different namespaces share an address only through a sharing key, or if another load balancer gave
        it.
        """
        ports = set(claim.ports)
        for key, other in self.services(address).items():
            if key != claim.key and not ports.isdisjoint(other.ports):
                yield other


def _why_not_agreed(claim: Claim, other: Claim, address: IPAddress, pools: Pools) -> str:
    """Return why two Services have not agreed to share an address, as the end of a sentence. "" if they have.

    Across namespaces an equal sharing key is not enough, because two tenants may install the same chart.
    """
    namespace = claim.namespace
    has_key = bool(claim.sharing_key) and claim.sharing_key == other.sharing_key
    if other.namespace != namespace:
        if has_key and address in claim.requested:
            return ""
        return ", of another namespace" + ("; both need the same allow-shared-ip" if claim.sharing_key else "")
    if has_key or (address in claim.asked and address in other.requested):
        return ""
    if claim.sharing_key or other.sharing_key:
        return "; both need the same allow-shared-ip"
    return "" if pools.is_shared(namespace) else f"; allow-share-{namespace}: true would let both have it"


def _why_incompatible(claim: Claim, other: Claim, interface: str) -> str:
    """Return why two Services cannot share an address, "" if they can.

    :param interface: the interface of Services that name none.
    """
    both = sorted(set(claim.ports) & set(other.ports))
    if both:
        protocol, number = both[0]
        return f"which has port {number}/{protocol}, too"
    has_same_pods = claim.namespace == other.namespace and claim.selector and claim.selector == other.selector
    if (claim.is_local or other.is_local) and not has_same_pods:
        return "and under externalTrafficPolicy Local only Services with the same selector share an address"
    if len({claim.interface or interface, other.interface or interface} - {"", "auto"}) > 1:
        return f"on the interface {other.interface or interface}"
    return ""
