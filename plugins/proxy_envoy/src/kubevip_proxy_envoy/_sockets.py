"""Resets Envoy's connections to some backends, as `ss --kill` does. Envoy itself lets every running request finish."""

from __future__ import annotations

import errno
import os
import socket
import struct
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address
from pathlib import Path
from typing import TYPE_CHECKING

from kubevip_dataplane.pool import read_proc_address

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator

#: An address and a port.
End = tuple[IPv4Address | IPv6Address, int]

# sock_diag(7); linux/sock_diag.h, linux/inet_diag.h.
_NETLINK_SOCK_DIAG, _SOCK_DESTROY, _REQUEST_AND_ACK = 4, 21, 0x5
_HEADER, _ERROR = struct.Struct("=IHHII"), struct.Struct("=16xi")
_ALL_STATES, _NO_COOKIE = b"\xff" * 4, b"\xff" * 8


def reset_connections(pid: int, peers: Collection[End]) -> None:
    """Reset the connections of process `pid` to `peers`. Blocks for a moment.

    :raises OSError: without CAP_NET_ADMIN, or where the kernel lacks CONFIG_INET_DIAG_DESTROY.
    """
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_SOCK_DIAG) as kernel:
        for own, peer in _connections(pid):
            if peer in peers:
                family = socket.AF_INET if peer[0].version == 4 else socket.AF_INET6
                ends = struct.pack("!HH16s16s4x", own[1], peer[1], own[0].packed, peer[0].packed)
                request = bytes((family, socket.IPPROTO_TCP, 0, 0)) + _ALL_STATES + ends + _NO_COOKIE
                kernel.send(_HEADER.pack(_HEADER.size + len(request), _SOCK_DESTROY, _REQUEST_AND_ACK, 0, 0) + request)
                code = -_ERROR.unpack_from(kernel.recv(4096))[0]
                if code not in (0, errno.ENOENT):  # the connection may have ended meanwhile
                    raise OSError(code, os.strerror(code))


def _connections(pid: int) -> Iterator[tuple[End, End]]:
    """Yield both ends of each TCP socket of a process (proc(5))."""
    open_files: set[str] = set()
    for link in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(FileNotFoundError):
            open_files.add(os.readlink(link))
    for table in (Path(f"/proc/{pid}/net/tcp"), Path(f"/proc/{pid}/net/tcp6")):
        for line in table.read_text().splitlines()[1:] if table.exists() else ():
            columns = line.split()
            if f"socket:[{columns[9]}]" in open_files:
                yield read_proc_address(columns[1]), read_proc_address(columns[2])
