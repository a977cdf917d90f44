"""Finds the process that occupies a TCP port, so that an error message or `kubevip doctor` can name that process.

/proc/net/tcp gives the inode of the listening socket, and /proc/PID/fd shows which process has that inode open.
"""

from __future__ import annotations

import contextlib
import os
import struct
from ipaddress import IPv6Address, ip_address
from pathlib import Path
from typing import TYPE_CHECKING

from attrs import frozen

if TYPE_CHECKING:
    from collections.abc import Iterator

    from kubevip import IPAddress

_LISTEN = "0A"  # include/net/tcp_states.h


@frozen(kw_only=True)
class ListeningSocket:
    """A listening socket, as one line of /proc/net/tcp or /proc/net/tcp6 describes it."""

    address: IPAddress
    port: int
    inode: int

    def conflicts_with(self, address: IPAddress | None, port: int) -> bool:
        """Return whether this socket prevents listening on `address` (None means all addresses) and `port`."""
        if self.port != port:
            return False
        if address is None or self.address == address:
            return True
        if address.is_unspecified:
            return self.address.version == address.version
        return self.address.is_unspecified and (self.address.version == address.version or self.address.version == 6)

    def __str__(self) -> str:
        if self.address.is_unspecified:
            return f"*:{self.port}"
        return f"[{self.address}]:{self.port}" if self.address.version == 6 else f"{self.address}:{self.port}"


def parse_sockets(table: str) -> Iterator[ListeningSocket]:
    """Yield the listening sockets in the text of /proc/net/tcp or /proc/net/tcp6."""
    for line in table.splitlines()[1:]:
        fields = line.split()
        if len(fields) < 10 or fields[3] != _LISTEN:
            continue
        address, port = read_proc_address(fields[1])
        if isinstance(address, IPv6Address) and address.ipv4_mapped is not None:
            address = address.ipv4_mapped
        yield ListeningSocket(address=address, port=port, inode=int(fields[9]))


def read_proc_address(text: str) -> tuple[IPAddress, int]:
    """Read "0100007F:1F90" of /proc/net/tcp: the address is in words of 32 bits, each in this machine's byte order."""
    digits, _, port = text.partition(":")
    words = [int(digits[at : at + 8], 16) for at in range(0, len(digits), 8)]
    return ip_address(struct.pack(f"={len(words)}I", *words)), int(port, 16)


def find_holder(address: IPAddress | None, port: int) -> str:
    """Describe the process that occupies `address` (None: all) and `port`; "" when that cannot be found out.

    This scans all of /proc, which takes milliseconds, so call it in a thread.
    """
    for family in ("tcp", "tcp6"):
        with contextlib.suppress(OSError):
            for found in parse_sockets(Path("/proc/thread-self/net", family).read_text()):
                if found.conflicts_with(address, port):
                    process = _process_with(found.inode)
                    return f"{process} listens on {found}" if process else f"another process listens on {found}"
    return ""


def _process_with(inode: int) -> str:
    """Describe the process that has the socket `inode` open; "" if none is visible."""
    if _has_socket(Path("/proc/self"), inode):
        return "another load balancer of this kubevip"
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit() and _has_socket(entry, inode):
            with contextlib.suppress(OSError):
                return f"{(entry / 'comm').read_text().strip()} (pid {entry.name})"
    return ""


def _has_socket(process: Path, inode: int) -> bool:
    """Return whether a process has the socket `inode` open; False if it ended, or belongs to another user."""
    wanted = f"socket:[{inode}]"
    with contextlib.suppress(OSError), os.scandir(process / "fd") as descriptors:
        for fd in descriptors:
            with contextlib.suppress(OSError):
                if os.readlink(fd) == wanted:
                    return True
    return False
