"""Words the warning for a virtual IP on an interface that has no subnet for it.

Clients may not find such an address, or its replies may leave by another interface. `kubevip check` shows the warning,
and so does the status of the running daemon.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from kubevip import Machine, VirtualIP


def explain_unfit(vip: VirtualIP, why: str) -> str:
    """Return the error for a virtual IP whose interface has no ARP or NDP, for the reason `why`."""
    return f"virtual IP {vip.name}: {why}; set its `interface`, or do not announce it by arp"


def misplaced(machine: Machine, vip: VirtualIP, device: str) -> str:
    """Describe the problem of an address on the interface named `device`; return "" if there is none.

    An address that is configured with a prefix gets a route. The machine's own routes take precedence over it.
    """
    address = vip.address
    if machine.has_subnet_for(address, device):
        return ""
    subnet = vip.subnet
    if subnet is not None:
        others = (it.name for it in machine.interfaces if machine.has_subnet_for(address, it.name))
        other = next(others, "")
        if other == "":
            return ""
        return f"{subnet} is the subnet of {other}, too, so replies leave through {other}: put {address} on {other}"
    default = machine.default_device4 if address.version == 4 else machine.default_device6
    if default in ("", device):
        return (
            f"{device} has no subnet with {address}: neighbours do not send ARP or NDP requests for it, so clients "
            "reach it only where a router sends it here"
        )
    return (
        f"{device} has no subnet with {address}: neighbours find it there, but replies leave through {default}, the "
        "interface of the default route; write the address with its prefix "
        f"({address}/{24 if address.version == 4 else 64})"
    )
