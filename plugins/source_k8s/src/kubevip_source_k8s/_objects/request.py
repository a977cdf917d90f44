"""An address request: the addresses and ports that one Service, or one entry of a ConfigMap, asks for.

The Kubernetes source reads each object into an `AddressRequest`, so that later steps need not know the object's kind.
This module also builds the load balancers of a request, and checks whether two requests may share an address. `Places`
say which object and field a problem is about.
"""

from __future__ import annotations

from ipaddress import IPv4Network, IPv6Network, ip_address
from typing import TYPE_CHECKING

from attrs import evolve, field, frozen

from kubevip import LoadBalancer, Place, Places, Section, why_unusable
from kubevip_source_k8s._objects.endpoints import backends_of, draining_backends_of

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from kubevip import IPAddress, Problem
    from kubevip_k8s.fields import Key
    from kubevip_k8s.leases import LeaseName
    from kubevip_source_k8s._objects.endpoints import Endpoint, ServicePort

#: The default proxy for each protocol.
_PROXIES = {"tcp": "tcp", "udp": "nft"}

Network = IPv4Network | IPv6Network

#: If kubevip balances, each port is a load balancer. All ports of a Service start together, and this many take 30 ms.
MAX_PORTS = 100


def balancers_of(
    request: AddressRequest, addresses: Sequence[IPAddress], endpoints: Sequence[Endpoint], proxy: str
) -> tuple[list[LoadBalancer], list[Problem]]:
    """Return a load balancer for each port of `request` and each family of `addresses`, and why some have no backends.

    :param proxy: the proxy to use, or "" for the default proxy of each port's protocol.
    """
    balancers: list[LoadBalancer] = []
    problems: list[Problem] = []
    for version in (4, 6):
        bind_to = tuple(str(address) for address in addresses if address.version == version)
        if not bind_to:
            continue
        for port in request.ports:
            backends, why = backends_of(endpoints, port, version)
            if why:
                problems.append(request.places.problem(why, *request.ports_at))
            protocol = port.protocol.lower()
            if protocol == "udp":  # has the effect of requireLocalSocket, which another proxy for UDP would refuse
                backends = tuple(evolve(it, is_checked=False) for it in backends)
            balancers.append(
                LoadBalancer(
                    name=f"{request.name}:{port.number}/{protocol}{'6' if version == 6 else ''}",
                    protocol=protocol,
                    proxy=proxy or protocol,
                    port=port.number,
                    bind_to=bind_to,
                    backends=(*backends, *draining_backends_of(endpoints, port, version)),
                    options=_options(request, proxy or _PROXIES[protocol], protocol),
                    places=request.places,
                )
            )
    return balancers, problems


def _options(request: AddressRequest, proxy: str, protocol: str) -> Mapping[str, object]:
    """Return the proxy's options for sticky sessions, source ranges, masquerading and local endpoints."""
    data: dict[str, object] = {}
    if request.has_affinity:
        data["clientAffinity"] = True
    if request.sources:
        data["sourceRanges"] = [str(it) for it in request.sources]
    if proxy == "nft" and protocol == "tcp":
        data["requireLocalSocket"] = False  # Kubernetes decides which endpoints are ready
    if request.only_local and proxy == "nft":
        data["masquerade"] = False  # the Pods are on this node, so their answers pass it
    return {proxy: Section(provider=proxy, data=data)} if data else {}


@frozen(kw_only=True)
class Egress:
    """Which outgoing connections of a Service's Pods get the Service's address as their source.

    The fields select the destinations. `is_internal` includes destinations inside the cluster.
    """

    ports: tuple[str, ...] = ()
    allowed: tuple[Network, ...] = ()
    denied: tuple[Network, ...] = ()
    is_internal: bool = False


@frozen(kw_only=True)
class AddressRequest:
    """The addresses that one object asks for, and the ports on them that lead to the endpoints of `service`.

    :param owner: the object's name in problems, such as "Service shop/web".
    :param path: where the request is within the object.
    :param ports_at: where the ports are, below `path`.
    :param further_ports: ports, as "tcp/443", that kube-proxy serves although `ports` may lack them.
    :param only_local: only a node with an endpoint of the Service may hold the addresses.
    :param sources: only clients from these networks are admitted. Empty means all clients.
    :param has_source_ranges: the object restricts its clients, whether kubevip or kube-proxy enforces that.
    :param is_from_pool: the cloud provider has allocated the addresses.
    :param has_affinity: sticky sessions: all connections from one client address go to the same endpoint.
    :param rank: the sort key, such as the creation time, that decides between requests for the same address. The
        smallest rank wins.
    :param shown: the addresses in the object's status. The object keeps them whatever its rank.
    :param advice: the reason and note of each Event about a condition that is not an error.
    :param lease: the object's own Lease, which the holder of its addresses needs.
    :param is_unfiltered: all ports of the addresses stay open.
    :param of_nodes: those of the addresses that are nodes' own addresses, as text.
    """

    owner: str
    path: tuple[str | int, ...] = ()
    ports_at: tuple[str, ...] = ("spec", "ports")
    service: Key
    addresses: tuple[IPAddress, ...] = ()
    ports: tuple[ServicePort, ...] = ()
    further_ports: tuple[str, ...] = ()
    interface: str = "auto"
    only_local: bool = False
    sources: tuple[Network, ...] = ()
    has_source_ranges: bool = False
    is_from_pool: bool = False
    has_affinity: bool = False
    rank: tuple[str, ...] = ()
    shown: tuple[IPAddress, ...] = ()
    advice: tuple[tuple[str, str], ...] = ()
    sharing_key: str = ""
    """Objects of different namespaces may share an address if they have the same key."""
    labels: Mapping[str, str] = field(factory=dict[str, str], hash=False)
    lease: LeaseName | None = None
    egress: Egress | None = None
    is_unfiltered: bool = False
    of_nodes: tuple[str, ...] = ()
    problems: tuple[Problem, ...] = field(default=(), eq=False)

    @property
    def name(self) -> str:
        """Namespace and name, which contain no slash themselves."""
        return "/".join(self.service)

    @property
    def label(self) -> str:
        """The name, with the entry's place if the object has several requests: "services[0] (shop/web)"."""
        return f"{self.path[-2]}[{self.path[-1]}] ({self.name})" if self.path else self.name

    @property
    def places(self) -> Places:
        """The place of the object, for problems."""
        return places_of(self.owner, self.path)

    def why_not_share(
        self,
        address: IPAddress,
        first: AddressRequest,
        taken: Mapping[tuple[int, str], str],
        interface_owner: AddressRequest | None = None,
    ) -> str:
        """Return why this request cannot share `address` with `first`, or "" if it can.

        :param taken: for each port (number, protocol) of the address, the label of the request that uses the port.
        :param interface_owner: the request that already shares the address and names an interface, if there is one.
        """
        is_agreed = address in self.shown or (self.sharing_key and self.sharing_key == first.sharing_key)
        namespace, _ = self.service
        first_namespace, _ = first.service
        if namespace != first_namespace and not is_agreed:
            return f"{first.label}, of another namespace, already uses it"
        if interface_owner is not None and self.interface not in ("auto", interface_owner.interface):
            return f"{interface_owner.label} already uses it on interface {interface_owner.interface}; use the same one"
        for port in self.ports:
            other = taken.get((port.number, port.protocol))
            if other is not None:
                return f"{other} already uses port {port.number}/{port.protocol} of it; choose another port or address"
        return ""

    def places_with(self, group: Place) -> Places:
        """Return where to report problems of the virtual IP. Problems of its group are reported at `group`."""
        return Places(root=self.places.root, inner={("group",): group})


def places_of(owner: str, path: tuple[str | int, ...] = ()) -> Places:
    """Return where to report problems of a Kubernetes object, or of its field at `path`."""
    return Places(root=Place(file=owner, path=path))


def read_address(text: str, permitted: Sequence[Network] = ()) -> IPAddress:
    """Return the virtual IP that `text` asks for.

    :param permitted: the networks that the address may be in. Empty permits every address.
    :raises ValueError: the text is no unicast address, or the address is not permitted. The message is for users.
    """
    text = text.strip()
    try:
        address = ip_address(text)
    except ValueError:
        raise ValueError(f'expected an IPv4 or IPv6 address, got "{text[:80]}"') from None
    if address.is_unspecified:
        raise ValueError(f"{address} asks for an address by DHCP, which is not supported; name one")
    why = why_unusable(address)
    if why:
        raise ValueError(f"{address} {why}")
    if permitted and not any(address in network for network in permitted):
        listed = ", ".join(map(str, permitted))
        raise ValueError(f"{address} is outside the networks that this source may use ({listed}); see its `addresses`")
    return address
