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

    You need it only if kubevip balances the Services itself, and kube-proxy would intercept their traffic first. That
    happens before Kubernetes 1.30, and when another program writes the status of the Services. Do not run the agent
    where kube-proxy balances.

    The agent runs on every node. It applies to the addresses from the pools that kubevip holds on that node.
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
    """If true, the rules stay in place when kubevip is stopped normally. After a crash they always stay."""
