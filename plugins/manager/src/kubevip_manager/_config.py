"""Configuration of the source "manager"."""

from __future__ import annotations

import re
from typing import Literal

from attrs import field, frozen, validators

from kubevip import Duration, Port
from kubevip_k8s.options import ApiOptions, parse_lease_name

#: RFC 1123. The last label begins with a letter, so a mistyped address is no name.
HOST_NAME = r"(?=.{1,254}$)([A-Za-z0-9][-A-Za-z0-9]{0,62}\.)*[A-Za-z][-A-Za-z0-9]{0,62}\.?"


def _check_host_name(_: object, __: object, name: str) -> None:
    if not re.fullmatch(HOST_NAME, name):
        raise ValueError(f'expected a host name, got "{name[:80]}"')


def _check_lease(_: object, __: object, lease: str | None) -> None:
    if lease is not None:
        parse_lease_name(lease)


@frozen(kw_only=True)
class HostName:
    """A name whose address is the virtual IP of the control plane."""

    name: str = field(validator=_check_host_name)
    """The name. It is looked up every 3 s, and the last answer stays while there is none."""
    families: Literal["first", "ipv4", "ipv6", "dual"] = "first"
    """The families of the addresses: the first answer's, one that is named, or both."""
    interface: str = "auto"
    """The device of the addresses."""
    announce: tuple[str, ...] = ("address", "arp")
    """The announcers, as for `virtualIPs`."""


@frozen(kw_only=True)
class Balance:
    """A load balancer on the control plane's addresses, in front of the API servers of all its Nodes."""

    port: Port = field(default=Port(6443))
    """The port that clients connect to."""
    backend_port: Port = field(default=Port(6443))
    """The port of the API servers."""


@frozen(kw_only=True)
class Services:
    """The Services that the source `k8s` serves."""

    namespaces: tuple[str, ...] = ()
    """The namespace of the Services, at most one; default: all."""
    load_balancer_class: str = "kube-vip.io/kube-vip-class"
    """The class of the Services."""
    only_class: bool = False
    """Whether Services without a class are left alone."""
    lease: str | None = field(default=None, validator=_check_lease)
    """NAMESPACE/NAME of their common Lease; default: each has its own."""

    def __attrs_post_init__(self) -> None:
        if len(self.namespaces) > 1:
            raise ValueError("namespaces: name at most one")


@frozen(kw_only=True)
class Leftovers:
    """The addresses that a killed kube-vip left on this node."""

    retry_period: Duration = field(default=Duration(2.0))
    """How often kube-vip renews its Lease."""
    prefixes: tuple[int, ...] = ()
    """The lengths of the prefixes that kube-vip gives its addresses, beside 32 and 128."""
    of_services: bool = True
    """Whether kube-vip puts the addresses of Services on a device, too."""
    on_loopback: bool = False
    """Whether addresses on `lo` are removed, too. Where routes announce them, kubevip has to put them there itself."""


@frozen(kw_only=True)
class ManagerConfig(ApiOptions):
    """The duties of kube-vip that a file cannot express."""

    group: str | None = None
    """The group of the control plane's addresses."""
    leases: tuple[str, ...] = field(default=(), validator=validators.deep_iterable(_check_lease))
    """NAMESPACE/NAME of that group's Leases."""
    host_name: HostName | None = None
    """The name of the control plane's address."""
    balance: Balance | None = None
    """Balance connections to the control plane's addresses over its API servers."""
    services: Services | None = None
    """The Services that `nodeLabels` and `leftovers` are about."""
    node_labels: bool = False
    """Whether the Node gets kube-vip's labels for the addresses that it holds."""
    leftovers: Leftovers | None = None
    """Remove the addresses of a kube-vip that no longer runs on this node."""

    def __attrs_post_init__(self) -> None:
        if self.host_name is not None and self.group is None:
            raise ValueError("hostName: also set group")
