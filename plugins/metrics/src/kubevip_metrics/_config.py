"""The configuration of the Prometheus endpoint: the section `observers.metrics` of the configuration file.

The docstrings below appear in the reference manual.
"""

from __future__ import annotations

from ipaddress import IPv4Address, IPv6Address

from attrs import field, frozen

from kubevip_observing.options import check_listen, split


@frozen(kw_only=True)
class MetricsConfig:
    """The observer `metrics` serves metrics for Prometheus, and health probes, over HTTP."""

    listen: str = field(default="127.0.0.1:2112", validator=check_listen)
    """The address and port to listen on. `[::]:2112` listens on every address of the machine. There is no password and
    no TLS, so anybody who can connect can read what `kubevip status` shows: the names, addresses and states of nodes,
    virtual IPs and backends.
    """
    kube_vip_names: bool = False
    """If true, kubevip also serves the metrics that dashboards for kube-vip read: `kube_vip_build_info`,
    `kube_vip_is_leader` and `kube_vip_leader_election_transitions_total`. Their label `lease_name` contains the name of
    the group.
    """

    @property
    def address(self) -> IPv4Address | IPv6Address:
        """The address of `listen`."""
        return split(self.listen)[0]

    @property
    def port(self) -> int:
        """The port of `listen`."""
        return split(self.listen)[1]
