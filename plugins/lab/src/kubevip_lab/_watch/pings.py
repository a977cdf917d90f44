"""Builds and parses the Ethernet frames with which `kubevip lab many` pings thousands of virtual IPs. Does no I/O.

The lab builds whole frames, because the kernel's neighbour table is too small for that many addresses. An announcement
is an ARP packet or a neighbour advertisement, by which a host says that it now holds an address.
"""

from __future__ import annotations

import struct
from typing import TYPE_CHECKING, Protocol

from attrs import frozen

if TYPE_CHECKING:
    from ipaddress import IPv4Address, IPv6Address

_ICMP = 1
_ICMPV6 = 58
_ARP = b"\x08\x06"
_ETH_P_IP = 0x0800
_ETH_P_ARP = 0x0806
_ETH_P_IPV6 = 0x86DD
_ICMP_ECHOREPLY = 0
_ICMP_ECHO = 8
_ICMP6_ECHO_REQUEST = 128
_ICMP6_ECHO_REPLY = 129
_ND_NEIGHBOR_ADVERT = 136


@frozen
class ReceivedFrame:
    """A frame about `address` from the hardware address `holder`.

    It is either an announcement of the address, or an echo reply with the identifier and number of its probe.
    """

    address: bytes
    holder: bytes
    is_announcement: bool = False
    identifier: int = 0
    number: int = 0


class Pings(Protocol):
    """Builds and parses the frames of one IP version."""

    @property
    def kinds(self) -> tuple[int, ...]:
        """The EtherTypes of answers and, if they have one of their own, of announcements."""
        ...

    def head(self, mac: bytes, source: bytes, target: bytes) -> tuple[bytes, int]:
        """Return an echo request's headers, from the source MAC up to ICMP, and their partial checksum."""
        ...

    def probe(self, identifier: int, number: int, base: int) -> bytes:
        """Return an echo request. `base` is the partial checksum that `head` returned."""
        ...

    def read(self, frame: bytes) -> ReceivedFrame | None:
        """Return the answer or announcement in a frame; None for other frames."""
        ...


class Ipv4Pings:
    """Echo requests of RFC 792, and ARP (RFC 826)."""

    kinds = (_ETH_P_IP, _ETH_P_ARP)

    def head(self, mac: bytes, source: bytes, target: bytes) -> tuple[bytes, int]:
        """As for `Pings`. The checksum of ICMP covers no address."""
        head = struct.pack("!BBHHHBB", 0x45, 0, 28, 0, 0x4000, 64, _ICMP)
        return mac + b"\x08\x00" + head + _checksum(_sum(head + source + target)) + source + target, 0

    def probe(self, identifier: int, number: int, base: int) -> bytes:
        """As for `Pings`."""
        return _echo_request(_ICMP_ECHO, identifier, number, base)

    def read(self, frame: bytes) -> ReceivedFrame | None:
        """As for `Pings`. An ARP packet of any kind names its sender."""
        if frame[12:14] == _ARP:
            return ReceivedFrame(frame[28:32], frame[22:28], is_announcement=True)
        if frame[23] != _ICMP or frame[34] != _ICMP_ECHOREPLY:
            return None
        return ReceivedFrame(frame[26:30], frame[6:12], False, *struct.unpack_from("!HH", frame, 38))


class Ipv6Pings:
    """Echo requests of RFC 4443, and neighbour advertisements (RFC 4861 4.4)."""

    kinds = (_ETH_P_IPV6,)

    def head(self, mac: bytes, source: bytes, target: bytes) -> tuple[bytes, int]:
        """As for `Pings`. The checksum covers addresses, length and kind (RFC 8200 8.1)."""
        head = struct.pack("!IHBB", 6 << 28, 8, _ICMPV6, 64)
        return mac + b"\x86\xdd" + head + source + target, _sum(source + target) + 8 + _ICMPV6

    def probe(self, identifier: int, number: int, base: int) -> bytes:
        """As for `Pings`."""
        return _echo_request(_ICMP6_ECHO_REQUEST, identifier, number, base)

    def read(self, frame: bytes) -> ReceivedFrame | None:
        """As for `Pings`."""
        if frame[20] != _ICMPV6:
            return None
        if frame[54] == _ND_NEIGHBOR_ADVERT and len(frame) >= 78:
            return ReceivedFrame(frame[62:78], frame[6:12], is_announcement=True)
        if frame[54] != _ICMP6_ECHO_REPLY:
            return None
        return ReceivedFrame(frame[22:38], frame[6:12], False, *struct.unpack_from("!HH", frame, 58))


def pings_of(address: IPv4Address | IPv6Address) -> Pings:
    """Return how an address is pinged."""
    return Ipv4Pings() if address.version == 4 else Ipv6Pings()


def _echo_request(kind: int, identifier: int, number: int, base: int) -> bytes:
    checksum = _checksum(base + (kind << 8) + identifier + number)
    return struct.pack("!BB", kind, 0) + checksum + struct.pack("!HH", identifier, number)


def _sum(data: bytes) -> int:
    return sum(struct.unpack(f"!{len(data) // 2}H", data))


def _checksum(total: int) -> bytes:
    """Return the internet checksum (RFC 1071) of words with this sum."""
    total = (total & 0xFFFF) + (total >> 16)
    total = (total & 0xFFFF) + (total >> 16)
    return (~total & 0xFFFF).to_bytes(2, "big")
