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
    from collections.abc import Iterable, Iterator, Mapping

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


@frozen(kw_only=True)
class Process:
    """A process. `pid` is its entry in /proc, which is "self" for this process."""

    pid: str
    name: str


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


def read_listening_sockets() -> Iterator[ListeningSocket]:
    """Yield the listening TCP sockets of this network namespace."""
    for family in ("tcp", "tcp6"):
        with contextlib.suppress(OSError):
            yield from parse_sockets(Path("/proc/thread-self/net", family).read_text())


def find_holder(address: IPAddress | None, port: int) -> str:
    """Describe the process that occupies `address` (None: all) and `port`; "" when that cannot be found out.

    This scans all of /proc, which takes milliseconds, so call it in a thread.
    """
    found = next((it for it in read_listening_sockets() if it.conflicts_with(address, port)), None)
    if found is None:
        return ""
    process = find_processes([found.inode]).get(found.inode)
    if process is None:
        return f"another process listens on {found}"
    if process.pid == "self":
        return f"another load balancer of this kubevip listens on {found}"
    return f"{process.name} (pid {process.pid}) listens on {found}"


def find_processes(inodes: Iterable[int]) -> Mapping[int, Process]:
    """Return a process that has each of these sockets open, as far as this process may see it."""
    missing = {f"socket:[{inode}]": inode for inode in inodes}
    found: dict[int, Process] = {}
    for pid in ("self", *filter(str.isdigit, os.listdir("/proc"))):  # its children may have inherited a socket
        if not missing:
            break
        with contextlib.suppress(OSError):  # the process has ended, or belongs to another user
            if links := missing.keys() & _read_descriptors(pid):
                process = Process(pid=pid, name=Path("/proc", pid, "comm").read_text(errors="replace").strip())
                found |= {missing.pop(link): process for link in links}
    return found


def _read_descriptors(pid: str) -> Iterator[str]:
    with os.scandir(f"/proc/{pid}/fd") as descriptors:
        for fd in descriptors:
            with contextlib.suppress(OSError):
                yield os.readlink(fd)
