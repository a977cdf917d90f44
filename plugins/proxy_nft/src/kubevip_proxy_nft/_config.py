"""User settings: for the provider, and for each load balancer under `nft:`."""

from __future__ import annotations

from ipaddress import IPv4Network, IPv6Network
from typing import Literal

from attrs import frozen

from kubevip import LoadBalancer
from kubevip_dataplane.options import BackendOptions


@frozen(kw_only=True)
class NftConfig:
    """The proxy `nft` balances TCP and UDP inside the kernel, with nftables rules.

    This proxy serves the load balancers of `type: udp`, and those of `type: tcp` that have `proxy: nft`. The proxy
    needs Linux 5.12 or later.
    """

    flowtable: bool = False
    """If true, the packets of established connections take the kernel's fast path, a flowtable. These packets then
    bypass all further rules, including those of firewalls, and their bytes are not counted. This key needs the kernel
    module `nft_flow_offload`.
    """


@frozen(kw_only=True)
class NftOptions(BackendOptions):
    """These options apply to one load balancer that uses the proxy `nft`."""

    balance: Literal["random", "roundRobin"] = "random"
    """How the kernel chooses a backend for a new connection: at random, or in turn. In both cases each backend gets a
    share of the connections that corresponds to its weight.
    """
    client_affinity: bool = False
    """If true, the proxy uses sticky sessions by client address. All connections from one address go to the same
    backend, as long as that backend is up. All nodes choose the same backend.
    """
    masquerade: bool = True
    """If true, the backends see the node's address as the source of each connection (source NAT). If false, the
    backends see the client's own address, and must use the node as their router so that their replies pass through the
    node.
    """
    source_ranges: tuple[IPv4Network | IPv6Network, ...] = ()
    """The networks whose clients may connect, such as `[192.168.0.0/24]`. All other clients are refused. By default
    every client may connect.
    """
    direct: bool = False
    """If true, the load balancer uses direct server return (DSR). The node forwards packets to the backends unchanged,
    and the backends reply directly to the clients, so connections survive the loss of a node. Each backend must have
    the virtual IP itself, and share a network segment with the nodes. With `direct: true`, `masquerade` has no effect,
    and `balance` must keep its default.
    """
    require_local_socket: bool = True
    """If true, a backend on the node itself counts as down while no socket listens there and another backend is up,
    because the node cannot forward clients to its own published port or NodePort. Set it to false if IPVS serves such
    a port, which needs no socket. It has no effect with `direct: true`, or with `clientAffinity` on a port that no
    check tests.
    """

    def __attrs_post_init__(self) -> None:
        """Check how the options relate.

        :raises ValueError: naming the field.
        """
        if self.source_address is not None and (self.direct or not self.masquerade):
            raise ValueError(
                "sourceAddress: with `direct` or `masquerade: false` the backends see the client; remove one"
            )
        if self.direct and self.switching_key:
            raise ValueError(f"{self.switching_key}: with `direct` connections outlive a switch; remove one of the two")
        if self.direct and self.balance != "random":
            raise ValueError("balance: with `direct` all nodes choose a backend by a hash of the client; leave it out")


def is_direct(balancer: LoadBalancer) -> bool:
    """Return whether a load balancer of this proxy has DSR."""
    options = balancer.options.get(balancer.proxy)
    return isinstance(options, NftOptions) and options.direct
