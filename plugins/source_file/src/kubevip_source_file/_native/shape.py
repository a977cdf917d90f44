"""Defines the keys of the native configuration format (`apiVersion: kubevip/v1`), and validates their values.

Each class describes one kind of YAML mapping, and `NativeFile` is the top level. A field `fail_back` is the key
`failBack`. The docstrings appear in the reference manual and in the JSON Schema.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import ClassVar, Literal

from attrs import field, frozen
from attrs.validators import optional

from kubevip import Duration, IPAddress, Kind, Placement, Port
from kubevip_source_file._values.checks import (
    backend_host,
    backend_url,
    free_text,
    interface_name,
    object_name,
    virtual_address,
)

API_VERSION = "kubevip/v1"

#: The top-level sections that configure plugins, and the kind of plugin in each.
KINDS: Mapping[str, Kind] = {
    "elections": Kind.ELECTION,
    "announcers": Kind.ANNOUNCER,
    "proxies": Kind.PROXY,
    "sources": Kind.SOURCE,
    "agents": Kind.AGENT,
    "observers": Kind.OBSERVER,
}

Sections = Mapping[str, Mapping[str, object] | None]

_NONE: Sections = frozendict()


@frozen(kw_only=True)
class NativeGroup:
    """A group is a set of virtual IPs that fail over together.

    An election chooses one node to hold all virtual IPs of the group. To put a virtual IP into a group, set the virtual
    IP's key `group` to the name of the group.
    """

    election: str = ""
    """The name of the entry in `elections` that chooses the holder of this group. You can leave this key out if the
    configuration has only one election.
    """
    prefer: tuple[str, ...] = ()
    """The names of the nodes that should get the group when it has to move, with the first choice first. By default no
    node is preferred. A group does not leave a healthy holder for a preferred node unless you also set `failBack`.
    """
    fail_back: Duration | Literal["never"] = "never"
    """How long a preferred node must have been healthy before the group moves back to it, such as `30s`. With `never`,
    the group stays on its current holder. To use a duration, also list the preferred nodes in `prefer`. With a `vrrp`
    election you can give the nodes priorities instead, and a node with a higher priority is then preferred.
    """
    weight: int = 1
    """How much this group counts when kubevip spreads groups over the nodes, from 1 to 256. A group of weight 2 counts
    as much as two groups of weight 1.
    """
    health_check: Mapping[str, object] | tuple[Mapping[str, object], ...] | None = None
    """A check that a node has to pass to be fit to hold the group, such as `{type: http, port: 80}`. With a list of
    checks, the node has to pass all of them. A check takes the keys under "Health checks of groups", such as
    `interval`, and the keys of its `type`, such as `port`. By default the group has no check.
    """
    when_unfit: Literal["demote", "withdraw"] = "demote"
    """Decides what happens to a node that fails the group's `healthCheck`. With `demote`, the node gives the group to a
    fit node, but keeps the group if no node is fit. With `withdraw`, the node neither keeps nor takes the group, even
    if the group is then left without a holder. `withdraw` needs a `healthCheck`.
    """

    def __attrs_post_init__(self) -> None:
        if self.when_unfit == "withdraw" and not self.health_check:
            raise ValueError("whenUnfit: withdraw needs a healthCheck, which says when a node may hold the group")
        twice = sorted({name for name in self.prefer if self.prefer.count(name) > 1})
        if twice:
            raise ValueError(f"prefer names {', '.join(twice)} more than once")
        if not 1 <= self.weight <= 256:
            raise ValueError(f"expected a weight of 1-256, got {self.weight}")

    @property
    def placement(self) -> Placement:
        """The group's preferred nodes, and its weight."""
        seconds = None if self.fail_back == "never" else float(self.fail_back)
        return Placement(prefer=self.prefer, fail_back_seconds=seconds, weight=self.weight)


@frozen(kw_only=True)
class NativeHealthCheck:
    """A health check of a group moves the group's virtual IPs away from a node whose service has failed.

    Every node checks itself. A node is fit to hold the group while it passes all checks of the group. Normally a node
    changes between fit and unfit only after several results in a row (`rise` and `fall`). The first result after
    kubevip starts takes effect at once.

    The keys below apply to every type of check. Each type also has its own keys, such as `port` for the type `http`.
    Write both kinds of keys in the same mapping, as in `{type: http, port: 80, interval: 1s}`.
    """

    type: str = field(validator=object_name)
    """The kind of check: `tcp`, `http`, `dns`, `process`, `exec`, `apiserver`, or a check of another plugin."""
    interval: Duration = field(default=Duration(2.0))
    """How often the node runs the check, from `100ms` to `1h`."""
    timeout: Duration | None = None  # 1 s, or the interval if that is shorter
    """How long one check may take before it counts as failed, from `10ms` to `1h`. The next check does not start until
    this one has ended. The default is `1s`, or `interval` if that is shorter.
    """
    rise: int = 2
    """How many checks in a row an unfit node has to pass to become fit again, from 1 to 100. The node then has to stay
    healthy for another 3 seconds before it counts as fit.
    """
    fall: int = 3
    """How many checks in a row have to fail before the node becomes unfit to hold the group, from 1 to 100."""
    weight: int = 0
    """Makes the check change the node's VRRP priority, instead of making the node unfit. The range is -253 to 253, and
    0 turns this off. A positive weight is added to the priority while the check passes. A negative weight lowers the
    priority while the check fails. This key needs a `vrrp` election with priorities, and cannot be combined with
    `expectHealthy`.
    """
    expect_healthy: int | None = None
    """How many nodes pass the check when all is well, 1 or more. Set this key to 1 for a check that only the primary of
    a database passes, so that `kubevip status` does not report the failing check on the replicas as a problem. By
    default all nodes are expected to pass.
    """

    def __attrs_post_init__(self) -> None:
        if self.expect_healthy is not None and self.expect_healthy < 1:
            raise ValueError(f"expectHealthy: expected 1 or more, got {self.expect_healthy}")
        if self.expect_healthy is not None and self.weight:
            raise ValueError("expectHealthy: a check with a weight makes no node unfit; remove one of the two keys")
        if not -253 <= self.weight <= 253:
            raise ValueError(f"expected a weight of -253 to 253, got {self.weight}")
        if not 0.1 <= self.interval <= 3600:
            raise ValueError(f"expected an interval of 100ms-1h, got {self.interval:g} s")
        if self.timeout is not None and not 0.01 <= self.timeout <= 3600:
            raise ValueError(f"expected a timeout of 10ms-1h, got {self.timeout:g} s")
        for key, count in (("rise", self.rise), ("fall", self.fall)):
            if not 1 <= count <= 100:
                raise ValueError(f"expected {key} of 1-100, got {count}")


#: The keys that all health checks share. Any other key belongs to the check's type.
HEALTH_CHECK_KEYS = ("type", "interval", "timeout", "rise", "fall", "weight", "expectHealthy")


@frozen(kw_only=True)
class NativeVirtualIP:
    """A virtual IP is an address that moves to another node when its node fails.

    The node that currently has the address is called its holder.
    """

    name: str = field(default="", validator=object_name)
    """The name of the virtual IP in `bindTo`, in commands and in the status. The name must be unique, and cannot be
    `all`. By default the virtual IP is named after its address, with `-` for each `:`.
    """
    address: IPAddress = field(validator=virtual_address)
    """The IPv4 or IPv6 address. The address must not be the own address of a node in the election's `members`, or a
    loopback, multicast, reserved or broadcast address. If the interface has no other address in the same subnet, add
    the prefix length, as in `192.168.0.75/24`. The holder then assigns that prefix, with a route to the subnet.
    """
    interface: str = field(default="auto", validator=interface_name)
    """The network interface that gets the address. `auto` chooses the interface through which the machine reaches the
    address's subnet, or else the interface of the default route. For a link-local IPv6 address, you have to name the
    interface. Two virtual IPs may have the same link-local address on different interfaces.
    """
    group: str | None = field(default=None, validator=optional(object_name))
    """The name of the group that this virtual IP belongs to. All virtual IPs of a group fail over together. By default
    the virtual IP belongs to a group with the same name as the virtual IP.
    """
    announce: tuple[str | Mapping[str, object], ...] = ("address", "arp")
    """The announcers that make the address reachable on its holder, in the order in which they run. By default
    `address` assigns the address to the interface, and `arp` then tells the neighbours. Each entry is either the name
    of an announcer, or a mapping from that name to options for this virtual IP, as in
    `[address, {arp: {alsoOn: [vlan7]}}]`. The list cannot be empty.
    """

    def __attrs_post_init__(self) -> None:
        if self.address.version == 6 and self.address.is_link_local and self.interface == "auto":
            raise ValueError(f"{self.address} is link-local: name the interface")
        if not self.announce:
            raise ValueError("announce is empty: without an announcer no machine would answer for the address")
        if self.name == "all":
            raise ValueError('a virtual IP cannot be called "all": bindTo uses the word')


@frozen(kw_only=True)
class NativeBackend:
    """A backend is a server to which a load balancer sends clients.

    Each entry of `backends` has one of these forms:

    - `192.168.0.81:8080` or `https://192.168.0.81:8443` is short for one of the next two.
    - `{address: 192.168.0.81, port: 8080}` is one server, by IP address or host name.
    - `{url: "https://192.168.0.81:8443"}` is one server, by URL.
    - `{members: raft, port: 6444}` stands for all members of an election.
    - `{source: NAME}` stands for the backends that a source supplies.
    """

    address: IPAddress | str | None = field(default=None, validator=backend_host)
    """The IP address or the host name of the backend. Add the port as in `192.168.0.81:8080`, or set `port`."""
    url: str | None = None
    """The backend as a URL that begins with `http://` or `https://`, instead of `address`. If the URL has no port,
    kubevip uses `port`, or else 80 or 443. The URL cannot have a user, a password, a query or a fragment. If the URL
    has a path such as `/app`, the proxy `http` sends a request for `/x` to `/app/x`. Health checks do not get this
    prefix. The proxy `envoy` refuses a URL with a path.
    """
    members: str | None = None
    """The name of an election that lists `members`. The address of every member becomes a backend. This key needs
    `port`.
    """
    source: str | None = None
    """The name of an entry in `sources` that supplies backends. The source also gives their ports and weights, so this
    key must be the only one in the entry.
    """
    port: Port | None = None
    """The port of the backend. This key is required in an entry that has `address` or `members`."""
    weight: int = 1
    """The backend's share of new connections relative to the other backends, from 0 to 256. A backend of weight 0 gets
    no new connections.
    """
    backup: bool = False
    """If true, the backend is a fallback: it gets clients only while all backends without this key are down."""
    check: bool = True
    """If false, the load balancer's `healthCheck` skips this backend. The status then does not count the backend as
    down, even when the backend refuses a client.
    """

    def __attrs_post_init__(self) -> None:
        if sum(way is not None for way in (self.address, self.url, self.members, self.source)) != 1:
            raise ValueError("expected one of address, url, members, source")
        if self.source is not None:
            if (self.port, self.weight, self.backup, self.check) != (None, 1, False, True):
                raise ValueError(
                    "source excludes the other keys: it gives the port, the weight and backup of each backend"
                )
            return
        if not 0 <= self.weight <= 256:
            raise ValueError(f"expected a weight of 0-256, got {self.weight}")
        if self.url is None:
            if self.port is None:
                raise ValueError('missing required key "port"; write a backend like 192.168.0.81:8080')
            return
        port = backend_url(self.url, self.port).port
        if self.port is not None and self.port != port:
            raise ValueError(f"port {self.port} contradicts port {port} of the URL; leave one out")


@frozen(kw_only=True)
class NativeLoadBalancer:
    """A load balancer listens on a port, and distributes its clients over backends.

    Each load balancer uses one proxy, the component that forwards its traffic: `tcp`, `http`, `nft` or `envoy`. To set
    options of that proxy for one load balancer, write them in the load balancer under the proxy's name, as in
    `http: {requestTimeout: 30s}`.
    """

    name: str = field(validator=free_text)
    """The name of the load balancer in the status and in the log. The name is free text of up to 200 characters, and
    must be unique.
    """
    type: str = field(validator=object_name)
    """The protocol to balance, such as `tcp`, `http` or `udp`."""
    port: Port
    """The port on which the load balancer listens."""
    bind_to: tuple[str, ...] | str
    """Where the load balancer listens, in one of three forms. With the name of a virtual IP, or a list of such names,
    the load balancer listens on those addresses, and only on the node that holds them. With `all`, the load balancer
    always listens on every address of every node. With an IP address that the nodes have themselves, such as
    `127.0.0.1`, the load balancer always listens on that address; `0.0.0.0` means all IPv4 addresses, and `"::"` all
    IPv6 addresses.
    """
    proxy: str | None = None
    """The proxy that carries the traffic, where several support the protocol: for example `nft` for `type: tcp`, or
    `envoy` for `type: http`. The default is the proxy with the same name as `type`, and `nft` for `udp`.
    """
    backends: tuple[NativeBackend, ...] = ()
    """The servers that get the clients. At least one backend is required, with two exceptions. The list may be empty if
    the `routes` in the proxy's options name their own backends. The list may also be empty if the proxy answers all
    requests itself, with redirects or fixed responses.
    """
    drain: Duration = field(default=Duration(10.0))
    """How long open connections may continue after you remove their backend or their listener. After an upgrade of
    kubevip without downtime, the connections that were already open may continue for an hour. If you set `drain`
    explicitly, its value replaces that hour. The UDP clients of a drained backend also move after this time.
    """
    health_check: Mapping[str, object] | None = None
    """How kubevip checks the backends, such as `{type: http, path: /healthz}`. Without a check, the proxies `tcp` and
    `http` skip a backend for 2 seconds after it has failed to accept a connection. The proxies `nft` and `envoy` have a
    default check instead: every 2 seconds, these proxies test that each TCP backend accepts a connection.
    """


#: These keys cannot be the name of a section with options.
LOAD_BALANCER_KEYS = ("name", "type", "port", "bindTo", "proxy", "backends", "drain", "healthCheck")


@frozen(kw_only=True)
class NativeFile:
    """The top level of a configuration file in the native format.

    The sections `elections`, `announcers`, `proxies`, `sources`, `agents` and `observers` all have the same form. Each
    entry in such a section configures one provider, which is a feature that a plugin supplies, such as the election
    `raft`. Normally the entry has the provider's name, as in `elections: {raft: {...}}`. To give an entry another name,
    or to use a provider twice, write the provider's name in the entry's key `type`, as in
    `elections: {rack1: {type: raft, ...}}`. An announcer or a proxy that uses only its defaults needs no entry.
    """

    advice_for_unknown_keys: ClassVar[dict[str, str]] = {
        "lostAccessRules": (
            "`kubevip import` could not convert these lines, which kept clients out: "
            "restrict access in another way, and then remove this key"
        )
    }

    api_version: Literal["kubevip/v1"]
    """Marks the file as one of the native format. kubevip reads a file without this key in the original format of
    kube-vip 0.1.
    """
    cluster: str = ""
    """A name of your choice for the whole installation. This name is also the default for `cluster` in each election
    that lists `members`.
    """
    elections: Sections = _NONE
    """The elections, by name. An election chooses the holder of a group."""
    announcers: Sections = _NONE
    """The settings of announcers, by name. An announcer makes a virtual IP reachable on its holder, for example by
    assigning it to an interface, or by sending ARP or BGP messages. Each virtual IP lists its announcers in `announce`.
    """
    proxies: Sections = _NONE
    """The settings of proxies, by name. A proxy carries the traffic of load balancers. These settings apply to all load
    balancers that use the proxy.
    """
    sources: Sections = _NONE
    """Further sources of configuration, by name. A source adds virtual IPs, load balancers or backends to those of the
    file, for example from the Services of a Kubernetes cluster.
    """
    agents: Sections = _NONE
    """Background tasks, by name. An agent runs on every node, unless its section has the key `group` with the name of a
    group. The agent then runs only on the node that holds that group.
    """
    observers: Sections = _NONE
    """The observers, by name. An observer reports what happens on the node, for example as metrics, on a web page, or
    by running a hook.
    """
    groups: Sections = _NONE
    """The groups of virtual IPs, by name. All virtual IPs of a group are on the same node, and fail over together. A
    group that uses only the defaults needs no entry.
    """
    virtual_ips: tuple[Mapping[str, object] | str, ...] = field(default=(), metadata={"key": "virtualIPs"})
    """The virtual IPs: addresses that move to another node when their node fails. An entry such as `192.168.0.75` is
    short for `{address: 192.168.0.75}`.
    """
    load_balancers: tuple[Mapping[str, object], ...] = ()
    """The load balancers. Each listens on a port, and distributes its clients over a list of backends."""
