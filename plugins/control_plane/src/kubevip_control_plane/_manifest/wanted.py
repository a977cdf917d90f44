"""The validated options of `kubevip manifest`, the command that prints Kubernetes YAML for running kubevip.

A manifest provides virtual IPs for the API servers (`vips`), addresses for Services of type LoadBalancer
(`is_services`), or both. Creating a `ManifestOptions` checks that the options fit together, and its properties answer
the questions that the code which builds the manifest has.
"""

from __future__ import annotations

import re
from enum import Enum
from ipaddress import ip_address

from attrs import frozen

from kubevip import IMAGE_REGISTRY, IPAddress, __version__
from kubevip_control_plane._installers import INSTALLERS, TALOS, Installer
from kubevip_control_plane._manifest.cloud import Cloud
from kubevip_control_plane._manifest.parts import INSTANCES
from kubevip_control_plane._manifest.pools import Network, Pool
from kubevip_control_plane._manifest.routing import Routing

#: No registry can exist under .invalid (RFC 6761 6.4), so a node that lacks the image cannot pull somebody else's.
DEFAULT_IMAGE = f"{IMAGE_REGISTRY or 'kubevip.invalid'}/kubevip:{__version__}"

#: The load balancers for Services.
BALANCES = ("kube-proxy", "kubevip")

#: The profiles of raft's `timing`.
TIMINGS = ("fast", "quick", "relaxed", "steady")

#: The default metrics endpoints. They listen on all addresses, because Prometheus runs on another node. The ports
#: differ because a control-plane node runs both Pods, and 2113 belongs to the status page.
METRICS = "0.0.0.0:2112"
SERVICES_METRICS = "0.0.0.0:2114"

API_PORT = 6443

LABEL = re.compile(r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?")
_NODE = re.compile(r"(?=.{1,253}$)[a-z0-9]([-a-z0-9.]*[a-z0-9])?")
#: The same pattern as in the configuration formats. The kernel's limit is 15 bytes.
_INTERFACE = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,14}")


class ElectionKind(Enum):
    """How the nodes choose the holder of an address: by raft, by a Kubernetes Lease, or not at all (anycast)."""

    RAFT = "raft"
    K8S = "k8s"
    ANYCAST = "anycast"


@frozen(kw_only=True)
class ManifestOptions:
    """The options of one manifest."""

    election: ElectionKind = ElectionKind.RAFT
    namespace: str = "kube-system"
    image: str
    installer: str = "kubeadm"
    vips: tuple[IPAddress, ...] = ()
    """The addresses of the API servers. Without any, and without Services, each node reads /etc/kubevip/config.yaml."""
    prefixes: tuple[int | None, ...] = ()
    """For each of `vips` the length of its prefix, if the user gave one."""
    interface: str = "auto"
    members: tuple[tuple[str, IPAddress], ...] = ()
    """The names and addresses of the nodes."""
    timing: str | None = None
    api_port: int = API_PORT
    shared_key: str | None = None
    """The file from which static Pods derive their keys, if it is not the key of the cluster's CA."""
    config_map: str = "plndr"
    """The ConfigMap that the Pods of a Deployment follow."""
    replicas: int = 3
    is_static: bool = False
    """The manifest is a static Pod, which the kubelet starts without an API server."""
    is_first: bool = False
    """This static Pod bootstraps the raft cluster."""
    is_services: bool = False
    """The Pods serve the addresses of Services of type LoadBalancer."""
    addresses: tuple[Network, ...] = ()
    """Services may ask for addresses of these networks only; empty: of all."""
    shared: tuple[IPAddress, ...] = ()
    """The addresses of the control plane whose other ports Services may have."""
    pools: tuple[Pool, ...] = ()
    uses_existing_pools: bool = False
    """Give Services addresses of the pools that the cluster has already."""
    metallb: str | None = None
    """The namespace of the MetalLB objects that define the address pools."""
    uses_dhcp: bool = False
    """Services that ask for 0.0.0.0 get their addresses from a DHCP server."""
    has_namespace_lists: bool = False
    """The cloud provider also writes the ConfigMap of each namespace, which the Pods of a Deployment follow."""
    balance: str | None = None
    is_local_policy: bool = False
    """Each Service of externalTrafficPolicy Local has a Lease of its own, or had one before the change to raft."""
    is_last_resort: bool = False
    """Excluded nodes hold the addresses that no other node can hold."""
    spread: bool | None = None
    """Whether the addresses of Services are spread over the nodes; None: see `spreads`."""
    only_service_ports: bool | None = None
    """False lets the node's own servers answer at a Service's address; None means true."""
    load_balancer_class: str | None = None
    """The class of Services to serve beside those without a class; None: the usual one."""
    metrics: str | None = None
    """The address and port at which each Pod serves metrics."""
    routing: Routing | None = None
    """The addresses are announced by BGP, and not by ARP."""
    cloud: Cloud | None = None
    """A cloud moves the addresses, and not ARP."""

    def __attrs_post_init__(self) -> None:
        """Check that the options fit together.

        :raises ValueError: naming the option and the remedy.
        """
        for option, name in (("--namespace", self.namespace), ("--configmap", self.config_map)):
            if not LABEL.fullmatch(name):
                raise ValueError(f"{option}: expected up to 63 of a-z, 0-9 and dashes, got {name!r}")
        if self.namespace in INSTANCES:
            raise ValueError(f"--namespace: {self.namespace} is what an instance of kubevip is called; name another")
        if not re.fullmatch(r"[\w.:/@-]{1,255}", self.image, re.ASCII):
            raise ValueError(f"--image: expected a reference such as {DEFAULT_IMAGE}, got {self.image!r}")
        if not _INTERFACE.fullmatch(self.interface):
            raise ValueError(
                f'--interface: expected auto or the name of a network interface (1-15 of a-z, 0-9, ".", "_", "-"), got '
                f"{self.interface!r}"
            )

        self._check_routing()
        self._check_cloud()
        if self.is_first and not self.finds_members:
            raise ValueError("--first: use it together with --vip and --election raft")
        if self.is_static and not self.vips and self.interface != "auto":
            raise ValueError("--interface: use it together with --vip")
        if self.vips and self.election is ElectionKind.RAFT and not self.members and not self.is_static:
            raise ValueError("--vip: with raft also name the members: --members n1=192.168.0.70,n2=...")
        if self.members and (self.election is not ElectionKind.RAFT or not self.vips):
            raise ValueError("--members: belongs to --election raft together with --vip")
        self._check_members()

        self._check_address_sources()
        if self.timing is not None and not (self.has_configuration and self.election is ElectionKind.RAFT):
            raise ValueError("--timing: use it together with --vip or --services, and with --election raft")
        self._check_cluster()
        if self.is_last_resort and not self.finds_nodes:
            raise ValueError("--last-resort: use it together with --services and raft, and without --vip")
        if self.spread and not self.finds_nodes:
            raise ValueError("--spread: use it together with --services and raft, and without --vip")
        self._check_served()
        self._check_pools()
        self._check_metrics()
        if not 1 <= self.replicas <= 100:
            raise ValueError(f"--replicas: expected 1-100, got {self.replicas}")

    def _check_address_sources(self) -> None:
        """Check that the options for the addresses of Services come with `--services`.

        :raises ValueError: naming the option and the remedy.
        """
        if self.addresses and not self.is_services:
            raise ValueError("--addresses: use it together with --services")
        if self.pools and not self.is_services:
            raise ValueError("--pool: use it together with --services")
        if self.uses_existing_pools and not self.is_services:
            raise ValueError("--existing-pools: use it together with --services")

    def _check_served(self) -> None:
        """Check the options that say which Services and ports are served.

        :raises ValueError: naming the option and the remedy.
        """
        name = self.load_balancer_class
        if name is not None and not self.is_services:
            raise ValueError("--load-balancer-class: use it together with --services")
        if name is not None and not re.fullmatch(r"([a-z0-9.-]{1,253}/)?\w([\w.-]{0,61}\w)?", name, re.ASCII):
            raise ValueError(f"--load-balancer-class: expected a name such as example.com/lan, got {name!r}")

    def _check_routing(self) -> None:
        """Check the options of BGP against the others.

        :raises ValueError: naming the option and the remedy.
        """
        if self.election is ElectionKind.ANYCAST and self.routing is None:
            raise ValueError("--election anycast: use it together with --bgp-as and --bgp-peer")
        if self.election is ElectionKind.ANYCAST and self.is_local_policy:
            raise ValueError("--local-policy: leave it out; with anycast the nodes with an endpoint announce anyway")
        if self.routing is not None and not self.has_configuration:
            raise ValueError("--bgp-as: use it together with --vip or --services")
        if self.routing is not None and self.routing.reads_node and self.vips:
            raise ValueError(
                "--vip: its peers cannot depend on labels or annotations, which need the API; choose them by node=NAME"
            )

    def _check_cloud(self) -> None:
        """Check the option `--cloud` against the others.

        :raises ValueError: naming the option and the remedy.
        """
        if self.cloud is not None and not self.has_configuration:
            raise ValueError("--cloud: use it together with --vip or --services")
        if self.cloud is not None and (self.routing is not None or self.uses_dhcp):
            raise ValueError("--cloud: use it without --bgp-as and --dhcp")

    def _check_cluster(self) -> None:
        """Check the options that describe the control plane.

        :raises ValueError: naming the option and the remedy.
        """
        if not 1 <= self.api_port <= 65535:
            raise ValueError(f"--api-port: expected 1-65535, got {self.api_port}")
        if self.api_port != API_PORT and not self.vips and not self.shared:
            raise ValueError("--api-port: use it together with --vip or --share")
        if self.shared_key is not None and not self.finds_members:
            raise ValueError("--shared-key: use it together with --vip and --election raft")
        if self.shared_key is not None and not re.fullmatch(r"(/[\w@+-][\w.@+-]*)+", self.shared_key, re.ASCII):
            raise ValueError(
                f"--shared-key: expected an absolute path such as /etc/kubernetes/pki/sa.key, got {self.shared_key!r}"
            )
        needs_files = self.is_static or not self.has_configuration or bool(self.members)
        if self.installer == TALOS and needs_files:
            raise ValueError(
                "--installer talos: Pods cannot read keys or a configuration from its nodes; "
                "use `kubevip manifest daemonset --installer talos --election k8s --vip ADDRESS`"
            )

    def _check_pools(self) -> None:
        """Check that no Service can get an address that is already in use.

        :raises ValueError: naming the option and the remedy.
        """
        if self.has_namespace_lists and not self.gives_addresses:
            raise ValueError("--namespace-lists: use it together with --pool or --existing-pools")
        if self.shared and (not self.is_services or self.is_balanced_by_kubevip):
            raise ValueError("--share: use it together with --services, and without --balance kubevip")
        if self.uses_dhcp and (not self.is_services or self.routing is not None):
            raise ValueError("--dhcp: use it together with --services, and without --bgp-as")
        if self.metallb is not None and not LABEL.fullmatch(self.metallb):
            raise ValueError(f"--metallb: expected the name of a namespace, got {self.metallb!r}")
        if self.metallb is not None and (not self.is_services or self.routing is not None):
            raise ValueError(
                "--metallb: use it together with --services, and without --bgp-as: BGPPeers name the routers"
            )
        own = (*self.vips, *(address for _, address in self.members))
        for pool in self.pools:
            taken = [str(address) for address in own if address in pool]
            if taken:
                raise ValueError(f"--pool: {pool.namespace} contains {taken[0]}, which is in use; name other addresses")

    def _check_metrics(self) -> None:
        """Check that the manifest has a configuration for the metrics, and that their address is valid.

        :raises ValueError: naming the option and the remedy.
        """
        if self.metrics is None:
            return
        if not self.has_configuration:
            raise ValueError(
                "--metrics: use it together with --vip or --services; else write `observers: {metrics: {}}` into the "
                "file of each node"
            )
        host, _, port = self.metrics.rpartition(":")
        try:
            ip_address(host.strip("[]"))
        except ValueError:
            port = ""
        if not (port.isdigit() and 1 <= int(port) <= 65535):
            raise ValueError(f"--metrics: expected ADDRESS:PORT such as {METRICS}, got {self.metrics!r}")

    @property
    def annotations(self) -> dict[str, str]:
        """The annotations by which a Prometheus in the cluster finds the metrics of a Pod."""
        if self.metrics is None:
            return {}
        return {"prometheus.io/scrape": "true", "prometheus.io/port": self.metrics.rpartition(":")[2]}

    def _check_members(self) -> None:
        """Refuse members that raft would refuse, and options that would leave out an address or a member.

        :raises ValueError: naming the option and the remedy.
        """
        if len(self.members) == 2:
            raise ValueError(
                "--members: raft needs one member, or three and more: of two, neither knows whether the other is dead"
            )
        wrong = [name for name, _ in self.members if not _NODE.fullmatch(name)]
        if wrong:
            raise ValueError(f'--members: expected names of nodes (a-z, 0-9, "-", "."), got {wrong[0]!r}')
        names = [name for name, _ in self.members]
        addresses = [address for _, address in self.members]
        for option, values in (("--members", names), ("--members", addresses), ("--vip", self.vips)):
            twice = [str(it) for at, it in enumerate(values) if it in values[:at]]
            if twice:
                raise ValueError(f"{option}: {twice[0]} is given twice; leave one out")
        if len({address.version for address in addresses}) > 1:
            raise ValueError("--members: give all of them IPv4 addresses, or all IPv6 addresses")
        both = [str(vip) for vip in self.vips if vip in addresses]
        if both:
            raise ValueError(f"--vip: {both[0]} is the address of a member; a virtual IP is nobody's own")

    @property
    def finds_members(self) -> bool:
        """Whether static Pods elect by raft and discover each other without a member list."""
        return self.is_static and bool(self.vips) and self.election is ElectionKind.RAFT

    @property
    def finds_nodes(self) -> bool:
        """Whether the nodes that serve Services elect by raft and discover each other through the API."""
        return self.is_services and not self.vips and self.election is ElectionKind.RAFT

    @property
    def spreads(self) -> bool:
        """Whether the addresses of Services are spread over the nodes. MetalLB's users expect that."""
        return self.finds_nodes and (self.metallb is not None if self.spread is None else self.spread)

    @property
    def has_configuration(self) -> bool:
        """Whether the manifest contains the configuration."""
        return bool(self.vips) or self.is_services

    @property
    def needs_account(self) -> bool:
        """Whether a DaemonSet needs permissions in the API."""
        return self.election is ElectionKind.K8S or self.is_services

    @property
    def checks_with_token(self) -> bool:
        """Whether a DaemonSet's health check needs its token, because the API server refuses anonymous requests."""
        return self.installer == TALOS or self.installer_paths.client is not None

    @property
    def gives_addresses(self) -> bool:
        """Whether kubevip gives Services their addresses."""
        return bool(self.pools) or self.uses_existing_pools or self.metallb is not None

    @property
    def is_balanced_by_kubevip(self) -> bool:
        """Whether kubevip's listeners balance Services instead of kube-proxy."""
        return self.balance == "kubevip"

    @property
    def installer_paths(self) -> Installer:
        """The paths of the installer. Not available for Talos."""
        return INSTALLERS[self.installer]
