"""An advert and its bytes: version 2 (RFC 3768 5.1) and version 3 (RFC 9568 5.1)."""

from __future__ import annotations

import struct
from ipaddress import IPv4Address, IPv6Address
from typing import TYPE_CHECKING

from attrs import field, frozen

if TYPE_CHECKING:
    from kubevip import IPAddress
    from kubevip_election_vrrp._config import Checksum

PROTOCOL, HOPS = 112, 255
MULTICAST: dict[int, IPAddress] = {4: IPv4Address("224.0.0.18"), 6: IPv6Address("ff02::12")}
NO_AUTHENTICATION, PASS = 0, 1

_HEADER = struct.Struct("!BBBBHH")  # version and type, ID, priority, count, interval, checksum
_ADVERTISEMENT, _TRAILER_BYTES = 1, 8
#: The highest of the four reserved bits before the interval of version 3. RFC 9568 5.2.6 asks senders to clear them and
#: receivers to ignore them. So keepalived and routers never set this bit, and read a goodbye with it as any other.
_SILENCED = 0x8000
_CHECKSUMS: tuple[Checksum, ...] = ("keepalived", "rfc9568", "keepalived-1.3")


class Malformed(ValueError):
    """A packet is no advert; the message is one of a few fixed reasons."""


@frozen(kw_only=True)
class Advert:
    """The fields of an advert. `addresses` are packed; `authentication` and `password` belong to version 2.

    `is_silenced` is kubevip's own, for a goodbye of version 3: the sender had all addresses, and has silenced them.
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


@frozen(kw_only=True)
class Packet:
    """An IP packet of the protocol VRRP; `hops` is its TTL or hop limit."""

    source: IPAddress
    destination: IPAddress
    payload: bytes
    hops: int = HOPS


def encode(advert: Advert, source: IPAddress, destination: IPAddress) -> Packet:
    """Return the packet of an advert."""
    body = b"".join(advert.addresses)
    if advert.version == 2:
        timing = advert.authentication << 8 | round(advert.interval_seconds)
        body += advert.password[:_TRAILER_BYTES].ljust(_TRAILER_BYTES, b"\0")
    else:
        timing = round(advert.interval_seconds * 100) | _SILENCED * advert.is_silenced
    fields = (advert.version << 4 | _ADVERTISEMENT, advert.router_id, advert.priority, len(advert.addresses), timing)
    unsummed = Packet(source=source, destination=destination, payload=_HEADER.pack(*fields, 0) + body)
    payload = _HEADER.pack(*fields, _sum_up(unsummed, advert.version, advert.checksum)) + body
    return Packet(source=source, destination=destination, payload=payload)


def decode(packet: Packet, expected: Checksum = "keepalived") -> Advert:
    """Return the advert in a packet; its `checksum` is `expected` wherever that kind fits.

    :raises Malformed: when the packet is no advert.
    """
    payload, size = packet.payload, len(packet.source.packed)
    if len(payload) < _HEADER.size:
        raise Malformed("wrong length")
    first, router_id, priority, count, timing, _ = _HEADER.unpack_from(payload)
    version, end = first >> 4, _HEADER.size + count * size
    if version not in (2, 3) or first & 0xF != _ADVERTISEMENT:
        raise Malformed("unknown version or type")
    if len(payload) != end + (_TRAILER_BYTES if version == 2 else 0):
        raise Malformed("wrong length")
    kinds: tuple[Checksum, ...] = (expected, *_CHECKSUMS)
    checksum: Checksum | None = next((kind for kind in kinds if _sum_up(packet, version, kind) == 0), None)
    if checksum is None:
        raise Malformed("wrong checksum")
    interval_seconds = float(timing & 0xFF) if version == 2 else (timing & 0xFFF) / 100
    if not interval_seconds:
        raise Malformed("interval 0")
    authentication = timing >> 8 if version == 2 else NO_AUTHENTICATION
    return Advert(
        version=version,
        router_id=router_id,
        priority=priority,
        interval_seconds=interval_seconds,
        addresses=tuple(payload[start : start + size] for start in range(_HEADER.size, end, size)),
        authentication=authentication,
        password=payload[end:].rstrip(b"\0") if authentication == PASS else b"",
        checksum=checksum,
        is_silenced=version == 3 and priority == 0 and timing & 0xF000 == _SILENCED,
    )


def _sum_up(packet: Packet, version: int, kind: Checksum) -> int:
    """Return the Internet checksum (RFC 1071) of a packet, which is 0 if the packet has the right one."""
    data, is_ipv4 = packet.payload, packet.source.version == 4
    if not is_ipv4 or (version == 3 and kind != "rfc9568"):
        destination = MULTICAST[4] if is_ipv4 and kind == "keepalived-1.3" else packet.destination
        data += packet.source.packed + destination.packed + struct.pack("!HH", PROTOCOL, len(data))
    return -int.from_bytes(data) % 0xFFFF  # 2**16 is 1 modulo 0xFFFF, so this adds up all words with their carries
