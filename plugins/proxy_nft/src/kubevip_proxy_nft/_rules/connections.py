"""Connections that the kernel tracks, as messages of ctnetlink (include/uapi/linux/netfilter/nfnetlink_conntrack.h).

The kernel picks out the connections of one listener itself (CTA_FILTER, Linux 5.8), so others cost nothing here.
"""

from __future__ import annotations

import struct
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import TYPE_CHECKING

from attrs import frozen

from kubevip_netfilter.netlink import ACK, DUMP, REQUEST, attribute, each_attribute, message
from kubevip_netfilter.nftables import nested

if TYPE_CHECKING:
    from collections.abc import Collection

    from kubevip_proxy_nft._rules.balanced import Balanced

_SUBSYSTEM, _GET, _DELETE = 1, 1, 2
_ORIGINAL, _REPLY, _PROTOINFO, _FILTER = 1, 2, 4, 25  # of enum ctattr_type; _FILTER is checked by a test
_DESTINATION_IP, _PROTOCOL, _DESTINATION_PORT = 1 << 1, 1 << 3, 1 << 5  # nf_internals.h: CTA_FILTER_F_CTA_...
_STATUS, _STATUS_MASK, _TRANSLATED = 3, 26, 0x20  # IPS_DST_NAT
_ANSWER_FOLLOWS = struct.pack("=H", _REPLY | 0x8000)
_TCP, _ACK = 6, 0x10
_FAMILIES = {0: 0, 4: 2, 6: 10}
#: States of a TCP connection that is over: TIME_WAIT and CLOSE (nf_conntrack_tcp.h).
_OVER = (7, 8)

#: An address and a port.
End = tuple[IPv4Address | IPv6Address, int]


def tickle_ack(source: End, destination: End) -> bytes:
    """Return a packet of TCP, with the header of IP, that makes a client notice the end of its connection.

    Its number is out of the window, so the client answers with the numbers that it expects (RFC 9293 3.10.7.4). That
    answer meets a machine without such a connection, which resets it, with the right number (3.10.7.1). Samba's CTDB
    notifies clients of a moved address in the same way.
    """
    tcp = struct.pack("!HHIIBBHHH", source[1], destination[1], 0, 0, 5 << 4, _ACK, 0, 0, 0)
    addresses = source[0].packed + destination[0].packed
    summed = addresses + struct.pack("!II", len(tcp), _TCP) + tcp
    checksum = -sum(struct.unpack(f"!{len(summed) // 2}H", summed)) % 0xFFFF  # RFC 1071
    tcp = tcp[:16] + struct.pack("!H", checksum) + tcp[18:]
    if source[0].version == 6:
        return struct.pack("!IHBB", 6 << 28, len(tcp), _TCP, 64) + addresses + tcp
    # the kernel fills in length, identification and checksum (raw(7))
    return struct.pack("!BBHHHBBH", 0x45, 0, 0, 0, 0, 64, _TCP, 0) + addresses + tcp


@frozen(kw_only=True)
class Connection:
    """A connection to a listener."""

    transport: int
    client: End
    listener: End
    backend: End
    is_over: bool
    """Whether both sides know that the connection has ended."""
    tuple_: bytes
    """The tuple by which the kernel knows the connection."""

    @property
    def is_translated(self) -> bool:
        """Whether the connection was given a backend."""
        return self.backend != self.listener


def request(balanced: Balanced, version: int) -> bytes:
    """Encode the request for all connections to a listener; with IPv6 for its port at any address."""
    flags = _PROTOCOL | _DESTINATION_PORT
    ip = b""
    # Until late in 2026 kernels compared addresses of IPv6 the wrong way round, and listed all others
    # ("ctnetlink: fix inverted IPv6 address match in dump filter").
    if balanced.address is not None and version == 4:
        flags |= _DESTINATION_IP
        ip = nested(1, attribute(2, balanced.address.packed))
    proto = nested(2, attribute(1, bytes((balanced.transport,))), attribute(3, struct.pack("!H", balanced.port)))
    filters = nested(_FILTER, attribute(1, struct.pack("=I", flags)))
    return _message(_GET, REQUEST | DUMP, version, nested(_ORIGINAL, ip, proto) + filters)


def ending(connection: Connection) -> bytes:
    """Encode the request that deletes a connection: its packets are translated no more."""
    version = connection.client[0].version
    return _message(_DELETE, REQUEST | ACK, version, nested(_ORIGINAL, connection.tuple_))


def request_for_all(*, is_translated: bool = True) -> bytes:
    """Ask for every connection that was given another destination, or none; before Linux 5.18 for every one."""
    status, mask = struct.pack("!I", _TRANSLATED if is_translated else 0), struct.pack("!I", _TRANSLATED)
    return _message(_GET, REQUEST | DUMP, 0, attribute(_STATUS, status) + attribute(_STATUS_MASK, mask))


def place_of(body: bytes) -> tuple[bytes, bytes] | None:
    """Return the listener and the backend of a connection, as the keys of the table have them.

    There may be a hundred thousand, so this module reads the fields at the offsets that they have for TCP and UDP. None
    for a connection with another layout, such as one in a zone of its own, which is not ours.
    """
    size = _address_size(body)
    answer = 48 + 2 * size
    if body[answer + 2 : answer + 4] != _ANSWER_FOLLOWS:
        return None
    listener = b"%c\0\0\0%b%b\0\0" % (
        body[28 + 2 * size],
        body[20 + size : 20 + 2 * size],
        body[44 + 2 * size : 46 + 2 * size],
    )
    source, port = answer + 12, answer + 32 + 2 * size
    return listener, body[source : source + size] + body[port : port + 2] + b"\0\0"


def is_over(body: bytes) -> bool:
    """Whether both sides of a connection, of which `place_of` is known, know that it has ended."""
    size = _address_size(body)
    if body[28 + 2 * size] != _TCP:
        return False
    found = (value for kind, value in each_attribute(body, 92 + 4 * size) if kind == _PROTOINFO)
    return next(found, bytes(9))[8] in _OVER


def listener_among(key: bytes, listeners: Collection[bytes]) -> bytes | None:
    """Return the listener of a connection to `key`: the one of that address, else the one of every address."""
    if key in listeners:
        return key
    everywhere = key[:4] + key[-4:]
    return everywhere if everywhere in listeners else None


def _address_size(body: bytes) -> int:
    return 4 if body[0] == _FAMILIES[4] else 16


def read(body: bytes) -> Connection:
    """Return a connection, of which `place_of` is known."""
    size = _address_size(body)
    answer = 48 + 2 * size

    def end(address_at: int, port_at: int) -> End:
        return ip_address(body[address_at : address_at + size]), int.from_bytes(body[port_at : port_at + 2], "big")

    return Connection(
        transport=body[28 + 2 * size],
        client=end(16, 36 + 2 * size),
        listener=end(20 + size, 44 + 2 * size),
        backend=end(answer + 12, answer + 32 + 2 * size),
        is_over=is_over(body),
        tuple_=body[8:answer],
    )


def _message(kind: int, flags: int, version: int, attributes: bytes) -> bytes:
    header = struct.pack("!BBH", _FAMILIES[version], 0, 0)
    return message(_SUBSYSTEM << 8 | kind, flags, 0, header + attributes)
