"""Reads policy routing rules and bridges through rtnetlink, for `kubevip doctor`. Blocks for some milliseconds.

The numbers are from include/uapi/linux/rtnetlink.h, fib_rules.h and neighbour.h.
"""

from __future__ import annotations

import socket
import struct
import sys
from ipaddress import ip_address, ip_network
from typing import TYPE_CHECKING, NamedTuple

from kubevip_netfilter.devices import NETLINK_ROUTE, read_devices
from kubevip_netfilter.netlink import DUMP, REQUEST, attributes_of, message
from kubevip_netfilter.netlink_socket import NetlinkSocket

if TYPE_CHECKING:
    from collections.abc import Iterator
    from ipaddress import IPv4Network, IPv6Network

    from kubevip import IPAddress

_GET_NEIGHBOURS = 30
_GET_RULES = 34
_HEADER_BYTES = 12  # of struct fib_rule_hdr, and of struct ndmsg
_FRA_SRC = 2
_FRA_FWMARK = 10
_FRA_TABLE = 15
_NDA_DST = 1
_NDA_LLADDR = 2
_NUD_PERMANENT = 0x80
_AF_BRIDGE = 7
_STANDARD_TABLES = (0, 253, 254, 255)  # none, default, main and local


class Rule(NamedTuple):
    """A rule of `ip rule` that leads to a table of the operator's own."""

    table: int
    source: IPv4Network | IPv6Network | None
    has_mark: bool


class Bridge(NamedTuple):
    """A bridge. `guests` has the addresses that are alone behind one of several ports, as a virtual machine is."""

    guests: frozenset[IPAddress]


def read_rules(version: int) -> list[Rule]:
    """Return the rules of an IP version, in the kernel's order.

    :raises OSError: where netlink does not work.
    """
    rules: list[Rule] = []
    for header, found in _dump(_GET_RULES, socket.AF_INET if version == 4 else socket.AF_INET6):
        table = int.from_bytes(found.get(_FRA_TABLE, b""), sys.byteorder)
        source = ip_network((found[_FRA_SRC], header[2]), strict=False) if _FRA_SRC in found else None
        if table not in _STANDARD_TABLES:
            rules.append(Rule(table, source, _FRA_FWMARK in found))
    return rules


def read_bridges() -> dict[str, Bridge]:
    """Return the bridges of this machine, by name.

    :raises OSError: where netlink does not work.
    """
    devices, _ = read_devices()
    learned: dict[int, set[bytes]] = {}  # the hardware addresses behind each port
    for header, found in _dump(_GET_NEIGHBOURS, _AF_BRIDGE):
        index, state = struct.unpack_from("=iH", header, 4)
        if not state & _NUD_PERMANENT:  # those are the port's own
            learned.setdefault(index, set()).add(found[_NDA_LLADDR])
    listed = (found for family in (socket.AF_INET, socket.AF_INET6) for _, found in _dump(_GET_NEIGHBOURS, family))
    neighbours = {ip_address(found[_NDA_DST]): found[_NDA_LLADDR] for found in listed if _NDA_LLADDR in found}

    bridges: dict[str, Bridge] = {}
    for bridge in (device for device in devices if device.kind == "bridge"):
        ports = [learned.get(device.ifindex, set()) for device in devices if device.master == bridge.ifindex]
        guests = (address for address, hardware in neighbours.items() if len(ports) > 1 and {hardware} in ports)
        bridges[bridge.name] = Bridge(frozenset(guests))
    return bridges


def _dump(kind: int, family: int) -> Iterator[tuple[bytes, dict[int, bytes]]]:
    """Yield the header and the attributes of each entry of a list."""
    with NetlinkSocket(NETLINK_ROUTE) as netlink:
        for answer in netlink.ask(message(kind, REQUEST | DUMP, 0, bytes((family,)).ljust(_HEADER_BYTES, b"\0"))):
            if answer.body[0] == family:  # a kernel without this family lists all its others
                yield answer.body[:_HEADER_BYTES], attributes_of(answer.body, _HEADER_BYTES)
