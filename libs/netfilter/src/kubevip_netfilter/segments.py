"""Sends raw TCP segments, such as the "tickles" that make a peer notice a dead connection.

An idle peer sends nothing, so it never learns that its connection is gone. A tickle is a segment with wrong sequence
numbers. The peer replies with the numbers that it expects (RFC 9293 3.10.7.4, RFC 5961 4.2). That reply reaches a
machine that does not know the connection, and that machine sends a valid reset (RFC 9293 3.10.7.1). A live connection
ignores a tickle. Samba's CTDB notifies the clients of a moved address in the same way.

Standard library only.
"""

from __future__ import annotations

import socket
import struct
from contextlib import suppress
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterable

FIN = 0x01
SYN = 0x02
RST = 0x04
ACK = 0x10
#: The tickles for a client. A router that tracks connections lets only the SYN-ACK pass, and Linux before 6.0 answers
#: only a thousand of those in a second. A bare ACK would make this machine track a connection in the wrong direction,
#: and refuse a client that connects from the same port again.
FOR_CLIENTS = (SYN | ACK, FIN | ACK)
#: The tickle for a server. This machine tracks it as its own connection, so its firewall lets the answer in.
FOR_SERVERS = (ACK,)
#: The pauses after which tickles are repeated: the first may be lost, or come before the address has its new holder.
#: Linux answers one tickle of a connection in half a second (tcp_invalid_ratelimit).
REPEAT_SECONDS = (0.6, 1.4)

# the socket module names them on Linux only
_SO_SNDBUFFORCE = 32
_SO_MARK = 36
#: Packets for a neighbour that does not answer wait in this buffer, and must not fill it for the other neighbours.
_BUFFER_BYTES = 16 << 20
_TCP_HEADER = struct.Struct("!4sIIBBHHH")


def split_ends(ends: bytes) -> tuple[bytes, bytes, bytes]:
    """Split `ends` into its consecutive parts: source address, destination address, and both ports."""
    size = len(ends) // 2 - 2
    return ends[:size], ends[size:-4], ends[-4:]


def packet(ends: bytes, transport: int, body: bytes, hops: int = 64) -> bytes:
    """Return a packet of IP between the addresses of `ends`."""
    if len(ends) == 12:  # the kernel fills in length, identification and checksum (raw(7))
        return struct.pack("!B7xBB2x", 0x45, hops, transport) + ends[:-4] + body
    return struct.pack("!IHBB", 6 << 28, len(body), transport, hops) + ends[:-4] + body


def segment(ends: bytes, flags: int, sequence: int = 0, hops: int = 64) -> bytes:
    """Return a packet with a segment of TCP without data; it acknowledges its own `sequence`."""
    fields = ends[-4:], sequence, sequence, 5 << 4, flags, 0
    summed = int.from_bytes(ends[:-4] + _TCP_HEADER.pack(*fields, 0, 0), "big") + _TCP_HEADER.size + socket.IPPROTO_TCP
    return packet(ends, socket.IPPROTO_TCP, _TCP_HEADER.pack(*fields, -summed % 0xFFFF, 0), hops)  # RFC 1071


class RawSender:
    """Sends whole packets of either version of IP, and never blocks. Use it with `contextlib.closing`.

    :param mark: the mark that the packets have in the packet filter.
    """

    def __init__(self, mark: bytes = b"") -> None:
        self._mark = mark
        self._sockets = dict[int, socket.socket]()

    def send(self, data: bytes, next_hop: bytes) -> None:
        """Send a packet toward `next_hop`, regardless of its header. A packet that cannot be sent is dropped.

        :raises PermissionError: without CAP_NET_RAW.
        """
        family = socket.AF_INET if len(next_hop) == 4 else socket.AF_INET6
        raw = self._sockets.get(family) or self._open(family)
        try:
            raw.sendto(data, (socket.inet_ntop(family, next_hop), 0))
        except OSError:
            pass

    def close(self) -> None:
        """Close the sockets."""
        while self._sockets:
            self._sockets.popitem()[1].close()

    def _open(self, family: int) -> socket.socket:
        raw = self._sockets[family] = socket.socket(family, socket.SOCK_RAW, socket.IPPROTO_RAW)
        raw.setblocking(False)
        if self._mark:
            raw.setsockopt(socket.SOL_SOCKET, _SO_MARK, self._mark)
        with suppress(PermissionError):  # in a user namespace
            raw.setsockopt(socket.SOL_SOCKET, _SO_SNDBUFFORCE, _BUFFER_BYTES)
        return raw


def tickle(connections: Iterable[bytes], kinds: Iterable[int] = FOR_CLIENTS) -> None:
    """Tickle the peer of each connection on behalf of its local end; see `split_ends`. Takes 20 µs for each.

    :param kinds: the flags of each segment that a connection gets.
    :raises OSError: without CAP_NET_RAW.
    """
    sender = RawSender()
    try:
        for ends in connections:
            peer = split_ends(ends)[1]
            for flags in kinds:
                sender.send(segment(ends, flags), peer)
    finally:
        sender.close()
