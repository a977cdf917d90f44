"""The settings of the announcers "bgp" and "route", and of the election "anycast"."""

from __future__ import annotations

import enum
import re
from collections import Counter
from collections.abc import Mapping
from ipaddress import IPv4Address, IPv6Address
from pathlib import Path
from typing import Any, Literal

from attrs import field, frozen

from kubevip import Duration, IPAddress, NodeName, Port, Secret

#: RFC 2385 as Linux has it (TCP_MD5SIG_MAXKEYLEN).
LONGEST_PASSWORD = 80

_MAX_PEERS = 64
_MAX_COMMUNITIES = 64
_LARGEST = (1 << 32) - 1
_AS_TRANS = 23456  # RFC 6793: stands in for a 4-byte AS

#: RFC 1997, RFC 7999, RFC 8326
WELL_KNOWN_COMMUNITIES = {
    "graceful-shutdown": "65535:0",
    "blackhole": "65535:666",
    "no-export": "65535:65281",
    "no-advertise": "65535:65282",
    "no-export-subconfed": "65535:65283",
}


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


def read_community(text: str) -> str:
    """Return a community as numbers: two for a standard one (RFC 1997), three for a large one (RFC 8092).

    :raises ValueError: when it is neither.
    """
    numbers = WELL_KNOWN_COMMUNITIES.get(text, text).removeprefix("large:")
    if re.fullmatch(r"[0-9]{1,10}(:[0-9]{1,10}){1,2}", numbers):
        parts = [int(it) for it in numbers.split(":")]
        if max(parts) <= (_LARGEST if len(parts) == 3 else 0xFFFF):
            return ":".join(map(str, parts))
    names = ", ".join(WELL_KNOWN_COMMUNITIES)
    raise ValueError(f'expected "65000:100" (each at most 65535), "65000:1:2" or one of {names}, got "{text[:40]}"')


def _check_communities(_: object, __: object, communities: tuple[str, ...]) -> None:
    if len(communities) > _MAX_COMMUNITIES:
        raise ValueError(f"expected at most {_MAX_COMMUNITIES} communities, got {len(communities)}")
    for community in communities:
        read_community(community)


def _check_asn(_: object, __: object, asn: Any) -> None:  # Any: the fields take other types, too
    if isinstance(asn, int) and (not 0 < asn <= _LARGEST or asn == _AS_TRANS):
        raise ValueError(f"expected the number of an AS (1 to {_LARGEST}, but not {_AS_TRANS}), got {asn}")


def _check_router_id(_: object, __: object, address: IPv4Address | None) -> None:
    if address is not None and address.is_unspecified:
        raise ValueError("0.0.0.0 is no router ID; leave it out")


def _check_range(key: str, value: float | None, low: float, high: float, unit: str = "") -> None:
    if value is not None and not low <= value <= high:
        raise ValueError(f"{key}: {value:.10g}{unit} is not between {low:.10g}{unit} and {high:.10g}{unit}")


@frozen(kw_only=True)
class BfdConfig:
    """BFD with one peer: both sides notice a broken path after `multiplier` intervals."""

    interval: Duration = field(default=Duration(0.1))
    """How often this node sends. Below 50 ms a busy machine causes false alarms."""
    receive_interval: Duration | None = None
    """How often the router may send; default: `interval`."""
    multiplier: int = 3
    """How many packets may be missing."""
    passive: bool = False
    """With `multihop`: whether to wait for the router's first packet. Over one hop neither side may wait."""
    minimum_ttl: int = 1
    """With `multihop`: packets that arrive with a lower TTL are dropped. Over one hop it is always 255."""

    def __attrs_post_init__(self) -> None:
        _check_range("interval", self.interval, 0.01, 60, " s")
        _check_range("receiveInterval", self.receive_interval, 0.01, 60, " s")
        _check_range("multiplier", self.multiplier, 2, 255)
        _check_range("minimumTtl", self.minimum_ttl, 1, 255)


@frozen(kw_only=True)
class PeerConfig:
    """One router."""

    name: str = ""
    """The peer's name in the status and in the `peers` of an address; default: its address, or its interface."""
    address: IPAddress | None = None
    """The router's address. Without one the BGP session is unnumbered: the router is the neighbour on `interface`."""
    interface: str = ""
    """The interface, or the VRF, through which the router is reached; default: as the routes say."""
    asn: int | Literal["internal", "external"] = field(validator=_check_asn)
    """The router's AS. internal: that of this node. external: whichever it names."""
    port: Port = field(default=Port(179))
    """The router's TCP port; with `passive`, this node's."""
    nodes: tuple[NodeName, ...] = ()
    """The nodes that peer with the router; default: all."""
    node_selector: Mapping[str, str] = field(factory=dict[str, str])
    """Only nodes with all these `labels` peer with the router."""
    local_asn: int | None = field(default=None, validator=_check_asn)
    """This node's AS towards the router; default: the announcer's `asn`."""
    router_id: IPv4Address | None = field(default=None, validator=_check_router_id)
    """This node's router ID towards the router; default: the announcer's."""
    source: IPAddress | None = None
    """This node's address in the BGP session; default: the one that the kernel chooses."""
    families: tuple[Family, ...] = ()
    """The families of routes that the router gets; default: that of its address, and both if it is unnumbered."""
    next_hops: tuple[IPAddress, ...] = ()
    """The next hop of routes, one for each family. Default: the source, and for the other family an address of the
    source's interface. IPv4 routes get the IPv6 next hop where that interface has no IPv4 address (RFC 8950)."""
    password: Secret = field(default="", repr=False)
    """The password of TCP MD5 (RFC 2385), at most 80 bytes."""
    password_file: Path | None = None
    """A file with that password. A change takes effect within seconds."""
    multihop: int | None = None
    """How many hops away the router may be; default: one, and any number within one AS."""
    ttl_security: bool = False
    """Whether packets leave with a TTL of 255, and must come from within `multihop` hops, or one (RFC 5082)."""
    hold_time: Duration = field(default=Duration(30.0))
    """The silence after which the BGP session ends, in whole seconds; keepalives take a third of it."""
    passive: bool = False
    """Whether the router connects, and this node listens."""
    graceful_restart: Duration | None = None
    """How long the router keeps the routes after a crash, and those of anycast after a stop, too (RFC 4724)."""
    bfd: BfdConfig | None = None
    """BFD; `{}` is 100 ms x 3. Default: none."""

    def __attrs_post_init__(self) -> None:
        if self.address is None and not self.interface:
            raise ValueError("a peer needs an address, or an interface if it is unnumbered")
        if not re.fullmatch(r"[A-Za-z0-9_.@-]{0,15}", self.interface):
            raise ValueError(f'interface: expected the name of a network device, got "{self.interface[:40]}"')
        addresses: list[IPAddress | None] = [self.address, self.source, *self.next_hops]
        for address in [it for it in addresses if it is not None]:
            if (
                address.is_unspecified
                or address.is_multicast
                or (isinstance(address, IPv6Address) and address.scope_id)
            ):
                raise ValueError(f"{address} is no plain address of a machine; name a device as interface")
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
        if len(self.password.encode()) > LONGEST_PASSWORD:
            raise ValueError(f"password: it is longer than {LONGEST_PASSWORD} bytes")
        _check_range("multihop", self.multihop, 1, 255)
        _check_range("holdTime", self.hold_time, 3, 65535, " s")
        _check_range("gracefulRestart", self.graceful_restart, 1, 4095, " s")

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
    """The announcer "bgp": routes to the virtual IPs, sent to routers."""

    asn: int | None = field(default=None, validator=_check_asn)
    """The AS of the nodes. If all share one AS, routers compare MEDs, and so prefer the new holder after a failover."""
    router_id: IPv4Address | None = field(default=None, validator=_check_router_id)
    """Default: the source address of an IPv4 BGP session; for IPv6, a number made from the node's name."""
    peers: tuple[PeerConfig, ...] = ()
    """The routers. A change touches only the BGP sessions that differ."""
    labels: Mapping[str, str] = field(factory=dict[str, str])
    """This node's labels, for `nodeSelector`. The source `k8s` fills them in."""
    communities: tuple[str, ...] = field(default=(), validator=_check_communities)
    """Communities of all routes."""
    watchdog: Duration = field(default=Duration(1.0))
    """How long ExaBGP or its worker may hang before both are killed, which ends their routes."""

    def __attrs_post_init__(self) -> None:
        _check_range("watchdog", self.watchdog, 0.5, 600, " s")
        if self.asn is None and any(it.local_asn is None for it in self.peers):
            raise ValueError("asn: name the AS of the nodes, such as 65001")
        for_all = Counter(it.title for it in self.peers if not it.nodes and not it.node_selector)
        if twice := [name for name, count in for_all.items() if count > 1]:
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
    """One route to a virtual IP."""

    communities: tuple[str, ...] = field(default=(), validator=_check_communities)
    """Communities beside the announcer's: "65000:100", large ones as "65000:1:2", or a name such as no-export."""
    local_preference: int | None = None
    """The route's LOCAL_PREF, which only peers in the same AS get; default 100."""
    med: int | None = None
    """The route's MED; the lowest wins. Default: none with anycast, otherwise lower than the previous holder's."""
    prepend: int = 0
    """How many extra times the node's AS appears in the AS path. Routers of other ASes prefer the shortest path."""
    peers: tuple[str, ...] = ()
    """The names of the peers that get the route; default: all."""
    aggregation_length: int | None = None
    """The length of the prefix; default: the address alone. All addresses of an aggregate must be in one group."""

    def __attrs_post_init__(self) -> None:
        _check_range("localPreference", self.local_preference, 0, _LARGEST)
        _check_range("med", self.med, 0, _LARGEST >> 2)  # better than any demoted route's
        _check_range("prepend", self.prepend, 0, 10)
        _check_range("aggregationLength", self.aggregation_length, 1, 128)


@frozen(kw_only=True)
class BgpOptions(Advertisement):
    """The routes to one virtual IP: `announce: [address, {bgp: {...}}]`."""

    also: tuple[Advertisement, ...] = ()
    """Further routes, such as an aggregate for other peers. Routes to one prefix and peer join their communities."""
    last_choice: bool = False
    """Whether the routes are demoted like those of an unfit node, so that clients come only if no other site is up."""


@frozen(kw_only=True)
class RouteConfig:
    """The announcer "route": routes to the virtual IPs in a table of the kernel, for the node's routing daemon."""

    table: int = 198
    """The number of the table."""
    protocol: int = 248
    """The number that marks the origin of the routes."""
    route_type: RouteType = RouteType.UNICAST
    """The type of the routes; unicast ones lead to the address's interface."""
    metric: int | None = None
    """Distinguishes these routes from those of other programs and instances; default: made from the instance's name."""
    clean: bool = False
    """Whether a start deletes all routes with this table and protocol, such as those that kube-vip left."""
    watchdog: Duration = field(default=Duration(1.0))
    """How long the worker may hang before it is killed, and its routes are deleted."""

    def __attrs_post_init__(self) -> None:
        _check_range("table", self.table, 1, _LARGEST)
        _check_range("protocol", self.protocol, 5, 255)  # lower ones are the kernel's and the administrator's
        _check_range("metric", self.metric, 1, _LARGEST)
        _check_range("watchdog", self.watchdog, 0.5, 600, " s")


@frozen(kw_only=True)
class AnycastConfig:
    """The election "anycast": every fit node holds the addresses, and routers spread the clients."""

    when_unfit: WhenUnfit = WhenUnfit.DEMOTE
    """demote: the routes stay with the worst preference, so a check that fails on all nodes causes no outage. withdraw:
    the routes are withdrawn, so that another site can take over."""
    linger: Duration = field(default=Duration(1.0))
    """How long a node that is drained goes on answering while the routers follow; at a stop, 1 s at most."""
    lease: Duration = field(default=Duration(1.0))
    """How long the routes and addresses stay if the control process hangs."""

    def __attrs_post_init__(self) -> None:
        _check_range("linger", self.linger, 0, 600, " s")
        _check_range("lease", self.lease, 0.2, 600, " s")
