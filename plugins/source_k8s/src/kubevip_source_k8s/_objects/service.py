"""Reads what a Service of type LoadBalancer asks of kubevip: its addresses, ports and options. No I/O.

The Kubernetes source calls `request_of` for each changed Service. An invalid field is left out of the resulting
`AddressRequest` and becomes one of its problems, so that the rest of the Service still works. The cloud provider is
kubevip's own controller that allocates addresses from pools.

`loadBalancerClass` decides whether kubevip serves a Service. An annotation or the spec names its addresses. An address
that another load balancer left in the status is used only if it is within the source's `addresses`, because that
controller may still be running, or may write the addresses of nodes there.
"""

from __future__ import annotations

import re
from difflib import get_close_matches
from functools import lru_cache
from ipaddress import ip_network
from typing import TYPE_CHECKING

from attrs import evolve, frozen

from kubevip import Severity
from kubevip_k8s.fields import inner, key_of, number, objects, text, texts
from kubevip_k8s.leases import lease_of_service
from kubevip_k8s.options import INTERFACE_NAME, POOL_INTERFACE
from kubevip_k8s.pools import (
    BY_DHCP,
    LEASED,
    OF_NODES,
    REQUEST_ANNOTATIONS,
    SHARING_KEY,
    allocated_addresses,
    allocation_of,
    asks_for_dhcp,
    condition_of,
    find_annotation,
    find_request,
    ingress_addresses,
    is_for_class,
    labels_of,
    leased_address,
)
from kubevip_source_k8s._config import KUBE_VIP_CLASS
from kubevip_source_k8s._objects.endpoints import ServicePort
from kubevip_source_k8s._objects.firewall import EGRESS, EGRESS_ANNOTATIONS, read_egress
from kubevip_source_k8s._objects.request import MAX_PORTS, AddressRequest, places_of, read_address
from kubevip_source_k8s._objects.status import WRITTEN, is_marked

if TYPE_CHECKING:
    from collections.abc import Iterator

    from kubevip import IPAddress, Places, Problem
    from kubevip_k8s import JsonObject
    from kubevip_k8s.leases import LeaseName
    from kubevip_source_k8s._objects.request import Egress, Network

PREFIX = "kube-vip.io/"
OWN_PREFIX = "kubevip.io/"
#: The prefix of a Service's name in messages, as in "Service shop/web".
OWNER = "Service "
ADDRESSES = "loadbalancerIPs"
INTERFACE = "serviceInterface"
IGNORE = "ignore"
LEASE = "leaseName"
UNFILTERED = "ignore-service-security"
#: Kubernetes' older way to write `spec.loadBalancerSourceRanges`: one text, with commas (k8s.io/cloud-provider).
SOURCES_ANNOTATION = "service.beta.kubernetes.io/load-balancer-source-ranges"
#: The field in which a kept Service has its ports after the first `MAX_PORTS`, as "tcp/443,udp/53".
FURTHER_PORTS = "furtherPorts"

#: The annotations that cause no warning: kubevip supports them, kube-vip wrote them itself, or they ask for no more
#: than the default behaviour.
EXPECTED = (
    *(ADDRESSES, INTERFACE, IGNORE),
    *("vipHost", "active-endpoint", "active-endpoint-ipv6"),
    *("allow-reconcile-without-endpoints", UNFILTERED, LEASE),
    *EGRESS_ANNOTATIONS,
)
#: The annotations that cause no warning on a Service with a DHCP lease. kubevip's DHCP client reads them or does not
#: need them.
DHCP_ANNOTATIONS = ("hwaddr", "requestedIP", "loadbalancerHostname", "macvlanName", "dhcp-broadcast")
_KNOWN = frozenset((*(PREFIX + it for it in EXPECTED), *REQUEST_ANNOTATIONS, POOL_INTERFACE, WRITTEN))
_KNOWN_WITH_DHCP = _KNOWN.union(PREFIX + it for it in DHCP_ANNOTATIONS)
#: The maximum number of unknown annotations of one Service that get a warning.
MAX_WARNINGS = 16

#: More addresses than a dual-stack Service can use are a mistake.
MAX_ADDRESSES = 16
_PROTOCOLS = ("TCP", "UDP")

_NO_ADDRESS = (
    "it names no address, and kubevip runs without pools: set the annotation kube-vip.io/loadbalancerIPs, or apply "
    "kubevip's manifest with --pool (in a file: the agent cloud-provider)"
)
_NOT_ALLOCATED = (
    "the agent cloud-provider gives addresses, and has not looked at this Service yet; `kubevip status` on the nodes "
    "says why"
)
_NOT_LEASED = (
    "it asks for an address by DHCP, and the agent dhcp has not looked at it yet; to run that agent, apply kubevip's "
    "manifest with --dhcp"
)
_CLIENT_HIDDEN = (
    "the Pods see the node instead of the client, because kubevip's proxy opens connections of its own; with "
    "`balance: kube-proxy` or `proxy: nft` they see the client"
)
_DISTRIBUTION_IGNORED = (
    "spec.trafficDistribution is ignored for this address, because kubevip balances over all ready Pods; use "
    "`balance: kube-proxy`, or `externalTrafficPolicy: Local` for only the holder's Pods"
)
#: Some charts set these source ranges by default.
_ALL_CLIENTS = {"0.0.0.0/0", "::/0"}
#: The reason of the Events about a setting that has no effect.
IGNORED = "Ignored"


@frozen(kw_only=True)
class Rules:
    """The settings that decide which Services kubevip serves, and which addresses they may have.

    :param only_class: Services without a `loadBalancerClass` are ignored.
    :param only_allocated: a Service gets only the addresses that the cloud provider wrote into its status, which users
        cannot edit.
    :param knows_clients: kubevip's proxy supports source ranges and sticky sessions. kube-proxy does both itself.
    :param hides_clients: the proxy opens its own TCP connections, so Pods do not see the client's address.
    :param one_per_family: a Service gets a second address of a family only if its status already has that address.
    :param has_leases: each Service has its own Lease.
    :param has_egress: the egress annotations apply.
    :param has_events: if False, a Service that another load balancer served is reported in the log instead.
    :param shared: a Service may ask for these addresses despite `permitted` and `only_allocated`.
    """

    load_balancer_class: str = KUBE_VIP_CLASS
    only_class: bool = False
    permitted: tuple[Network, ...] = ()
    only_allocated: bool = False
    balances: bool = False
    knows_clients: bool = False
    hides_clients: bool = False
    one_per_family: bool = True
    has_leases: bool = False
    has_egress: bool = False
    has_events: bool = True
    shared: tuple[IPAddress, ...] = ()


def is_ours(service: JsonObject, rules: Rules) -> bool:
    """Return whether this source is responsible for the Service."""
    is_deleted = inner(service, "metadata").get("deletionTimestamp")
    return not is_deleted and is_for_class(service, rules.load_balancer_class, only_class=rules.only_class)


def names_address(service: JsonObject) -> bool:
    """Return whether a user or a cloud provider has chosen addresses for the Service."""
    _, requested = find_request(service)
    return bool(requested or allocated_addresses(service))


def with_access_rules(request: AddressRequest, service: JsonObject, rules: Rules) -> AddressRequest:
    """Return the request of a ConfigMap's entry with the source ranges of its Service, and what its filter needs."""
    reader = _Reader(service, places_of(f"{OWNER}{request.name}"))
    sources = reader.sources(rules)
    # An entry may lack ports of its Service, because kube-vip's cloud provider lists only the first one.
    is_proxied = sources is not None and all(map(reader.is_served_by_kube_proxy, request.addresses))
    allocated = allocated_addresses(service).split(",")
    return evolve(
        request,
        ports=() if sources is None else request.ports,  # fail closed: no client is let in
        further_ports=reader.all_ports if is_proxied else (),
        sources=sources or (),
        has_source_ranges=reader.has_source_ranges,
        is_from_pool=any(str(it) in allocated for it in request.addresses),
        is_unfiltered=reader.is_unfiltered,
        problems=tuple(reader.problems),
    )


def _find_source_ranges(service: JsonObject) -> tuple[tuple[str, ...], list[str]]:
    """Return the path of the field or annotation that has the Service's source ranges, and the ranges as text."""
    path: tuple[str, ...] = ("spec", "loadBalancerSourceRanges")
    ranges = texts(service, *path)
    if not ranges:
        path = ("metadata", "annotations", SOURCES_ANNOTATION)
        ranges = text(service, *path).split(",")
    return path, [it.strip() for it in ranges if it.strip()]


def request_of(service: JsonObject, rules: Rules) -> AddressRequest | None:
    """Return the request of a Service; None for a Service that is not ours."""
    if not is_ours(service, rules):
        return None
    namespace, name = key_of(service)
    owner = f"{OWNER}{namespace}/{name}"
    reader = _Reader(service, places_of(owner))
    addresses = tuple(reader.addresses(rules))
    ports = tuple(reader.ports(rules))
    sources = reader.sources(rules) if rules.balances else ()
    if sources is None:
        ports = ()  # fail closed: no client is let in
    interface = reader.interface()
    lease = reader.lease() if rules.has_leases else None
    egress = reader.egress(rules)
    reader.warn_of_unsupported(rules)
    _, sharing_key = find_annotation(service, SHARING_KEY)

    return AddressRequest(
        owner=owner,
        service=(namespace, name),
        addresses=addresses,
        ports=ports,
        further_ports=() if rules.balances else reader.further_ports,
        interface=interface,
        only_local=text(service, "spec", "externalTrafficPolicy") == "Local",
        sources=sources or (),
        has_source_ranges=reader.has_source_ranges,
        is_from_pool=rules.only_allocated,
        has_affinity=rules.knows_clients and reader.wants_affinity,
        rank=(text(service, "metadata", "creationTimestamp"), namespace, name),
        shown=reader.shown,
        advice=tuple(reader.advice(rules)),
        sharing_key=sharing_key,
        labels=labels_of(service, "metadata", "labels"),
        lease=lease,
        egress=egress,
        is_unfiltered=reader.is_unfiltered,
        of_nodes=tuple(filter(None, text(condition_of(service, OF_NODES), "message").split(","))),
        problems=tuple(reader.problems),
    )


class _Reader:
    """Reads one Service and collects its problems."""

    def __init__(self, service: JsonObject, places: Places) -> None:
        self._service = service
        self._places = places
        self.shown = ingress_addresses(service)  # the addresses in the Service's status
        self.problems: list[Problem] = []

    def _annotation(self, name: str) -> str:
        return text(self._service, "metadata", "annotations", PREFIX + name).strip()

    def _problem(self, message: str, *path: str, severity: Severity = Severity.ERROR) -> None:
        self.problems.append(self._places.problem(message, *path, severity=severity))

    def _requested(self, rules: Rules) -> tuple[tuple[str, ...], str]:
        """Return the field that names the Service's addresses, and its text; an empty text if none does."""
        service = self._service
        path = ("status", "conditions")
        requested_at, requested = find_request(service)
        is_shared = {it.strip() for it in requested.split(",")} <= set(map(str, rules.shared))
        if rules.only_allocated and not is_shared:
            return path, BY_DHCP if asks_for_dhcp(service) else allocated_addresses(service)
        if requested:
            return requested_at, requested
        return path, allocated_addresses(service)

    def addresses(self, rules: Rules) -> Iterator[IPAddress]:
        """Yield each valid address that the Service asks for, once. 0.0.0.0 stands for the address leased by DHCP."""
        path, asked = self._requested(rules)
        if not asked and not rules.only_allocated and not is_marked(self._service):
            # Adopt the addresses that another load balancer left in the status, if they are permitted.
            inside = (it for it in self.shown if any(it in network for network in rules.permitted))
            path = ("status", "loadBalancer")
            asked = ",".join(map(str, inside))
            if self.shown and not asked and not rules.has_events:
                message = f"{self.shown[0]} is only in the status, and is not served; name it in {PREFIX + ADDRESSES}"
                self._problem(message, *path, severity=Severity.WARNING)
        parts = [part.strip() for part in asked.split(",") if part.strip()]
        if len(parts) > MAX_ADDRESSES:
            self._problem(f"expected at most {MAX_ADDRESSES} addresses, got {len(parts)}", *path)
            return
        seen: set[IPAddress] = set()
        for part in filter(None, (leased_address(self._service) if it == BY_DHCP else it for it in parts)):
            try:
                address = read_address(part, () if part in map(str, rules.shared) else rules.permitted)
                if not rules.balances:
                    self._check_family(address)
            except ValueError as error:
                self._problem(str(error), *path)
                continue
            if address in seen:
                continue
            is_second = any(it.version == address.version for it in seen)
            if is_second and rules.one_per_family and address not in self.shown:
                self._problem(f"{address}: a Service gets one IPv{address.version} address; remove the others", *path)
                continue
            seen.add(address)
            yield address

    def _check_family(self, address: IPAddress) -> None:
        """Refuse an address of an IP family that the Service lacks, because kube-proxy has no rules for it."""
        families = texts(self._service, "spec", "ipFamilies")
        if families and f"IPv{address.version}" not in families:
            raise ValueError(
                f"{address} is an IPv{address.version} address, and the Service has {' and '.join(families)} only, so "
                "kube-proxy would drop its traffic; set spec.ipFamilyPolicy to PreferDualStack, or remove the address"
            )

    def ports(self, rules: Rules) -> Iterator[ServicePort]:
        """Yield the ports. Where kube-proxy balances, they only decide which Services may share an address."""
        listed = objects(self._service, "spec", "ports")
        if rules.balances and len(listed) > MAX_PORTS:
            self._problem(f"kubevip balances the first {MAX_PORTS} ports only; split the Service", "spec", "ports")
        for index, port in enumerate(listed[:MAX_PORTS]):
            protocol = text(port, "protocol") or "TCP"
            if rules.balances and protocol not in _PROTOCOLS:
                self._problem(
                    f"port {index}: protocol {protocol} is not supported; use {' or '.join(_PROTOCOLS)}",
                    "spec",
                    "ports",
                )
            elif 1 <= (value := number(port, "port")) <= 65535:
                yield ServicePort(number=value, protocol=protocol, name=text(port, "name"))

    @property
    def further_ports(self) -> tuple[str, ...]:
        return tuple(filter(None, text(self._service, "spec", FURTHER_PORTS).split(",")))

    @property
    def all_ports(self) -> tuple[str, ...]:
        return (*(f"{it.protocol.lower()}/{it.number}" for it in self.ports(Rules())), *self.further_ports)

    def is_served_by_kube_proxy(self, address: IPAddress) -> bool:
        """Return whether the Service's status makes kube-proxy take the traffic to its ports at `address`."""
        ingress = objects(self._service, "status", "loadBalancer", "ingress")
        return any(text(it, "ip") == str(address) and text(it, "ipMode") != "Proxy" for it in ingress)

    def advice(self, rules: Rules) -> Iterator[tuple[str, str]]:
        """Yield reason and note of the Events that the Service's users should see."""
        service = self._service
        if asks_for_dhcp(service):
            if not leased_address(service):
                yield "AddressPending", text(condition_of(service, LEASED), "message") or _NOT_LEASED
        elif not objects(service, "status", "loadBalancer", "ingress") and not allocation_of(service):
            if rules.only_allocated:
                yield "AddressPending", _NOT_ALLOCATED
            elif not names_address(service):
                yield "AddressPending", _NO_ADDRESS
        has_tcp = any(text(port, "protocol") in ("", "TCP") for port in objects(service, "spec", "ports"))
        is_local = text(service, "spec", "externalTrafficPolicy") == "Local"
        if rules.hides_clients and has_tcp and is_local:
            yield "ClientAddressHidden", _CLIENT_HIDDEN
        # With the policy Local, kube-proxy does not apply the field to external traffic either.
        if rules.balances and not is_local and text(service, "spec", "trafficDistribution"):
            yield IGNORED, _DISTRIBUTION_IGNORED
        # This is no problem for `kubevip status --check`, because a later release may have written the annotation.
        for name in self._list_unknown(OWN_PREFIX):
            yield IGNORED, f"{name}: {_describe_unknown(name)}"

    def sources(self, rules: Rules) -> tuple[Network, ...] | None:
        """Return the networks whose clients are admitted. Empty admits all clients, and None admits no client."""
        path, asked = _find_source_ranges(self._service)
        if asked and not rules.knows_clients:
            self._problem(
                "the configured proxy cannot tell clients apart, so all clients are refused; use proxy tcp or nft",
                *path,
            )
            return None
        try:
            return tuple(ip_network(it, strict=False) for it in asked)
        except ValueError as error:
            self._problem(f"expected networks such as 192.168.0.0/24, so all clients are refused: {error}", *path)
            return None

    def interface(self) -> str:
        """Return the interface that the Service names, else that of its pool."""
        annotation = PREFIX + INTERFACE if self._annotation(INTERFACE) else POOL_INTERFACE
        name = text(self._service, "metadata", "annotations", annotation).strip()
        if not name:
            return "auto"
        if re.fullmatch(INTERFACE_NAME, name):
            return name
        message = f'expected the name of a network interface or "auto", got "{name[:40]}"'
        self._problem(message, "metadata", "annotations", annotation)
        return "auto"

    def lease(self) -> LeaseName:
        """Return the Lease that the annotation names, or else the Service's own."""
        try:
            return lease_of_service(*key_of(self._service), self._annotation(LEASE))
        except ValueError as error:
            self._problem(str(error), "metadata", "annotations", PREFIX + LEASE)
            return lease_of_service(*key_of(self._service), "")

    def egress(self, rules: Rules) -> Egress | None:
        """Return the egress that the annotations ask for."""
        path = ("metadata", "annotations", PREFIX + EGRESS)
        try:
            egress = read_egress(self._annotation)
        except ValueError as error:
            self._problem(f"there is no egress: {error}", *path)
            return None
        if egress is not None and not rules.has_egress:
            self._problem("it has no effect: set `egress: true` in the source", *path, severity=Severity.WARNING)
            return None
        if egress is not None and text(self._service, "spec", "externalTrafficPolicy") != "Local":
            message = "only Pods on the holder of the address leave from it; set externalTrafficPolicy to Local"
            self._problem(message, *path, severity=Severity.WARNING)
        return egress

    @property
    def has_source_ranges(self) -> bool:
        _, ranges = _find_source_ranges(self._service)
        return bool(set(ranges) - _ALL_CLIENTS)

    @property
    def is_unfiltered(self) -> bool:
        return self._annotation(UNFILTERED).lower() == "true"

    @property
    def wants_affinity(self) -> bool:
        return text(self._service, "spec", "sessionAffinity") == "ClientIP"

    def _list_unknown(self, prefix: str) -> list[str]:
        annotations = inner(self._service, "metadata", "annotations")
        names = [name for name in annotations if name.startswith(prefix)]
        known = _KNOWN_WITH_DHCP if asks_for_dhcp(self._service) else _KNOWN
        unknown = [name for name in names if name not in known and text(annotations, name).strip() not in ("", "false")]
        return sorted(unknown)[:MAX_WARNINGS]

    def warn_of_unsupported(self, rules: Rules) -> None:
        for name in self._list_unknown(PREFIX):
            self._problem(_describe_unknown(name), "metadata", "annotations", name, severity=Severity.WARNING)
        if rules.balances and not rules.knows_clients and self.wants_affinity:
            message = "the configured proxy may ignore ClientIP; kube-proxy and the proxies tcp and nft keep it"
            self._problem(message, "spec", "sessionAffinity", severity=Severity.WARNING)


@lru_cache
def _describe_unknown(annotation: str) -> str:
    """Return the warning about an unknown annotation, with the name that the user has probably meant."""
    message = "kubevip does not know this annotation, and ignores it"
    similar = get_close_matches(annotation, _KNOWN, n=1, cutoff=0.9)
    return f"{message}; did you mean {similar[0]}?" if similar else message
