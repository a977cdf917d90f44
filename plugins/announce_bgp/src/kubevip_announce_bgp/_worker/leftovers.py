"""Finds and deletes the routes of the announcer "route" by rtnetlink(7). Standard library only: it is a last will.

The routes of one announcer have its table, protocol and metric. An empty file with these three in its name is the
record that there may be some.
"""

from __future__ import annotations

import errno
import os
import socket
import struct
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterator

_HEADER, _ROUTE, _ATTRIBUTE = struct.Struct("=IHHII"), struct.Struct("=BBBBBBBBI"), struct.Struct("=HH")
_ERROR, _DONE, _DELETE_ROUTE, _GET_ROUTE = 2, 3, 25, 26
_ACKNOWLEDGED, _DUMP = 0x5, 0x301
_DESTINATION, _METRIC, _TABLE = 1, 6, 15
_SOL_NETLINK, _STRICT_CHECKING = 270, 12


class Owner(NamedTuple):
    """The marks of an announcer's routes. A `metric` of None matches every route of the table and the protocol."""

    table: int
    protocol: int
    metric: int | None

    @property
    def file_name(self) -> str:
        """The name of its record."""
        return f"{self.table}-{self.protocol}-{self.metric}"


def find_routes(owner: Owner) -> dict[str, bytes]:
    """Return the kernel's message for each route of an owner, by prefix."""
    found: dict[str, bytes] = {}
    for family in (socket.AF_INET, socket.AF_INET6):
        for body in _dump(family, owner):
            its_family, length, _, _, _, protocol, *_ = _ROUTE.unpack_from(body)
            attributes = dict(_attributes(body[_ROUTE.size :]))
            table, metric = (struct.unpack("=I", attributes.get(it, bytes(4)))[0] for it in (_TABLE, _METRIC))
            is_owned = (table, protocol) == owner[:2] and owner.metric in (None, metric)
            if is_owned and its_family == family and _DESTINATION in attributes:
                found[f"{socket.inet_ntop(family, attributes[_DESTINATION])}/{length}"] = body
    return found


def delete_routes(owner: Owner) -> list[str]:
    """Delete the routes of an owner, and return their prefixes.

    :raises OSError: when the kernel refuses.
    """
    found = find_routes(owner)
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW) as kernel:
        for body in found.values():
            without_flags = body[: _ROUTE.size - 4] + bytes(4) + body[_ROUTE.size :]  # such as "link down"
            kernel.send(_HEADER.pack(_HEADER.size + len(body), _DELETE_ROUTE, _ACKNOWLEDGED, 0, 0) + without_flags)
            number = -struct.unpack_from("=i", kernel.recv(4096), _HEADER.size)[0]
            if number not in (0, errno.ESRCH):
                raise OSError(number, os.strerror(number))
    return list(found)


def delete_recorded(folder: bytes) -> list[str]:
    """Delete the routes of all records in a folder, and the records; return one line for each route."""
    lines: list[str] = []
    for name in os.listdir(folder):
        owner = Owner(*map(int, name.split(b"-")))
        lines += [f"route {prefix} from table {owner.table}" for prefix in delete_routes(owner)]
        os.unlink(os.path.join(folder, name))
    return lines


def _dump(family: int, owner: Owner) -> Iterator[bytes]:
    """Yield the routes of a family. From Linux 4.20 on the kernel leaves out other tables, which may be huge."""
    request = _ROUTE.pack(family, 0, 0, 0, 0, owner.protocol, 0, 0, 0) + struct.pack("=HHI", 8, _TABLE, owner.table)
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW) as kernel:
        try:
            kernel.setsockopt(_SOL_NETLINK, _STRICT_CHECKING, 1)
        except OSError:
            pass
        kernel.send(_HEADER.pack(_HEADER.size + len(request), _GET_ROUTE, _DUMP, 0, 0) + request)
        while True:
            data = memoryview(kernel.recv(1 << 16))
            while data:
                length, kind, *_ = _HEADER.unpack_from(data)
                if kind in (_DONE, _ERROR):  # an error: there is no such table
                    return
                yield bytes(data[_HEADER.size : length])
                data = data[(length + 3) & ~3 :]


def _attributes(data: bytes) -> Iterator[tuple[int, bytes]]:
    while len(data) >= _ATTRIBUTE.size:
        length, kind = _ATTRIBUTE.unpack_from(data)
        yield kind, data[_ATTRIBUTE.size : length]
        data = data[max((length + 3) & ~3, _ATTRIBUTE.size) :]
