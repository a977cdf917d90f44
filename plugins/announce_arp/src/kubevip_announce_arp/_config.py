"""The configuration keys of the announcers "address", "arp" and "virtual-routes".

The docstrings below are the text of the configuration reference.
"""

from __future__ import annotations

import enum
from ipaddress import IPv4Network, IPv6Network
from typing import Literal

from attrs import field, frozen

from kubevip import Duration, IPAddress

#: Without a fence: how long an address lives when nothing renews it, and how often it is renewed.
UNFENCED_LIFETIME_SECONDS = 2
UNFENCED_RENEW_SECONDS = 0.5
#: Without a fence: how long another node waits before it takes over. The addresses of a hung process have expired by
#: then: it may extend them to 0.5 s beyond its lease of 2.4 s, and the kernel may remove them 1.25 s late.
UNFENCED_FAILOVER_SECONDS = 4.5
#: Without a fence: the time within which a process that is only late removes its addresses itself.
UNFENCED_WITHDRAWAL_SECONDS = 0.5

#: In `alsoOn` this stands for every interface that leads to a network outside the machine.
EVERY_DEVICE = "*"


class FencePolicy(enum.Enum):
    """Whether to use the kernel fence where there is one, to refuse to start without it, or to leave it out."""

    AUTO = "auto"
    REQUIRED = "required"
    OFF = "off"


class OnConflict(enum.Enum):
    """The answer to another machine that claims a held address: claim it back (at most once in 10 s), or log it."""

    DEFEND = "defend"
    IGNORE = "ignore"


@frozen(kw_only=True)
class AddressConfig:
    """The announcer `address` assigns a virtual IP to a network interface of its holder.

    This announcer also sets up the fence. Because the kernel enforces the fence, it prevents a split brain even if
    kubevip hangs or is killed.
    """

    fence: FencePolicy = FencePolicy.AUTO
    """Whether to use the fence, which blocks the virtual IP in the kernel when the holder's lease expires. `auto` uses
    the fence if the kernel has nf_tables. With `required`, a node without nf_tables holds no addresses. With `off`, the
    node has no fence. If kubevip hangs on a node without the fence, the address stays until the kernel removes it, 2
    to 3 seconds later. With `raft`, a failover from such a node therefore waits until 4.5 seconds after the holder last
    renewed its lease. With `vrrp`, the next holder waits for as long as its `probes` are answered.
    """
    lifetime: Duration = field(default=Duration(10.0))
    """How long the kernel keeps an address that kubevip has stopped renewing, in whole seconds and at least `2s`.
    kubevip renews 100 addresses at a time, and therefore lengthens the lifetime on a node that holds more than 100.
    With 1,000 addresses, the lifetime is ten times as long. A node that does not use the fence (see `fence`) ignores
    this key, and uses 2 seconds.
    """
    renew: Duration = field(default=Duration(3.0))
    """How often kubevip renews the lifetime of the addresses, from `100ms` to half of `lifetime`. This key applies only
    on a node that uses the fence (see `fence`). A node without the fence ignores this key, and renews every 500 ms.
    """
    probes: int = 3
    """How many times the node asks the network whether another machine already uses an address, before it assigns the
    address. The range is 0 to 10, and 0 turns this duplicate address detection off. The node skips the probes if a node
    of the same group has already announced the address. If another machine answers, kubevip refuses only that virtual
    IP, and probes for it again later. If a kubevip in another election holds the address too, as after a network fault,
    one of the two holders gives the address up. 0 turns that off too, and also `linkCheck`.
    """
    probe_interval: Duration = field(default=Duration(0.2))
    """How long the node waits for an answer to each of the `probes`, from `20ms` to `2s`."""
    link_check: bool = True
    """If true, the node asks its neighbours whether its links pass frames, and whether other holders answer for their
    virtual IPs. Groups then leave a node whose link has carrier but is dead. These checks cost each daemon at most 5
    ARP frames a second, and 10 while it suspects a fault. Give all nodes the same value.
    """
    tell_clients: bool = True
    """If true, a new holder tells the clients of a failed node that their TCP connections are gone, so that they
    reconnect without waiting for a timeout. To make this possible, each holder keeps sending the list of its open
    connections to the nodes that could replace it. This key works only with the election `raft`.
    """

    def __attrs_post_init__(self) -> None:
        """Check how the settings relate.

        :raises ValueError: naming the field.
        """
        if self.lifetime < 2 or self.lifetime % 1 > 0:
            raise ValueError(f"lifetime: {self.lifetime:g} s is not a whole number of seconds, 2 or more")
        if not 0.1 <= self.renew <= self.lifetime / 2:
            raise ValueError(f"renew: {self.renew:g} s is not between 0.1 s and half the lifetime")
        if not 0 <= self.probes <= 10:
            raise ValueError(f"probes: {self.probes} is not between 0 and 10")
        if not 0.02 <= self.probe_interval <= 2:
            raise ValueError(f"probeInterval: {self.probe_interval:g} s is not between 20 ms and 2 s")


@frozen(kw_only=True)
class ArpConfig:
    """The announcer `arp` tells the other machines on the network segment that a virtual IP has moved to this node.

    The announcer sends gratuitous ARP for IPv4, and unsolicited neighbour advertisements for IPv6. List `arp` after
    `address` in `announce`.
    """

    count: int = 3
    """How many announcements a new holder sends after a failover, from 1 to 20. The holder sends the first announcement
    at once.
    """
    interval: Duration = field(default=Duration(1.1))
    """The time between the announcements after a failover, from `50ms` to `60s`. The default is just over a second,
    because Linux ignores a second change to an ARP entry within one second.
    """
    refresh: Duration = field(default=Duration(60.0))
    """How often the holder repeats the announcement later on, so that switches do not forget where the address is. Give
    at least `1s`, or `0s` to turn the repetition off.
    """
    on_conflict: OnConflict = OnConflict.DEFEND
    """Decides what the holder does when another machine claims the virtual IP. With `defend`, the holder announces the
    address again, at most once in 10 seconds. With `ignore`, the holder sends nothing. kubevip logs the conflict in
    both cases.
    """
    rate: int = 20_000
    """The maximum number of frames per second that the node sends on one interface when it takes many addresses at
    once, from 10 to 100000. A tenth of this number may leave in one burst.
    """

    def __attrs_post_init__(self) -> None:
        """Check how the settings relate.

        :raises ValueError: naming the field.
        """
        if not 1 <= self.count <= 20:
            raise ValueError(f"count: {self.count} is not between 1 and 20")
        if not 0.05 <= self.interval <= 60:
            raise ValueError(f"interval: {self.interval:g} s is not between 50 ms and 60 s")
        if 0 < self.refresh < 1 or self.refresh < 0:
            raise ValueError(f"refresh: {self.refresh:g} s is neither 0 (never) nor at least 1 s")
        if not 10 <= self.rate <= 100_000:
            raise ValueError(f"rate: {self.rate} is not between 10 and 100000 frames a second")


@frozen(kw_only=True)
class ArpOptions:
    """These options change how the announcer `arp` announces one virtual IP.

    Write these options in the virtual IP's `announce`, as in `announce: [address, {arp: {alsoOn: [vlan7]}}]`.
    """

    also_on: tuple[str, ...] = ()
    """Further network interfaces on which the holder announces the virtual IP and answers requests for it. `"*"` stands
    for all interfaces except those of containers and overlay networks.
    """


@frozen(kw_only=True)
class VirtualRoute:
    """A route that the node has while it holds the virtual IP, such as `{to: 10.8.0.0/16, via: 192.168.0.1}`.

    A `unicast` route needs `via`, `interface` or both. A route of any other type cannot have these keys.
    """

    to: IPv4Network | IPv6Network
    """The destination network. Use `0.0.0.0/0` or `::/0` for a default route."""
    via: IPAddress | None = None
    """The IP address of the gateway. Without a gateway, the destination is directly reachable on `interface`."""
    interface: str | None = None
    """The network interface through which the packets leave. The default is the interface that reaches `via`."""
    source: IPAddress | None = None
    """The source address that the node prefers for packets to this destination, such as the virtual IP. By default the
    kernel chooses the source address.
    """
    table: int = 254
    """The number of the routing table that gets the route, from 1 to 4294967295. Table 254 is `main`."""
    metric: int = 0
    """The metric of the route, up to 4294967295. Of two routes to the same destination, the kernel uses the one with
    the lower metric. 0 stands for the kernel's default.
    """
    type: Literal["unicast", "blackhole", "unreachable", "prohibit"] = "unicast"
    """The type of the route, as in `ip route`. `unicast` forwards packets, and `blackhole` drops them silently.
    `unreachable` and `prohibit` reject them with an ICMP error. A `unicast` route needs `via`, `interface` or both. A
    route of any other type cannot have these two keys.
    """

    def __attrs_post_init__(self) -> None:
        if any(it is not None and it.version != self.to.version for it in (self.via, self.source)):
            raise ValueError(f"via and source have to be IPv{self.to.version}, like {self.to}")
        if (self.type == "unicast") != (self.via is not None or self.interface is not None):
            raise ValueError("a unicast route needs via or interface, and any other type has neither")
        if self.interface is not None and not (0 < len(self.interface) <= 15 and self.interface.isprintable()):
            raise ValueError(f"interface: expected the name of an interface, got {self.interface[:40]!r}")
        if not 0 < self.table < 1 << 32 or not 0 <= self.metric < 1 << 32:
            raise ValueError("expected a table of 1-4294967295, and a metric of 0-4294967295")


@frozen(kw_only=True)
class VirtualRoutesConfig:
    """The announcer `virtual-routes` adds routes to a node while it holds a virtual IP.

    This announcer corresponds to `virtual_routes` in keepalived. The announcer itself has no keys, because each virtual
    IP lists its own routes.
    """


@frozen(kw_only=True)
class VirtualRoutesOptions:
    """These options list the routes that come and go with one virtual IP.

    List `virtual-routes` after `address` in the virtual IP's `announce`, as in
    `[address, arp, {virtual-routes: {routes: [{to: 10.8.0.0/16, via: 192.168.0.1}]}}]`.
    """

    routes: tuple[VirtualRoute, ...] = ()
    """The routes that the node adds when it takes the virtual IP, and removes when it gives the address up."""
