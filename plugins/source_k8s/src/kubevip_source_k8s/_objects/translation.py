"""Turns the address requests of all objects into the addresses and listeners of this node.

Pure. Each object is a unit of its own: a problem leaves out only that object, and is reported for it. A change
recomputes only the changed object, its addresses and the objects that share them; all other values are reused.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Hashable, Mapping
from typing import TYPE_CHECKING, TypeVar

from attrs import evolve, field, frozen

from kubevip import Desired, Group, LoadBalancer, PersistentMap, Place, Severity, VirtualIP
from kubevip_k8s.leases import group_with_leases
from kubevip_source_k8s._config import PrefixLengths
from kubevip_source_k8s._objects.advertising import ANYCAST, BGP, Advertising, as_last_choice
from kubevip_source_k8s._objects.endpoints import active
from kubevip_source_k8s._objects.parts import Parts
from kubevip_source_k8s._objects.quorum.subnets import Subnets
from kubevip_source_k8s._objects.request import MOST_PORTS, balancers_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from kubevip import Instance, IPAddress, Problem
    from kubevip_k8s.fields import Key
    from kubevip_k8s.leases import LeaseName
    from kubevip_source_k8s._objects.endpoints import Endpoint
    from kubevip_source_k8s._objects.quorum.ban import Ban
    from kubevip_source_k8s._objects.request import AddressRequest


#: The place of the common group: its problems belong to the source, not to an object of the cluster.
GROUP = Place(file="source k8s", path=("group",))

#: Raft takes the group `PARENT+NAME` for a part of `PARENT`, and never lets two nodes hold the two.
SUBGROUP = "+"


@frozen(kw_only=True)
class SourceSettings:
    """The settings that all objects share.

    `group` holds the addresses; each address of the policy Local has a group of its own name in the election
    `local_election` ("": the only one that is configured). `instances` are the elections that are the source's own,
    `groups` the groups. With `has_device_groups` the addresses of objects that name a device have a group for each
    device, so that a device that some nodes lack moves no other address. Without `follows_local_pods` the policy Local
    chooses no holder. No object gets the `reserved_ports` (TCP) of an address that something else holds. With `spreads`
    those shared groups are split into subgroups by the last byte of the address, so their number is bounded.
    """

    node: str
    group: str
    balances: bool
    interface: str = "auto"
    announcers: tuple[str, ...] = ("address", "arp")
    prefix_lengths: PrefixLengths = field(factory=PrefixLengths)
    proxy: str = ""
    follows_local_pods: bool = True
    reserved_ports: tuple[int, ...] = ()
    local_election: str = ""
    has_device_groups: bool = False
    spreads: bool = False
    writes_status: bool = False
    instances: tuple[Instance, ...] = ()
    local_instances: tuple[Instance, ...] = ()
    groups: tuple[Group, ...] = ()


@frozen(kw_only=True)
class Translation:
    """The addresses and listeners; and of each object its problems and the addresses that it got.

    The holder of the addresses in `granted` writes them into the status of the object. Parts that did not change are
    the same objects in each translation.
    """

    desired: Desired
    problems: PersistentMap[Hashable, tuple[Problem, ...]]
    granted: PersistentMap[Hashable, tuple[IPAddress, ...]]


@frozen(kw_only=True)
class Elsewhere:
    """The `group` of an address that only other nodes can hold; with the policy Local, the `nodes` that can."""

    election: str
    group: str
    nodes: frozenset[str] | None


@frozen(kw_only=True)
class _Grant:
    """The owners of an address: `sharers` in order of rank, and why the others were refused.

    `group` is the address's own; `shared_group` names the one that it shares with others. `is_far` says of an address
    without a device of its own that this node lacks its subnet. `only_devices` may answer for it; none: all may.
    `elsewhere` is set instead of `vip` if only other nodes can hold the address.
    """

    sharers: tuple[Hashable, ...]
    refused: Mapping[Hashable, Problem] = field(factory=dict[Hashable, "Problem"])
    vip: VirtualIP | None = None
    group: Group | None = None
    shared_group: str = ""
    is_far: bool = False
    only_devices: tuple[str, ...] = ()
    elsewhere: Elsewhere | None = None


@frozen(kw_only=True)
class _Result:
    """The result of one request."""

    balancers: tuple[LoadBalancer, ...] = ()
    problems: tuple[Problem, ...] = ()
    granted: tuple[IPAddress, ...] = ()


T = TypeVar("T")

_NOTHING = _Result()
_NOBODY: tuple[Endpoint, ...] = ()


class Translator:
    """Works out the desired state from each change, a little at a time."""

    def __init__(
        self, terms: SourceSettings, may_hold: Callable[[IPAddress | None], bool] = lambda address: True
    ) -> None:
        """Make a translator without requests.

        :param may_hold: returns whether this node may hold an address with a group of its own; for None: all other
            addresses.
        """
        self._terms, self._may_hold = terms, may_hold
        self.announcers: tuple[Instance, ...] = ()
        """The announcers that the source configures itself."""
        self._is_drained = self._is_last_choice = False
        self.knows_endpoints: Callable[[], bool] = lambda: False
        """Returns whether endpoints have been listed, so that a Service without any has none."""
        self._ban: Ban | None = None
        self._subnets = Subnets()
        self._advertising = Advertising()
        self.held_elsewhere: frozenset[IPAddress] = frozenset()
        """The addresses that something else holds. Objects are granted them, and they get no virtual IP."""
        self._shared: Counter[tuple[str, bool]] = Counter()  # the addresses by `shared_group` and `is_far`
        self._requests: dict[Hashable, AddressRequest] = {}
        self._endpoints: dict[Key, tuple[Endpoint, ...]] = {}
        self._of_service: dict[Key, dict[Hashable, None]] = {}
        self._claims: dict[IPAddress, set[Hashable]] = {}
        self._grants: dict[IPAddress, _Grant] = {}
        self._parts: dict[Hashable, _Result] = {}
        self._problems: PersistentMap[Hashable, tuple[Problem, ...]] = PersistentMap()
        self._granted: PersistentMap[Hashable, tuple[IPAddress, ...]] = PersistentMap()
        self._together = Parts(self._neighbours, self._desired)
        self._dirty_addresses: dict[IPAddress, None] = {}  # ordered, so that all nodes and runs agree
        self._dirty: dict[Hashable, None] = {}

    def __len__(self) -> int:
        return len(self._requests)

    def needs_endpoints(self, request: AddressRequest) -> bool:
        """Return whether the result of a request depends on endpoints."""
        return self._terms.balances or request.only_local or request.egress is not None

    @property
    def uses_bgp(self) -> bool:
        """Whether addresses may have routes, which are demoted while their Services have no endpoints."""
        return BGP in self._terms.announcers or bool(self._advertising.peers)

    def serves(self, service: Key) -> bool:
        """Return whether any request leads to `service`."""
        return service in self._of_service

    def set_request(self, key: Hashable, request: AddressRequest | None) -> bool:
        """Set the request of an object, None for none; return whether it has changed."""
        before = self._requests.get(key)
        if before == request and (before is None or request is None or before.problems == request.problems):
            return False
        if before is not None:
            self._dirty_addresses.update(self._linked(before))
            self._forget(key, before)
        if request is None:
            self._requests.pop(key, None)
        else:
            self._requests[key] = request
            self._dirty_addresses.update(dict.fromkeys(request.addresses))
            for address in request.addresses:
                self._claims.setdefault(address, set()).add(key)
            self._of_service.setdefault(request.service, {})[key] = None
            self._dirty_addresses.update(self._linked(request))
        self._dirty[key] = None
        return True

    def _linked(self, request: AddressRequest) -> dict[IPAddress, None]:
        """Return the addresses that need the Lease of `request`, if it has one: all that objects link to its addresses.

        With fewer Leases for some of them, two nodes could each keep a part of the Leases that one address needs.
        """
        found = list(request.addresses if request.lease is not None else ())
        for address in found:  # the list grows meanwhile
            others = {it for key in self._claims.get(address, ()) for it in self._requests[key].addresses}
            found += sorted(others.difference(found), key=str)
        return dict.fromkeys(found)

    def _forget(self, key: Hashable, request: AddressRequest) -> None:
        self._dirty_addresses.update(dict.fromkeys(request.addresses))
        for address in request.addresses:
            self._claims[address].discard(key)
        served = self._of_service[request.service]
        served.pop(key, None)
        if not served:
            del self._of_service[request.service]

    def set_requests(self, requests: Mapping[Hashable, AddressRequest]) -> bool:
        """Set the requests of all objects; return whether any has changed."""
        gone = [self.set_request(key, None) for key in [key for key in self._requests if key not in requests]]
        return any([*gone, *(self.set_request(key, request) for key, request in requests.items())])

    def set_endpoints(self, service: Key, endpoints: tuple[Endpoint, ...]) -> bool:
        """Set the endpoints of a Service; return whether a request depends on a change in them."""
        if self.endpoints(service) == endpoints:
            return False
        has_turned = self.uses_bgp and bool(active(self.endpoints(service))) != bool(active(endpoints))
        if endpoints:
            self._endpoints[service] = endpoints
        else:
            self._endpoints.pop(service, None)
        touched = self._of_service.get(service, ())
        self._dirty.update(dict.fromkeys(touched))
        for key in touched:
            if (request := self._requests[key]).only_local or has_turned:
                self._dirty_addresses.update(dict.fromkeys(request.addresses))
        return bool(touched)

    def reconsider(self, address: IPAddress | None) -> None:
        """Decide again whether this node may hold `address`; None: every address."""
        self._dirty_addresses.update(dict.fromkeys(self._claims if address is None else (address,)))

    def set_subnets(self, subnets: Subnets) -> None:
        """Set the subnets of this node."""
        self._subnets = subnets
        self.reconsider(None)

    def set_held_elsewhere(self, addresses: frozenset[IPAddress]) -> None:
        """Set the addresses that something else holds."""
        self._dirty_addresses.update(dict.fromkeys(sorted(addresses ^ self.held_elsewhere, key=str)))
        self.held_elsewhere = addresses

    def set_advertising(self, advertising: Advertising) -> None:
        """Set the named pools, and the labels of this node."""
        if advertising != self._advertising:
            self._advertising = advertising
            self.reconsider(None)

    def set_drained(self, is_drained: bool, ban: Ban | None, *, is_last_choice: bool = False) -> None:
        """Set whether this node leaves all groups to others, or comes last; under a `ban` it stands for none."""
        if ban != self._ban:
            self._ban = ban
            self.reconsider(None)
        self._is_drained, self._is_last_choice = is_drained, is_last_choice
        self._dirty_addresses.update({address: None for address, it in self._grants.items() if it.group is not None})

    def work(self, most: int) -> bool:
        """Work out up to `most` results that depend on the changes; return whether there is more to do."""
        for _ in range(most):
            if self._dirty_addresses:
                self._grant(address := next(iter(self._dirty_addresses)))
                del self._dirty_addresses[address]
            elif self._dirty:
                self._translate(key := next(iter(self._dirty)))
                del self._dirty[key]
            elif not self._together.work(1):
                return False
        return True

    @property
    def now(self) -> Translation:
        """The result; valid when `work` has nothing left to do."""
        terms = self._terms
        return Translation(
            desired=Desired(
                instances=(
                    *self.announcers,
                    *terms.instances,
                    *self._advertising.instances,
                    *(terms.local_instances if self._together.with_groups else ()),
                ),
                groups=tuple(self._shared_groups()),
                parts=self._together.now,
            ),
            problems=self._problems,
            granted=self._granted,
        )

    def _shared_groups(self) -> Iterator[Group]:
        yield from (self._with_choice(it, name=it.name) for it in self._advertising.groups)
        for group in self._terms.groups:
            for name in sorted({group.name, *(name for name, _ in self._shared if name)}):
                # One address of a subnet that this node has is enough: else one object could send all others elsewhere.
                is_far = (name, True) in self._shared and (name, False) not in self._shared
                yield self._with_choice(group, name=name, is_second_choice=is_far)

    def _with_choice(self, group: Group, *, name: str, is_second_choice: bool = False) -> Group:
        return evolve(
            group,
            name=name,
            is_second_choice=is_second_choice,
            is_drained=self._is_drained,
            is_last_choice=self._is_last_choice,
        )

    def endpoints(self, service: Key) -> tuple[Endpoint, ...]:
        """Return the endpoints that were set for a Service."""
        return self._endpoints.get(service, _NOBODY)

    def request(self, key: Hashable) -> AddressRequest:
        """Return the request of an object that has one."""
        return self._requests[key]

    def local_endpoints(self, service: Key) -> tuple[Endpoint, ...]:
        """Return the endpoints of a Service on this node."""
        return tuple(it for it in self.endpoints(service) if it.node == self._terms.node)

    def only_devices(self) -> dict[str, list[str]]:
        """Return the devices of the IPv4 addresses that are limited to some."""
        limited = ((address, it.only_devices) for address, it in self._grants.items() if it.only_devices)
        return {str(address): [*devices] for address, devices in limited if address.version == 4}

    def is_of_node(self, address: IPAddress) -> bool:
        """Return whether a Service was given an address as a node's own."""
        return any(str(address) in self._requests[key].of_nodes for key in self._claims.get(address, ()))

    def addresses(self) -> Mapping[IPAddress, None]:
        """Return a copy of the addresses that objects ask for."""
        return dict.fromkeys(self._grants)

    def vip_of(self, address: IPAddress) -> VirtualIP | None:
        """Return the virtual IP of an address, if this node is a candidate for it."""
        return grant.vip if (grant := self._grants.get(address)) is not None else None

    def find_elsewhere(self, address: IPAddress) -> Elsewhere | None:
        """Return where to look for the holder of an address that this node cannot hold; None if that is not known."""
        grant = self._grants.get(address)
        return grant.elsewhere if grant is not None and self._may_hold(None) else None

    def sharers(self, address: IPAddress) -> tuple[Hashable, ...]:
        """Return the objects that share an address, in order of rank."""
        return grant.sharers if (grant := self._grants.get(address)) is not None else ()

    def _translate(self, key: Hashable) -> None:
        request, before = self._requests.get(key), self._parts.pop(key, _NOTHING)
        part = _NOTHING if request is None else self._result(key, request)
        if request is not None:
            self._parts[key] = part
        self._together.touch((*before.granted, *part.granted))
        self._problems = _with(self._problems, key, part.problems)
        self._granted = _with(self._granted, key, part.granted)

    # Parts

    def _neighbours(self, address: IPAddress) -> Iterator[IPAddress]:
        for key in self.sharers(address):
            yield from self._parts[key].granted

    def _desired(self, addresses: tuple[IPAddress, ...]) -> Desired:
        grants = [self._grants[address] for address in addresses if address in self._grants]
        sharers = dict.fromkeys(key for grant in grants for key in grant.sharers)
        return Desired(
            groups=tuple(grant.group for grant in grants if grant.group is not None),
            vips=tuple(grant.vip for grant in grants if grant.vip is not None),
            load_balancers=tuple(balancer for key in sharers for balancer in self._parts[key].balancers),
        )

    # Addresses

    def _grant(self, address: IPAddress) -> None:
        """Decide the owner of `address` and its virtual IP; objects that depend on that are translated again."""

        def rank(key: Hashable) -> tuple[bool, tuple[str, ...], str]:
            return address not in self._requests[key].shown, self._requests[key].rank, str(key)

        claims = sorted(self._claims.get(address, ()), key=rank)
        self._dirty.update(dict.fromkeys(claims))
        self._together.touch((address,))
        if (before := self._grants.pop(address, None)) is not None:
            self._shared -= Counter([(before.shared_group, before.is_far)])
        if not claims:
            self._claims.pop(address, None)
            return
        grant = self._grants[address] = self._place(address, self._share(address, claims))
        self._shared[grant.shared_group, grant.is_far] += 1

    def _share(self, address: IPAddress, claims: Sequence[Hashable]) -> _Grant:
        """Decide which of the objects that ask for an address have it."""
        first = self._requests[claims[0]]
        sharers: list[Hashable] = []
        refused: dict[Hashable, Problem] = {}
        taken: dict[tuple[int, str], str] = {}
        is_refused = self._subnets.is_own(address) and not self.is_of_node(address)
        of_node = f"node {self._terms.node} has it as its own; choose another" if is_refused else ""
        if address in self.held_elsewhere:
            taken, of_node = {(port, "TCP"): "its holder" for port in self._terms.reserved_ports}, ""
        placing: AddressRequest | None = None
        for key in claims:
            request = self._requests[key]
            why = of_node or request.why_not_share(address, first, taken, placing)
            if address in self.held_elsewhere and len(request.ports) >= MOST_PORTS:  # an unread one may be reserved
                why = why or f"only a Service with fewer than {MOST_PORTS} ports may share it"
            if why:
                refused[key] = request.places.problem(f"{address}: {why}")
                continue
            sharers.append(key)
            placing = placing or (request if request.interface != "auto" else None)
            taken.update({(port.number, port.protocol): request.label for port in request.ports})
        return _Grant(sharers=tuple(sharers), refused=refused)

    def _place(self, address: IPAddress, grant: _Grant) -> _Grant:
        """Add the virtual IP and its group, if this node stands for the address."""
        terms, requests = self._terms, [self._requests[key] for key in grant.sharers]
        if address in self.held_elsewhere:
            return grant
        local = [request for request in requests if request.only_local and terms.follows_local_pods]
        if terms.writes_status and not any(
            address in request.shown or self._nodes_of(request) - {""} for request in local
        ):
            # Users wait for the status before they start Pods. So the common group holds the address until the status
            # has it, which also finds out whether another machine answers for it.
            local = []
        if not requests:
            return grant
        first, way = requests[0], self._advertising.choose(address, requests)
        is_alone = bool(local) or way.needs_own_group
        nodes = frozenset(node for request in local for node in self._nodes_of(request) if node) if local else None
        interface = next((it.interface for it in requests if it.interface != "auto"), terms.interface)
        if not way.is_here or self._ban is not None or (nodes is not None and terms.node not in nodes):
            election = terms.local_election if way.is_on_segment or way.is_silent else ANYCAST
            name = str(address) if is_alone else self._name_shared_group(address, interface)
            return evolve(grant, elsewhere=Elsewhere(election=election, group=name, nodes=nodes))
        if not self._may_hold(address if is_alone else None):
            return grant
        vip = VirtualIP(
            name=str(address),
            address=address,
            group=terms.group,
            prefix_length=terms.prefix_lengths.length_for(address),
            interface=interface,
            announcers=terms.announcers,
            places=first.places_with(GROUP),
        )
        vip, grant = way.apply(vip, self._subnets, is_alone=is_alone), evolve(grant, only_devices=way.interfaces)
        if (
            BGP in vip.announcers
            and self.knows_endpoints()
            and not any(active(self.endpoints(it.service)) for it in requests)
        ):
            vip = as_last_choice(vip)  # another cluster may announce the same address
        if way.is_anycast and not is_alone:
            return evolve(grant, vip=evolve(vip, group=ANYCAST, moves_group=False))
        is_far = vip.interface == "auto" and self._subnets.lack(address)
        if is_alone or first.lease is not None:
            leases, ready = list(self._leases(first)), self._ready_services_by_node(local)
            own = ready.get(terms.node, set())
            # A better node may announce nothing. So only a node whose endpoints all terminate withdraws for it.
            has_better_node = any(own < other for other in ready.values())
            group = Group(
                name=group_with_leases(vip.name, leases) if leases else vip.name,
                election=ANYCAST if way.is_anycast else terms.local_election,
                is_drained=self._is_drained or (has_better_node and not own),
                is_second_choice=is_far or has_better_node or way.is_second_choice,
                is_last_choice=self._is_last_choice,
                places=first.places,
            )
            return evolve(grant, vip=evolve(vip, group=group.name, places=first.places), group=group)
        vip = evolve(vip, group=self._name_shared_group(address, vip.interface))
        if terms.has_device_groups and vip.interface != terms.interface:
            return evolve(grant, vip=vip, shared_group=vip.group)
        vip = evolve(vip, moves_group=vip.interface == terms.interface)  # no Service's device moves the others
        return evolve(grant, vip=vip, shared_group=vip.group, is_far=is_far)

    def _name_shared_group(self, address: IPAddress, interface: str) -> str:
        """Return the group of an address that needs none of its own."""
        terms = self._terms
        device = f"-{interface}" if terms.has_device_groups and interface != terms.interface else ""
        subgroup = f"{SUBGROUP}{address.packed[-1]}" if terms.spreads else ""
        return f"{terms.group}{device}{subgroup}"

    def _leases(self, first: AddressRequest) -> Iterator[LeaseName]:
        """Yield the Leases that the addresses of `first` need; an object that may not share one adds none."""
        for address in self._linked(first):
            for request in map(self.request, self._claims[address]):
                if request.lease is not None and not request.why_not_share(address, first, {}):
                    yield request.lease

    def _ready_services_by_node(self, requests: Sequence[AddressRequest]) -> dict[str, set[Key]]:
        """Return for each node the Services of `requests` that have a ready endpoint on it."""
        ready: dict[str, set[Key]] = {}
        for request in requests:
            for it in self.endpoints(request.service):
                if it.is_ready and it.node:
                    ready.setdefault(it.node, set()).add(request.service)
        return ready

    def _nodes_of(self, request: AddressRequest) -> set[str]:
        """Return the nodes that have an endpoint of `request` to send clients to."""
        return {it.node for it in self.endpoints(request.service) if active((it,))}

    # Load balancers

    def _result(self, key: Hashable, request: AddressRequest) -> _Result:
        problems = list(request.problems)
        granted: list[IPAddress] = []
        for address in request.addresses:
            grant = self._grants[address]
            if (refusal := grant.refused.get(key)) is not None:
                problems.append(refusal)
            else:
                granted.append(address)
        if granted and self._ban is not None:
            candidates = self._nodes_of(request) if request.only_local else None
            if why := self._ban.explain(candidates):
                problems.append(request.places.problem(why))
        if request.only_local and (why := self._why_pods_are_missed(request, granted)):
            problems.append(request.places.problem(why, "spec", "externalTrafficPolicy", severity=Severity.WARNING))
        holdable = [address for address in granted if self._grants[address].vip is not None]
        balancers: list[LoadBalancer] = []
        if self._terms.balances:
            endpoints = self.local_endpoints(request.service) if request.only_local else self.endpoints(request.service)
            balancers, lacking = balancers_of(request, holdable, endpoints, self._terms.proxy)
            problems += lacking
        return _Result(balancers=tuple(balancers), problems=tuple(problems), granted=tuple(granted))

    def _why_pods_are_missed(self, request: AddressRequest, granted: Sequence[IPAddress]) -> str:
        """Return a warning if this node may hold an address of the policy Local although only other nodes have Pods."""
        is_shared, nodes = not self.held_elsewhere.isdisjoint(granted), self._nodes_of(request)
        if not granted or not nodes or self._terms.node in nodes or (self._terms.follows_local_pods and not is_shared):
            return ""
        remedy = "give it an address of its own" if is_shared else "elect for each Service (kube-vip's svc_election)"
        return (
            f"its address does not follow its Pods, so clients get no answer while node {self._terms.node} holds it; "
            f"use the policy Cluster, run a Pod on each node, or {remedy}"
        )


def _with(
    found: PersistentMap[Hashable, tuple[T, ...]], key: Hashable, values: tuple[T, ...]
) -> PersistentMap[Hashable, tuple[T, ...]]:
    """Return a map in which `key` has `values`, and is not in it without any."""
    if found.get(key, ()) == values:
        return found
    return found.with_item(key, values) if values else found.without(key)
