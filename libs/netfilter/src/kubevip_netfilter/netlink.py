"""Netlink messages and attributes as bytes: the parts that all its protocols share. Pure, standard library only.

RFC 3549 2.2 and 2.3; the layouts are those of include/uapi/linux/netlink.h, in the machine's byte order.
"""

from __future__ import annotations

import struct
from itertools import accumulate
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

REQUEST = 0x1
ACK = 0x4
DUMP = 0x300
INTERRUPTED = 0x10  # of an answer to DUMP: something changed while the kernel was listing
ERROR = 0x2
DONE = 0x3

_HEADER = struct.Struct("=IHHII")
_FLAGS = struct.Struct("=H")
_SEQUENCE = struct.Struct("=I")
_KIND_BITS = 0x3FFF  # without the flags "nested" and "network byte order"


class Message(NamedTuple):
    """One message: its kind, sequence number, body and flags."""

    kind: int
    sequence: int
    body: bytes
    flags: int = 0

    @property
    def error(self) -> int:
        """The errno in an acknowledgement or in the end of a dump; 0 for success, and for other messages."""
        if self.kind in (ERROR, DONE) and len(self.body) >= 4:
            return -int(struct.unpack_from("=i", self.body)[0])
        return 0


def attribute(kind: int, data: bytes) -> bytes:
    """Encode one attribute, padded to four bytes."""
    length = 4 + len(data)
    return struct.pack("=HH", length, kind) + data + bytes(-length % 4)


def message(kind: int, flags: int, sequence: int, body: bytes) -> bytes:
    """Encode one message."""
    return _HEADER.pack(_HEADER.size + len(body), kind, flags, sequence, 0) + body


def numbered(encoded: Sequence[bytes], first: int) -> bytes:
    """Join messages for one write, with sequence numbers from `first`. Only the last requests an acknowledgement.

    The kernel handles them in order, and answers each one that it refuses.
    """
    places = list(accumulate(map(len, encoded), initial=0))[:-1]
    data = with_numbers(b"".join(encoded), places, first)
    if places:
        # The flags are at offset 6 of a message's header.
        (flags,) = _FLAGS.unpack_from(data, places[-1] + 6)
        _FLAGS.pack_into(data, places[-1] + 6, flags | ACK)
    return bytes(data)


def with_numbers(encoded: bytes, places: Iterable[int], first: int) -> bytearray:
    """Set the sequence numbers of the messages that begin at the offsets `places`, counting from `first`."""
    data = bytearray(encoded)
    for number, place in enumerate(places, first):
        _SEQUENCE.pack_into(data, place + 8, number)
    return data


def messages(data: bytes) -> Iterator[Message]:
    """Decode the kernel's messages; stops at the first message that is cut short."""
    offset = 0
    while offset + _HEADER.size <= len(data):
        length, kind, flags, sequence, _ = _HEADER.unpack_from(data, offset)
        if length < _HEADER.size or offset + length > len(data):
            return
        yield Message(kind, sequence, data[offset + _HEADER.size : offset + length], flags)
        offset += (length + 3) & ~3


def attributes_of(body: bytes, offset: int) -> dict[int, bytes]:
    """Decode the attributes of a message behind its fixed header of `offset` bytes; the last of each kind wins."""
    return dict(each_attribute(body, offset))


def each_attribute(body: bytes, offset: int) -> Iterator[tuple[int, bytes]]:
    """Decode the attributes of a message one by one, for lists that have several of a kind."""
    while offset + 4 <= len(body):
        length, kind = struct.unpack_from("=HH", body, offset)
        if length < 4 or offset + length > len(body):
            return
        yield kind & _KIND_BITS, body[offset + 4 : offset + length]
        offset += (length + 3) & ~3
