"""Finds the backends that the kernel cannot lead clients to, for `kubevip check`."""

from __future__ import annotations

from ipaddress import ip_address
from typing import TYPE_CHECKING

from kubevip import Severity
from kubevip_proxy_nft._conditions import why_no_loopback
from kubevip_proxy_nft._config import is_direct
from kubevip_proxy_nft._kernel.settings import read_conditions

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator

    from kubevip import Backend, IPAddress, LoadBalancer, Outlook, Problem


def address_of(backend: Backend) -> IPAddress | None:
    """Return the address of a backend; None if only a lookup can tell."""
    try:
        return ip_address("127.0.0.1" if backend.address == "localhost" else backend.address)
    except ValueError:
        return None


def find_unreachable_backends(outlook: Outlook) -> Iterator[Problem]:
    """Yield a problem for each backend that gets no client, and for each IP version whose clients get no backend.

    It is an error if the load balancer can serve nobody. A daemon only warns, so that its other addresses still work.
    """
    routes_loopback = outlook.asker != "elsewhere" and read_conditions().routes_loopback
    vips = {vip.name: vip.address.version for vip in outlook.vips}
    for balancer in outlook.load_balancers:
        # An outlook has the virtual IPs of one group. With those of other groups, any IP version may be needed.
        versions = {vips[name] for name in balancer.bind_to} if vips.keys() >= {*balancer.bind_to} else set[int]()
        addresses = [address_of(backend) for backend in balancer.backends]
        reasons = [_why_unreachable(it, versions, balancer, routes_loopback=routes_loopback) for it in addresses]
        is_useless = all(reasons) and not balancer.backend_sources
        is_certain = outlook.asker == "node"
        if outlook.asker == "elsewhere":  # the node itself may route loopback
            is_certain = all(_why_unreachable(it, versions, balancer, routes_loopback=True) for it in addresses)
        severity = Severity.ERROR if is_useless and is_certain else Severity.WARNING
        for index, reason in enumerate(reasons):
            if reason:
                yield balancer.places.problem(reason, "backends", index, severity=severity)
        if not is_useless and not balancer.backend_sources and None not in addresses:
            for version in versions - {address.version for address in addresses if address is not None}:
                message = f"clients over IPv{version} are refused, because no backend has such an address: add one"
                yield balancer.places.problem(message, "bindTo", severity=Severity.WARNING)


def _why_unreachable(
    address: IPAddress | None, versions: Collection[int], balancer: LoadBalancer, *, routes_loopback: bool
) -> str:
    if address is None:
        return ""
    if versions and address.version not in versions:
        return (
            f"the kernel cannot forward clients over IPv{min(versions)} to {address}: name an IPv{min(versions)} "
            "address"
        )
    if address.version == 6 and address.is_link_local:
        return f"the kernel cannot choose an interface for the link-local {address}: name another of its addresses"
    return why_no_loopback(address, is_routed=routes_loopback and not is_direct(balancer))
