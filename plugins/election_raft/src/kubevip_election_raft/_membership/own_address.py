"""Chooses the address at which peers reach a machine whose configuration names none, and notices when it changes."""

from __future__ import annotations

import sys
from collections.abc import Callable, Collection

from kubevip import IPAddress, Machine
from kubevip_netfilter.devices import AddressEvent, find_route, read_devices


def own_address(
    machine: Machine, near: IPAddress, before: str = "", details: Collection[AddressEvent] = ()
) -> IPAddress | None:
    """Return the machine's most stable address on the network of the virtual IP `near`; None while it has none.

    :param before: the address that was chosen before. It stays for as long as the machine has it, unless it is a
        privacy address, which no reboot keeps.
    :param details: the kernel's records of the addresses. A static address is preferred to a leased one.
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
    leased = {it.address for it in details if not it.is_permanent}
    found.sort(key=lambda it: (it.ip in transient, str(it.ip) != before, near not in it.network, it.ip in leased))
    return found[0].ip if found else None


def read_own_address(machine: Machine, near: IPAddress, before: str = "") -> IPAddress | None:
    """Return `own_address`, with the details from the kernel. Blocks."""
    return own_address(machine, near, before, read_devices()[1] if sys.platform == "linux" else ())


def find_new_address(
    read_machine: Callable[[], Machine], near: IPAddress, old: IPAddress, interface: str
) -> IPAddress | None:
    """Return the address that has replaced `old`, which was on `interface`; None if there is none. Blocks."""
    route = find_route(old.packed)  # far cheaper than reading the machine, which may have thousands of addresses
    if route is not None and route.is_local:
        return None
    machine = read_machine()
    new = read_own_address(machine, near)
    if new is None or machine.device_of(old):
        return None
    # While a cable is out, the choice falls on another network. The member waits for its own network instead.
    new_interface = machine.device_of(new)
    return new if new_interface == interface or machine.has_subnet_for(near, new_interface) else None
