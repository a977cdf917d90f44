"""Gives the core this machine's interfaces, addresses and routes. No other module here imports kubevip."""

from __future__ import annotations

import socket
import sys
from ipaddress import ip_interface
from typing import TYPE_CHECKING

from kubevip import Interface, Machine, hookimpl
from kubevip_netfilter.devices import read_devices, read_routes

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable
    from ipaddress import IPv4Interface, IPv6Interface

    from kubevip_netfilter.devices import AddressEvent, Device, Routes


@hookimpl
def kubevip_machine() -> Machine | None:
    """Read the machine through rtnetlink, which needs no capability; None on other systems than Linux."""
    return make_machine(*read_devices(), read_routes()) if sys.platform == "linux" else None


def make_machine(devices: Collection[Device], addresses: Iterable[AddressEvent], routes: Routes) -> Machine:
    """Build a `Machine` from interfaces, their addresses, and routes.

    A virtual IP is listed as a host address, even if it is assigned with a prefix.
    """
    entries: dict[int, list[AddressEvent]] = {}
    for entry in addresses:
        entries.setdefault(entry.ifindex, []).append(entry)
    interfaces: list[Interface] = []
    for device in devices:
        own = {_with_own_subnet(entry): entry for entry in entries.get(device.ifindex, ())}
        temporary = (each.ip for each, entry in own.items() if not entry.is_permanent and not entry.has_own_subnet)
        interfaces.append(
            Interface(
                name=device.name,
                addresses=tuple(own),
                is_up=device.is_up,
                temporary=tuple(temporary),
                other_names=device.other_names,
                unfit_for_arp=device.unfit_for_arp,
            )
        )
    # A route into a tunnel often covers whole ranges, and says nothing about where an address's clients are.
    with_neighbours = {device.ifindex: device.name for device in devices if not device.unfit_for_arp}
    direct = (
        (route.network, with_neighbours[route.ifindex]) for route in routes.direct if route.ifindex in with_neighbours
    )
    return Machine(
        host_name=socket.gethostname(),
        interfaces=tuple(interfaces),
        default_device4=routes.default_device4,
        default_device6=routes.default_device6,
        direct_routes=tuple(direct),
    )


def _with_own_subnet(entry: AddressEvent) -> IPv4Interface | IPv6Interface:
    prefix_length = entry.prefix_length if entry.has_own_subnet else entry.address.max_prefixlen
    return ip_interface((entry.address.packed, prefix_length))
