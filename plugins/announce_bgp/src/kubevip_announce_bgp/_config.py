"""The settings of the announcers "bgp" and "route", and of the election "anycast".

An announcer makes the network send a virtual IP's traffic to this node. An election decides which nodes hold the
virtual IPs. A node is unfit if it cannot serve clients, for example because a health check fails.
"""

from __future__ import annotations

import enum
import re
from collections import Counter
from collections.abc import Mapping
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any, Literal

from attrs import field, frozen

from kubevip import Duration, IPAddress, NodeName, Port, Secret
from kubevip_netfilter import bgp_options
from kubevip_netfilter.bgp_options import MAX_UINT32

_MAX_PEERS = 64
_BFD_INTERVAL_SECONDS = tuple(it / 1000 for it in bgp_options.BFD_INTERVAL_MS)


class Family(enum.Enum):
    """An address family of routes."""

    IPV4 = "ipv4"
    IPV6 = "ipv6"


class WhenUnfit(enum.Enum):
    """What happens to the routes of an unfit node."""

    DEMOTE = "demote"
    WITHDRAW = "withdraw"


class RouteType(enum.Enum):
    """The type of a route in the kernel (ip-route(8))."""

    UNICAST = "unicast"
    LOCAL = "local"
    BLACKHOLE = "blackhole"


def _check_communities(_: object, __: object, communities: tuple[str, ...]) -> None:
    bgp_options.read_communities(communities)


def _check_asn(_: object, __: object, asn: Any) -> None:  # Any: the fields take other types, too
    if isinstance(asn, int):
        bgp_options.read_asn(asn)


def _check_router_id(_: object, __: object, address: IPv4Address | None) -> None:
    if address is not None:
        bgp_options.read_router_id(address)


def _check_password(_: object, __: object, password: str) -> None:
    bgp_options.check_password(password)


def _check_range(key: str, value: float | None, limits: tuple[float, ...], unit: str = "") -> None:
    low, high = limits
    if value is not None and not low <= value <= high:
        raise ValueError(f"{key}: {value:.10g}{unit} is not between {low:.10g}{unit} and {high:.10g}{unit}")


@frozen(kw_only=True)
class BfdConfig:
    """BFD (Bidirectional Forwarding Detection) notices a broken path to a router much sooner than BGP does.

    The node and the router exchange packets at a short interval. Each side considers the path broken when `multiplier`
    packets in a row are missing.
    """

    interval: Duration = field(default=Duration(0.1))
    """How often this node sends a BFD packet, from `10ms` to `60s`. `kubevip check` warns about less than `50ms`,
    because a busy machine then causes false alarms.
    """
    receive_interval: Duration | None = None
    """The shortest interval at which the router may send BFD packets, from `10ms` to `60s`. The default is `interval`.
    """
    multiplier: int = 3
    """How many BFD packets in a row may be missing before the path counts as broken, from 2 to 255."""
    passive: bool = False
    """If true, this node sends no BFD packets until it has received one from the router. This key applies only to a
    peer with `multihop`, because the BFD standard requires both sides of a single-hop session to send from the start.
    """
    minimum_ttl: int = 1
    """The lowest TTL that a BFD packet may have when it arrives, from 1 to 255. The node drops packets with a lower
    TTL. This key applies only to a peer with `multihop`. Over a single hop the TTL must always be 255.
    """

    def __attrs_post_init__(self) -> None:
        _check_range("interval", self.interval, _BFD_INTERVAL_SECONDS, " s")
        _check_range("receiveInterval", self.receive_interval, _BFD_INTERVAL_SECONDS, " s")
        _check_range("multiplier", self.multiplier, bgp_options.BFD_MULTIPLIER)
        _check_range("minimumTtl", self.minimum_ttl, bgp_options.BFD_MINIMUM_TTL)


@frozen(kw_only=True)
class PeerConfig:
    """A peer is a router with which the node has a BGP session.

    Each peer needs `asn`, and either `address` or `interface`.
    """

    name: str = ""
    """The name of the peer in the status, and in the option `peers` of a virtual IP. The default is the peer's
    `address`, or its `interface` if it has no address.
    """
    address: IPAddress | None = None
    """The IP address of the router. A link-local address also needs `interface`. Without an address the BGP session is
    unnumbered, and the router is the neighbour on `interface`.
    """
    interface: str = ""
    """The network interface or the VRF through which the node reaches the router. By default the node's routing table
    decides.
    """
    asn: int | Literal["internal", "external"] = field(validator=_check_asn)
    """The router's AS number. `internal` means the same AS as the node. `external` accepts whichever AS the router
    names.
    """
    port: Port = field(default=Port(179))
    """The TCP port of the router. With `passive: true`, this key is the port on which the node listens."""
    nodes: tuple[NodeName, ...] = ()
    """The names of the nodes that have a session with this router. The default is all nodes."""
    node_selector: Mapping[str, str] = field(factory=dict[str, str])
    """Labels that a node must have to get a session with this router, such as `{rack: r1}`. All these labels must be
    among the announcer's `labels`. By default labels do not matter.
    """
    local_asn: int | None = field(default=None, validator=_check_asn)
    """The node's AS number in the session with this router. The default is the announcer's `asn`."""
    router_id: IPv4Address | None = field(default=None, validator=_check_router_id)
    """The node's router ID in the session with this router. The default is the announcer's `routerId`."""
    source: IPAddress | None = None
    """The node's own IP address in the session with this router. By default the kernel chooses the address."""
    families: tuple[Family, ...] = ()
    """The address families whose routes the router gets. The default is the family of the peer's `address`, or both
    families for an unnumbered session.
    """
    next_hops: tuple[IPAddress, ...] = ()
    """The next hop to put into the routes, with at most one address for each family. By default the next hop is the
    node's own address in the BGP session. If that address is of the wrong family, as for an IPv4 route in an IPv6
    session, kubevip uses another address of the same interface. If the interface has no IPv4 address, IPv4 routes get
    the IPv6 next hop (RFC 8950).
    """
    password: Secret = field(default="", repr=False, validator=_check_password)
    """The password that protects the session with TCP MD5 (RFC 2385), at most 80 bytes. By default the session has no
    password.
    """
    password_file: Path | None = None
    """A file that contains the TCP MD5 password. Use this key instead of `password`. A change to the file takes effect
    within seconds. kubevip refuses the configuration if the file is missing.
    """
    multihop: int | None = None
    """How many hops away the router may be, from 1 to 255. By default a router in another AS must be directly
    connected, and a router in the node's own AS may be any number of hops away. An unnumbered or link-local peer cannot
    have this key.
    """
    ttl_security: bool = False
    """If true, the node sends its packets with a TTL of 255, and accepts only packets from at most `multihop` hops away
    (RFC 5082). Without `multihop`, the limit is one hop. Turn TTL security on at the router as well.
    """
    hold_time: Duration = field(default=Duration(30.0))
    """How long the node and the router wait for a message from each other before they end the session, in whole seconds
    from `3s` to `65535s`. Keepalives are sent at a third of this time.
    """
    passive: bool = False
    """If true, the node listens on `port` and waits for the router to connect. An unnumbered or link-local peer cannot
    be passive.
    """
    graceful_restart: Duration | None = None
    """Turns on graceful restart (RFC 4724), and sets how long the router keeps the node's routes after kubevip has
    crashed, from `1s` to `4095s`. With the election `anycast`, the router also keeps the routes after kubevip has been
    stopped. By default graceful restart is off.
    """
    bfd: BfdConfig | None = None
    """Turns on BFD for this peer, so that a broken path is noticed quickly. `bfd: {}` uses the defaults. Without this
    key BFD is off.
    """

    def __attrs_post_init__(self) -> None:
        if self.address is None and not self.interface:
            raise ValueError("a peer needs an address, or an interface if it is unnumbered")
        if not re.fullmatch(r"[A-Za-z0-9_.@-]{0,15}", self.interface):
            raise ValueError(f'interface: expected the name of a network interface, got "{self.interface[:40]}"')
        for address in (self.address, self.source, *self.next_hops):
            if address is not None:
                bgp_options.check_address(address)
        if self.is_link_local and not self.interface:
            raise ValueError(f"address: {self.address} is link-local, so also set interface")
        if self.is_link_local and (self.passive or self.multihop):
            raise ValueError("an unnumbered or link-local peer can be neither passive nor multihop")
        if self.source is not None and self.source.version != self.version:
            raise ValueError(f"source: {self.source} is not IPv{self.version}, as the session is")
        if len({it.version for it in self.next_hops}) < len(self.next_hops):
            raise ValueError("nextHops: list one address for each family at most")
        if self.password and self.password_file is not None:
            raise ValueError("set password or passwordFile, not both")
        _check_range("multihop", self.multihop, bgp_options.MULTIHOP)
        _check_range("holdTime", self.hold_time, bgp_options.HOLD_SECONDS, " s")
        _check_range("gracefulRestart", self.graceful_restart, (1, 4095), " s")

    @property
    def title(self) -> str:
        """The peer's name, else its address or its interface."""
        return self.name or str(self.address or self.interface)

    @property
    def ends(self) -> tuple[object, ...]:
        """The two ends of the connection, by which a renamed peer is recognised."""
        return self.address, self.interface, self.source

    @property
    def minimum_ttl(self) -> int:
        """The lowest TTL with which the router's packets may arrive; 0: any."""
        return 256 - (self.multihop or 1) if self.ttl_security else 0

    @property
    def version(self) -> int:
        """The IP version of the connection."""
        return 6 if self.address is None else self.address.version

    @property
    def is_link_local(self) -> bool:
        """Whether the connection runs between link-local IPv6 addresses."""
        return self.address is None or (self.version == 6 and self.address.is_link_local)

    @property
    def carried(self) -> tuple[str, ...]:
        """The families of the peer's routes, as "ipv4" and "ipv6"."""
        default = ("ipv4", "ipv6") if self.address is None else (f"ipv{self.version}",)
        return tuple(sorted({it.value for it in self.families})) or default


@frozen(kw_only=True)
class BgpConfig:
    """The announcer `bgp` advertises routes to the virtual IPs of this node to BGP routers.

    To use this announcer, give a virtual IP `announce: [address, bgp]`. Unlike ARP, BGP does not need the nodes to
    share a network segment.
    """

    asn: int | None = field(default=None, validator=_check_asn)
    """The AS number of the nodes, from 1 to 4294967295, except the reserved number 23456. This key is required unless
    every peer has a `localAsn`. If you can, give all nodes the same AS number. After a failover, the new holder
    advertises a lower MED (multi-exit discriminator) so that routers prefer the new holder's route. By default routers
    compare MEDs only between routes from the same AS.
    """
    router_id: IPv4Address | None = field(default=None, validator=_check_router_id)
    """The BGP router ID of the node, written as an IPv4 address. For a session over IPv4, the default is the node's
    address in that session. For a session over IPv6, the default is a number derived from the node's name.
    """
    peers: tuple[PeerConfig, ...] = ()
    """The routers to have BGP sessions with, at most 64 for one node. An edit of the list affects only the sessions of
    the peers that changed.
    """
    labels: Mapping[str, str] = field(factory=dict[str, str])
    """The labels of this node, which the `nodeSelector` of each peer is compared with. If you configure BGP in
    `sources.k8s.bgp`, that source fills in the labels of the Kubernetes Node.
    """
    communities: tuple[str, ...] = field(default=(), validator=_check_communities)
    """Up to 64 BGP communities to attach to all routes. Write a standard community as `"65000:100"`, and a large
    community as `"65000:1:2"`. You can also use the names `no-export`, `no-advertise`, `no-export-subconfed`,
    `blackhole` and `graceful-shutdown`.
    """
    watchdog: Duration = field(default=Duration(1.0))
    """How long the BGP speaker (ExaBGP) or kubevip's worker process for it may hang, from `500ms` to `10m`. After this
    time kubevip kills both processes. The BGP sessions then end, so the routers drop the node's routes.
    """

    def __attrs_post_init__(self) -> None:
        _check_range("watchdog", self.watchdog, (0.5, 600), " s")
        if self.asn is None and any(it.local_asn is None for it in self.peers):
            raise ValueError("asn: name the AS of the nodes, such as 65001")
        for_all = Counter(it.title for it in self.peers if not it.nodes and not it.node_selector)
        twice = [name for name, count in for_all.items() if count > 1]
        if twice:
            raise ValueError(f"peers: two are called {twice[0]!r}; give each a name of its own")
        if len(for_all) > _MAX_PEERS:
            raise ValueError(f"peers: a node has at most {_MAX_PEERS}, and these are {len(for_all)}")

    def describe_connection(self, peer: PeerConfig) -> Mapping[str, object]:
        """Return the settings on which a peer's connection and its OPEN message depend, by their keys."""
        inherited = {"asn": (peer.local_asn, self.asn), "routerId": (peer.router_id, self.router_id)}
        return {key: shared for key, (own, shared) in inherited.items() if own is None} | {
            "peers.localAsn": peer.local_asn,
            "peers.routerId": peer.router_id,
            "peers.asn": peer.asn,
            "peers.address": peer.address,
            "peers.interface": peer.interface,
            "peers.source": peer.source,
            "peers.port": peer.port,
            "peers.passive": peer.passive,
            "peers.families": peer.carried,
            "peers.holdTime": peer.hold_time,
            "peers.gracefulRestart": peer.graceful_restart,
            "peers.multihop": peer.multihop,
            "peers.ttlSecurity": peer.ttl_security,
            "peers.password": peer.password,
            "peers.passwordFile": peer.password_file,
        }

    def peers_of(self, node: str) -> dict[str, PeerConfig]:
        """Return the peers of a node by name; of two with one name, the first."""
        chosen: dict[str, PeerConfig] = {}
        for peer in self.peers:
            if (not peer.nodes or node in peer.nodes) and peer.node_selector.items() <= self.labels.items():
                chosen.setdefault(peer.title, peer)
        return chosen


@frozen(kw_only=True)
class Advertisement:
    """A further BGP route to a virtual IP, with its own attributes and peers."""

    communities: tuple[str, ...] = field(default=(), validator=_check_communities)
    """Up to 64 BGP communities for this route, in addition to the announcer's `communities`. Write a standard community
    as `"65000:100"`, and a large community as `"65000:1:2"`. You can also use the names `no-export`, `no-advertise`,
    `no-export-subconfed`, `blackhole` and `graceful-shutdown`.
    """
    local_preference: int | None = None
    """The local preference of the route, from 0 to 4294967295. Only peers in the node's own AS receive the local
    preference. The default is 100.
    """
    med: int | None = None
    """The MED (multi-exit discriminator) of the route, from 0 to 1073741823. A router that gets this route from several
    nodes prefers the lowest MED. Routers further away are not affected. By default a new holder sends a lower MED than
    the previous holder, so that the router switches to the new holder. With the election `anycast`, the default is to
    send no MED.
    """
    prepend: int = 0
    """How many extra times the node's AS appears in the AS path, from 0 to 10. Routers in all other ASes prefer the
    shortest path, so a higher number makes the route less attractive.
    """
    peers: tuple[str, ...] = ()
    """The names of the peers that get the route. The default is all peers."""
    aggregation_length: int | None = None
    """The prefix length to advertise, such as 24 for the whole /24 network that contains the virtual IP. All virtual
    IPs within that prefix must be in one group. By default the route covers only the virtual IP (/32 or /128).
    """

    def __attrs_post_init__(self) -> None:
        _check_range("localPreference", self.local_preference, (0, MAX_UINT32))
        _check_range("med", self.med, (0, MAX_UINT32 >> 2))  # better than any demoted route's
        _check_range("prepend", self.prepend, (0, 10))
        _check_range("aggregationLength", self.aggregation_length, (1, 128))


@frozen(kw_only=True)
class BgpOptions(Advertisement):
    """These options set the attributes of the BGP route to one virtual IP.

    Write these options in the virtual IP's `announce`, as in
    `announce: [address, {bgp: {communities: ["65000:100"]}}]`.
    """

    also: tuple[Advertisement, ...] = ()
    """Further routes to this virtual IP, for example a /24 route for some peers in addition to the /32 route for
    others. Each entry takes the same keys as the virtual IP's `bgp` options, except `also` and `lastChoice`. If several
    routes with the same prefix go to the same peer, kubevip combines their communities.
    """
    last_choice: bool = False
    """If true, the node advertises this virtual IP with the worst preference, as it does when its health check fails.
    Routers then send clients to this node only if no other site advertises the address.
    """


@frozen(kw_only=True)
class RouteConfig:
    """The announcer `route` writes a route for each virtual IP of this node into a kernel routing table.

    Use this announcer when a routing daemon on the node, such as BIRD or FRR, should advertise the addresses:
    `announce: [address, route]`.
    """

    table: int = 198
    """The number of the routing table that gets the routes, from 1 to 4294967295."""
    protocol: int = 248
    """The routing protocol number that marks the routes as kubevip's, from 5 to 255."""
    route_type: RouteType = RouteType.UNICAST
    """The type of the routes, as in `ip route`. A `unicast` route points to the virtual IP's `interface`, or else to
    `lo`.
    """
    metric: int | None = None
    """The metric of the routes, from 1 to 4294967295. kubevip uses the metric to tell its own routes from those of
    other programs and other kubevip instances. The default is derived from the name of the instance.
    """
    clean: bool = False
    """If true, kubevip deletes all routes with this `table` and `protocol` when it starts, such as routes that kube-vip
    left behind.
    """
    watchdog: Duration = field(default=Duration(1.0))
    """How long the worker process that maintains the routes may hang, from `500ms` to `10m`. After this time the worker
    is killed, and its routes are deleted.
    """

    def __attrs_post_init__(self) -> None:
        _check_range("table", self.table, (1, MAX_UINT32))
        _check_range("protocol", self.protocol, (5, 255))  # lower ones are the kernel's and the administrator's
        _check_range("metric", self.metric, (1, MAX_UINT32))
        _check_range("watchdog", self.watchdog, (0.5, 600), " s")


@frozen(kw_only=True)
class AnycastConfig:
    """With the election `anycast`, all nodes hold the virtual IPs at once, and routers spread the clients over them.

    Use this election with the announcer `bgp` or `route`.
    """

    when_unfit: WhenUnfit = WhenUnfit.DEMOTE
    """Decides what happens to the routes of a node that cannot serve clients. With `demote`, the node keeps advertising
    its routes with the worst preference, so routers use the node only if no healthy node is left. A health check that
    fails on all nodes then causes no outage. With `withdraw`, the routes are withdrawn, so that another site can take
    over.
    """
    linger: Duration = field(default=Duration(1.0))
    """How long a drained node keeps answering clients while the routers switch to other nodes, from `0s` to `10m`. The
    same wait applies when kubevip stops, but is then limited to 1 second.
    """
    lease: Duration = field(default=Duration(1.0))
    """How long the routes and addresses of a node stay if kubevip's control process hangs, from `200ms` to `10m`."""

    def __attrs_post_init__(self) -> None:
        _check_range("linger", self.linger, (0, 600), " s")
        _check_range("lease", self.lease, (0.2, 600), " s")
