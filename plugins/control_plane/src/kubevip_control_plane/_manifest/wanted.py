"""The options of `kubevip manifest`, checked."""

from __future__ import annotations

import re
from enum import Enum
from ipaddress import ip_address

from attrs import field, frozen

from kubevip import IPAddress
from kubevip_control_plane._manifest.installers import INSTALLERS, Installer
from kubevip_control_plane._manifest.parts import INSTANCES
from kubevip_control_plane._manifest.pools import Network, Pool

#: The load balancers for Services.
BALANCES = ("kube-proxy", "kubevip")

#: Where metrics are, unless somebody says otherwise: Prometheus runs on another node.
METRICS = "0.0.0.0:2112"

_LABEL = re.compile(r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?")
_NODE = re.compile(r"(?=.{1,253}$)[a-z0-9]([-a-z0-9.]*[a-z0-9])?")
#: As the formats of the configuration have it; the kernel's limit is 15 bytes.
_INTERFACE = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,14}")


class Ways(Enum):
    """The election of the nodes."""

    RAFT = "raft"
    K8S = "k8s"


@frozen(kw_only=True)
class Wanted:
    """One order. Without `vips` the nodes read /etc/kubevip/config.yaml, each its own.

    `members` are names of nodes and their addresses. `config_map` is what the Pods of a Deployment follow. `is_static`:
    the Pod is a static one, which finds the other members itself; `is_first`: it founds the group. `is_services`: hold
    the addresses of the Services of the cluster, of `addresses` only where there are some. `pools`: give them addresses
    of these. `balance`: the balancer of Services, if the user chose one. `is_local_policy`: some Services are of
    externalTrafficPolicy Local, each of which has a Lease of its own, or had one before the nodes elected among
    themselves. `is_last_resort`: cordoned and excluded nodes hold the addresses that no other node can hold. `metrics`:
    where each Pod serves them, as "0.0.0.0:2112"; None: nowhere.
    """

    election: Ways = Ways.RAFT
    namespace: str = "kube-system"
    image: str
    installer: str = "kubeadm"
    vips: tuple[IPAddress, ...] = ()
    interface: str = "auto"
    members: tuple[tuple[str, IPAddress], ...] = ()
    config_map: str = "plndr"
    replicas: int = field(default=3)
    is_static: bool = False
    is_first: bool = False
    is_services: bool = False
    addresses: tuple[Network, ...] = ()
    pools: tuple[Pool, ...] = ()
    balance: str | None = None
    is_local_policy: bool = False
    is_last_resort: bool = False
    metrics: str | None = None

    def __attrs_post_init__(self) -> None:
        """Check what the parts have to do with each other.

        :raises ValueError: naming the option and the remedy.
        """
        for option, name in (("--namespace", self.namespace), ("--configmap", self.config_map)):
            if not _LABEL.fullmatch(name):
                raise ValueError(f"{option}: expected up to 63 of a-z, 0-9 and dashes, got {name!r}")
        if self.namespace in INSTANCES:
            raise ValueError(f"--namespace: {self.namespace} is what an instance of kubevip is called; name another")
        if not re.fullmatch(r"[\w.:/@-]{1,255}", self.image, re.ASCII):
            raise ValueError(f"--image: expected a reference such as kubevip:0.1.0, got {self.image!r}")
        if not _INTERFACE.fullmatch(self.interface):
            raise ValueError(
                f'--interface: expected auto or the name of a network device (1-15 of a-z, 0-9, ".", "_", "-"), got '
                f"{self.interface!r}"
            )
        if self.is_first and not self.finds_members:
            raise ValueError("--first: use it together with --vip and --election raft")
        if self.is_static and not self.vips and self.interface != "auto":
            raise ValueError("--interface: use it together with --vip")
        if self.vips and self.election is Ways.RAFT and not self.members and not self.is_static:
            raise ValueError("--vip: with raft also name the members: --members n1=192.168.0.70,n2=...")
        if self.members and (self.election is Ways.K8S or not self.vips):
            raise ValueError("--members: belongs to --election raft together with --vip")
        self._check_members()
        if self.addresses and not self.is_services:
            raise ValueError("--addresses: use it together with --services")
        if self.pools and not self.is_services:
            raise ValueError("--pool: use it together with --services")
        if self.is_last_resort and not self.finds_nodes:
            raise ValueError("--last-resort: use it together with --services and raft, and without --vip")
        self._check_pools()
        self._check_metrics()
        if not 1 <= self.replicas <= 100:
            raise ValueError(f"--replicas: expected 1-100, got {self.replicas}")

    def _check_pools(self) -> None:
        """Check that no Service can get an address that is somebody else's.

        :raises ValueError: naming the option and the remedy.
        """
        own = (*self.vips, *(address for _, address in self.members))
        for pool in self.pools:
            if taken := [str(address) for address in own if address in pool]:
                raise ValueError(f"--pool: {pool.namespace} contains {taken[0]}, which is in use; name other addresses")

    def _check_metrics(self) -> None:
        """Check that there is a configuration to name them in, and that they have a place.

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
        """The annotations that tell a Prometheus in the cluster where the metrics of a Pod are."""
        if self.metrics is None:
            return {}
        return {"prometheus.io/scrape": "true", "prometheus.io/port": self.metrics.rpartition(":")[2]}

    def _check_members(self) -> None:
        """Check what raft would refuse, and what would leave out an address or a member.

        :raises ValueError: naming the option and the remedy.
        """
        if len(self.members) == 2:
            raise ValueError(
                "--members: raft needs one member, or three and more: of two, neither knows whether the other is dead"
            )
        if wrong := [name for name, _ in self.members if not _NODE.fullmatch(name)]:
            raise ValueError(f'--members: expected names of nodes (a-z, 0-9, "-", "."), got {wrong[0]!r}')
        names, addresses = [name for name, _ in self.members], [address for _, address in self.members]
        for option, values in (("--members", names), ("--members", addresses), ("--vip", self.vips)):
            if twice := [str(it) for at, it in enumerate(values) if it in values[:at]]:
                raise ValueError(f"{option}: {twice[0]} is given twice; leave one out")
        if len({address.version for address in addresses}) > 1:
            raise ValueError("--members: give all of them IPv4 addresses, or all IPv6 addresses")
        if both := [str(vip) for vip in self.vips if vip in addresses]:
            raise ValueError(f"--vip: {both[0]} is the address of a member; a virtual IP is nobody's own")

    @property
    def finds_members(self) -> bool:
        """Whether the nodes of the control plane elect among themselves, and nobody lists them."""
        return self.is_static and bool(self.vips) and self.election is Ways.RAFT

    @property
    def finds_nodes(self) -> bool:
        """Whether the nodes that serve Services elect among themselves, and find one another by the API."""
        return self.is_services and not self.vips and self.election is Ways.RAFT

    @property
    def has_configuration(self) -> bool:
        """Whether the manifest brings the configuration along."""
        return bool(self.vips) or self.is_services

    @property
    def needs_account(self) -> bool:
        """Whether a DaemonSet asks anything of the API."""
        return self.election is Ways.K8S or self.is_services

    @property
    def is_balanced_by_kubevip(self) -> bool:
        """Whether kubevip's listeners balance Services: where it also gives the addresses, unless somebody said no."""
        return self.balance == "kubevip" or (self.balance is None and bool(self.pools))

    @property
    def way(self) -> Installer:
        """The folders and files of the installer."""
        return INSTALLERS[self.installer]
