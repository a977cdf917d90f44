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
    """A DNS name whose address becomes the virtual IP of the control plane."""

    name: str = field(validator=_check_host_name)
    """The DNS name. kubevip looks the name up every 3 seconds, and keeps the last address while the lookup fails."""
    families: Literal["first", "ipv4", "ipv6", "dual"] = "first"
    """Which addresses of the name to use. `first` uses the address family of the first answer, `ipv4` and `ipv6` use
    that family, and `dual` uses both. If the name has several addresses of one family, kubevip uses the lowest.
    """
    interface: str = "auto"
    """The network interface that gets the addresses. `auto` chooses the interface whose subnet contains the address, or
    else the interface of the default route.
    """
    announce: tuple[str, ...] = ("address", "arp")
    """The names of the announcers that make the addresses reachable on their holder, in the order in which they run."""


@frozen(kw_only=True)
class Balance:
    """A load balancer on the control plane's virtual IPs, in front of the API servers of all control-plane Nodes."""

    port: Port = field(default=Port(6443))
    """The port to which clients connect on the virtual IP."""
    backend_port: Port = field(default=Port(6443))
    """The port on which the API servers listen."""


@frozen(kw_only=True)
class Services:
    """These keys select the Services that `nodeLabels` and `leftovers` apply to.

    They should select the same Services that the source `k8s` serves.
    """

    namespaces: tuple[str, ...] = ()
    """The namespace of the Services, as a list with at most one entry. The default is all namespaces."""
    load_balancer_class: str = "kube-vip.io/kube-vip-class"
    """Selects the Services that have this `spec.loadBalancerClass`."""
    only_class: bool = False
    """If true, Services that have no `spec.loadBalancerClass` are not selected."""
    lease: str | None = field(default=None, validator=_check_lease)
    """The Lease, as `NAMESPACE/NAME`, that kube-vip uses for all these Services. By default each Service is assumed to
    have its own Lease.
    """

    def __attrs_post_init__(self) -> None:
        if len(self.namespaces) > 1:
            raise ValueError("namespaces: name at most one")


@frozen(kw_only=True)
class Leftovers:
    """These keys control the removal of addresses that a killed kube-vip has left on this node.

    Such an address never expires, and would keep every node from holding it. kubevip removes it only if no kube-vip on
    this node still renews the address's Lease.
    """

    retry_period: Duration = field(default=Duration(2.0))
    """How often kube-vip renews its Lease. kubevip watches the Lease for twice this time to find out whether a kube-vip
    is still running.
    """
    prefixes: tuple[int, ...] = ()
    """The prefix lengths that kube-vip gave its addresses, in addition to 32 and 128. kubevip does not remove addresses
    that have another prefix length.
    """
    of_services: bool = True
    """If true, kubevip also removes leftover addresses of Services. If false, kubevip removes only the leftover
    addresses of the control plane.
    """
    on_loopback: bool = False
    """If true, kubevip also removes leftover addresses from the interface `lo`. Set this key if the addresses are
    announced by BGP or a routing table, because kubevip then has to assign the same addresses to `lo` itself.
    """


@frozen(kw_only=True)
class ManagerConfig(ApiOptions):
    """The source `manager` performs those tasks of kube-vip that the other sections cannot express.

    `kubevip manager` writes this section from kube-vip's variables and flags, so you normally do not write it yourself.
    """

    group: str | None = None
    """The name of the group that contains the virtual IPs of the control plane. `hostName` and `balance` apply to this
    group.
    """
    leases: tuple[str, ...] = field(default=(), validator=validators.deep_iterable(_check_lease))
    """The Leases, each as `NAMESPACE/NAME`, that elect the holder of the control plane's group. If you set `leftovers`,
    kubevip watches these Leases before it removes an address, to find out whether kube-vip is still running on this
    node.
    """
    host_name: HostName | None = None
    """Takes the virtual IP of the control plane from a DNS name. This key needs `group`."""
    balance: Balance | None = None
    """Makes the holder of the control plane's virtual IPs distribute connections over the API servers of all
    control-plane Nodes. By default this source adds no load balancer.
    """
    services: Services | None = None
    """Selects the Services that `nodeLabels` and `leftovers` apply to. Without this key, `nodeLabels` and `leftovers`
    apply only to the control plane.
    """
    node_labels: bool = False
    """If true, the holder's Node gets kube-vip's labels for the addresses that it holds: `kube-vip.io/has-ip` and
    `service-provided.kube-vip.io/NAME.NAMESPACE`.
    """
    leftovers: Leftovers | None = None
    """Makes kubevip remove the addresses that a killed kube-vip has left on this node. `leftovers: {}` uses the
    defaults. Without this key no such address is removed.
    """

    def __attrs_post_init__(self) -> None:
        if self.host_name is not None and self.group is None:
            raise ValueError("hostName: also set group")
