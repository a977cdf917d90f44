"""Decides from an address pool's advertisements whether and how this node announces a Service's address. No I/O.

As in MetalLB, an advertisement selects Services and nodes, and announces either on the local segment (ARP and NDP) or
by BGP. `Advertising.choose` combines the advertisements into an `Announcement`. Its `apply` then sets the virtual IP's
announcers.

All nodes must put an address into the same group, so the choice of the group never depends on the node.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import evolve, field, frozen

from kubevip import Group, Instance, Kind, Section
from kubevip_k8s.pools import Pools

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from kubevip import IPAddress, VirtualIP
    from kubevip_k8s.pools import Advertisement, Peer, Route
    from kubevip_source_k8s._objects.eligibility.subnets import Subnets
    from kubevip_source_k8s._objects.request import AddressRequest

ARP = "arp"
#: The name of the BGP announcer, which the source configures itself.
BGP = "bgp"
#: The election and the group of the addresses that only BGP announces: every node holds them.
ANYCAST = "services-anycast"


@frozen(kw_only=True)
class Announcement:
    """How this node announces one address. The default values mean the source's own announcers.

    :param is_here: this node may hold the address.
    :param is_on_segment: the source's announcers are used, on the local network segment.
    :param interfaces: if not empty, the address is announced only on these interfaces.
    :param routes: the BGP routes to advertise to the peers.
    :param needs_own_group: nodes differ in whether they may hold the address, in preference, or in the interface.
    :param is_everywhere: announce on all interfaces if no interface is in the address's subnet.
    :param has_preference: the pool prefers some nodes.
    :param is_second_choice: another node is preferred.
    """

    is_here: bool = True
    is_on_segment: bool = True
    interfaces: tuple[str, ...] = ()
    routes: tuple[Route, ...] = ()
    needs_own_group: bool = False
    is_everywhere: bool = False
    has_preference: bool = False
    is_second_choice: bool = False

    @property
    def is_anycast(self) -> bool:
        """Whether every node holds the address."""
        return bool(self.routes) and not self.is_on_segment

    @property
    def is_unannounced(self) -> bool:
        """Whether no advertisement covers the address. The address still has a holder, which writes the status."""
        return self.is_here and not self.is_on_segment and not self.routes

    def apply(self, vip: VirtualIP, subnets: Subnets, *, is_alone: bool) -> VirtualIP:
        """Return the virtual IP with its announcers and its interface.

        :param is_alone: the address has a group of its own, so it cannot be a part of an aggregate.
        """
        if self.is_unannounced:
            return evolve(vip, announcers=())
        if self.is_anycast:
            vip = evolve(vip, announcers=("address",), interface="lo")
        elif self.interfaces:
            vip = evolve(vip, interface=subnets.choose_interface(vip.address, self.interfaces))
        also_on = [it for it in self.interfaces if it != vip.interface]
        if self.is_everywhere and vip.interface == "auto" and subnets.lack(vip.address):
            also_on = ["*"]
        if also_on and ARP in vip.announcers:
            vip = evolve(vip, options={ARP: Section(provider=ARP, data={"alsoOn": also_on})})
        if not self.routes:
            return vip
        first, *others = (_options_of(it, vip.address, is_alone=is_alone) for it in self.routes)
        options = {**vip.options, BGP: Section(provider=BGP, data={**first, "also": others})}
        return evolve(vip, announcers=tuple(dict.fromkeys((*vip.announcers, BGP))), options=options)


def as_last_choice(vip: VirtualIP) -> VirtualIP:
    """Return the virtual IP with BGP routes that peers use only if they have no other route."""
    own = vip.options.get(BGP)
    data = {**(own.data if isinstance(own, Section) else {}), "lastChoice": True}
    return evolve(vip, options={**vip.options, BGP: Section(provider=BGP, data=data)})


def _options_of(route: Route, address: IPAddress, *, is_alone: bool) -> dict[str, object]:
    options: dict[str, object] = {"communities": list(route.communities), "peers": list(route.peers)}
    if route.local_preference:
        options["localPreference"] = route.local_preference
    if not is_alone:
        ipv4_length, ipv6_length = route.lengths
        options["aggregationLength"] = ipv6_length if address.version == 6 else ipv4_length
    return options


def _score(advertisements: Sequence[Advertisement], labels: Mapping[str, str]) -> int:
    """Return how strongly the advertisements prefer a node. Only advertisements that select the node add to it."""
    preferred = (each for it in advertisements if it.nodes.match(labels) for each in it.preferred)
    return sum(weight for weight, nodes in preferred if nodes.match(labels))


_DEFAULT = Announcement()
_UNANNOUNCED = Announcement(is_on_segment=False)


@frozen(kw_only=True)
class Advertising:
    """The address `pools`, as they apply to the node with these `labels`. `nodes` has the labels of all nodes."""

    pools: Pools = field(factory=Pools)
    labels: Mapping[str, str] = field(factory=dict[str, str])
    nodes: tuple[Mapping[str, str], ...] = ()
    _best: dict[tuple[Advertisement, ...], int] = field(  # a cache for `_best_score`
        factory=dict[tuple["Advertisement", ...], int], init=False, eq=False, repr=False
    )

    @property
    def peers(self) -> list[Peer]:
        """The routers that this node peers with."""
        return [it for it in self.pools.peers if it.nodes.match(self.labels)]

    @property
    def instances(self) -> tuple[Instance, ...]:
        """The definition of the election `anycast`, in which every node wins. Empty without BGP peers."""
        election = Instance(kind=Kind.ELECTION, name=ANYCAST, section=Section(provider="anycast"), is_private=True)
        return (election,) if self.peers else ()

    @property
    def groups(self) -> tuple[Group, ...]:
        """The group of the addresses that every node holds; none without peers."""
        return (Group(name=ANYCAST, election=ANYCAST),) if self.peers else ()

    def choose(self, address: IPAddress, requests: Sequence[AddressRequest]) -> Announcement:
        """Return how this node announces an address that these requests share."""
        if any(str(address) in it.of_nodes for it in requests):
            return _UNANNOUNCED
        pool = self.pools.named_pool_with(address)
        if pool is None:
            return _DEFAULT
        covering = [it for it in pool.advertisements if any(it.services.match(each.labels) for each in requests)]
        on_segment = tuple(it for it in covering if it.route is None)
        routes = self._routes(covering)
        if not on_segment:
            return Announcement(is_here=bool(routes) or not covering, is_on_segment=False, routes=routes)
        own = [it for it in on_segment if it.nodes.match(self.labels)]
        has_any_interface = not all(it.interfaces for it in own)
        has_preference = any(it.preferred for it in on_segment)
        return Announcement(
            is_here=bool(own),
            interfaces=() if has_any_interface else tuple(dict.fromkeys(name for it in own for name in it.interfaces)),
            routes=routes,
            needs_own_group=all(it.nodes or it.interfaces for it in on_segment) or has_preference,
            is_everywhere=has_any_interface and pool.is_of_metallb,
            has_preference=has_preference,
            is_second_choice=has_preference and _score(on_segment, self.labels) < self._best_score(on_segment),
        )

    def _best_score(self, advertisements: tuple[Advertisement, ...]) -> int:
        """Return the highest score of any node; it is worked out once for thousands of addresses."""
        if advertisements not in self._best:
            self._best[advertisements] = max((_score(advertisements, it) for it in self.nodes), default=0)
        return self._best[advertisements]

    def _routes(self, advertisements: Sequence[Advertisement]) -> tuple[Route, ...]:
        """Return the routes of this node, each limited to the peers that are to get it."""
        names = [it.name for it in self.peers]
        routes = (it.route for it in advertisements if it.route is not None and it.nodes.match(self.labels))
        chosen = (evolve(it, peers=tuple(name for name in names if name in (it.peers or names))) for it in routes)
        return tuple(it for it in chosen if it.peers)
