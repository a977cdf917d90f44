"""User settings: for the provider, and for each load balancer under `nft:`."""

from __future__ import annotations

from ipaddress import IPv4Network, IPv6Network
from typing import Literal

from attrs import frozen

from kubevip import LoadBalancer


@frozen(kw_only=True)
class NftConfig:
    """An instance of the balancer in the kernel."""

    flowtable: bool = False
    """Whether packets of established connections use a flowtable, if the kernel supports it. They then bypass all
    further rules, including those of firewalls, and their bytes are not counted."""


@frozen(kw_only=True)
class NftOptions:
    """One load balancer's options for directing its connections."""

    balance: Literal["random", "roundRobin"] = "random"
    """How a backend is chosen: at random, as often as its weight says, or in turn."""
    client_affinity: bool = False
    """Sticky sessions: whether all connections from one client address go to the same backend while it is up. All nodes
    choose the same backend."""
    masquerade: bool = True
    """Whether backends see this machine as the client. With `false` they see the client's own address, and have to send
    their answers through this machine: it is their router."""
    source_ranges: tuple[IPv4Network | IPv6Network, ...] = ()
    """Networks whose clients are let in; all others are refused. Default: all clients."""
    direct: bool = False
    """Direct server return (DSR): whether packets go to the backends unchanged, and the backends reply to the clients
    directly. The backends need the virtual IP, and a segment in common with the nodes. Connections then survive the
    loss of a node."""

    def __attrs_post_init__(self) -> None:
        """Check how the options relate.

        :raises ValueError: naming the field.
        """
        if self.direct and self.balance != "random":
            raise ValueError("balance: with `direct` all nodes choose a backend by a hash of the client; leave it out")


def is_direct(balancer: LoadBalancer) -> bool:
    """Return whether a load balancer of this proxy has DSR."""
    options = balancer.options.get(balancer.proxy)
    return isinstance(options, NftOptions) and options.direct
