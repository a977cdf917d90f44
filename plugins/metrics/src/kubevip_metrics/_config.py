"""Configuration of the metrics."""

from __future__ import annotations

from ipaddress import IPv4Address, IPv6Address

from attrs import field, frozen

from kubevip_observing.options import check_listen, split


@frozen(kw_only=True)
class MetricsConfig:
    """Where metrics are served, and under which names."""

    listen: str = field(default="127.0.0.1:2112", validator=check_listen)
    """Address and port. Anybody who reaches them reads all that `kubevip status` shows: nothing asks for a password."""
    kube_vip_names: bool = False
    """Whether metrics are also served under the names of kube-vip, for its dashboards."""

    @property
    def address(self) -> IPv4Address | IPv6Address:
        """The address of `listen`."""
        return split(self.listen)[0]

    @property
    def port(self) -> int:
        """The port of `listen`."""
        return split(self.listen)[1]
