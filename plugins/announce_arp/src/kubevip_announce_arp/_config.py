"""The settings of the announcers "address" and "arp"."""

from __future__ import annotations

import enum
from ipaddress import IPv4Network, IPv6Network
from typing import Literal

from attrs import field, frozen

from kubevip import Duration, IPAddress

#: Without a fence: how long an address lives when nothing renews it, and how often it is renewed.
UNFENCED_LIFETIME_SECONDS = 2
UNFENCED_RENEW_SECONDS = 0.5
#: Without a fence: how long another node waits before it takes over. A process that is only late removes its addresses
#: within this time. A hung process keeps them until they expire, and the kernel may expire them late.
UNFENCED_FAILOVER_SECONDS = 0.5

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
    """The announcer "address": the address on the interface, behind a fence."""

    fence: FencePolicy = FencePolicy.AUTO
    """With `required` a node without nf_tables does not hold addresses; with `off` only the address lifetime protects
    against a process that hangs, which has no hard bound."""
    lifetime: Duration = field(default=Duration(10.0))
    """How long an address stays when kubevip does not renew it, in whole seconds; 2 s when there is no fence."""
    renew: Duration = field(default=Duration(3.0))
    """How often the lifetime is renewed; 0.5 s when there is no fence."""
    probes: int = 3
    """How often to ask the network for an address before the first claim; 0 = do not ask. An address that a member of
    its group has announced is claimed without this."""
    probe_interval: Duration = field(default=Duration(0.2))
    """How long to wait for an answer to each probe. RFC 5227 1.1 waits 1-2 s, on networks of any size."""
    tell_clients: bool = True
    """Whether a holder sends its list of open connections to the nodes that could follow it, and a new holder tells
    those clients that their connections are gone."""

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
    """The announcer "arp": gratuitous ARP and unsolicited neighbour advertisements."""

    count: int = 3
    """How many announcements follow a failover. Neighbours that run Linux ignore a second one within 1 s."""
    interval: Duration = field(default=Duration(1.1))
    """The time between these announcements."""
    refresh: Duration = field(default=Duration(60.0))
    """How often to announce after that, so that no switch forgets where the address is (300 s); 0 = never."""
    on_conflict: OnConflict = OnConflict.DEFEND
    """Whether to defend the address when another machine claims it."""
    rate: int = 20_000
    """How many frames may leave per second and interface, when many addresses are taken at once; a tenth in one
    burst."""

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
    """The announcement of one virtual IP: `announce: [address, {arp: {...}}]`."""

    also_on: tuple[str, ...] = ()
    """Further interfaces on which to announce the address and answer for it; `*`: all that lead to a network."""


@frozen(kw_only=True)
class VirtualRoute:
    """A route of the holder, as `ip route` has it: `{to: 10.8.0.0/16, via: 192.168.0.1}`."""

    to: IPv4Network | IPv6Network
    """The destination; `0.0.0.0/0` or `::/0` for a default route."""
    via: IPAddress | None = None
    """The gateway; None: the destination is on the link of `interface`."""
    interface: str | None = None
    """The interface; None: the one that reaches `via`."""
    source: IPAddress | None = None
    """The source address that the machine prefers for this destination, such as the virtual IP."""
    table: int = 254
    """The number of the routing table; 254 is `main`."""
    metric: int = 0
    """Of two routes to one destination the one with the lower metric is used; 0: the kernel's default."""
    type: Literal["unicast", "blackhole", "unreachable", "prohibit"] = "unicast"
    """Whether packets are forwarded, dropped, or refused with one of two ICMP errors."""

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
    """The announcer "virtual-routes": routes that come and go with a virtual IP. Each virtual IP lists its own."""


@frozen(kw_only=True)
class VirtualRoutesOptions:
    """The routes of one virtual IP: `announce: [address, arp, {virtual-routes: {routes: [...]}}]`."""

    routes: tuple[VirtualRoute, ...] = ()
    """The routes that the node has while it holds the address."""
