"""The values from which the nftables rules of a listener (one balanced port) are built: its port and its backends."""

from __future__ import annotations

from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network
from typing import Literal

from attrs import field, frozen

#: The numbers of the transports that are balanced (RFC 790), by the `type` of a load balancer.
TRANSPORTS = {"tcp": 6, "udp": 17}
TRANSPORT_NAMES = {number: name for name, number in TRANSPORTS.items()}


@frozen(kw_only=True)
class Target:
    """A backend that new connections may get."""

    address: IPv4Address | IPv6Address
    port: int
    weight: int = 1
    machine: frozenset[tuple[int, int]] = field(default=frozenset(), repr=False)
    """For sticky sessions: the port and weight of each backend at this address, up or not. Empty for the only one."""


@frozen(kw_only=True)
class Balanced:
    """A port, at one address or at every one of this machine (None), and the backends that its connections get."""

    transport: int
    address: IPv4Address | IPv6Address | None
    port: int
    targets: tuple[Target, ...] = ()
    is_masqueraded: bool = True
    """Whether backends see this machine as the client, so that their answers come back here."""
    source_address: IPv4Address | IPv6Address | None = None
    """The address under which backends of its IP version see this machine; None: the kernel chooses."""
    draws: Literal["random", "turns", "source"] = "random"
    """How a new connection gets its backend: at random, in turn, or by its client's address."""
    sources: tuple[IPv4Network | IPv6Network, ...] = ()
    """The networks whose clients are let in; empty: all clients."""
    is_waiting: bool = False
    """Whether a backend's first check is in progress. Packets are dropped meanwhile, so that clients retransmit."""
    former: frozenset[Target] = frozenset()
    """Backends that get no new connections, but whose bytes are still counted."""

    @property
    def versions(self) -> tuple[int, ...]:
        """The versions of IP in which clients come."""
        return (4, 6) if self.address is None else (self.address.version,)
