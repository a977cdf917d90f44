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
    """The address ranges, their origin, and the packet filter that gets them."""

    backend: BackendKind = BackendKind.AUTO
    """auto: nftables, iptables where the kernel has no nf_tables for it, and nothing beside kube-proxy in IPVS mode."""
    ranges: tuple[IPv4Network | IPv6Network, ...] = ()
    """Networks that are led past kube-proxy whole, held or not; then the cluster is not read."""
    keep_rules: bool = False
    """Whether the rules stay when kubevip stops in good order. After a crash they always do."""
