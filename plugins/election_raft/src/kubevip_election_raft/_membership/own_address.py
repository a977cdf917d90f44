"""Chooses the address at which peers reach a machine, if its configuration names none. Does no I/O."""

from __future__ import annotations

from kubevip import IPAddress, Machine


def own_address(machine: Machine, near: IPAddress, before: str = "") -> IPAddress | None:
    """Return the machine's own address on the network of the virtual IP `near`; None while it has none.

    :param before: the address that was chosen before. It is preferred for as long as the machine has it.
    """
    interface = machine.interface(machine.device_for(near))
    # A /32 or /128 is skipped, because virtual IPs are assigned in that form.
    found = [
        each
        for each in (interface.addresses if interface is not None else ())
        if each.version == near.version and each.network.prefixlen < each.max_prefixlen and each.ip != near
    ]
    found.sort(key=lambda each: (str(each.ip) != before, near not in each.network))
    return found[0].ip if found else None
