"""Lists this machine's interfaces. A driver finds the machine in the cloud by them, and needs no metadata service."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from kubevip import in_background
from kubevip_netfilter.devices import read_devices, read_routes

if TYPE_CHECKING:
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
