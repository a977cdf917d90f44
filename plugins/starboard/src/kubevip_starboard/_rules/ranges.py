"""Computes the address ranges that bypass kube-proxy. No I/O."""

from __future__ import annotations

from ipaddress import IPv4Network, IPv6Network, ip_network
from typing import TYPE_CHECKING, cast

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping, Sequence

    from kubevip import IPAddress, Machine

Network = IPv4Network | IPv6Network
#: Networks, by the key of the ConfigMap that names them ("cidr-shop").
Ranges = dict[str, tuple[Network, ...]]


def networks_of(ranges: Mapping[str, Sequence[Network]], version: int) -> list[tuple[str, Network]]:
    """Return the networks of one IP version with their pool keys, sorted by key."""
    return [(key, network) for key in sorted(ranges) for network in ranges[key] if network.version == version]


def intervals_of(networks: Iterable[Network]) -> list[tuple[int, int]]:
    """Merge networks of one IP version into sorted intervals (first, last) that neither overlap nor touch."""
    merged: list[tuple[int, int]] = []
    found = ((int(it.network_address), 1 << it.max_prefixlen - it.prefixlen) for it in networks)
    for first, last in sorted((first, first + size - 1) for first, size in found):
        if merged and first <= merged[-1][1] + 1:
            merged[-1] = merged[-1][0], max(merged[-1][1], last)
        else:
            merged.append((first, last))
    return merged


def held_in(ranges: Ranges, machine: Machine) -> Ranges:
    """Return the addresses in `ranges` that any kubevip instance holds on this machine.

    kube-proxy keeps serving all other addresses, including those that kube-vip still holds and those on other nodes.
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
        if address in network:  # so both are of the same family
            yield from sorted(cast("IPv4Network", network).address_exclude(cast("IPv4Network", ip_network(address))))
        else:
            yield network
