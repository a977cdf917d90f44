"""Expressions of nf_tables with which a rule chooses where a connection goes. Pure, standard library only.

They work on words: registers of four bytes, numbered from 0 to 15, in which keys of several fields stand one after the
other, each filled up to whole words.
"""

from __future__ import annotations

import struct
from typing import TYPE_CHECKING, NamedTuple

from kubevip_netfilter.netlink import attribute, attributes_of
from kubevip_netfilter.nftables import (
    META_MARK,
    META_NFPROTO,
    NETWORK,
    TYPE_IPV4,
    TYPE_IPV6,
    expression,
    meta_is,
    nested,
    number,
    text,
)

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

_WORD_0 = 8  # NFT_REG32_00
_VERDICT = 0  # NFT_REG_VERDICT
_DNAT, _IN_TURN, _RANDOM, _NOT_EQUAL, _INVERTED = 1, 0, 1, 1, 1
_FULLY_RANDOM = 0x10  # NF_NAT_RANGE_PROTO_RANDOM_FULLY
_CT_STATUS, _ORIGINAL, _REPLY, _STATUS_DNAT = 2, b"\0", b"\1", 0x20  # IPS_DST_NAT
_STATUS_CONFIRMED = 0x8  # IPS_CONFIRMED
_CT_STATE, _STATE_NEW, _EQUAL = 0, 0x8, 0
_TCP_RESET, _ICMP_OF_EITHER_VERSION, _PORT_UNREACHABLE = 1, 2, b"\1"  # NFT_REJECT_...
_LENGTH = struct.Struct("=H")
_COUNTER = struct.Struct("!4xQ4xQ")  # both attributes with their headers: bytes, then packets
#: The destination of a connection's first packet (ct original), by the version of IP, and its port.
CT_DESTINATION, CT_DESTINATION_PORT = {4: 20, 6: 22}, 12
#: The same for the source.
CT_SOURCE, CT_SOURCE_PORT = {4: 19, 6: 21}, 11


class Family(NamedTuple):
    """A version of IP: NFPROTO_*, size and nft's type of an address, and the offsets of both addresses in a packet."""

    protocol: int
    size: int
    kind: int
    source: int
    destination: int

    @property
    def words(self) -> int:
        """How many words an address takes."""
        return self.size // 4


FAMILIES = {4: Family(2, 4, TYPE_IPV4, 12, 16), 6: Family(10, 16, TYPE_IPV6, 8, 24)}


def is_ip(version: int) -> bytes:
    """End the rule unless the packet is of this version of IP."""
    return meta_is(META_NFPROTO, bytes((FAMILIES[version].protocol,)))


def load_meta(word: int, key: int) -> bytes:
    """Load the packet's meta `key`."""
    return expression("meta", number(1, _WORD_0 + word), number(2, key))


def load_payload(word: int, base: int, offset: int, length: int) -> bytes:
    """Load `length` bytes of the packet."""
    return expression("payload", number(1, _WORD_0 + word), number(2, base), number(3, offset), number(4, length))


def load_original(word: int, key: int) -> bytes:
    """Load a field of the connection's first packet, before any translation."""
    return expression("ct", number(1, _WORD_0 + word), number(2, key), attribute(3, _ORIGINAL))


def load_answering(word: int, key: int) -> bytes:
    """Load a field of the packets of the other direction: their source is the server that answers."""
    return expression("ct", number(1, _WORD_0 + word), number(2, key), attribute(3, _REPLY))


def draw(word: int, count: int, *, is_random: bool = True) -> bytes:
    """Load a number below `count`: a random one, or the next one of the rule's own counter."""
    kind = _RANDOM if is_random else _IN_TURN
    return expression("numgen", number(1, _WORD_0 + word), number(2, count), number(3, kind))


def digest(word: int, source: int, length: int, count: int, seed: int) -> bytes:
    """Load a hash, below `count`, of the `length` bytes from word `source` on."""
    return expression(
        "hash",
        number(1, _WORD_0 + source),
        number(2, _WORD_0 + word),
        number(3, length),
        number(4, count),
        number(5, seed),
    )


def is_in(name: str) -> bytes:
    """End the rule unless the key from word 0 on is in set `name`."""
    return expression("lookup", text(1, name), number(2, _WORD_0))


def is_not_in(name: str) -> bytes:
    """End the rule if the key from word 0 on is in set `name`."""
    return expression("lookup", text(1, name), number(2, _WORD_0), number(5, _INVERTED))


def goes_by(name: str) -> bytes:
    """Apply the verdict that map `name` has for the key from word 0 on; end the rule if there is none."""
    return expression("lookup", text(1, name), number(2, _WORD_0), number(3, _VERDICT))


def look_up(name: str, word: int) -> bytes:
    """Load, from `word` on, the value that map `name` has for the key from word 0 on; end the rule without one."""
    return expression("lookup", text(1, name), number(2, _WORD_0), number(3, _WORD_0 + word))


def is_for_others() -> bytes:
    """End the rule if the destination is a local address (`fib daddr type != local`)."""
    local = nested(3, attribute(1, struct.pack("=I", 2)))
    return expression("fib", number(1, _WORD_0), number(2, 3), number(3, 2)) + expression(
        "cmp", number(1, _WORD_0), number(2, _NOT_EQUAL), local
    )


def is_translated(*, is_so: bool = True) -> bytes:
    """End the rule unless the connection was given another destination (`ct status dnat`); or the opposite."""
    return _has_bit(_CT_STATUS, _STATUS_DNAT, is_so=is_so)


def is_new() -> bytes:
    """End the rule unless the packet begins a connection (`ct state new`)."""
    return _has_bit(_CT_STATE, _STATE_NEW, is_so=True)


def is_first() -> bytes:
    """End the rule unless this is the very first packet of a connection (`ct status ! confirmed`)."""
    return _has_bit(_CT_STATUS, _STATUS_CONFIRMED, is_so=False)


def _has_bit(key: int, bit: int, *, is_so: bool) -> bytes:
    mask, zero = struct.pack("=I", bit), struct.pack("=I", 0)
    return (
        expression("ct", number(1, _WORD_0), number(2, key))
        + expression(
            "bitwise",
            number(1, _WORD_0),
            number(2, _WORD_0),
            number(3, 4),
            nested(4, attribute(1, mask)),
            nested(5, attribute(1, zero)),
        )
        + expression(
            "cmp", number(1, _WORD_0), number(2, _NOT_EQUAL if is_so else _EQUAL), nested(3, attribute(1, zero))
        )
    )


def reject(*, is_tcp: bool, version: int | None = None) -> bytes:
    """Answer as a closed port does: with a reset, or with "port unreachable".

    :param version: of IP, in a table of the family ip or ip6.
    """
    if is_tcp:
        return expression("reject", number(1, _TCP_RESET))
    if version is not None:
        return expression("reject", number(1, 0), attribute(2, b"\3" if version == 4 else b"\4"))
    return expression("reject", number(1, _ICMP_OF_EITHER_VERSION), attribute(2, _PORT_UNREACHABLE))


def lead_to(protocol: int, word: int, port_word: int) -> bytes:
    """Lead the connection to the address in `word`, of the family `protocol`, and the port in `port_word`."""
    registers = number(3, _WORD_0 + word) + number(5, _WORD_0 + port_word)
    return expression("nat", number(1, _DNAT), number(2, protocol), registers)


def masquerade() -> bytes:
    """Translate the source to this machine and a random port, so that two new connections do not collide."""
    return expression("masq", number(1, _FULLY_RANDOM))


def duplicate(word: int) -> bytes:
    """Send a copy of the packet to the neighbour whose address is in `word`. For tables of the families ip and ip6."""
    return expression("dup", number(1, _WORD_0 + word))


def mark_by(name: str) -> bytes:
    """Give the packet the mark that map `name` has for the key from word 0 on; end the rule without one."""
    return look_up(name, 0) + expression("meta", number(2, META_MARK), number(3, _WORD_0))


def put_mark(mark: int) -> bytes:
    """Give the packet a mark. It uses the last word only."""
    return _put(15, struct.pack("=I", mark)) + expression("meta", number(2, META_MARK), number(3, _WORD_0 + 15))


def put_hops(version: int, hops: bytes) -> bytes:
    """Set the packet's TTL or hop limit. The checksum of IPv4 counts in pairs of bytes, so a pair is written there."""
    where = number(5, _WORD_0) + number(2, NETWORK)
    if version == 6:
        return _put(0, hops) + expression("payload", where, number(3, 7), number(4, 1))
    masks = nested(4, attribute(1, b"\0\xff")), nested(5, attribute(1, hops + b"\0"))
    changed = expression("bitwise", number(1, _WORD_0), number(2, _WORD_0), number(3, 2), *masks)
    written = expression("payload", where, number(3, 8), number(4, 2), number(6, 1), number(7, 10))
    return load_payload(0, NETWORK, 8, 2) + changed + written


def _put(word: int, value: bytes) -> bytes:
    return expression("immediate", number(1, _WORD_0 + word), nested(2, attribute(1, value)))


def words(*fields: bytes) -> bytes:
    """Return a key or a value of several fields."""
    return b"".join(field + bytes(-len(field) % 4) for field in fields)


def type_of(kinds: Iterable[int]) -> int:
    """Return nft's number for a key of several fields, by which it prints them."""
    combined = 0
    for kind in kinds:
        combined = combined << 6 | kind
    return combined


def value_element(key: bytes, value: bytes) -> bytes:
    """Encode an element of a map that leads to a value."""
    return nested(1, nested(1, attribute(1, key)), nested(2, attribute(1, value)))


def range_element(first: bytes, last: bytes) -> bytes:
    """Encode an element of a set of ranges whose keys have several fields."""
    return nested(1, nested(1, attribute(1, first)), nested(10, attribute(1, last)))


def fields_of(sizes: Iterable[int]) -> bytes:
    """Describe the fields of such keys, by their lengths in bytes, when the set is made."""
    return nested(9, nested(2, *(nested(1, number(1, size)) for size in sizes)))


def counts() -> bytes:
    """Give each new element of a set a counter of the packets that meet it."""
    return nested(17, text(1, "counter"), nested(2))


def counts_of(elements: bytes) -> Iterator[tuple[bytes, int, int]]:
    """Yield the key of each element that the kernel lists of such a set, the packets that it met, and their bytes.

    There may be tens of thousands, all laid out as the first one is.
    """
    if len(elements) < 4:
        return
    size = _LENGTH.unpack_from(elements)[0] + 3 & ~3
    first = elements[:size]
    found = attributes_of(first, 4)
    key_size = len(attributes_of(found[1], 0)[1])
    counter = attributes_of(found[7], 0)[2]
    key_at, counter_at = first.index(found[1]) + 4, first.index(counter, first.index(found[7]))
    for start in range(0, len(elements) - size + 1, size):
        total, packets = _COUNTER.unpack_from(elements, start + counter_at)
        key = start + key_at
        yield elements[key : key + key_size], packets, total
