"""Finds and deletes the routes of the announcer "route". Standard library only, because the keeper imports it.

An announcer's routes are identified by table, protocol and metric. An empty file with these three numbers in its name
records that such routes may exist.
"""

from __future__ import annotations

import errno
import os
import socket
import struct
from contextlib import suppress
from typing import NamedTuple

from kubevip_netfilter.devices import DELROUTE, GETROUTE, NETLINK_ROUTE
from kubevip_netfilter.netlink import DUMP, REQUEST, attribute, attributes_of, message
from kubevip_netfilter.netlink_socket import SOL_NETLINK, NetlinkSocket

_ROUTE = struct.Struct("=BBBBBBBBI")  # struct rtmsg
_RTA_DST = 1
_RTA_PRIORITY = 6
_RTA_TABLE = 15
_NETLINK_GET_STRICT_CHK = 12


class Owner(NamedTuple):
    """What identifies an announcer's routes. A `metric` of None matches all routes of the table and protocol."""

    table: int
    protocol: int
    metric: int | None

    @property
    def file_name(self) -> str:
        """The name of the owner's record."""
        return f"{self.table}-{self.protocol}-{self.metric}"


def find_routes(owner: Owner) -> dict[str, bytes]:
    """Return the kernel's message for each route of an owner, by prefix."""
    found: dict[str, bytes] = {}
    for family in (socket.AF_INET, socket.AF_INET6):
        for body in _dump(family, owner):
            its_family, length, _, _, _, protocol, *_ = _ROUTE.unpack_from(body)
            attributes = attributes_of(body, _ROUTE.size)
            table, metric = (struct.unpack("=I", attributes.get(it, bytes(4)))[0] for it in (_RTA_TABLE, _RTA_PRIORITY))
            is_owned = (table, protocol) == (owner.table, owner.protocol) and owner.metric in (None, metric)
            if is_owned and its_family == family and _RTA_DST in attributes:
                found[f"{socket.inet_ntop(family, attributes[_RTA_DST])}/{length}"] = body
    return found


def delete_routes(owner: Owner) -> list[str]:
    """Delete the routes of an owner, and return their prefixes.

    :raises OSError: when the kernel refuses.
    """
    found = find_routes(owner)
    # The flags of a listed route, such as "link down", would be refused.
    without_flags = (body[: _ROUTE.size - 4] + bytes(4) + body[_ROUTE.size :] for body in found.values())
    with NetlinkSocket(NETLINK_ROUTE) as netlink:
        for error in netlink.apply([message(DELROUTE, REQUEST, 0, body) for body in without_flags]):
            if error not in (0, errno.ESRCH):
                raise OSError(error, os.strerror(error))
    return list(found)


def delete_recorded(directory: bytes) -> list[str]:
    """Delete the routes of all records in a directory, and the records; return one line for each route."""
    lines: list[str] = []
    for name in os.listdir(directory):
        owner = Owner(*map(int, name.split(b"-")))
        lines += [f"route {prefix} from table {owner.table}" for prefix in delete_routes(owner)]
        os.unlink(os.path.join(directory, name))
    return lines


def _dump(family: int, owner: Owner) -> list[bytes]:
    """Return the routes of a family. From Linux 4.20 on the kernel leaves out other tables, which may be huge."""
    request = _ROUTE.pack(family, 0, 0, 0, 0, owner.protocol, 0, 0, 0)
    request += attribute(_RTA_TABLE, struct.pack("=I", owner.table))
    with NetlinkSocket(NETLINK_ROUTE) as netlink:
        with suppress(OSError):
            netlink.setsockopt(SOL_NETLINK, _NETLINK_GET_STRICT_CHK, 1)
        try:
            return [answer.body for answer in netlink.ask(message(GETROUTE, REQUEST | DUMP, 0, request))]
        except FileNotFoundError:  # there is no such table
            return []
