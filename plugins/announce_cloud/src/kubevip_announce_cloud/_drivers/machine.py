"""Reads this machine's interfaces and routes. A driver finds the machine by them, and needs no metadata service."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from kubevip import in_background
from kubevip_netfilter.devices import find_route, read_devices, read_route_sources, read_routes

if TYPE_CHECKING:
    from ipaddress import IPv4Address, IPv4Network

    from kubevip import IPAddress


class Link(NamedTuple):
    """A network interface. `mac` is in lower case, with colons."""

    name: str
    mac: str
    addresses: list[IPAddress]
    has_default_route: bool


async def read_links() -> list[Link]:
    """Return all interfaces but the loopback interface."""
    return await in_background(_read_links)


async def read_default_sources() -> set[IPv4Address]:
    """Return the source addresses of the default routes.

    None of them can be an anchor, because replies to the machine's own connections would look like clients.
    """
    return {source for network, source in await in_background(read_route_sources) if not network.prefixlen}


def read_networks_reached_from(address: IPv4Address, interface: str) -> list[IPv4Network]:
    """Return the networks to which this machine connects from an address of an interface. Blocks."""
    return [network for network, source in read_route_sources(interface) if source == address]


def is_local(address: IPAddress) -> bool:
    """Return whether the kernel delivers the packets for an address to this machine."""
    route = find_route(address.packed)
    return route is not None and route.is_local


def _read_links() -> list[Link]:
    devices, addresses = read_devices()
    default = read_routes().default_device4
    links = {
        device.ifindex: Link(device.name, device.hardware_address.hex(":"), [], device.name == default)
        for device in devices
        if not device.is_loopback
    }
    for entry in addresses:
        if entry.ifindex in links:
            links[entry.ifindex].addresses.append(entry.address)
    return list(links.values())
