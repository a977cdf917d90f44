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
    """Whether packets of established connections go from device to device past all further rules, those of firewalls
    included, where the kernel can do that. Their bytes are not counted then."""


@frozen(kw_only=True)
class NftOptions:
    """One load balancer's options for directing its connections."""

    balance: Literal["random", "roundRobin"] = "random"
    """How a backend is chosen: at random, as often as its weight says, or in turn."""
    client_affinity: bool = False
    """Whether all connections of one client address go to one backend for as long as that is up. All nodes choose the
    same."""
    masquerade: bool = True
    """Whether backends see this machine as the client. With `false` they see the client's own address, and have to send
    their answers through this machine: it is their router."""
    source_ranges: tuple[IPv4Network | IPv6Network, ...] = ()
    """Networks whose clients are let in; all others are refused. Default: all clients."""
    direct: bool = False
    """Whether packets go to the backends as they are, and the backends answer the clients themselves. They need the
    virtual IP, and a segment in common with the nodes. Connections then survive the loss of a node."""

    def __attrs_post_init__(self) -> None:
        """Check how the options relate.

        :raises ValueError: naming the field.
        """
        if self.direct and self.balance != "random":
            raise ValueError("balance: with `direct` all nodes choose a backend by a hash of the client; leave it out")


def is_direct(balancer: LoadBalancer) -> bool:
    """Return whether a load balancer of this proxy has direct return."""
    options = balancer.options.get(balancer.proxy)
    return isinstance(options, NftOptions) and options.direct
