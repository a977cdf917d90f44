"""Configuration of the agent."""

from __future__ import annotations

import enum
from ipaddress import IPv4Network, IPv6Network

from attrs import frozen

from kubevip_k8s.options import PoolOptions


class BackendKind(enum.Enum):
    """The packet filter that keeps the ranges."""

    AUTO = "auto"
    NFTABLES = "nftables"
    IPTABLES = "iptables"


@frozen(kw_only=True)
class StarboardConfig(PoolOptions):
    """The agent `starboard` makes the traffic for Service addresses bypass kube-proxy, and reach kubevip's listeners.

    You need this agent only if kubevip balances the Services itself (`balance: kubevip`), but kube-proxy intercepts
    their traffic first. kube-proxy does so in Kubernetes versions before 1.30, and also when a program other than
    kubevip writes the status of the Services. Do not run the agent if you want kube-proxy to balance the Services.

    The agent runs on every node. Traffic bypasses kube-proxy only if its destination is in an address pool, and kubevip
    holds that address on the node.
    """

    backend: BackendKind = BackendKind.AUTO
    """The packet filter that gets the agent's rules. `auto` uses nftables, or iptables if the kernel cannot translate
    addresses with nf_tables. `auto` writes no rules while the node has the interface `kube-ipvs0`, because kube-proxy
    in IPVS mode cannot be bypassed.
    """
    ranges: tuple[IPv4Network | IPv6Network, ...] = ()
    """Networks that bypass kube-proxy as a whole, whether or not this node holds their addresses. The node's own
    addresses are exempt. If you set this key, the agent does not read the pools, and needs no access to the cluster.
    """
    keep_rules: bool = False
    """If true, the agent's packet filter rules stay in place when kubevip is stopped normally. After a crash the rules
    always stay.
    """
