"""The values that describe the desired state: the virtual IPs, groups and load balancers that a node should run.

Sources (plugins that read a file or the Kubernetes API) publish a `Desired`, and the core makes the node match it.
Items refer to plugins by the name of an instance. An instance is a provider (what a plugin offers, such as the election
"raft") with one section of settings. `Kind` lists the kinds of provider.

All values are immutable and compare by value. A value's place in a file (`places`) never takes part in a comparison, so
a comment added above a virtual IP changes nothing.
"""

from __future__ import annotations

import enum
from collections.abc import Mapping
from ipaddress import IPv4Network, IPv6Address, IPv6Network, ip_network
from types import MappingProxyType

from attrs import field, frozen

from kubevip._contract.backend_check import BackendCheck
from kubevip._contract.names import DEFAULT_ANNOUNCERS
from kubevip._contract.places import Places, Problem
from kubevip._contract.roles import NodeName
from kubevip._contract.scalars import IPAddress
from kubevip._contract.toolbox.persistent_map import PersistentMap

EMPTY: Mapping[str, object] = MappingProxyType({})


class Kind(enum.Enum):
    """The kind of a provider; the value is the word of the command line and of messages."""

    ELECTION = "election"  # decides which node holds a group
    ANNOUNCER = "announcer"  # makes the network send a virtual IP's traffic to this node
    PROXY = "proxy"  # relays the traffic of a load balancer
    SOURCE = "source"  # publishes configuration
    AGENT = "agent"  # runs in the background
    CHECK = "check"  # probes the health of a node
    OBSERVER = "observer"  # receives the node's events


@frozen(kw_only=True)
class Section:
    """The settings for one provider, raw, in the user's own spelling.

    The core structures it with `Provider.config`, so a source never imports the plugin that it configures.
    """

    provider: str
    data: Mapping[str, object] = EMPTY
    places: Places = field(factory=Places, eq=False)


@frozen(kw_only=True)
class Instance:
    """A configured provider: `elections: {services: {type: k8s, ...}}` is the election "services" of provider "k8s"."""

    kind: Kind
    name: str
    section: Section
    is_private: bool = False
    """Whether a source adds the instance for its own items.

    A group that names no election never uses a private instance. If another instance claims the same resource
    (`Provider.claims`), that instance is used instead.
    """


@frozen(kw_only=True)
class Member:
    """A machine of the cluster that the configuration names. The address is the one it listens on for its peers."""

    name: str
    address: IPAddress


@frozen(kw_only=True)
class Placement:
    """A group's preferred nodes, in order, and the seconds until the group returns to them (None: never)."""

    prefer: tuple[NodeName, ...] = ()
    fail_back_seconds: float | None = None
    weight: int = 1


@frozen(kw_only=True)
class NodeCheck:
    """A periodic health check that a node must pass to be fit for a group. `check` names an instance.

    The check runs every `interval_seconds` and has `timeout_seconds` to answer. `fall` bad answers in a row make the
    node unfit, `rise` good ones make it fit again; the first answer after a start counts by itself. A check with a
    `weight` makes no node unfit; it is added to the priority while the check passes, or if negative while it fails.
    `expect_healthy` is the number of nodes that pass when nothing is wrong, such as 1 for a database's primary; None:
    all.
    """

    check: str
    interval_seconds: float = 2.0
    timeout_seconds: float = 1.0
    rise: int = 2
    fall: int = 3
    weight: int = 0
    expect_healthy: int | None = None


@frozen(kw_only=True)
class Group:
    """A group of virtual IPs that one node holds together. `election` names an instance.

    With `is_drained` this node holds the group only while no other node can, as after `kubevip drain`. With
    `is_second_choice` its fitness is halved. With `is_last_choice` it yields to every node that serves any client. A
    node is fit for the group while it passes `health_check` and all `further_checks`. With `withdraws_when_unfit` an
    unfit node never holds the group. The core copies `has_many_holders` from the election's provider.
    """

    name: str
    election: str
    placement: Placement = Placement()
    health_check: NodeCheck | None = None
    further_checks: tuple[NodeCheck, ...] = ()
    is_drained: bool = False
    is_second_choice: bool = False
    is_last_choice: bool = False
    withdraws_when_unfit: bool = False
    has_many_holders: bool = False
    places: Places = field(factory=Places, eq=False)

    @property
    def checks(self) -> tuple[NodeCheck, ...]:
        """All its checks, in order."""
        return self.further_checks if self.health_check is None else (self.health_check, *self.further_checks)


@frozen(kw_only=True)
class VirtualIP:
    """An address that exactly one node holds.

    `interface` is an interface name or "auto": the interface whose subnet holds the address, else the default route's.
    `announcers` names the instances that make the address reachable, in the order in which they start. `options` holds
    a section for each announcer that has options for this address. `prefix_length` is the length of the address's
    subnet, if the user wrote one. `moves_group` says whether the group leaves a node that cannot hold this address but
    can hold others of the group.
    """

    name: str
    address: IPAddress
    prefix_length: int | None = None
    group: str
    interface: str = "auto"
    announcers: tuple[str, ...] = DEFAULT_ANNOUNCERS
    moves_group: bool = True
    options: Mapping[str, object] = field(factory=dict[str, object])
    places: Places = field(factory=Places, eq=False)

    @property
    def socket_address(self) -> IPAddress:
        """The address as sockets need it: a link-local address includes its interface."""
        if not isinstance(self.address, IPv6Address) or not self.address.is_link_local or self.interface == "auto":
            return self.address
        return IPv6Address(f"{IPv6Address(self.address.packed)}%{self.interface}")

    @property
    def subnet(self) -> IPv4Network | IPv6Network | None:
        """The subnet that the address was written with; None: it is a single address."""
        if self.prefix_length in (None, self.address.max_prefixlen) or self.address.is_link_local:
            return None
        return ip_network((self.address.packed, self.prefix_length), strict=False)


@frozen(kw_only=True)
class Backend:
    """Where a load balancer sends connections; `url` is set where one was given.

    `weight` is a share, 1-256; 0: the backend gets no new connections, and keeps its open ones. A backend that
    `is_backup` is used while none of the others is up. Without `is_checked` it gets no health check, and a refused
    connection is not reported.

    `address` is an IP address or a host name. A proxy that looks a name up makes one backend of each address, with the
    name as `host`.
    """

    address: str
    port: int
    weight: int = 1
    url: str | None = None
    is_backup: bool = False
    host: str | None = None
    is_checked: bool = True

    def __str__(self) -> str:
        """Show as "192.168.0.81:8080" or "[2001:db8::1]:8080"."""
        return f"[{self.address}]:{self.port}" if ":" in self.address else f"{self.address}:{self.port}"


@frozen(kw_only=True)
class LoadBalancer:
    """A port whose connections are distributed over backends.

    `bind_to` names virtual IPs, and the listener is open while this node holds them. If it is empty, every node always
    listens on all its addresses. `protocol` is the user's `type` ("tcp"), and `proxy` names the proxy instance. Open
    connections continue for `drain_seconds` after their backend or listener was removed, and for
    `upgrade_drain_seconds` after an upgrade.
    """

    name: str
    protocol: str
    proxy: str
    port: int
    bind_to: tuple[str, ...] = ()
    own_address: IPAddress | None = None
    """Without `bind_to`: the one address of the node to listen on. 0.0.0.0 and :: mean all of that family."""
    backends: tuple[Backend, ...] = ()
    health_check: Section | BackendCheck | None = None
    backend_sources: tuple[str, ...] = ()
    """The sources that give further backends, in `Desired.backends`."""
    drain_seconds: float = 10.0
    upgrade_drain_seconds: float = 3600.0
    options: Mapping[str, object] = field(factory=dict[str, object])
    places: Places = field(factory=Places, eq=False)


@frozen(kw_only=True)
class AgentItem:
    """A plugin's background task (an agent), which runs on every node, or on the node that leads `group`."""

    name: str
    group: str | None = None
    places: Places = field(factory=Places, eq=False)


@frozen(kw_only=True)
class Desired:
    """The desired state of one source, or of all sources together. Names are unique within each tuple.

    `members` are the machines that the configuration names, from which a node learns its own name; `node_name` is set
    where the file itself names this node. `cluster` is a name for the cluster that the user may choose freely.
    """

    instances: tuple[Instance, ...] = ()
    groups: tuple[Group, ...] = ()
    vips: tuple[VirtualIP, ...] = ()
    load_balancers: tuple[LoadBalancer, ...] = ()
    agents: tuple[AgentItem, ...] = ()
    members: tuple[Member, ...] = ()
    parts: PersistentMap[str, Desired] = field(factory=PersistentMap[str, "Desired"])
    """More desired items, in independent parts (one for each Kubernetes Service), for sources that have thousands.

    A part lists items that refer only to one another and to the items above; each of its load balancers is bound to a
    virtual IP. When one Service changes, a source should publish the same objects for all other parts, because the core
    then processes only the changed part. If a name or an address is used twice by mistake, the items above take
    precedence, then the parts in the order of their names.
    """
    backends: Mapping[str, tuple[Backend, ...]] = field(factory=dict[str, tuple[Backend, ...]])
    """Backends for the load balancers of the file that name this source, by the names of those load balancers."""
    cluster: str = ""
    node_name: str | None = None
    form: str = field(default="", eq=False)
    """The source's name for the form of the text ("native"), for people."""
    digest: str = ""
    """A hash (eight hexadecimal digits) of only those settings on which all nodes have to agree."""
    text_digest: str = ""
    """A hash of the whole text of this snapshot, by which its source detects any edit; "" if there is no text."""
    text: bytes = field(default=b"", eq=False, repr=False)
    """The text of the configuration file: the node keeps a copy of the last good text."""
    problems: tuple[Problem, ...] = field(default=(), eq=False)
    """The problems that the source found in its text.

    One error among them refuses the whole configuration; the source still passes it on, so that the core can look for
    further problems.
    """
    incomplete: frozenset[tuple[str, str]] = field(default=frozenset(), eq=False)
    """Items that have an error, as ("virtual IP", name): the core checks their references, but never starts them."""
