"""Tests whether this machine has an address, without reading all its addresses, of which there may be thousands."""

from __future__ import annotations

import socket
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ipaddress import IPv4Address, IPv6Address

_DISCARD = 9  # any port would do, because connecting a UDP socket sends no packet
_NONLOCAL_BIND = Path("/proc/sys/net/ipv6/ip_nonlocal_bind")


def is_local(address: IPv4Address | IPv6Address) -> bool:
    """Whether this machine has `address`. It sends nothing."""
    family = socket.AF_INET6 if address.version == 6 else socket.AF_INET
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.bind((str(address), 0))
            if address.version == 4:  # with ip_nonlocal_bind every address binds, but only an own one has a route
                probe.connect((str(address), _DISCARD))
            elif _NONLOCAL_BIND.exists() and int(_NONLOCAL_BIND.read_text()):
                return address.packed.hex() in Path("/proc/net/if_inet6").read_text()
    except OSError:
        return False
    return True
