"""The address pools of a Kubernetes cluster: which pools a Service may use, and how their addresses are announced.

`read_pools` builds these values from ConfigMaps and MetalLB's objects. kubevip's cloud provider uses them to allocate
addresses to Services. The Kubernetes source uses them to choose the nodes that announce an address, by ARP or BGP.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import field, frozen

from kubevip_k8s.pools._selectors import Selectors

if TYPE_CHECKING:
    from collections.abc import Mapping

    from kubevip import IPAddress, Problem
    from kubevip_k8s._api import JsonObject
    from kubevip_k8s.pools._ranges import AddressRange, Network

#: In a key, this word stands for all namespaces without a key of their own.
GLOBAL = "global"


@frozen(kw_only=True)
class Route:
    """The BGP attributes of an advertisement.

    `lengths` are the prefix lengths for IPv4 and IPv6. `peers` names the peers that get the route; empty means all.
    """

    communities: tuple[str, ...] = ()
    local_preference: int = 0
    lengths: tuple[int, int] = (32, 128)
    peers: tuple[str, ...] = ()


@frozen(kw_only=True)
class Advertisement:
    """Says which `nodes` announce the addresses of `services`: by a BGP `route`, or else by default (usually ARP).

    `interfaces` are the interfaces to announce on; empty means any. Each `preferred` selector that a node matches adds
    its weight to the node's score, and a node with the highest score is preferred.
    """

    nodes: Selectors = field(factory=Selectors)
    services: Selectors = field(factory=Selectors)
    interfaces: tuple[str, ...] = ()
    route: Route | None = None
    preferred: tuple[tuple[int, Selectors], ...] = ()


@frozen(kw_only=True)
class Peer:
    """A BGP router, and the `nodes` that connect to it. `section` is its entry for the BGP plugin's key `peers`."""

    name: str
    nodes: Selectors
    section: Mapping[str, object] = field(repr=False)  # it may have a password


@frozen(kw_only=True)
class Audience:
    """The Services that may use a named pool: those of `namespaces` (None: of all) that match `services`.

    Unless `is_automatic`, a Service has to ask for the pool or for one of its addresses. A lower `priority` is tried
    first, and 0 last.
    """

    namespaces: frozenset[str] | None = None
    services: Selectors = field(factory=Selectors)
    is_automatic: bool = True
    priority: int = 0

    @property
    def is_everybody(self) -> bool:
        """Whether the pool is neither reserved for some Services nor preferred."""
        return self.namespaces is None and not self.services and not self.priority

    def includes(self, namespace: str, labels: Mapping[str, str]) -> bool:
        """Return whether a Service may use the pool."""
        return (self.namespaces is None or namespace in self.namespaces) and self.services.match(labels)


@frozen(kw_only=True)
class Pool:
    """An address pool: either a ConfigMap key such as "cidr-shop", or a named pool.

    :param key: the ConfigMap key, or the name of a named pool.
    :param ranges: the addresses of the pool, in ascending order, IPv4 first, without overlaps. A pool that could not be
        parsed has no ranges, so that a typo does not give a Service an address from another pool.
    :param usable: the part of `ranges` that Services may get. It is smaller if the ends of networks are skipped.
    :param audience: the Services that may use the pool. Only named pools have an audience.
    :param advertisements: without any, no node announces the pool's addresses.
    :param singles: the addresses that are listed individually. Only these may be a node's own address.
    :param is_of_metallb: the pool is an IPAddressPool.
    """

    key: str
    ranges: tuple[AddressRange, ...]
    usable: tuple[AddressRange, ...]
    audience: Audience | None = None
    advertisements: tuple[Advertisement, ...] = (Advertisement(),)
    singles: frozenset[IPAddress] = frozenset()
    is_of_metallb: bool = False

    @property
    def namespace(self) -> str:
        """The pool's namespaces, separated by commas; "global" for all namespaces without a pool of their own."""
        if self.audience is None:
            return self.key.partition("-")[2]
        return GLOBAL if self.audience.namespaces is None else ",".join(sorted(self.audience.namespaces))

    @property
    def networks(self) -> tuple[Network, ...]:
        """`ranges` as the fewest networks, as packet filters have them."""
        return tuple(network for found in self.ranges for network in found.networks)

    def offers(self, address: IPAddress) -> bool:
        """Return whether an address is one of the `usable` ones."""
        return any(address in found for found in self.usable)


@frozen(kw_only=True)
class Pools:
    """The pools and settings from the ConfigMaps and from MetalLB's objects.

    :param pools: the pools by key.
    :param is_descending: the highest free address is allocated first.
    :param sharing: whether Services may share addresses, by namespace. "global" applies to all other namespaces.
    :param interfaces: the interface of the addresses, by namespace in the same way.
    :param needs_namespaces: some pool selects namespaces by their labels.
    :param problems: the invalid entries, which are left out, and warnings.
    :param objects: the objects that the problems are about, by the name that a problem has as its file.
    """

    pools: Mapping[str, Pool] = field(factory=dict[str, "Pool"])
    is_descending: bool = False
    sharing: Mapping[str, bool] = field(factory=dict[str, bool])
    interfaces: Mapping[str, str] = field(factory=dict[str, str])
    peers: tuple[Peer, ...] = ()
    needs_namespaces: bool = field(default=False, eq=False)
    problems: tuple[Problem, ...] = field(default=(), eq=False)
    objects: Mapping[str, JsonObject] = field(factory=dict[str, "JsonObject"], eq=False, repr=False)
    _named: tuple[tuple[Pool, Audience], ...] = field(init=False, eq=False, repr=False)

    @_named.default  # pyright: ignore[reportAttributeAccessIssue, reportUnknownMemberType, reportUntypedFunctionDecorator]
    def _sort_named(self) -> tuple[tuple[Pool, Audience], ...]:
        named = [(pool, pool.audience) for pool in self.pools.values() if pool.audience is not None]

        def order(entry: tuple[Pool, Audience]) -> tuple[bool, int, str]:
            pool, audience = entry
            return not audience.priority, audience.priority, pool.key  # the priority 0 comes last

        return tuple(sorted(named, key=order))

    @property
    def singles(self) -> frozenset[IPAddress]:
        """The addresses that any pool lists individually, and not as part of a range."""
        return frozenset(address for pool in self.pools.values() for address in pool.singles)

    def pool_of(self, namespace: str) -> Pool | None:
        """Return the pool that the keys `cidr-...` and `range-...` give to a namespace; None: there is none."""
        return next((self.pools[key] for key in keys_of(namespace) if key in self.pools), None)

    def open_to(self, namespace: str, labels: Mapping[str, str]) -> list[Pool]:
        """Return the pools that a Service may use: reserved named pools, its namespace's pool, then unreserved ones."""
        named = [(pool, it.is_everybody) for pool, it in self._named if it.includes(namespace, labels)]
        reserved = [pool for pool, is_common in named if not is_common]
        common = [pool for pool, is_common in named if is_common]
        return [*reserved, *filter(None, [self.pool_of(namespace)]), *common]

    def named_pool_with(self, address: IPAddress) -> Pool | None:
        """Return the first named pool that has an address."""
        return next((pool for pool, _ in self._named if pool.offers(address)), None)

    def is_shared(self, namespace: str) -> bool:
        """Return whether Services of a namespace may share addresses with others whose ports differ."""
        return self.sharing.get(namespace, self.sharing.get(GLOBAL, False))

    def interface_of(self, namespace: str) -> str:
        """Return the interface that the addresses of a namespace are meant for, "" where none is named."""
        return self.interfaces.get(namespace, self.interfaces.get(GLOBAL, ""))


def keys_of(namespace: str) -> tuple[str, ...]:
    """Return the keys that the pool of a namespace may have; the first that exists applies, as with kube-vip."""
    return (f"cidr-{namespace}", f"cidr-{GLOBAL}", f"range-{namespace}", f"range-{GLOBAL}")
