"""Encodes and decodes VRRP advertisements: version 2 (RFC 3768 5.1) and version 3 (RFC 9568 5.1). No I/O.

A "goodbye" is an advertisement with priority 0, by which the master gives its addresses up. Implementations disagree on
the checksum of version 3 over IPv4, so `decode` accepts three variants.
"""

from __future__ import annotations

import struct
from ipaddress import IPv4Address, IPv6Address
from typing import TYPE_CHECKING

from attrs import field, frozen

if TYPE_CHECKING:
    from kubevip import IPAddress
    from kubevip_election_vrrp._config import Checksum

PROTOCOL = 112
HOPS = 255
MULTICAST: dict[int, IPAddress] = {4: IPv4Address("224.0.0.18"), 6: IPv6Address("ff02::12")}
NO_AUTHENTICATION = 0
PASS = 1  # the authentication type of version 2 for a plain-text password

_HEADER = struct.Struct("!BBBBHH")  # version and type, ID, priority, count, interval, checksum
_ADVERTISEMENT = 1
_TRAILER_BYTES = 8
#: The flag for `Advertisement.is_silenced`: the highest of the four reserved bits before the interval of version 3. RFC
#: 9568 5.2.6 requires senders to clear these bits and receivers to ignore them. So keepalived and routers never set the
#: flag, and treat a goodbye that has it like any other.
_SILENCED = 0x8000
_PLANNED = 0x4000  # the next bit, for `Advertisement.is_planned`
_CHECKSUMS: tuple[Checksum, ...] = ("keepalived", "rfc9568", "keepalived-1.3")


class Malformed(ValueError):
    """A packet is no advertisement; the message is one of a few fixed reasons."""


@frozen(kw_only=True)
class Advertisement:
    """The fields of an advertisement. `addresses` are packed; `authentication` and `password` belong to version 2.

    `is_silenced` is kubevip's extension to a version 3 goodbye. It says that the sender held all addresses, and no
    longer answers for them. `is_planned` says that the sender was stopped or drained.
    """

    version: int
    router_id: int
    priority: int
    interval_seconds: float
    addresses: tuple[bytes, ...]
    authentication: int = NO_AUTHENTICATION
    password: bytes = field(default=b"", repr=False)
    checksum: Checksum = "keepalived"
    is_silenced: bool = False
    is_planned: bool = False


@frozen(kw_only=True)
class Packet:
    """An IP packet of the protocol VRRP; `hops` is its TTL or hop limit."""

    source: IPAddress
    destination: IPAddress
    payload: bytes
    hops: int = HOPS


def encode(advertisement: Advertisement, source: IPAddress, destination: IPAddress) -> Packet:
    """Return the packet of an advertisement."""
    body = b"".join(advertisement.addresses)
    if advertisement.version == 2:
        timing = advertisement.authentication << 8 | round(advertisement.interval_seconds)
        body += advertisement.password[:_TRAILER_BYTES].ljust(_TRAILER_BYTES, b"\0")
    else:
        timing = round(advertisement.interval_seconds * 100)
        if advertisement.is_silenced:
            timing |= _SILENCED
        if advertisement.is_planned:
            timing |= _PLANNED
    fields = (
        advertisement.version << 4 | _ADVERTISEMENT,
        advertisement.router_id,
        advertisement.priority,
        len(advertisement.addresses),
        timing,
    )
    without_checksum = Packet(source=source, destination=destination, payload=_HEADER.pack(*fields, 0) + body)
    payload = (
        _HEADER.pack(*fields, _compute_checksum(without_checksum, advertisement.version, advertisement.checksum)) + body
    )
    return Packet(source=source, destination=destination, payload=payload)


def decode(packet: Packet, expected: Checksum = "keepalived") -> Advertisement:
    """Decode a packet. If several checksum variants match, the result's `checksum` is `expected`.

    :raises Malformed: when the packet is no advertisement.
    """
    payload = packet.payload
    size = len(packet.source.packed)
    if len(payload) < _HEADER.size:
        raise Malformed("wrong length")
    first, router_id, priority, count, timing, _ = _HEADER.unpack_from(payload)
    version = first >> 4
    end = _HEADER.size + count * size
    if version not in (2, 3) or first & 0xF != _ADVERTISEMENT:
        raise Malformed("unknown version or type")
    if len(payload) != end + (_TRAILER_BYTES if version == 2 else 0):
        raise Malformed("wrong length")

    kinds: tuple[Checksum, ...] = (expected, *_CHECKSUMS)
    checksum: Checksum | None = next((kind for kind in kinds if _compute_checksum(packet, version, kind) == 0), None)
    if checksum is None:
        raise Malformed("wrong checksum")

    interval_seconds = float(timing & 0xFF) if version == 2 else (timing & 0xFFF) / 100
    if not interval_seconds:
        raise Malformed("interval 0")
    authentication = timing >> 8 if version == 2 else NO_AUTHENTICATION
    flags = timing & 0xF000 if version == 3 and priority == 0 else 0
    return Advertisement(
        version=version,
        router_id=router_id,
        priority=priority,
        interval_seconds=interval_seconds,
        addresses=tuple(payload[start : start + size] for start in range(_HEADER.size, end, size)),
        authentication=authentication,
        password=payload[end:].rstrip(b"\0") if authentication == PASS else b"",
        checksum=checksum,
        is_silenced=flags in (_SILENCED, _SILENCED | _PLANNED),
        is_planned=flags in (_PLANNED, _SILENCED | _PLANNED),
    )


def _compute_checksum(packet: Packet, version: int, kind: Checksum) -> int:
    """Return the Internet checksum (RFC 1071) of a packet, which is 0 if the packet has the right one."""
    data = packet.payload
    is_ipv4 = packet.source.version == 4
    if not is_ipv4 or (version == 3 and kind != "rfc9568"):
        destination = MULTICAST[4] if is_ipv4 and kind == "keepalived-1.3" else packet.destination
        data += packet.source.packed + destination.packed + struct.pack("!HH", PROTOCOL, len(data))
    return -int.from_bytes(data) % 0xFFFF  # 2**16 is 1 modulo 0xFFFF, so this adds up all words with their carries
