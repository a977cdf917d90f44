"""Chooses the address at which peers reach a machine whose configuration names none, and notices when it changes."""

from __future__ import annotations

import sys
from ipaddress import ip_address
from typing import TYPE_CHECKING

from kubevip_netfilter.devices import AddressEvent, find_outward_route, find_route, read_devices

if TYPE_CHECKING:
    from collections.abc import Collection

    from kubevip import IPAddress, Machine


def own_address(
    machine: Machine, near: IPAddress, before: str = "", details: Collection[AddressEvent] = ()
) -> IPAddress | None:
    """Return the machine's most stable address on the network of the virtual IP `near`; None while it has none.

    :param before: the address that was chosen before. It stays for as long as the machine has it, unless it is a
        privacy address, which no reboot keeps.
    :param details: the kernel's records of the addresses. In IPv6, a static address is preferred to a leased one. In
        IPv4 the primary address wins, because a static one beside it is often another program's floating address.
    """
    interface = machine.interface(machine.device_for(near))
    # A /32 or /128 is skipped, because virtual IPs are assigned in that form. A link-local address is skipped, because
    # it is all that a machine has while it waits for DHCP or a router.
    found = [
        each
        for each in (interface.addresses if interface is not None else ())
        if each.version == near.version and each.network.prefixlen < each.max_prefixlen and each.ip != near
        if near.is_link_local or not each.is_link_local or str(each.ip) == before
    ]
    transient = {it.address for it in details if it.is_transient}
    leased = {it.address for it in details if it.address.version == 6 and not it.is_permanent}
    found.sort(key=lambda it: (it.ip in transient, str(it.ip) != before, near not in it.network, it.ip in leased))
    return found[0].ip if found else None


def read_own_address(machine: Machine, near: IPAddress, before: str = "") -> IPAddress | None:
    """Return `own_address` with the details from the kernel, or else the address behind a router. Blocks."""
    if sys.platform != "linux":
        return own_address(machine, near, before)
    _, details = read_devices()
    local = own_address(machine, near, before, details)
    routed = _find_routed_address(machine, near, details)
    if local is None or (routed and str(local) != before and _is_on_private_network(machine, near, routed)):
        return routed
    return local


def _is_on_private_network(machine: Machine, near: IPAddress, source: IPAddress) -> bool:
    """Return whether `source` is a /32 on a second interface, while no subnet has `near`."""
    default = machine.device_for(near)
    interface = machine.device_of(source)
    has_subnet = machine.has_subnet_for(near, default) or machine.has_subnet_for(source, interface)
    return not has_subnet and interface not in (default, "lo")


def find_route_source(near: IPAddress) -> IPAddress | None:
    """Return the source address of the route to `near`; None unless that route leads through a router."""
    route = find_outward_route(near)
    return ip_address(route.source) if route is not None and route.has_gateway else None


def _find_routed_address(machine: Machine, near: IPAddress, details: Collection[AddressEvent]) -> IPAddress | None:
    """Return the address from which the machine reaches `near` through a router. Many clouds give it only a /32."""
    source = find_route_source(near)
    if source is None:
        return None
    # Without an address of the machine's own, the kernel falls back on any other.
    is_virtual = source == near or any(it.address == source and it.is_marked for it in details)
    if is_virtual or source.is_link_local or source.is_loopback or not machine.device_of(source):
        return None
    return source


def has_address(address: IPAddress) -> bool:
    """Return whether this machine has `address`. This takes microseconds, also with thousands of addresses."""
    route = find_route(address.packed)
    return route is not None and route.is_local


def find_new_address(before: Machine, now: Machine, near: IPAddress, old: IPAddress) -> IPAddress | None:
    """Return the address that has replaced `old` since `before`; None if there is none. Blocks."""
    new = read_own_address(now, near)
    if new is None or now.device_of(old):
        return None
    # While a cable is out or a lease is missing, the choice falls on another network that the machine has always had.
    # The member waits for its own network instead.
    interface = now.device_of(new)
    is_renumbered = interface == before.device_of(old) and not before.device_of(new)
    return new if is_renumbered or now.has_subnet_for(near, interface) else None
