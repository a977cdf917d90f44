"""The configuration of the source `k8s` and of the agent `k8s-group`.

The source turns Kubernetes Services into virtual IPs. The agent tells the raft election which nodes the cluster has.
The docstrings of the configuration classes and their fields appear in the reference manual.
"""

from __future__ import annotations

import enum
import os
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
    """The agent `k8s-group` tells the election `raft` which nodes the Kubernetes cluster has.

    With this agent you do not have to list the members of the election `raft`. The agent runs on every node, and writes
    the list of Kubernetes nodes into the file that its key `file` names. Set the election's key `groupFile` to the same
    path.
    """

    secret: str = field(default="kube-system/kubevip-services", converter=moved_with_pod, validator=_check_secret)
    """The Secret, as `NAMESPACE/NAME`, that stores the list of voting raft members, and the private key with which the
    nodes authenticate each other. The first node to start fills the Secret. If the Secret does not exist, that node
    creates the Secret, provided that the node has permission.
    """
    file: OutputFile = field(default=Path("/var/lib/kubevip/group.json"), validator=_check_path)
    """The absolute path of the file that the agent writes. Give the election `raft` the same path as `groupFile`. The
    agent also copies the nodes' private key from `secret` into the same directory.
    """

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
        raise ValueError(
            f'expected the name of a network interface (1-15 of a-z, 0-9, ".", "_", "-"), got "{name[:40]}"'
        )


@frozen(kw_only=True)
class PrefixLengths:
    """The prefix lengths say which subnet the addresses of Services belong to.

    The holder adds a route to that subnet if its interface has no other address in the subnet.
    """

    ipv4: int = field(default=32, validator=[validators.ge(1), validators.le(32)])
    """The prefix length of IPv4 addresses, from 1 to 32. With 32, no route is added."""
    ipv6: int = field(default=128, validator=[validators.ge(1), validators.le(128)])
    """The prefix length of IPv6 addresses, from 1 to 128. With 128, no route is added."""

    def length_for(self, address: IPAddress) -> int | None:
        """Return the prefix length for an address, or None for a host address (/32 or /128)."""
        length = self.ipv4 if address.version == 4 else self.ipv6
        return None if length == address.max_prefixlen else length


@frozen(kw_only=True)
class Share:
    """These keys let Services use the free ports of an address that something else holds.

    A typical example is the virtual IP of the control plane. The source writes such an address into the status of a
    Service that asks for it, but does not hold the address itself.
    """

    addresses: tuple[IPAddress, ...] = ()
    """The addresses that Services may share. These addresses need not be in a pool, or in the source's own `addresses`.
    """
    group: str | None = None
    """The name of a group in this configuration. Services may also share all virtual IPs of that group."""
    reserved_ports: tuple[Port, ...] = (Port(6443),)
    """The TCP ports that no Service may use on a shared address. A Service that has one of these ports does not get the
    address.
    """


@frozen(kw_only=True)
class K8sSourceConfig(ApiOptions):
    """The source `k8s` turns the Services of type LoadBalancer in a Kubernetes cluster into virtual IPs.

    By default the source uses a Kubernetes Lease to elect the node that holds these addresses. To use another election,
    set `election` or `group`.
    """

    mode: Mode = field(default=Mode.SERVICES, metadata={"is_compared": True})
    """Which objects the source reads. With `services`, the source reads the Services of type LoadBalancer. With
    `configmap`, the source reads the entries of a ConfigMap in one namespace, in the format of kube-vip's first cloud
    provider.
    """
    namespaces: tuple[str, ...] = field(default=(), validator=_check_namespaces, metadata={"is_compared": True})
    """The namespaces that the source reads. The source needs permissions only in these namespaces. With
    `mode: services`, the default is all namespaces. With `mode: configmap`, you can name only one namespace, and the
    default is the namespace of kubevip's Pod.
    """
    config_map: str = field(default=CONFIG_MAP, validator=_check_config_map, metadata={"is_compared": True})
    """The name of the ConfigMap to read. The source finds the entries under `plndr-services` in that ConfigMap. This
    key applies only with `mode: configmap`.
    """
    balance: Balance | None = None
    """Who distributes the traffic of a Service over its endpoints. With `kube-proxy`, kubevip only holds the address,
    and the cluster's own rules balance. With `kubevip`, the holder runs a load balancer in front of the ready
    endpoints. The default is `kube-proxy`, but `mode: configmap` always uses `kubevip`.
    """
    proxy: str = ""
    """The proxy that carries the traffic of the Services. `nft` balances in the kernel, and `tcp` relays through
    sockets. By default TCP ports use `tcp`, and UDP ports use `nft`. This key applies only with `balance: kubevip`,
    which `mode: configmap` always uses.
    """
    load_balancer_class: str = field(default=KUBE_VIP_CLASS, metadata={"is_compared": True})
    """The source serves Services that have this `spec.loadBalancerClass`, and ignores Services of any other class."""
    only_class: bool = field(default=False, metadata={"is_compared": True})
    """If true, the source ignores Services that have no `spec.loadBalancerClass`. If false, the source serves these
    Services too.
    """
    addresses: tuple[IPv4Network | IPv6Network, ...] = field(default=(), metadata={"is_compared": True})
    """The networks in which the addresses of Services must lie. The limit applies to an address that a Service asks
    for, and to an address that another load balancer has written into the Service's status. Anybody who can write a
    Service can take any allowed address, so leave out the addresses of nodes, gateways and other kubevip instances. By
    default every address is allowed.
    """
    only_allocated: bool = field(default=False, metadata={"is_compared": True})
    """If true, the source serves only addresses that the agent `cloud-provider` has allocated. A user who can write
    Services then cannot take any other address.
    """
    pools: PoolPlaces | None = None
    """Makes the source read the ConfigMaps that define address pools. A named pool can then restrict the nodes,
    interfaces and routes that its addresses use. Write `pools: {}` to use the default ConfigMaps in `kube-system`. The
    source needs permission to read these ConfigMaps and the Nodes. This key needs `mode: services`. By default the
    source reads no pools.
    """
    interface: str = field(default="auto", validator=_check_interface)
    """The network interface for the addresses of Services that name no interface themselves. `auto` chooses the
    interface whose subnet contains the address.
    """
    prefix_lengths: PrefixLengths = PrefixLengths()
    """The prefix lengths of the addresses, as in `{ipv4: 24, ipv6: 64}`. Set them if the nodes have no address of their
    own in the subnet of the Services' addresses, so that the holder gets a route to that subnet. The default is
    `{ipv4: 32, ipv6: 128}`, which adds no route.
    """
    share: Share | None = field(default=None, metadata={"is_compared": True})
    """Lets Services use the free ports of an address that this source does not manage, such as the virtual IP of the
    control plane. This key needs `mode: services` and `balance: kube-proxy`. By default no such address is shared.
    """
    announce: tuple[str, ...] = field(default=("address", "arp"), metadata={"is_compared": True})
    """The names of the announcers that make each address reachable on its holder, in the order in which they run. For
    BGP, use `[address, bgp]`.
    """
    bgp: Mapping[str, object] | None = field(default=None, repr=False)
    """The settings of the announcer `bgp`, with the same keys as `announcers.bgp`. If you write the settings here
    instead of in `announcers.bgp`, the source adds two things to the settings: the labels of its Kubernetes Node, and
    the peers that `peerAnnotations` finds. This key needs `mode: services`, and `bgp` in `announce`.
    """
    peer_annotations: str | None = None
    """The prefix of the Node annotations that name further BGP peers in kube-vip's format, such as `bgp.example.com`.
    This key needs the source's key `bgp`. By default the source reads no peers from annotations.
    """
    group: str | None = None
    """The name of a group in this configuration to which the source adds its addresses. By default the source makes a
    group of its own, called `services`.
    """
    election: str | None = None
    """The name of the entry in `elections` that chooses which nodes hold the addresses of the Services. The same
    election also chooses a holder for each Service with `externalTrafficPolicy: Local`, which has a group of its own.
    If you leave this key out and set `group`, the source uses the election of that group. If you set neither key, the
    source elects the holder with the Kubernetes Lease in `lease`.
    """
    lease: str | None = field(default=None, converter=converters.optional(moved_with_pod), validator=_check_lease)
    """The Lease, as `NAMESPACE/NAME`, with which the source elects the holder if you set neither `election` nor
    `group`. The default is `kube-system/plndr-svcs-lock`. With `mode: configmap`, the default is `plunder-lock` in the
    namespace of the ConfigMap.
    """
    lease_per_service: bool = False
    """If true, each Service has the Lease that kube-vip would give it: `kubevip-NAME` in the Service's namespace, or
    the Lease that its annotation `kube-vip.io/leaseName` names. If Services share an address, the holder of that
    address takes the Leases of all these Services. To use this key, set `election` to an election of type `k8s` that
    has `scope: named`. This key cannot be combined with `formerLease` or `mode: configmap`.
    """
    follow_local_pods: bool = True
    """If true, the address of a Service with `externalTrafficPolicy: Local` moves to a node that runs one of the
    Service's Pods. Set this key to false if the source's `election` always gives all groups to one node, as an election
    `k8s` with `scope: lease` does. That node then holds the addresses of these Services too, and warns about each such
    Service that has no Pod on the node.
    """
    spread: bool = False
    """If true, the addresses are spread over the nodes, so that each node carries a share of the traffic. To use this
    key, set `election` to an election of type `raft`. This key cannot be combined with `group` or `leasePerService`.
    """
    former_lease: str | None = field(
        default=None, converter=converters.optional(moved_with_pod), validator=_check_lease
    )
    """Set this key when you migrate from Pods that elect their holder with a Lease to kubevip Pods that use `election`
    or `group`. This key names the Lease of the old Pods, as `NAMESPACE/NAME`. To prevent a split brain, a new Pod holds
    no address while an old Pod holds that Lease. Once the Lease is free, the new Pods take it and keep it for as long
    as one of them runs, so that no old Pod can become the holder again. If you set `pools.metallb`, the new Pods wait
    only for old Pods of kubevip. If kube-vip holds the Lease, the new Pods leave the Lease alone and run beside
    kube-vip.
    """
    former_local_leases: bool = False
    """This key applies to a migration with `formerLease`. Set this key to true if the old Pods used a separate Lease
    for each Service with `externalTrafficPolicy: Local`. The names of those Leases are derived from `formerLease`. The
    source then needs permissions for all Leases in the namespace of `formerLease`.
    """
    drain_when: tuple[NodeState, ...] = ()
    """Makes a node give its addresses to other nodes while its Kubernetes Node is in one of the listed states. A Node
    is `cordoned` after `kubectl cordon` or `kubectl drain`, and when it is marked for deletion. A Node is `excluded`
    while it has the label `node.kubernetes.io/exclude-from-external-load-balancers`. With this key, and with `bgp` or
    `pools`, a node also gives its addresses away while its Node has no network, or has not been ready since kubevip's
    start or for 30 s. This key cannot be combined with `group` or `mode: configmap`.
    """
    last_resort: bool = True
    """Whether a node that `drainWhen` has drained in the state `excluded` still holds an address when no other node can
    hold it. If true, the node holds the address. If false, the address is unreachable. A node that is only `cordoned`
    always holds such an address, whatever this key says.
    """
    endpoints: EndpointsFrom = EndpointsFrom.SLICES
    """Where the source finds the endpoints of a Service. `slices` reads EndpointSlices, which need Kubernetes 1.21 or
    later. `endpoints` reads the older Endpoints objects. `auto` reads EndpointSlices, and falls back to Endpoints if
    the API server refuses to serve EndpointSlices. `auto` needs `mode: services`.
    """
    write_status: bool = True
    """If true, the holder writes the addresses into the status of each Service. kube-proxy serves only the addresses
    that are in that status.
    """
    write_holder: bool = False
    """If true, the holder writes its node name into each Service's annotation `kube-vip.io/vipHost`, as kube-vip does.
    This key applies only with `mode: services`.
    """
    may_patch: bool = True
    """Set this key to false if kubevip's role allows the RBAC verb `update` on the status of Services, but not the verb
    `patch`. kube-vip's role is an example. With `false`, kubevip reads each Service before updating the Service's
    status.
    """
    egress: bool = False
    """If true, a Service can use the annotation `kube-vip.io/egress: "true"` to make its address the source address of
    its Pods' outgoing connections. This works only for Pods on the node that holds the Service's address. This key
    needs `mode: services`.
    """
    cluster_networks: tuple[IPv4Network | IPv6Network, ...] = ()
    """The networks inside the cluster, in addition to the `podCIDRs` of the Nodes. Connections to these networks keep
    their usual source address. If this list is empty and the Nodes have no `podCIDRs`, kubevip assumes 10.0.0.0/16.
    This key applies only with `egress: true`.
    """
    only_service_ports: bool = field(default=True, metadata={"is_compared": True})
    """If true, a Service's address leads only to the ports of that Service, and not to the node's own servers, such as
    sshd. Pings, the port of the announcer `probe`, and UDP port 68, where a DHCP server answers a renewal, stay open.
    If several Services share the address, the ports of all these Services stay open. A Service can opt out with the
    annotation `kube-vip.io/ignore-service-security: "true"`, which turns the filter off for the whole address. The
    source uses the agent `port-filter` for this. A node that cannot run it keeps serving, and reports a problem.
    """
    reset_unknown: bool | None = None
    """If true, a new holder resets the TCP connections that clients had open through the previous holder, so that the
    clients reconnect at once. Otherwise kube-proxy may send their packets to a Pod that never answers. The source uses
    the agent `port-filter` for this. This key needs `balance: kube-proxy`. By default it is true in the Pods of
    kubevip's DaemonSet or Deployment, and false elsewhere.
    """
    events: bool = True
    """If true, the source reports what happens to a Service or a ConfigMap as Kubernetes Events."""
    own_namespace: str = field(factory=lambda: own_namespace() or "default", init=False)
    balances: bool = field(default=False, init=False, metadata={"is_compared": True})
    """Whether kubevip runs the load balancers, instead of kube-proxy. The members compare this, because `balance` can
    say the same in two ways.
    """

    def __attrs_post_init__(self) -> None:
        object.__setattr__(self, "balances", self.mode is Mode.CONFIG_MAP or self.balance is Balance.KUBEVIP)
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
        if self.mode is Mode.CONFIG_MAP and (self.lease_per_service or self.egress):
            raise ValueError("leasePerService and egress: use them with mode services")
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
            raise ValueError("announce is empty: without an announcer no machine would answer for an address")

    @property
    def namespace(self) -> str:
        """The namespace of the ConfigMap."""
        return self.namespaces[0] if self.namespaces else self.own_namespace

    @property
    def knows_clients(self) -> bool:
        """Whether kubevip balances with a proxy that supports source ranges and sticky sessions."""
        return self.balances and self.proxy in ("", "tcp", "nft")

    @property
    def resets_unknown(self) -> bool:
        """Whether the holder resets unknown TCP connections.

        A DaemonSet's ConfigMap does not set the key, because `kubectl rollout undo` starts the previous release with
        that ConfigMap, and a release refuses keys that it does not know.
        """
        if self.reset_unknown is not None:
            return self.reset_unknown
        return is_in_daemon_set() and not self.balances

    @property
    def own_lease(self) -> str:
        """NAMESPACE/NAME of the source's own Lease."""
        if self.lease is not None:
            return self.lease
        return SERVICES_LEASE if self.mode is Mode.SERVICES else f"{self.namespace}/{NAMESPACE_LEASE}"


def is_in_daemon_set() -> bool:
    """Return whether this process runs in a Pod of the manifest. A kubelet needs the API server to start such a Pod."""
    return "KUBEVIP_MANIFEST_NAMESPACE" in os.environ


def own_namespace(path: Path = NAMESPACE_FILE) -> str | None:
    """Return the namespace of the Pod that this process runs in; None outside of one."""
    try:
        return path.read_text().strip() or None
    except OSError, UnicodeDecodeError:
        return None
