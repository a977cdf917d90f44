"""Converts the configured `addresses` of the DHCP plugin, and the addresses leased for them, into virtual IPs.

The result is a `Desired`: the configuration that a plugin publishes to kubevip's core. `_source.py` builds it whenever
a lease changes, and `kubevip check` builds it without any leases. Nothing here does I/O.
"""

from __future__ import annotations

from ipaddress import IPv4Address
from typing import TYPE_CHECKING

from kubevip import Desired, Place, Places, VirtualIP
from kubevip_address_dhcp._lease import Identity, make_hardware_address, read_hardware_address, read_host_name

if TYPE_CHECKING:
    from collections.abc import Mapping

    from kubevip_address_dhcp._config import DhcpSourceConfig, LeasedIPConfig

#: Entries without a lease get placeholder addresses from this reserved range (RFC 2544). They are never assigned.
_PLACEHOLDER = IPv4Address("198.19.0.1")


def identity_of(entry: LeasedIPConfig) -> Identity:
    """Return the MAC address, host name and client identifier by which the DHCP server knows an entry."""
    host_name = read_host_name(entry.host_name)
    hardware_address = read_hardware_address(entry.hardware_address or make_hardware_address(host_name))
    client_id = entry.host_name.partition(".")[0] if entry.identify_by_name else ""
    return Identity(
        hardware_address=hardware_address, host_name=host_name, interface=entry.interface, client_id=client_id
    )


def make_desired(config: DhcpSourceConfig, addresses: Mapping[str, IPv4Address]) -> Desired:
    """Return the virtual IPs. One without an address is incomplete: `bindTo` may name it, and nothing starts."""
    vips = tuple(
        VirtualIP(
            name=entry.name,
            address=addresses.get(entry.name, _PLACEHOLDER + index),
            group=entry.group or entry.name,
            interface=entry.interface,
            announcers=entry.announce,
            places=Places(root=Place(file="source dhcp", path=("addresses", index))),
        )
        for index, entry in enumerate(config.addresses)
    )
    return Desired(vips=vips, incomplete=frozenset(("virtual IP", it.name) for it in vips if it.name not in addresses))
