"""Chooses the addresses that are led past kube-proxy. Pure."""

from __future__ import annotations

from ipaddress import ip_network
from typing import TYPE_CHECKING, cast

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator
    from ipaddress import IPv4Network

    from kubevip import IPAddress, Machine
    from kubevip_starboard._rules.ranges import Network, Ranges


def held_in(ranges: Ranges, machine: Machine) -> Ranges:
    """Return the addresses of `ranges` that a kubevip holds on this machine, of whichever instance.

    kube-proxy goes on serving all others: those that kube-vip still holds, and those of other nodes.
    """
    held = {address for device in machine.interfaces for address in device.temporary}
    ordered = sorted(held, key=lambda address: (address.version, int(address)))
    return {
        key: tuple(ip_network(address) for address in ordered if any(address in network for network in networks))
        for key, networks in ranges.items()
    }


def without_own(ranges: Ranges, machine: Machine) -> Ranges:
    """Return `ranges` without the machine's own addresses, on which kube-proxy serves the NodePorts."""
    found = (it for device in machine.interfaces for it in device.addresses)
    own = [it.ip for it in found if it.network.prefixlen < it.max_prefixlen]
    for address in own:
        ranges = {key: tuple(_without(networks, address)) for key, networks in ranges.items()}
    return ranges


def _without(networks: Iterable[Network], address: IPAddress) -> Iterator[Network]:
    for network in networks:
        if address in network:  # so both are of one family, whichever that is
            yield from sorted(cast("IPv4Network", network).address_exclude(cast("IPv4Network", ip_network(address))))
        else:
            yield network
