"""Turns Kubernetes Services into the desired state of this node: its virtual IPs and load balancers. No I/O.

The Kubernetes source passes in a request (the wanted addresses and ports) for each object, which is a Service or an
entry of a ConfigMap. It also passes in the endpoints and the state of this node. It then calls `work`, and reads `now`.

Objects are isolated from each other: an invalid object is left out and gets a problem, and other objects are not
affected. The work is incremental, because a cluster may have thousands of Services. A change recomputes only the
changed object, its addresses, and the objects that share those addresses. It passes through three steps:

1. For each affected address, `sharing` decides which objects get it, and `placement` builds its virtual IP.
2. For each affected object, the translator builds the listeners and collects the problems.
3. `parts` assembles the results into parts: small pieces of the desired state, which the core compares separately.
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, TypeVar

from attrs import frozen

from kubevip import Desired, PersistentMap, Severity
from kubevip_source_k8s._objects.advertising import BGP
from kubevip_source_k8s._objects.endpoints import active
from kubevip_source_k8s._objects.request import balancers_of
from kubevip_source_k8s._objects.translation.index import RequestIndex
from kubevip_source_k8s._objects.translation.parts import Parts
from kubevip_source_k8s._objects.translation.placement import NOT_PLACED, Placer
from kubevip_source_k8s._objects.translation.sharing import rank_requesters, share_address

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence

    from kubevip import Instance, IPAddress, LoadBalancer, Problem, VirtualIP
    from kubevip_k8s.fields import Key
    from kubevip_source_k8s._objects.advertising import Advertising
    from kubevip_source_k8s._objects.eligibility.ban import Ban, DrainReason
    from kubevip_source_k8s._objects.eligibility.subnets import Subnets
    from kubevip_source_k8s._objects.endpoints import Endpoint
    from kubevip_source_k8s._objects.request import AddressRequest
    from kubevip_source_k8s._objects.settings import SourceSettings
    from kubevip_source_k8s._objects.translation.placement import AddressPlacement, Membership, RemoteGroup
    from kubevip_source_k8s._objects.translation.sharing import Sharing

T = TypeVar("T")


@frozen(kw_only=True)
class Translation:
    """The desired state of this node, with the problems and the assigned addresses of each object.

    The holder of the addresses in `assigned` writes them into the object's status. Values that did not change are the
    same Python objects as in the previous translation.
    """

    desired: Desired
    problems: PersistentMap[Hashable, tuple[Problem, ...]]
    assigned: PersistentMap[Hashable, tuple[IPAddress, ...]]


@frozen(kw_only=True)
class _RequestResult:
    """The listeners, problems and assigned addresses of one request."""

    balancers: tuple[LoadBalancer, ...] = ()
    problems: tuple[Problem, ...] = ()
    assigned: tuple[IPAddress, ...] = ()


_NO_RESULT = _RequestResult()


class Translator:
    """Computes the desired state. The setters only mark what is out of date, and `work` recomputes it in small steps.

    :param may_hold: returns whether this node may hold an address that has its own group. With None it answers for all
        other addresses.
    """

    def __init__(
        self, settings: SourceSettings, may_hold: Callable[[IPAddress | None], bool] = lambda address: True
    ) -> None:
        self._settings = settings
        self.announcers: tuple[Instance, ...] = ()
        """The announcers that the source configures itself."""
        self.knows_endpoints: Callable[[], bool] = lambda: False
        """Returns whether the endpoints have been listed. Until then, a Service may have endpoints that are unknown."""
        self.on_address_updated: Callable[[IPAddress], None] = lambda address: None
        """Called by `work` when it has recomputed the sharers and the virtual IP of an address."""
        self.held_elsewhere: frozenset[IPAddress] = frozenset()
        """The addresses that something else holds. They are assigned to objects, but get no virtual IP."""
        self._index = RequestIndex()
        self._placer = Placer(settings, self._index, may_hold)
        self._sharings: dict[IPAddress, Sharing] = {}
        self._placements: dict[IPAddress, AddressPlacement] = {}
        self._shared_groups: Counter[Membership] = Counter()
        self._results: dict[Hashable, _RequestResult] = {}
        self._problems: PersistentMap[Hashable, tuple[Problem, ...]] = PersistentMap()
        self._assigned: PersistentMap[Hashable, tuple[IPAddress, ...]] = PersistentMap()
        self._parts = Parts(self._find_neighbours, self._make_part)
        self._dirty_addresses: dict[IPAddress, None] = {}  # ordered, so that all nodes and runs agree
        self._dirty_requests: dict[Hashable, None] = {}

    def __len__(self) -> int:
        return len(self._index.requests)

    # Changes

    def set_request(self, key: Hashable, request: AddressRequest | None) -> bool:
        """Set the request of an object, or remove it with None. Return whether the request has changed."""
        before = self._index.requests.get(key)
        if before == request and (before is None or request is None or before.problems == request.problems):
            return False
        if before is not None:
            self._dirty_addresses.update(self._index.find_linked_addresses(before))
            self._dirty_addresses.update(dict.fromkeys(before.addresses))
        self._index.set_request(key, request)
        if request is not None:
            self._dirty_addresses.update(dict.fromkeys(request.addresses))
            self._dirty_addresses.update(self._index.find_linked_addresses(request))
        self._dirty_requests[key] = None
        return True

    def set_endpoints(self, service: Key, endpoints: tuple[Endpoint, ...]) -> bool:
        """Set the endpoints of a Service. Return whether they have changed and a request depends on them."""
        before = self._index.endpoints(service)
        if before == endpoints:
            return False
        changes_routes = self.uses_bgp and bool(active(before)) != bool(active(endpoints))
        self._index.set_endpoints(service, endpoints)
        affected = self._index.by_service.get(service, ())
        self._dirty_requests.update(dict.fromkeys(affected))
        for key in affected:
            request = self._index.requests[key]
            if request.only_local or changes_routes:
                self._dirty_addresses.update(dict.fromkeys(request.addresses))
        return bool(affected)

    def reconsider(self, address: IPAddress | None) -> None:
        """Decide again whether this node may hold `address`. None means every address."""
        self._dirty_addresses.update(dict.fromkeys(self._index.by_address if address is None else (address,)))

    def set_subnets(self, subnets: Subnets) -> None:
        """Set the subnets of this node."""
        self._placer.subnets = subnets
        self.reconsider(None)

    def set_held_elsewhere(self, addresses: frozenset[IPAddress]) -> None:
        """Set the addresses that something else holds."""
        self._dirty_addresses.update(dict.fromkeys(sorted(addresses ^ self.held_elsewhere, key=str)))
        self.held_elsewhere = addresses

    def set_advertising(self, advertising: Advertising) -> None:
        """Set the named pools, and the labels of this node."""
        if advertising != self._placer.advertising:
            self._placer.advertising = advertising
            self.reconsider(None)

    def set_drained(self, reason: DrainReason, ban: Ban | None, *, has_network: bool) -> None:
        """Set why this node is drained or is the last choice. With a `ban` it is no candidate for any address."""
        if ban != self._placer.ban:
            self._placer.ban = ban
            self.reconsider(None)
        self._placer.drain_reason = reason
        self._placer.has_network = has_network
        self._dirty_addresses.update(
            {address: None for address, it in self._placements.items() if it.group is not None}
        )

    # Queries

    @property
    def now(self) -> Translation:
        """The current result. It is valid only after `work` has returned False."""
        settings = self._settings
        return Translation(
            desired=Desired(
                instances=(
                    *self.announcers,
                    *settings.instances,
                    *self._placer.advertising.instances,
                    *(settings.local_instances if self._parts.with_groups else ()),
                ),
                groups=tuple(self._placer.make_shared_groups(self._shared_groups)),
                parts=self._parts.now,
            ),
            problems=self._problems,
            assigned=self._assigned,
        )

    @property
    def subnets(self) -> Subnets:
        """The subnets of this node."""
        return self._placer.subnets

    @property
    def uses_bgp(self) -> bool:
        """Whether addresses may have BGP routes. A route is less preferred while its Services have no endpoints."""
        return BGP in self._settings.announcers or bool(self._placer.advertising.peers)

    def needs_endpoints(self, request: AddressRequest) -> bool:
        """Return whether the result of a request depends on endpoints."""
        return self._settings.balances or request.only_local or request.egress is not None

    def serves(self, service: Key) -> bool:
        """Return whether any request leads to `service`."""
        return service in self._index.by_service

    def request(self, key: Hashable) -> AddressRequest:
        """Return the request of an object. The object must have a request."""
        return self._index.requests[key]

    def local_endpoints(self, service: Key) -> tuple[Endpoint, ...]:
        """Return the endpoints of a Service on this node."""
        return self._index.local_endpoints(service, self._settings.node)

    def has_only_remote_endpoints(self, key: Hashable) -> bool:
        """Return whether an object has the policy Local, and all its ready endpoints are on other nodes."""
        request = self._index.requests.get(key)
        if request is None or not request.only_local:
            return False
        if not self._settings.follows_local_pods:  # `_warn_of_remote_pods` has the remedy for that
            return False
        nodes = self._index.find_ready_services_by_node((request,))
        return bool(nodes) and self._settings.node not in nodes

    def only_interfaces(self) -> dict[str, list[str]]:
        """Return the permitted interfaces of each IPv4 address that is restricted to certain interfaces."""
        limited = ((address, it.only_interfaces) for address, it in self._placements.items() if it.only_interfaces)
        return {str(address): [*interfaces] for address, interfaces in limited if address.version == 4}

    def is_node_address(self, address: IPAddress) -> bool:
        """Return whether a Service was deliberately given `address` although it is a node's own address."""
        return self._index.is_node_address(address)

    def addresses(self) -> Mapping[IPAddress, None]:
        """Return a copy of the addresses that objects ask for."""
        return dict.fromkeys(self._sharings)

    def vip_of(self, address: IPAddress) -> VirtualIP | None:
        """Return the virtual IP of an address, if this node is a candidate for it."""
        return self._placements.get(address, NOT_PLACED).vip

    def has_better_node(self, address: IPAddress) -> bool:
        """Return whether another node has ready endpoints of more of the Local Services that share an address."""
        requests = (self._index.requests.get(key) for key in self.sharers(address))
        return self._placer.has_better_node([it for it in requests if it is not None and it.only_local])

    def find_remote_group(self, address: IPAddress) -> RemoteGroup | None:
        """Return the group of an address that only other nodes can hold, or None if the group is not known."""
        placement = self._placements.get(address)
        return placement.remote_group if placement is not None and self._placer.may_hold(None) else None

    def sharers(self, address: IPAddress) -> tuple[Hashable, ...]:
        """Return the objects that share an address, the one with the highest priority first."""
        sharing = self._sharings.get(address)
        return sharing.sharers if sharing is not None else ()

    # Recomputing

    def work(self, max_steps: int) -> bool:
        """Recompute up to `max_steps` addresses, requests or parts. Return whether there may be more to do."""
        for _ in range(max_steps):
            if self._dirty_addresses:
                address = next(iter(self._dirty_addresses))
                self._update_address(address)
                del self._dirty_addresses[address]
                self.on_address_updated(address)
            elif self._dirty_requests:
                key = next(iter(self._dirty_requests))
                self._update_request(key)
                del self._dirty_requests[key]
            elif not self._parts.work(1):
                return False
        return True

    def _update_address(self, address: IPAddress) -> None:
        """Recompute the sharing and the placement of `address`, and mark the requests for it as out of date."""
        requesters = rank_requesters(self._index, address)
        self._dirty_requests.update(dict.fromkeys(requesters))
        self._parts.touch((address,))
        self._sharings.pop(address, None)
        before = self._placements.pop(address, None)
        if before is not None and before.membership is not None:
            self._shared_groups -= Counter([before.membership])
        if not requesters:
            self._index.by_address.pop(address, None)
            return
        is_held_elsewhere = address in self.held_elsewhere
        sharing = share_address(
            address,
            requesters,
            self._index,
            self._settings,
            is_own_address=self._placer.subnets.is_own(address),
            is_held_elsewhere=is_held_elsewhere,
        )
        placement = NOT_PLACED
        if sharing.sharers and not is_held_elsewhere:
            requests = [self._index.requests[key] for key in sharing.sharers]
            placement = self._placer.place_address(address, requests, self.knows_endpoints)
        self._sharings[address] = sharing
        self._placements[address] = placement
        if placement.membership is not None:
            self._shared_groups[placement.membership] += 1

    def _update_request(self, key: Hashable) -> None:
        request = self._index.requests.get(key)
        before = self._results.pop(key, _NO_RESULT)
        result = _NO_RESULT
        if request is not None:
            result = self._translate_request(key, request)
            self._results[key] = result
        self._parts.touch((*before.assigned, *result.assigned))
        self._problems = _with_values(self._problems, key, result.problems)
        self._assigned = _with_values(self._assigned, key, result.assigned)

    def _translate_request(self, key: Hashable, request: AddressRequest) -> _RequestResult:
        problems = list(request.problems)
        assigned: list[IPAddress] = []
        for address in request.addresses:
            refusal = self._sharings[address].refused.get(key)
            if refusal is not None:
                problems.append(refusal)
            else:
                assigned.append(address)
        if assigned and self._placer.ban is not None:
            candidates = self._index.find_endpoint_nodes(request) if request.only_local else None
            why = self._placer.ban.explain(candidates)
            if why:
                problems.append(request.places.problem(why))
        if request.only_local and (why := self._warn_of_remote_pods(request, assigned)):
            problems.append(request.places.problem(why, "spec", "externalTrafficPolicy", severity=Severity.WARNING))
        holdable = [address for address in assigned if self._placements[address].vip is not None]
        balancers: list[LoadBalancer] = []
        if self._settings.balances:
            service = request.service
            endpoints = self.local_endpoints(service) if request.only_local else self._index.endpoints(service)
            balancers, port_problems = balancers_of(request, holdable, endpoints, self._settings.proxy)
            problems += port_problems
        return _RequestResult(balancers=tuple(balancers), problems=tuple(problems), assigned=tuple(assigned))

    def _warn_of_remote_pods(self, request: AddressRequest, assigned: Sequence[IPAddress]) -> str:
        """Return a warning if this node may hold a Local Service's address although it has none of the Pods."""
        is_shared = not self.held_elsewhere.isdisjoint(assigned)
        nodes = self._index.find_endpoint_nodes(request)
        if (
            not assigned
            or not nodes
            or self._settings.node in nodes
            or (self._settings.follows_local_pods and not is_shared)
        ):
            return ""
        remedy = "give it an address of its own" if is_shared else "elect for each Service (kube-vip's svc_election)"
        return (
            f"its address does not follow its Pods, so clients get no answer while node {self._settings.node} holds "
            f"it; use the policy Cluster, run a Pod on each node, or {remedy}"
        )

    def _find_neighbours(self, address: IPAddress) -> Iterator[IPAddress]:
        """Yield all addresses of the objects that share `address`."""
        for key in self.sharers(address):
            yield from self._results[key].assigned

    def _make_part(self, addresses: tuple[IPAddress, ...]) -> Desired:
        """Return the desired state of addresses that belong together."""
        placements = [self._placements[address] for address in addresses if address in self._placements]
        sharers = dict.fromkeys(key for address in addresses for key in self.sharers(address))
        return Desired(
            groups=tuple(it.group for it in placements if it.group is not None),
            vips=tuple(it.vip for it in placements if it.vip is not None),
            load_balancers=tuple(balancer for key in sharers for balancer in self._results[key].balancers),
        )


def _with_values(
    found: PersistentMap[Hashable, tuple[T, ...]], key: Hashable, values: tuple[T, ...]
) -> PersistentMap[Hashable, tuple[T, ...]]:
    """Return `found` with `key` set to `values`, or without `key` if `values` is empty."""
    if found.get(key, ()) == values:
        return found
    return found.with_item(key, values) if values else found.without(key)
