"""Connections that the kernel tracks, as messages of ctnetlink (include/uapi/linux/netfilter/nfnetlink_conntrack.h).

A *listener* is one balanced port. The kernel picks out the connections of one listener itself (CTA_FILTER, Linux 5.8),
so other connections cost nothing here.

The `body` of a listed connection has the tuple of the original direction, and then that of the reply direction, whose
source is the backend. With addresses of `size` bytes, the fields are at these offsets:

    16             client's address        36 + 2 * size   client's port
    20 + size      listener's address      44 + 2 * size   listener's port
    28 + 2 * size  transport               48 + 2 * size   the reply tuple (`answer`), with the same layout
"""

from __future__ import annotations

import struct
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import TYPE_CHECKING

from attrs import frozen

from kubevip_netfilter.conntrack import DELETE, GET, TCP, address_size, encode, ends_of, is_over, transport_of
from kubevip_netfilter.netlink import ACK, DUMP, REQUEST, attribute
from kubevip_netfilter.nftables import nested

if TYPE_CHECKING:
    from collections.abc import Collection

    from kubevip_proxy_nft._rules.balanced import Balanced

# linux/netfilter/nfnetlink_conntrack.h; a test checks _CTA_FILTER against the kernel.
_CTA_TUPLE_ORIG = 1
_CTA_TUPLE_REPLY = 2
_CTA_FILTER = 25
_CTA_FILTER_ORIG_FLAGS = 1
_CTA_TUPLE_IP = 1
_CTA_TUPLE_PROTO = 2
_CTA_IP_V4_DST = 2
_CTA_PROTO_NUM = 1
_CTA_PROTO_DST_PORT = 3
# net/netfilter/nf_internals.h
_CTA_FILTER_F_CTA_IP_DST = 1 << 1
_CTA_FILTER_F_CTA_PROTO_NUM = 1 << 3
_CTA_FILTER_F_CTA_PROTO_DST_PORT = 1 << 5

_NLA_F_NESTED = 0x8000
_ANSWER_FOLLOWS = struct.pack("=H", _CTA_TUPLE_REPLY | _NLA_F_NESTED)

#: An address and a port.
End = tuple[IPv4Address | IPv6Address, int]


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
    to_tickle: tuple[bytes, bytes] | None = None
    """The client's and the backend's view of it, for `kubevip_netfilter.segments.tickle`, if they may be waiting."""

    @property
    def is_translated(self) -> bool:
        """Whether the connection was given a backend."""
        return self.backend != self.listener


def request(balanced: Balanced, version: int) -> bytes:
    """Encode the request for all connections to a listener; with IPv6 for its port at any address."""
    flags = _CTA_FILTER_F_CTA_PROTO_NUM | _CTA_FILTER_F_CTA_PROTO_DST_PORT
    ip = b""
    # Until late in 2026 kernels compared addresses of IPv6 the wrong way round, and listed all others
    # ("ctnetlink: fix inverted IPv6 address match in dump filter").
    if balanced.address is not None and version == 4:
        flags |= _CTA_FILTER_F_CTA_IP_DST
        ip = nested(_CTA_TUPLE_IP, attribute(_CTA_IP_V4_DST, balanced.address.packed))
    number = attribute(_CTA_PROTO_NUM, bytes((balanced.transport,)))
    port = attribute(_CTA_PROTO_DST_PORT, struct.pack("!H", balanced.port))
    proto = nested(_CTA_TUPLE_PROTO, number, port)
    filters = nested(_CTA_FILTER, attribute(_CTA_FILTER_ORIG_FLAGS, struct.pack("=I", flags)))
    return encode(GET, REQUEST | DUMP, version, nested(_CTA_TUPLE_ORIG, ip, proto) + filters)


def ending(connection: Connection) -> bytes:
    """Encode the request that deletes a connection: its packets are translated no more."""
    version = connection.client[0].version
    return encode(DELETE, REQUEST | ACK, version, nested(_CTA_TUPLE_ORIG, connection.tuple_))


def read_keys(body: bytes) -> tuple[bytes, bytes] | None:
    """Return the listener and the backend of a connection, as the keys of the table have them.

    There may be 100,000 connections, so the fields are read at the fixed offsets that they have for TCP and UDP. Return
    None for a connection with another layout, such as one in a conntrack zone, which belongs to another program.
    """
    size = address_size(body)
    answer = 48 + 2 * size
    if body[answer + 2 : answer + 4] != _ANSWER_FOLLOWS:
        return None
    listener = b"%c\0\0\0%b%b\0\0" % (
        body[28 + 2 * size],
        body[20 + size : 20 + 2 * size],
        body[44 + 2 * size : 46 + 2 * size],
    )
    source = answer + 12
    port = answer + 32 + 2 * size
    return listener, body[source : source + size] + body[port : port + 2] + b"\0\0"


def listener_among(key: bytes, listeners: Collection[bytes]) -> bytes | None:
    """Return the listener of a connection to `key`: the one of that address, else the one of every address."""
    if key in listeners:
        return key
    everywhere = key[:4] + key[-4:]
    return everywhere if everywhere in listeners else None


def read(body: bytes) -> Connection:
    """Decode a listed connection. Call it only if `read_keys` has accepted the layout of `body`."""
    size = address_size(body)
    answer = 48 + 2 * size
    transport = transport_of(body)
    has_ended = is_over(body)

    def end(address_at: int, port_at: int) -> End:
        return ip_address(body[address_at : address_at + size]), int.from_bytes(body[port_at : port_at + 2], "big")

    return Connection(
        transport=transport,
        client=end(16, 36 + 2 * size),
        listener=end(20 + size, 44 + 2 * size),
        backend=end(answer + 12, answer + 32 + 2 * size),
        is_over=has_ended,
        tuple_=body[8:answer],
        to_tickle=(ends_of(body), ends_of(body, of_answers=True)) if transport == TCP and not has_ended else None,
    )
