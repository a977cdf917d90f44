"""Decides whether this node is a candidate for an address, and builds the address's virtual IP and group. No I/O.

The Kubernetes source calls `Placer.place_address` for each address that Services ask for. Most addresses share a common
group. An address gets its own group if only some nodes can hold it, for example with externalTrafficPolicy Local, or if
its Service has its own Lease.
"""

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING, NamedTuple

from attrs import evolve, frozen

from kubevip import FitnessScale, Group, Place, VirtualIP
from kubevip_k8s.leases import group_with_leases
from kubevip_source_k8s._objects.advertising import ANYCAST, ARP, BGP, Advertising, as_last_choice
from kubevip_source_k8s._objects.eligibility.ban import DrainReason
from kubevip_source_k8s._objects.eligibility.subnets import Subnets
from kubevip_source_k8s._objects.endpoints import active
from kubevip_source_k8s._objects.settings import SUBGROUP

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterator, Sequence
    from ipaddress import IPv4Network, IPv6Network

    from kubevip import IPAddress
    from kubevip_k8s.leases import LeaseName
    from kubevip_source_k8s._objects.advertising import Announcement
    from kubevip_source_k8s._objects.eligibility.ban import Ban
    from kubevip_source_k8s._objects.request import AddressRequest
    from kubevip_source_k8s._objects.settings import SourceSettings
    from kubevip_source_k8s._objects.translation.index import RequestIndex

#: Problems of the common group are reported here, because they belong to the source and not to a Kubernetes object.
GROUP = Place(file="source k8s", path=("group",))

#: The fitness of a healthy node that is the second choice.
_SECOND_CHOICE = FitnessScale.SERVES_ALL // 2

#: The `Group.lost_ports` of a node that lacks a subnet, by how many other subnets of the group it has; 1 for more. The
#: steps leave room for a cordoned node's loss of one point, and still let a single failed port show.
_LOST_PORTS = {0: 4, 1: 4, 2: 2}


@frozen(kw_only=True)
class RemoteGroup:
    """The group of an address that only other nodes can hold.

    With externalTrafficPolicy Local, `nodes` are the nodes that can hold the address. Otherwise `nodes` is None.
    """

    election: str
    group: str
    nodes: frozenset[str] | None


class Membership(NamedTuple):
    """What an address means for the group that it shares with other addresses.

    :param lacks_subnet: this node has no interface in the address's subnet.
    :param subnet: that subnet, if this node is in it.
    :param moves_group: whether the subnet may decide which node holds the other addresses.
    """

    group: str
    lacks_subnet: bool
    subnet: IPv4Network | IPv6Network | None
    moves_group: bool


@frozen(kw_only=True)
class AddressPlacement:
    """How this node would hold one address.

    :param vip: None if this node is not a candidate for the address.
    :param group: the address's own group, if it needs one.
    :param membership: set if the address shares a group with other addresses.
    :param only_interfaces: the interfaces that may answer for the address. Empty means all interfaces.
    :param remote_group: set instead of `vip` if only other nodes can hold the address.
    """

    vip: VirtualIP | None = None
    group: Group | None = None
    membership: Membership | None = None
    only_interfaces: tuple[str, ...] = ()
    remote_group: RemoteGroup | None = None


NOT_PLACED = AddressPlacement()


class Placer:
    """Places addresses on this node. The translator keeps the attributes, which describe the node, up to date.

    :param may_hold: returns False while a previous installation may still hold an address that has its own group. With
        None it answers for all other addresses.
    """

    def __init__(
        self, settings: SourceSettings, index: RequestIndex, may_hold: Callable[[IPAddress | None], bool]
    ) -> None:
        self._settings = settings
        self._index = index
        self.may_hold = may_hold
        self.subnets = Subnets()  # the subnets of this node's interfaces
        self.advertising = Advertising()  # what the address pools say about announcing their addresses
        self.ban: Ban | None = None  # set while this node must not be a candidate for any address
        self.drain_reason = DrainReason.NONE  # why this node should give its addresses to other nodes
        self.has_network = False  # whether this node's network works, so that it keeps serving while it is drained

    def place_address(
        self, address: IPAddress, requests: Sequence[AddressRequest], knows_endpoints: Callable[[], bool]
    ) -> AddressPlacement:
        """Return the placement of an address that `requests` share.

        :param requests: the Services' requests for the address, with the one that has priority first. Not empty.
        :param knows_endpoints: returns whether the endpoints have been listed.
        """
        settings = self._settings
        first = requests[0]
        local = self._select_local_requests(address, requests)
        announcement = self.advertising.choose(address, requests)
        needs_own_group = bool(local) or announcement.needs_own_group
        nodes = None
        if local:
            nodes = frozenset(node for request in local for node in self._index.find_endpoint_nodes(request) if node)
        interface = next((it.interface for it in requests if it.interface != "auto"), settings.interface)

        lacks_endpoint = nodes is not None and settings.node not in nodes
        if not announcement.is_here or self.ban is not None or lacks_endpoint:
            election = settings.local_election if announcement.is_on_segment or announcement.is_unannounced else ANYCAST
            name = str(address) if needs_own_group else self._name_shared_group(address, interface)
            return AddressPlacement(remote_group=RemoteGroup(election=election, group=name, nodes=nodes))
        if not self.may_hold(address if needs_own_group else None):
            return NOT_PLACED

        vip = VirtualIP(
            name=str(address),
            address=address,
            group=settings.group,
            prefix_length=settings.prefix_lengths.length_for(address),
            interface=interface,
            announcers=settings.announcers,
            places=first.places_with(GROUP),
        )
        vip = announcement.apply(vip, self.subnets, is_alone=needs_own_group)
        if (
            BGP in vip.announcers
            and knows_endpoints()
            and not any(active(self._index.endpoints(it.service)) for it in requests)
        ):
            vip = as_last_choice(vip)  # another cluster may announce the same address, and have endpoints

        # Choose the group: every node's, the address's own, or a shared one.
        placement = AddressPlacement(only_interfaces=announcement.interfaces)
        if announcement.is_anycast and not needs_own_group:
            return evolve(placement, vip=evolve(vip, group=ANYCAST, moves_group=False))
        lacks_subnet = self._lacks_subnet(vip)
        if needs_own_group or first.lease is not None:
            group = self._make_own_group(vip.name, first, local, announcement, lacks_subnet=lacks_subnet)
            return evolve(placement, vip=evolve(vip, group=group.name, places=first.places), group=group)
        vip = evolve(vip, group=self._name_shared_group(address, vip.interface))
        # The failure of an interface that one Service names must not move the addresses of other Services.
        vip = evolve(vip, moves_group=settings.has_interface_groups or vip.interface == settings.interface)
        moves_group = vip.moves_group and BGP not in vip.announcers
        membership = Membership(vip.group, lacks_subnet, self.subnets.find(address), moves_group)
        return evolve(placement, vip=vip, membership=membership)

    def _lacks_subnet(self, vip: VirtualIP) -> bool:
        """Return whether this node is outside the subnet of `vip`. A named interface without a subnet may be in any."""
        if vip.interface == "auto":
            return self.subnets.lack(vip.address)
        is_by_neighbours = ARP in vip.announcers and BGP not in vip.announcers
        return is_by_neighbours and self.subnets.is_elsewhere(vip.interface, vip.address)

    def make_shared_groups(self, memberships: Collection[Membership]) -> Iterator[Group]:
        """Yield the groups that several addresses share, given the memberships of the current placements."""
        yield from (self._as_drained(it) for it in self.advertising.groups)
        by_group = defaultdict[str, list[Membership]](list)
        for membership in memberships:
            by_group[membership.group].append(membership)
        for group in self._settings.groups:
            for name in sorted({group.name, *by_group}):
                yield self._rank_by_subnets(evolve(group, name=name), by_group[name])

    def _rank_by_subnets(self, group: Group, memberships: Sequence[Membership]) -> Group:
        """Return a shared group, with this node's rank by the subnets of the addresses."""
        if memberships and all(it.lacks_subnet for it in memberships):
            return self._with_node_state(group, lacks_subnet=True)
        subnets = {it.subnet for it in memberships if it.moves_group and it.subnet is not None}
        if any(it.moves_group and it.lacks_subnet for it in memberships):
            # No node can tell how many subnets it lacks, and all nodes lack those of routed addresses.
            group = evolve(group, lost_ports=_LOST_PORTS.get(len(subnets), 1))
        return self._with_node_state(group, lacks_subnet=False, has_several_subnets=len(subnets) > 1)

    def _with_node_state(
        self,
        group: Group,
        *,
        lacks_subnet: bool,
        is_open_to_all: bool = True,
        is_ranked: bool = False,
        has_several_subnets: bool = False,
    ) -> Group:
        """Return a group with the flags that follow from this node's subnets, and from the state of its Node.

        A Node that is cordoned or has lost its kubelet keeps serving. So it ranks below the other nodes in the subnet
        of the addresses, but above the nodes outside that subnet, where no client finds the addresses.

        :param is_open_to_all: False if the pool selects or prefers nodes.
        :param is_ranked: nodes in the subnet can be the second choice too, so nodes outside it need a lower rank.
        :param has_several_subnets: other nodes may lack only some of the subnets, so this node yields only to equals.
        """
        if lacks_subnet:
            group = evolve(group, is_second_choice=True)
        is_serving = self.drain_reason.is_mild and self.has_network
        if is_serving and self.drain_reason is DrainReason.NOT_READY and is_open_to_all:
            group = evolve(group, yields_to_equals=True)
        elif is_serving and self.subnets.own and not lacks_subnet and BGP not in self._settings.announcers:
            max_fitness = _SECOND_CHOICE - 1 if is_ranked else _SECOND_CHOICE + 1
            if has_several_subnets:
                max_fitness = FitnessScale.SERVES_ALL
            return evolve(group, is_last_choice=True, yields_to_equals=True, max_fitness=max_fitness)
        else:
            group = self._as_drained(group)
        if lacks_subnet and is_ranked and not group.is_last_choice:
            return evolve(group, max_fitness=_SECOND_CHOICE // 2 - group.yields_to_equals)
        return group

    def _as_drained(self, group: Group) -> Group:
        """Return a group that this node leaves to any other node while its Node is drained."""
        reason = self.drain_reason
        return evolve(group, is_drained=group.is_drained or reason.is_severe, is_last_choice=reason.is_mild)

    def has_better_node(self, local: Sequence[AddressRequest]) -> bool:
        """Return whether another node has ready endpoints of all requests that this node has them for, and of more."""
        ready = self._index.find_ready_services_by_node(local)
        ready_here = ready.get(self._settings.node, set())
        return any(ready_here < other for other in ready.values())

    def _select_local_requests(self, address: IPAddress, requests: Sequence[AddressRequest]) -> list[AddressRequest]:
        """Return the requests that tie `address` to the nodes of their Pods (externalTrafficPolicy Local)."""
        local = [request for request in requests if request.only_local and self._settings.follows_local_pods]
        if self._settings.writes_status and not any(
            address in request.shown or self._index.find_endpoint_nodes(request) - {""} for request in local
        ):
            # Users wait for the Service's status before they start Pods. So the common group holds the address until
            # the status shows it. This also detects whether another machine answers for the address.
            return []
        return local

    def _make_own_group(
        self,
        name: str,
        first: AddressRequest,
        local: Sequence[AddressRequest],
        announcement: Announcement,
        *,
        lacks_subnet: bool,
    ) -> Group:
        """Return the group of an address that is elected separately."""
        leases = list(self._find_leases(first))
        # A node with ready endpoints of more Services is better, but may be unable to announce the address. So this
        # node withdraws in its favour only if all endpoints on this node are terminating.
        has_better_node = self.has_better_node(local)
        withdraws = has_better_node and self._settings.node not in self._index.find_ready_services_by_node(local)
        group = Group(
            name=group_with_leases(name, leases) if leases else name,
            election=ANYCAST if announcement.is_anycast else self._settings.local_election,
            is_drained=withdraws,
            is_second_choice=has_better_node or announcement.is_second_choice,
            places=first.places,
        )
        if announcement.is_anycast:
            return self._as_drained(evolve(group, is_second_choice=group.is_second_choice or lacks_subnet))
        return self._with_node_state(
            group,
            lacks_subnet=lacks_subnet,
            is_open_to_all=not announcement.needs_own_group,
            is_ranked=announcement.has_preference or len(local) > 1,
            has_several_subnets=bool(leases) and len(first.addresses) > 1,  # their groups share one holder
        )

    def _name_shared_group(self, address: IPAddress, interface: str) -> str:
        """Return the name of the group for an address that needs no group of its own."""
        settings = self._settings
        suffix = f"-{interface}" if settings.has_interface_groups and interface != settings.interface else ""
        spread_suffix = f"{SUBGROUP}{address.packed[-1]}" if settings.spreads else ""
        return f"{settings.group}{suffix}{spread_suffix}"

    def _find_leases(self, first: AddressRequest) -> Iterator[LeaseName]:
        """Yield the Leases that the addresses of `first` need. Objects that may not share the address are skipped."""
        for address in self._index.find_linked_addresses(first):
            for key in self._index.by_address[address]:
                request = self._index.requests[key]
                if request.lease is not None and not request.why_not_share(address, first, {}):
                    yield request.lease
