"""Gives the core this machine's interfaces, addresses and default routes. No other module here imports kubevip."""

from __future__ import annotations

import socket
import sys
from ipaddress import ip_interface
from typing import TYPE_CHECKING

from kubevip import Interface, Machine, hookimpl
from kubevip_netfilter.devices import read_default_devices, read_devices

if TYPE_CHECKING:
    from collections.abc import Iterable

    from kubevip_netfilter.devices import AddressEvent, Device


@hookimpl
def kubevip_machine() -> Machine | None:
    """Read the machine through rtnetlink, which needs no capability; None on other systems than Linux."""
    return make_machine(*read_devices(), read_default_devices()) if sys.platform == "linux" else None


def make_machine(devices: Iterable[Device], addresses: Iterable[AddressEvent], defaults: tuple[str, str]) -> Machine:
    """Build a `Machine` from interfaces, their addresses, and the default interfaces for IPv4 and IPv6."""
    entries: dict[int, list[AddressEvent]] = {}
    for entry in addresses:
        entries.setdefault(entry.ifindex, []).append(entry)
    interfaces: list[Interface] = []
    for device in devices:
        own = {ip_interface((it.address.packed, it.prefix_length)): it for it in entries.get(device.ifindex, ())}
        temporary = (each.ip for each, it in own.items() if not it.is_permanent and it.is_host_address)
        interfaces.append(
            Interface(
                name=device.name,
                addresses=tuple(own),
                is_up=device.is_up,
                temporary=tuple(temporary),
                other_names=device.other_names,
            )
        )
    default4, default6 = defaults
    return Machine(
        host_name=socket.gethostname(), interfaces=tuple(interfaces), default_device4=default4, default_device6=default6
    )
