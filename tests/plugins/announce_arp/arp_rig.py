"""Tools for the tests of the announcer `arp` in a real kernel."""

from __future__ import annotations

from ipaddress import ip_address
from typing import Any

from kubevip import VirtualIP

VIP4 = VirtualIP(name="api4", address=ip_address("10.9.0.100"), group="api")
VIP6 = VirtualIP(name="api6", address=ip_address("2001:db8:9::100"), group="api")
RIVAL = bytes.fromhex("02000000bb01")  # of no device of this machine
Wire = Any  # the class of conftest


def gratuitous(frame: bytes) -> str:
    """Which announcement of one of the addresses a frame is, with all its fields as they must be; "" for none."""
    if frame[12:14] == b"\x08\x06" and frame[28:32] == VIP4.address.packed:
        assert frame[:6] == b"\xff" * 6
        assert frame[6:12] == frame[22:28]
        assert frame[38:42] == VIP4.address.packed
        return {1: "request", 2: "reply"}[frame[21]]
    if frame[12:14] == b"\x86\xdd" and frame[54] == 136 and frame[62:78] == VIP6.address.packed:
        assert frame[:6] == bytes.fromhex("333300000001")  # ff02::1
        assert frame[38:54] == ip_address("ff02::1").packed
        assert frame[21] == 255  # hop limit
        assert frame[22:38] == VIP6.address.packed
        assert frame[78:80] == b"\x02\x01"
        assert frame[80:86] == frame[6:12]
        return f"advertisement {frame[58]:02x}"
    return ""


def taken(wire: Wire) -> list[str]:
    return [kind for frame in wire.heard() if (kind := gratuitous(frame))]
