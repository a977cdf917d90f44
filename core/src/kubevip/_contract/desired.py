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

from attrs import field, frozen

from kubevip._contract.backend_check import BackendCheck
from kubevip._contract.names import DEFAULT_ANNOUNCERS
from kubevip._contract.places import Places, Problem
from kubevip._contract.roles import NodeName
from kubevip._contract.scalars import IPAddress
from kubevip._contract.toolbox.persistent_map import PersistentMap

EMPTY: Mapping[str, object] = frozendict()


class Kind(enum.Enum):
    """The kind of service that a provider offers. The command line and messages use the values as names."""

    ELECTION = "election"  # decides which node holds a group
    ANNOUNCER = "announcer"  # makes the network send a virtual IP's traffic to this node
    PROXY = "proxy"  # relays the traffic of a load balancer
    SOURCE = "source"  # publishes configuration
    AGENT = "agent"  # runs in the background
    CHECK = "check"  # probes the health of a node
    OBSERVER = "observer"  # receives the node's events


@frozen(kw_only=True)
class Section:
    """The settings for one provider as the user wrote them, before they are validated or converted.

    The core converts a section into the provider's configuration class, `Provider.config`. A source can therefore
    configure another plugin without importing that plugin.
    """

    provider: str
    data: Mapping[str, object] = EMPTY
    places: Places = field(factory=Places, eq=False)


@frozen(kw_only=True)
class Instance:
    """A provider with a name and a section of settings.

    For example, `elections: {services: {type: k8s, ...}}` defines an instance named "services" of the election provider
    "k8s".
    """

    kind: Kind
    name: str
    section: Section
    is_private: bool = False
    """Whether a source has added the instance only for the source's own groups and virtual IPs.

    If a group names no election, the core never chooses a private instance as that group's election.

    A private instance may claim a resource (see `Provider.claims`) that another instance of the same kind has already
    claimed. The core then reports no conflict, and uses that other instance instead of the private one.
    """


@frozen(kw_only=True)
class Member:
    """A machine that the configuration lists as part of the cluster, with the address where it listens for peers."""

    name: str
    address: IPAddress


@frozen(kw_only=True)
class Placement:
    """The settings that say which nodes should hold a group of virtual IPs."""

    prefer: tuple[NodeName, ...] = ()
    """The nodes that should hold the group, the most preferred node first."""
    fail_back_seconds: float | None = None
    """How long a more preferred node has to be available before the group moves back to it. None means never."""
    weight: int = 1


@frozen(kw_only=True)
class NodeCheck:
    """A periodic health check that a node must pass to be fit to hold a group of virtual IPs.

    When the check starts, its first probe alone decides whether the node passes. After that, the node becomes unfit
    when `fall` probes in a row have failed, and fit again when `rise` probes in a row have passed.
    """

    check: str
    """The name of the configured check (an `Instance`) that runs the probes."""
    interval_seconds: float = 2.0
    """The time from one probe to the next."""
    timeout_seconds: float = 1.0
    """How long a probe may take before it counts as failed."""
    rise: int = 2
    """How many probes in a row have to pass before an unfit node is fit again."""
    fall: int = 3
    """How many probes in a row have to fail before the node is unfit."""
    weight: int = 0
    """If the weight is not 0, the check changes the node's priority in the election and never makes the node unfit.

    A positive weight is added to the priority while the check passes. A negative weight lowers the priority while the
    check fails.
    """
    expect_healthy: int | None = None
    """How many nodes pass the check when nothing is wrong, such as 1 for a database's primary. None means all nodes."""


@frozen(kw_only=True)
class Group:
    """A group of virtual IPs that fail over together, so that one node holds all of them.

    A node is fit to hold the group while it passes `health_check` and all `further_checks`.
    """

    name: str
    election: str
    """The name of the configured election (an `Instance`) that chooses the group's holder."""
    placement: Placement = Placement()
    health_check: NodeCheck | None = None
    further_checks: tuple[NodeCheck, ...] = ()
    is_drained: bool = False
    """If true, this node holds the group only while no other node can, as after `kubevip drain`."""
    is_second_choice: bool = False
    """If true, the election prefers other nodes, because the core lowers this node's fitness for the group.

    Elections treat every fitness above 50 as 50. The core therefore first limits this node's fitness to 50 and then
    halves it, so that a healthy node has 25.
    """
    is_last_choice: bool = False
    """If true, this node leaves the group to any other node that can serve at least some of the group's clients."""
    yields_to_equals: bool = False
    """If true, this node leaves the group to any other node that would serve as many clients, but to no worse one."""
    max_fitness: int | None = None
    """The highest fitness of this node for the group, on the `FitnessScale`. It replaces the limit that
    `is_last_choice` sets, so that a source can rank its last choice above nodes that clients cannot find.
    """
    lost_ports: int = 0
    """Lowers the fitness as much as this many failed ports would, without a problem in the status. The holder applies
    it a few seconds later than the other nodes, so a loss that all nodes share causes no failover.
    """
    withdraws_when_unfit: bool = False
    """If true, a node that fails the group's health checks never holds the group, even if no other node can."""
    has_many_holders: bool = False
    """Whether several nodes hold the group at once. The core copies the value from the election's `Provider`."""
    places: Places = field(factory=Places, eq=False)

    @property
    def checks(self) -> tuple[NodeCheck, ...]:
        """All health checks of the group: `health_check` first, and then `further_checks`."""
        return self.further_checks if self.health_check is None else (self.health_check, *self.further_checks)


@frozen(kw_only=True)
class VirtualIP:
    """An address that exactly one node holds."""

    name: str
    address: IPAddress
    prefix_length: int | None = None
    """The prefix length of the address's subnet, if the user wrote one."""
    group: str
    interface: str = "auto"
    """The name of the interface for the address, or "auto".

    "auto" selects the interface through which the machine reaches the address's subnet, or else the interface of the
    default route; see `Machine.device_for`.
    """
    announcers: tuple[str, ...] = DEFAULT_ANNOUNCERS
    """The names of the configured announcers that make the address reachable, in the order in which they start."""
    optional_announcers: tuple[str, ...] = ()
    """Those of `announcers` without which the address is held all the same.

    The core leaves such an announcer out if no loaded plugin provides it. The announcer itself should skip the address
    where it cannot work, instead of refusing it.
    """
    moves_group: bool = True
    """Whether a failure of this address alone is a reason to move its group to another node.

    The setting applies when a node cannot hold this address, but can hold other addresses of the group.
    """
    options: Mapping[str, object] = field(factory=dict[str, object])
    """The settings that apply only to this address, by the name of the announcer that they are for."""
    is_routed: bool = False
    """Whether ARP and NDP say nothing about who has the address. The core copies the value from its announcers."""
    places: Places = field(factory=Places, eq=False)

    @property
    def socket_address(self) -> IPAddress:
        """The address as sockets need it: a link-local address includes its interface."""
        if not isinstance(self.address, IPv6Address) or not self.address.is_link_local or self.interface == "auto":
            return self.address
        return IPv6Address(f"{IPv6Address(self.address.packed)}%{self.interface}")

    @property
    def subnet(self) -> IPv4Network | IPv6Network | None:
        """The subnet that the user wrote with the address; None for an address without a subnet."""
        if self.prefix_length in (None, self.address.max_prefixlen) or self.address.is_link_local:
            return None
        return ip_network((self.address.packed, self.prefix_length), strict=False)


@frozen(kw_only=True)
class Backend:
    """A server to which a load balancer sends connections."""

    address: str
    """The backend's IP address or host name."""
    port: int
    weight: int = 1
    """The backend's share of new connections relative to the other backends, from 0 to 256.

    A backend of weight 0 gets no new connections, but keeps its open connections.
    """
    url: str | None = None
    """The backend's URL, if the configuration gave the backend as a URL."""
    is_backup: bool = False
    """If true, the backend is a fallback: it gets clients only while all backends without this flag are down."""
    host: str | None = None
    """The host name from which a proxy got `address`.

    When a proxy resolves a backend's host name, it makes one `Backend` for each IP address of that name. In each of
    these objects, `address` is the IP address and `host` is the original host name.
    """
    is_checked: bool = True
    """If false, the health check skips the backend, and a connection that the backend refuses is not reported."""

    def __str__(self) -> str:
        """Show as "192.168.0.81:8080" or "[2001:db8::1]:8080"."""
        return f"[{self.address}]:{self.port}" if ":" in self.address else f"{self.address}:{self.port}"


@frozen(kw_only=True)
class LoadBalancer:
    """A port whose connections are distributed over backends."""

    name: str
    protocol: str
    """The `type` that the user gave the load balancer, such as "tcp"."""
    proxy: str
    """The name of the configured proxy (an `Instance`) that runs the load balancer."""
    port: int
    bind_to: tuple[str, ...] = ()
    """The names of the virtual IPs to listen on. A node listens on such an address only while it holds the address.

    If `bind_to` is empty, every node listens all the time: on `own_address` if that is set, and otherwise on all
    addresses of the node.
    """
    own_address: IPAddress | None = None
    """For a load balancer without `bind_to`: the one address of the node to listen on.

    0.0.0.0 means all IPv4 addresses of the node, and :: means all IPv6 addresses.
    """
    backends: tuple[Backend, ...] = ()
    health_check: Section | BackendCheck | None = None
    backend_sources: tuple[str, ...] = ()
    """The names of the sources that supply further backends for this load balancer, through `Desired.backends`."""
    drain_seconds: float = 10.0
    """How long open connections may continue after their backend or their listener was removed."""
    upgrade_drain_seconds: float = 3600.0
    """How long the connections that were open before an upgrade of kubevip may continue after the upgrade."""
    options: Mapping[str, object] = field(factory=dict[str, object])
    places: Places = field(factory=Places, eq=False)


@frozen(kw_only=True)
class AgentItem:
    """An agent, which runs on every node, or on the node that leads `group`."""

    name: str
    group: str | None = None
    places: Places = field(factory=Places, eq=False)


@frozen(kw_only=True)
class Desired:
    """The desired state: the virtual IPs, groups, load balancers and plugin instances that a node should run.

    A `Desired` has the configuration of one source, or the merged configuration of all sources. Within each tuple, such
    as `vips`, the names are unique.
    """

    instances: tuple[Instance, ...] = ()
    groups: tuple[Group, ...] = ()
    vips: tuple[VirtualIP, ...] = ()
    load_balancers: tuple[LoadBalancer, ...] = ()
    agents: tuple[AgentItem, ...] = ()
    members: tuple[Member, ...] = ()
    """The machines that the configuration lists. A node learns its own name by finding itself in this list."""
    parts: PersistentMap[str, Desired] = field(factory=PersistentMap[str, "Desired"])
    """Further desired items, split into independent parts, for a source that has thousands of items.

    Each part is a small `Desired` with a name. For example, the Kubernetes source makes one part for each Service. The
    items of a part may refer only to each other, and to the items outside all parts. Each load balancer in a part has
    to be bound to a virtual IP.

    When one part changes, a source should publish the very same Python objects as before for all other parts. The core
    then processes only the changed part.

    Two items, such as two virtual IPs, may have the same name or address by mistake. If one of them is not in any entry
    of `parts`, that item takes precedence. If the two items are in different parts, the item of the part whose name
    sorts first takes precedence.
    """
    backends: Mapping[str, tuple[Backend, ...]] = field(factory=dict[str, tuple[Backend, ...]])
    """The backends that this source supplies to load balancers of the configuration file, by load balancer name.

    A load balancer gets these backends only if it names this source in `LoadBalancer.backend_sources`.
    """
    cluster: str = ""
    """A name for the cluster, which the user may choose freely."""
    node_name: str | None = None
    """This node's name, if the configuration file itself states it."""
    form: str = field(default="", eq=False)
    """The name of the format in which the configuration was written, such as "native". It is only shown to people."""
    digest: str = ""
    """A hash (eight hexadecimal digits) of only those settings on which all nodes have to agree."""
    text_digest: str = ""
    """A hash of the whole configuration text, by which the source detects any edit; "" if the source reads no text."""
    text: bytes = field(default=b"", eq=False, repr=False)
    """The text of the configuration file: the node keeps a copy of the last good text."""
    problems: tuple[Problem, ...] = field(default=(), eq=False)
    """The problems that the source found in its text.

    If `problems` contains an error, and not only warnings, the core refuses the whole configuration. Even then the
    source should pass the `Desired` to the core, because the core can find further problems in it.
    """
    incomplete: frozenset[tuple[str, str]] = field(default=frozenset(), eq=False)
    """The items that have an error or lack a value, each as a pair such as `("virtual IP", name)`.

    The core checks the references of an incomplete item, but never starts the item.
    """
