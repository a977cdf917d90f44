"""Offers the core this machine's devices, addresses and default routes. The only module here that imports kubevip."""

from __future__ import annotations

import socket
import sys
from ipaddress import ip_interface

from kubevip import Interface, Machine, hookimpl
from kubevip_netfilter.devices import AddressEvent, read_default_devices, read_devices

_IS_UP = 0x1  # IFF_UP


@hookimpl
def kubevip_machine() -> Machine | None:
    """Read the machine through rtnetlink, which needs no capability; None on other systems than Linux."""
    return _read_machine() if sys.platform == "linux" else None


def _read_machine() -> Machine:
    links, addresses = read_devices()
    entries: dict[int, list[AddressEvent]] = {}
    for entry in addresses:
        entries.setdefault(entry.ifindex, []).append(entry)
    interfaces: list[Interface] = []
    for link in links:
        own = {ip_interface((it.address.packed, it.prefix_length)): it for it in entries.get(link.ifindex, ())}
        interfaces.append(
            Interface(
                name=link.name,
                addresses=tuple(own),
                is_up=bool(link.flags & _IS_UP),
                temporary=tuple(
                    each.ip
                    for each, it in own.items()
                    if not it.is_permanent and it.prefix_length == each.max_prefixlen
                ),
                other_names=link.other_names,
            )
        )
    default4, default6 = read_default_devices()
    return Machine(
        host_name=socket.gethostname(), interfaces=tuple(interfaces), default_device4=default4, default_device6=default6
    )
