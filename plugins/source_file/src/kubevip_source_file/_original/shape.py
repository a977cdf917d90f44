"""Defines the keys of kube-vip's own configuration file (v0.1.5 to v0.1.7), which kubevip also reads.

Each class describes one kind of YAML mapping, and `OriginalFile` is the top level. The docstrings appear in the
reference manual. Keys are case-insensitive in this format, so `spell_keys` normalizes them before validation.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, cast

from attrs import field, frozen
from attrs.validators import optional

from kubevip import IPAddress, Place, Places, Port
from kubevip_source_file._values.checks import host_address, interface_name, object_name, virtual_address

if TYPE_CHECKING:
    from kubevip import Problem
    from kubevip_source_file._text.yaml import Path


@frozen(kw_only=True)
class OriginalPeer:
    """A peer is one machine of the raft cluster that elects the holder of the virtual IP."""

    id: str = field(validator=object_name)
    """The name of the machine. The `id` of `localPeer` is this node's name, unless an option or a variable sets
    another.
    """
    address: IPAddress = field(validator=host_address)
    """The machine's own IP address, at which the other peers reach it."""
    port: Port = field(default=Port(10000))
    """The TCP port on which the machine listens for the other peers."""


@frozen(kw_only=True)
class OriginalBackend:
    """A backend is a server to which a load balancer sends clients.

    Give either `address` and `port`, or `url`.
    """

    address: str | None = None
    """The IP address of the backend. You can also write a URL here, as the documentation of kube-vip does, with the
    port either in the URL or in `port`.
    """
    port: Port | None = None
    """The port of the backend. This key is required unless the backend is given as a URL."""
    url: str | None = None
    """The backend as a URL, such as `http://192.168.0.81:8080`, instead of `address` and `port`."""
    raw_url: str | None = field(default=None, metadata={"key": "rawURL"})
    """Another name for `url`."""
    parsed_url: object = field(default=None, metadata={"key": "parsedURL"})
    """kubevip ignores this key. The key is accepted because it appears in the sample files that kube-vip printed."""


@frozen(kw_only=True)
class OriginalAddress:
    """The address of a backend that is no URL."""

    address: IPAddress = field(validator=host_address)
    """The IP address of the backend."""


@frozen(kw_only=True)
class OriginalLoadBalancer:
    """A load balancer listens on a port, and distributes its clients over backends."""

    name: str = ""
    """The name of the load balancer, as free text. The name must be unique. The default is `load balancer N`, where N
    is the position in the list, counted from 1.
    """
    type: str
    """The protocol to balance: `tcp`, `http` or `udp`."""
    port: Port
    """The port on which the load balancer listens."""
    bind_to_vip: bool = False
    """If true, the load balancer listens on the virtual IP, and only on the node that holds the virtual IP. If false,
    the load balancer always listens on every address of every node.
    """
    backend_port: int = 0
    """The port of the backends that `addPeersAsBackends` adds. 0 means that no port is given."""
    backends: tuple[Mapping[str, object], ...] = ()
    """The servers that get the clients. At least one is required, unless `addPeersAsBackends` adds the peers."""
    http: Mapping[str, object] | None = None
    """Options for a load balancer of `type: http`. These options are the same as the options of the proxy `http` in the
    native format. kube-vip does not know this key.
    """


@frozen(kw_only=True)
class OriginalFile:
    """The top level of a configuration file in the format of kube-vip 0.1.

    Keys may be written in upper or lower case. kubevip refuses a file that sets `enablePacket`, `packetAPIKey` or
    `packetProject`, because these keys are for the cloud provider Packet (Equinix Metal), which has ended its service.
    """

    vip: IPAddress | None = field(default=None, validator=optional(virtual_address))
    """The virtual IP, as an IPv4 or IPv6 address. The address may have a prefix length, as in `192.168.0.75/24`. In
    commands and in the status, both the virtual IP and its group are called `vip`. Without this key the file has no
    virtual IP.
    """
    interface: str = field(default="auto", validator=interface_name)
    """The network interface that gets the virtual IP. `auto` chooses the interface whose subnet contains the address,
    or else the interface of the default route.
    """
    gratuitous_arp: bool | None = field(default=None, metadata={"key": "gratuitousARP"})
    """If true, a new holder announces the virtual IP by gratuitous ARP, or by neighbour advertisements for IPv6. If
    false, the holder only assigns the address. Clients may then keep sending to the old machine for minutes after a
    failover. Without this key, the holder announces the address unless its interface has no ARP, like a tunnel.
    """
    local_peer: Mapping[str, object] | None = None
    """This machine as a member of the raft cluster, with the keys `id`, `address` and `port`."""
    remote_peers: tuple[Mapping[str, object], ...] = ()
    """The other members of the raft cluster, each with the keys `id`, `address` and `port`. kubevip skips an entry that
    has the address of `localPeer`.
    """
    single_node: bool = False
    """If true, there is no election, and this machine always holds the virtual IP. This key cannot be combined with
    `enableLeaderElection`.
    """
    start_as_leader: bool = False
    """If true, this machine runs for leader before the others when the raft cluster forms. This key does not make the
    machine the leader, and does not override the state of an existing cluster.
    """
    add_peers_as_backends: bool = False
    """If true, the machines in `localPeer` and `remotePeers` become backends of each load balancer that has a
    `backendPort`, at that port. You can leave `backendPort` out if the load balancer has `bindToVip: true` and lists no
    `backends`. The machines are then reached on the load balancer's own `port`. If false, a load balancer uses only the
    `backends` that it lists.
    """
    enable_leader_election: bool = False
    """If true, the Kubernetes Lease `kube-system/plndr-cp-lock` elects the holder, instead of raft. kubevip logs in as
    the service account of its Pod; for other settings, use `elections.k8s` of the native format. kube-vip 0.1.6 used
    the Lease `kube-system/plunder-lock` instead, so stop that version on all nodes before you start kubevip.
    """
    enable_load_balancer: bool = False
    """Whether the load balancers run. This key has an effect only with `enableLeaderElection: true`."""
    load_balancers: tuple[Mapping[str, object], ...] = ()
    """The load balancers. Each listens on a port, and distributes its clients over a list of backends."""
    pki: str | None = None
    """The directory with this machine's raft certificates. The default is `/etc/kubevip/pki`. kube-vip does not know
    this key.
    """
    timing: object = None
    """How quickly raft replaces a holder that stops responding. The values and the default are those of the key
    `timing` of the election `raft`, such as `steady` or `quick`. kube-vip does not know this key.
    """


#: The canonical spelling of the keys of each mapping, by the mapping's path. "*" means any list index.
KEYS: Mapping[Path, tuple[str, ...]] = {
    (): (
        "vip",
        "interface",
        "gratuitousARP",
        "localPeer",
        "remotePeers",
        "singleNode",
        "startAsLeader",
        "addPeersAsBackends",
        "enableLeaderElection",
        "enableLoadBalancer",
        "enablePacket",
        "packetAPIKey",
        "packetProject",
        "loadBalancers",
        "pki",
        "timing",
    ),
    ("timing",): ("heartbeat", "promise"),
    ("localPeer",): ("id", "address", "port"),
    ("remotePeers", "*"): ("id", "address", "port"),
    ("loadBalancers", "*"): ("name", "type", "port", "bindToVip", "backendPort", "backends", "http"),
    ("loadBalancers", "*", "backends", "*"): ("address", "port", "url", "rawURL", "parsedURL"),
}


def spell_keys(data: Mapping[str, object], places: Places) -> tuple[dict[str, object], Places, list[Problem]]:
    """Return `data` with its keys spelled as in `KEYS` and without null values, its places, and any duplicate keys.

    kube-vip's own samples spell keys in several ways, and print null for empty values. The returned `Places` (the line
    of each key, for error messages) still show the user's spelling.
    """
    speller = _Speller(places)
    normalized = cast("dict[str, object]", speller.spell(data, (), (), ()))
    return normalized, Places(root=places.root, inner=speller.inner), speller.problems


class _Speller:
    """Normalizes keys recursively, and records where in the file each normalized key came from."""

    def __init__(self, places: Places) -> None:
        self.places = places
        self.inner: dict[Path, Place] = {}
        self.problems: list[Problem] = []

    def spell(self, value: object, written: Path, normalized: Path, pattern: Path) -> object:
        """Return `value` with normalized keys.

        :param written: the path of `value` as the user spelled it.
        :param normalized: the same path in canonical spelling.
        :param pattern: `normalized` with "*" for each list index, to look up in `KEYS`.
        """
        if written:
            self.inner[normalized] = self.places.at(*written)
        if isinstance(value, list):
            return [
                self.spell(entry, (*written, index), (*normalized, index), (*pattern, "*"))
                for index, entry in enumerate(cast("list[object]", value))
            ]
        if not isinstance(value, Mapping):
            return value
        known = {key.lower(): key for key in KEYS.get(pattern, ())}
        result: dict[str, object] = {}
        for key, inner in cast("Mapping[str, object]", value).items():
            name = known.get(key.lower(), key)
            if name in result:
                self.problems.append(self.places.problem(f"duplicate key: {name} is given already", *written, key))
            elif inner is not None:
                result[name] = self.spell(inner, (*written, key), (*normalized, name), (*pattern, name))
        return result
