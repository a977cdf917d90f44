"""Waits until the kernel receives for the IPv6 addresses that it was given.

Also without duplicate address detection an address gets its local route a moment after it was added, from a work queue
that all namespaces share (`addrconf_dad_work`). Until then the machine answers no probe about it, and a connection
that the machine opens to it leaves by the device and fails after 3 s.
"""

from __future__ import annotations

import socket
from pathlib import Path

from tests.support.waiting import wait_until

NET = Path("/proc/thread-self/net")
IFA_F_TENTATIVE, RTF_LOCAL = 0x40, 0x80000000


def has_ipv6_loopback() -> bool:
    """Return whether this namespace has ::1. Many containers lack it, although they can open IPv6 sockets."""
    try:
        with socket.create_server(("::1", 0), family=socket.AF_INET6):
            return True
    except OSError:
        return False


def wait_for_local_routes() -> None:
    """Return when all IPv6 addresses of this thread's namespace receive, except those that are still being checked."""
    wait_until(_without_local_route, set(), explain=lambda: "local routes for all IPv6 addresses")


def _without_local_route() -> set[str]:
    addresses = {row[0] for row in _rows("if_inet6") if not int(row[4], 16) & IFA_F_TENTATIVE}
    return addresses - {row[0] for row in _rows("ipv6_route") if int(row[8], 16) & RTF_LOCAL}


def _rows(table: str) -> list[list[str]]:
    return [line.split() for line in (NET / table).read_text().splitlines()]
