"""Configuration of the source, and the namespace of this Pod."""

from __future__ import annotations

import enum
import re
from collections.abc import Mapping
from ipaddress import IPv4Network, IPv6Network
from pathlib import Path

from attrs import converters, field, frozen, validators

from kubevip import IPAddress, OutputFile, Port
from kubevip_k8s.options import INTERFACE_NAME, LABEL, SUBDOMAIN, ApiOptions, PoolPlaces, moved_with_pod

_NAMESPACED = re.compile(rf"{LABEL}/{SUBDOMAIN}")

#: The file in which Kubernetes gives a Pod the name of its namespace.
NAMESPACE_FILE = Path("/var/run/secrets/kubernetes.io/serviceaccount/namespace")

#: The names that kube-vip uses. Its users have already granted permissions for these names.
CONFIG_MAP = "plndr"
SERVICES_LEASE = "kube-system/plndr-svcs-lock"
NAMESPACE_LEASE = "plunder-lock"
KUBE_VIP_CLASS = "kube-vip.io/kube-vip-class"


def _check_secret(_: object, __: object, name: str) -> None:
    if not _NAMESPACED.fullmatch(name):
        raise ValueError(f'expected "NAMESPACE/NAME", such as kube-system/kubevip-services, got "{name[:80]}"')


def _check_path(_: object, __: object, path: Path) -> None:
    if not path.is_absolute():
        raise ValueError(f"expected an absolute path, got {path}")


@frozen(kw_only=True)
class K8sGroupConfig(ApiOptions):
    """How the nodes of a cluster find one another, to elect among themselves."""

    secret: str = field(default="kube-system/kubevip-services", converter=moved_with_pod, validator=_check_secret)
    """NAMESPACE/NAME of the Secret with the key of the group, and the name of the node that founds it. The first node
    fills it."""
    file: OutputFile = field(default=Path("/var/lib/kubevip/group.json"), validator=_check_path)
    """The file that the election reads: its `groupFile`. The key is kept beside it."""

    @property
    def namespace(self) -> str:
        """The namespace of the Secret."""
        return self.secret.partition("/")[0]

    @property
    def name(self) -> str:
        """The name of the Secret."""
        return self.secret.partition("/")[2]


class Mode(enum.Enum):
    """The kind of object that the source reads."""

    SERVICES = "services"
    CONFIG_MAP = "configmap"


class Balance(enum.Enum):
    """The load balancer in front of the endpoints."""

    KUBE_PROXY = "kube-proxy"
    KUBEVIP = "kubevip"


class EndpointsFrom(enum.Enum):
    """The kind of object that lists the endpoints of a Service."""

    SLICES = "slices"
    ENDPOINTS = "endpoints"
    AUTO = "auto"


class NodeState(enum.Enum):
    """A state of a Node in which its addresses should move to other nodes."""

    CORDONED = "cordoned"
    EXCLUDED = "excluded"


def _check_namespaces(_: object, __: object, names: tuple[str, ...]) -> None:
    for name in names:
        if not re.fullmatch(LABEL, name):
            raise ValueError(f'expected names of namespaces (1-63 of a-z, 0-9, "-"), got "{name[:80]}"')


def _check_config_map(_: object, __: object, name: str) -> None:
    if not re.fullmatch(SUBDOMAIN, name):
        raise ValueError(f'expected the name of a ConfigMap (a-z, 0-9, "-", "."), got "{name[:80]}"')


def _check_lease(_: object, __: object, lease: str | None) -> None:
    if lease is not None and not _NAMESPACED.fullmatch(lease):
        raise ValueError(f'expected "NAMESPACE/NAME", such as {SERVICES_LEASE}, got "{lease[:80]}"')


def _check_interface(_: object, __: object, name: str) -> None:
    if not re.fullmatch(INTERFACE_NAME, name):
        raise ValueError(f'expected the name of a network device (1-15 of a-z, 0-9, ".", "_", "-"), got "{name[:40]}"')


@frozen(kw_only=True)
class PrefixLengths:
    """The prefix lengths of the addresses. A subnet gets a route if the interface has no address in it."""

    ipv4: int = field(default=32, validator=[validators.ge(1), validators.le(32)])
    """The length of the prefix of IPv4 addresses."""
    ipv6: int = field(default=128, validator=[validators.ge(1), validators.le(128)])
    """The length of the prefix of IPv6 addresses."""

    def length_for(self, address: IPAddress) -> int | None:
        """Return the prefix length for an address, or None for a host address (/32 or /128)."""
        length = self.ipv4 if address.version == 4 else self.ipv6
        return None if length == address.max_prefixlen else length


@frozen(kw_only=True)
class Share:
    """Addresses that something else holds, such as the control plane's. Services may use other ports on them."""

    addresses: tuple[IPAddress, ...] = ()
    """The addresses."""
    group: str | None = None
    """A group of this configuration, whose addresses apply too."""
    reserved_ports: tuple[Port, ...] = (Port(6443),)
    """The TCP ports that no Service may have there."""


@frozen(kw_only=True)
class K8sSourceConfig(ApiOptions):
    """The objects to read of a cluster, and how their addresses are held."""

    mode: Mode = Mode.SERVICES
    """services: Services of type LoadBalancer. configmap: the entries of a ConfigMap in one namespace, as kube-vip's
    first cloud provider wrote them."""
    namespaces: tuple[str, ...] = field(default=(), validator=_check_namespaces)
    """The namespaces to read. Default: all for services, that of the Pod for configmap, which takes one."""
    config_map: str = field(default=CONFIG_MAP, validator=_check_config_map)
    """Name of the ConfigMap whose key `plndr-services` is read."""
    balance: Balance | None = None
    """kube-proxy (default for services): the virtual IP alone, the cluster's own rules balance. kubevip (always for
    configmap): listeners on the virtual IP that lead to the ready endpoints."""
    proxy: str = ""
    """The proxy of kubevip's listeners; default: the one named like the protocol, tcp or udp."""
    load_balancer_class: str = KUBE_VIP_CLASS
    """The `loadBalancerClass` of Services that are meant for this source."""
    only_class: bool = False
    """Whether Services without a `loadBalancerClass` are ignored. By default they are served too."""
    addresses: tuple[IPv4Network | IPv6Network, ...] = ()
    """Networks whose addresses may be asked for; default: all. A user who may write Services can take any of them."""
    only_allocated: bool = False
    """Whether Services get only addresses from the agent `cloud-provider`, and none that users wrote into them."""
    pools: PoolPlaces | None = None
    """Where the pools are, as for the agent `cloud-provider`. Named pools then say which nodes announce, and how."""
    interface: str = field(default="auto", validator=_check_interface)
    """The interface for addresses whose Service names none. auto: the interface whose subnet contains the address."""
    prefix_lengths: PrefixLengths = PrefixLengths()
    """The subnets of the addresses, for a network in which the nodes have no address of their own."""
    share: Share | None = None
    """Addresses that something else holds, and that Services may ask for. The source only writes their status."""
    announce: tuple[str, ...] = ("address", "arp")
    """The announcers, as for `virtualIPs`."""
    bgp: Mapping[str, object] | None = field(default=None, repr=False)
    """The section of the announcer `bgp`, instead of `announcers.bgp`. The source adds the Node's labels to it."""
    peer_annotations: str | None = None
    """The prefix of the Node's annotations that name further peers, as kube-vip reads them."""
    group: str | None = None
    """The group of the configuration that holds the addresses. Default: one of the source's own, "services"."""
    election: str | None = None
    """The election for `group`, and for the groups of Services with externalTrafficPolicy Local. Default: the source's
    own Lease or, with `group`, the election of that group."""
    lease: str | None = field(default=None, converter=converters.optional(moved_with_pod), validator=_check_lease)
    """NAMESPACE/NAME of the source's own Lease. Default: kube-system/plndr-svcs-lock for services,
    NAMESPACE/plunder-lock for configmap."""
    lease_per_service: bool = False
    """Whether each Service has the Lease that kube-vip gives it; `election` then names one with `scope: named`."""
    follow_local_pods: bool = True
    """Whether the address of a Service with externalTrafficPolicy Local moves to a node with one of its Pods. Turn this
    off if `election` has one holder for all groups. That node then holds the address, and warns while it has none of
    the Pods."""
    spread: bool = False
    """Whether the addresses are spread over the nodes; else one node holds all. `election` has to name a raft."""
    former_lease: str | None = field(
        default=None, converter=converters.optional(moved_with_pod), validator=_check_lease
    )
    """NAMESPACE/NAME of the Lease that decided the holder before `election` or `group` did. This node holds nothing
    while an old Pod holds that Lease. Once it is free, the new nodes keep it for as long as one of them runs. With
    MetalLB's pools they only wait for Pods of kubevip, and leave the Lease to a kube-vip that runs beside them."""
    former_local_leases: bool = False
    """Whether Services with externalTrafficPolicy Local had their own Leases, named after `formerLease`. This needs
    permissions for all Leases of the namespace."""
    drain_when: tuple[NodeState, ...] = ()
    """In these states this node gives its addresses to other nodes. cordoned: by `kubectl cordon` or
    `drain`. excluded: by the label node.kubernetes.io/exclude-from-external-load-balancers."""
    last_resort: bool = True
    """Whether an excluded node holds the addresses that no other node can hold; a cordoned one always does."""
    endpoints: EndpointsFrom = EndpointsFrom.SLICES
    """slices: EndpointSlices, of every cluster from 1.21 on. endpoints: Endpoints objects. auto, with mode services:
    EndpointSlices, and Endpoints where the server refuses those."""
    write_status: bool = True
    """Whether the holder writes the addresses into the status of the Services."""
    write_holder: bool = False
    """Whether the holder also writes its name into the annotation kube-vip.io/vipHost, as kube-vip does."""
    may_patch: bool = True
    """Whether the credentials may patch the status of a Service; else it is read and updated."""
    egress: bool = False
    """Whether the Pods of a Service with the annotation kube-vip.io/egress leave the cluster from its address."""
    cluster_networks: tuple[IPv4Network | IPv6Network, ...] = ()
    """Networks that egress does not translate, in addition to the Pod networks of the Nodes."""
    only_service_ports: bool = False
    """Whether traffic to an address is dropped unless it is for a port of its Services."""
    reset_unknown: bool = False
    """Whether the clients of a previous holder get a reset, instead of reaching another Pod through kube-proxy."""
    events: bool = True
    """Whether an object's outcome is reported in Events."""
    own_namespace: str = field(factory=lambda: own_namespace() or "default", init=False)

    def __attrs_post_init__(self) -> None:
        if self.mode is Mode.CONFIG_MAP:
            if len(self.namespaces) > 1:
                raise ValueError("mode configmap looks in one namespace; configure a source for each")
            if self.balance is Balance.KUBE_PROXY:
                raise ValueError("mode configmap always balances itself: kube-proxy knows nothing of its addresses")
        if self.lease is not None and (self.group is not None or self.election is not None):
            raise ValueError(
                "lease belongs to the election that the source makes itself; set either lease, or group and election"
            )
        if self.former_lease is not None and self.group is None and self.election is None:
            raise ValueError("formerLease: also set election or group, which hold the addresses now; or set lease")
        if self.lease_per_service and (self.election is None or self.former_lease is not None):
            raise ValueError("leasePerService: also set election, to one with `scope: named`, and no formerLease")
        if self.mode is Mode.CONFIG_MAP and (self.lease_per_service or self.egress or self.only_service_ports):
            raise ValueError("leasePerService, egress and onlyServicePorts: use them with mode services")
        if self.spread and (self.election is None or self.group is not None or self.lease_per_service):
            raise ValueError("spread: also set election, to a raft, and neither group nor leasePerService")
        if self.former_local_leases and self.former_lease is None:
            raise ValueError("formerLocalLeases: also set formerLease")
        if self.drain_when and (self.group is not None or self.mode is Mode.CONFIG_MAP):
            raise ValueError("drainWhen: use it with mode services, and with election instead of group")
        if not self.last_resort and not self.drain_when:
            raise ValueError("lastResort: also set drainWhen, which names the nodes that are to hold nothing")
        if self.bgp is not None and (self.mode is Mode.CONFIG_MAP or "bgp" not in self.announce):
            raise ValueError("bgp: use it with mode services, and with announce: [address, bgp]")
        if self.peer_annotations is not None and (
            self.bgp is None or not re.fullmatch(SUBDOMAIN, self.peer_annotations)
        ):
            raise ValueError("peerAnnotations: expected a prefix such as bgp.example.com, and a section bgp beside it")
        if self.pools is not None and self.mode is Mode.CONFIG_MAP:
            raise ValueError("pools: use it with mode services")
        if self.reset_unknown and self.balances:
            raise ValueError("resetUnknown: use it with mode services, and with balance: kube-proxy")
        if self.share is not None and self.balances:
            raise ValueError("share: use it with mode services, and with balance: kube-proxy")
        if self.endpoints is EndpointsFrom.AUTO and self.mode is Mode.CONFIG_MAP:
            raise ValueError("endpoints: use auto with mode services; here name slices or endpoints")
        if not self.announce:
            raise ValueError("announce lists nothing: without an announcer no machine would answer for an address")

    @property
    def namespace(self) -> str:
        """The namespace of the ConfigMap."""
        return self.namespaces[0] if self.namespaces else self.own_namespace

    @property
    def balances(self) -> bool:
        """Whether kubevip's listeners balance."""
        return self.mode is Mode.CONFIG_MAP or self.balance is Balance.KUBEVIP

    @property
    def own_lease(self) -> str:
        """NAMESPACE/NAME of the source's own Lease."""
        if self.lease is not None:
            return self.lease
        return SERVICES_LEASE if self.mode is Mode.SERVICES else f"{self.namespace}/{NAMESPACE_LEASE}"


def own_namespace(path: Path = NAMESPACE_FILE) -> str | None:
    """Return the namespace of the Pod that this process runs in; None outside of one."""
    try:
        return path.read_text().strip() or None
    except (OSError, UnicodeDecodeError):
        return None
