"""Encodes the nf_tables expressions for NAT and load balancing. Pure, standard library only.

Most functions return the netlink bytes of one or more expressions, and a rule is their concatenation. The kernel runs
a rule from left to right. A test that fails "ends the rule", and the kernel goes on with the next rule. For example,
`is_ip(4) + load_payload(0, NETWORK, 16, 4) + is_in("vips") + masquerade()` is `ip daddr @vips masquerade`, with
random source ports.

The expressions work on "words": the four-byte registers, numbered from 0 to 15. A key of several fields occupies
consecutive words, and each field is padded to a whole word.
"""

from __future__ import annotations

import struct
from typing import TYPE_CHECKING, NamedTuple

from kubevip_netfilter import uapi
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
_NFT_NAT_SNAT = 0
_NFT_NAT_DNAT = 1
_NFT_NG_INCREMENTAL = 0
_NFT_NG_RANDOM = 1
_NFT_CMP_NEQ = 1
_NFT_LOOKUP_F_INV = 1
_FULLY_RANDOM = 0x10  # NF_NAT_RANGE_PROTO_RANDOM_FULLY
_NFT_CT_STATUS = 2
_IP_CT_DIR_ORIGINAL = b"\0"
_IP_CT_DIR_REPLY = b"\1"
_IPS_DST_NAT = 0x20
_IPS_CONFIRMED = 0x8
_NFT_CT_STATE = 0
_STATE_NEW = 0x8
_NFT_CMP_EQ = 0
_NFT_REJECT_TCP_RST = 1
_NFT_REJECT_ICMPX_UNREACH = 2
_PORT_UNREACHABLE = b"\1"
# offsets in the IP header
_IPV4_TTL = 8
_IPV4_CHECKSUM = 10
_ICMP_CHECKSUM = 2
_IPV6_HOP_LIMIT = 7
_LENGTH = struct.Struct("=H")
_COUNTER = struct.Struct("!4xQ4xQ")  # both attributes with their headers: bytes, then packets
#: The conntrack keys (NFT_CT_*) of the destination address, by IP version, and of the destination port.
CT_DESTINATION = {4: 20, 6: 22}
CT_DESTINATION_PORT = 12
#: The same for the source.
CT_SOURCE = {4: 19, 6: 21}
CT_SOURCE_PORT = 11


class Family(NamedTuple):
    """The numbers in which rules for IPv4 and IPv6 differ."""

    protocol: int
    """The kernel's NFPROTO_* constant."""
    size: int
    """The length of an address, in bytes."""
    kind: int
    """The number of the address type in nft(8)."""
    source: int
    """The offset of the source address in the IP header."""
    destination: int
    """The offset of the destination address in the IP header."""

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
    return expression("meta", number(uapi.NFTA_META_DREG, _WORD_0 + word), number(uapi.NFTA_META_KEY, key))


def load_payload(word: int, base: int, offset: int, length: int) -> bytes:
    """Load `length` bytes of the packet."""
    return expression(
        "payload",
        number(uapi.NFTA_PAYLOAD_DREG, _WORD_0 + word),
        number(uapi.NFTA_PAYLOAD_BASE, base),
        number(uapi.NFTA_PAYLOAD_OFFSET, offset),
        number(uapi.NFTA_PAYLOAD_LEN, length),
    )


def load_original(word: int, key: int) -> bytes:
    """Load a field of the connection's first packet, before any translation."""
    return expression(
        "ct",
        number(uapi.NFTA_CT_DREG, _WORD_0 + word),
        number(uapi.NFTA_CT_KEY, key),
        attribute(uapi.NFTA_CT_DIRECTION, _IP_CT_DIR_ORIGINAL),
    )


def load_answering(word: int, key: int) -> bytes:
    """Load a field of the connection's reply direction, whose source is the server that answers."""
    return expression(
        "ct",
        number(uapi.NFTA_CT_DREG, _WORD_0 + word),
        number(uapi.NFTA_CT_KEY, key),
        attribute(uapi.NFTA_CT_DIRECTION, _IP_CT_DIR_REPLY),
    )


def draw(word: int, count: int, *, is_random: bool = True) -> bytes:
    """Load a number below `count`: a random one, or the next one of the rule's own counter."""
    kind = _NFT_NG_RANDOM if is_random else _NFT_NG_INCREMENTAL
    return expression(
        "numgen",
        number(uapi.NFTA_NG_DREG, _WORD_0 + word),
        number(uapi.NFTA_NG_MODULUS, count),
        number(uapi.NFTA_NG_TYPE, kind),
    )


def digest(word: int, source: int, length: int, count: int, seed: int) -> bytes:
    """Load a hash, below `count`, of the `length` bytes from word `source` on."""
    return expression(
        "hash",
        number(uapi.NFTA_HASH_SREG, _WORD_0 + source),
        number(uapi.NFTA_HASH_DREG, _WORD_0 + word),
        number(uapi.NFTA_HASH_LEN, length),
        number(uapi.NFTA_HASH_MODULUS, count),
        number(uapi.NFTA_HASH_SEED, seed),
    )


def is_in(name: str) -> bytes:
    """End the rule unless the key from word 0 on is in set `name`."""
    return expression("lookup", text(uapi.NFTA_LOOKUP_SET, name), number(uapi.NFTA_LOOKUP_SREG, _WORD_0))


def is_not_in(name: str) -> bytes:
    """End the rule if the key from word 0 on is in set `name`."""
    return expression(
        "lookup",
        text(uapi.NFTA_LOOKUP_SET, name),
        number(uapi.NFTA_LOOKUP_SREG, _WORD_0),
        number(uapi.NFTA_LOOKUP_FLAGS, _NFT_LOOKUP_F_INV),
    )


def goes_by(name: str) -> bytes:
    """Apply the verdict that map `name` has for the key from word 0 on; end the rule if there is none."""
    return expression(
        "lookup",
        text(uapi.NFTA_LOOKUP_SET, name),
        number(uapi.NFTA_LOOKUP_SREG, _WORD_0),
        number(uapi.NFTA_LOOKUP_DREG, _VERDICT),
    )


def look_up(name: str, word: int) -> bytes:
    """Look up the key at word 0 in map `name`, and load its value into `word`. End the rule if it is missing."""
    return expression(
        "lookup",
        text(uapi.NFTA_LOOKUP_SET, name),
        number(uapi.NFTA_LOOKUP_SREG, _WORD_0),
        number(uapi.NFTA_LOOKUP_DREG, _WORD_0 + word),
    )


def is_for_others() -> bytes:
    """End the rule if the destination is a local address (`fib daddr type != local`)."""
    local = nested(uapi.NFTA_CMP_DATA, attribute(uapi.NFTA_DATA_VALUE, struct.pack("=I", uapi.RTN_LOCAL)))
    return expression(
        "fib",
        number(uapi.NFTA_FIB_DREG, _WORD_0),
        number(uapi.NFTA_FIB_RESULT, uapi.NFT_FIB_RESULT_ADDRTYPE),
        number(uapi.NFTA_FIB_FLAGS, uapi.NFTA_FIB_F_DADDR),
    ) + expression("cmp", number(uapi.NFTA_CMP_SREG, _WORD_0), number(uapi.NFTA_CMP_OP, _NFT_CMP_NEQ), local)


def is_translated(*, is_so: bool = True) -> bytes:
    """End the rule unless the connection had destination NAT (`ct status dnat`). `is_so=False` inverts the test."""
    return _has_bit(_NFT_CT_STATUS, _IPS_DST_NAT, is_so=is_so)


def is_new() -> bytes:
    """End the rule unless the packet begins a connection (`ct state new`)."""
    return _has_bit(_NFT_CT_STATE, _STATE_NEW, is_so=True)


def is_first() -> bytes:
    """End the rule unless this is the very first packet of a connection (`ct status ! confirmed`)."""
    return _has_bit(_NFT_CT_STATUS, _IPS_CONFIRMED, is_so=False)


def _has_bit(key: int, bit: int, *, is_so: bool) -> bytes:
    """End the rule unless the conntrack field `key` has `bit` set, or clear if `is_so` is False."""
    mask = struct.pack("=I", bit)
    zero = struct.pack("=I", 0)
    return (
        expression("ct", number(uapi.NFTA_CT_DREG, _WORD_0), number(uapi.NFTA_CT_KEY, key))
        + expression(
            "bitwise",
            number(uapi.NFTA_BITWISE_SREG, _WORD_0),
            number(uapi.NFTA_BITWISE_DREG, _WORD_0),
            number(uapi.NFTA_BITWISE_LEN, 4),
            nested(uapi.NFTA_BITWISE_MASK, attribute(uapi.NFTA_DATA_VALUE, mask)),
            nested(uapi.NFTA_BITWISE_XOR, attribute(uapi.NFTA_DATA_VALUE, zero)),
        )
        + expression(
            "cmp",
            number(uapi.NFTA_CMP_SREG, _WORD_0),
            number(uapi.NFTA_CMP_OP, _NFT_CMP_NEQ if is_so else _NFT_CMP_EQ),
            nested(uapi.NFTA_CMP_DATA, attribute(uapi.NFTA_DATA_VALUE, zero)),
        )
    )


def reject(*, is_tcp: bool, version: int | None = None) -> bytes:
    """Answer as a closed port does: with a reset, or with "port unreachable".

    :param version: the IP version; needed in a table of the family ip or ip6.
    """
    if is_tcp:
        return expression("reject", number(uapi.NFTA_REJECT_TYPE, _NFT_REJECT_TCP_RST))
    if version is not None:
        return expression(
            "reject",
            number(uapi.NFTA_REJECT_TYPE, uapi.NFT_REJECT_ICMP_UNREACH),
            attribute(uapi.NFTA_REJECT_ICMP_CODE, b"\3" if version == 4 else b"\4"),
        )
    return expression(
        "reject",
        number(uapi.NFTA_REJECT_TYPE, _NFT_REJECT_ICMPX_UNREACH),
        attribute(uapi.NFTA_REJECT_ICMP_CODE, _PORT_UNREACHABLE),
    )


def lead_to(protocol: int, word: int, port_word: int) -> bytes:
    """Translate the destination (DNAT) to the address in `word`, of family `protocol`, and the port in `port_word`."""
    registers = number(uapi.NFTA_NAT_REG_ADDR_MIN, _WORD_0 + word) + number(
        uapi.NFTA_NAT_REG_PROTO_MIN, _WORD_0 + port_word
    )
    return expression(
        "nat", number(uapi.NFTA_NAT_TYPE, _NFT_NAT_DNAT), number(uapi.NFTA_NAT_FAMILY, protocol), registers
    )


def masquerade() -> bytes:
    """Translate the source to this machine and a random port, so that two new connections do not collide."""
    return expression("masq", number(uapi.NFTA_MASQ_FLAGS, _FULLY_RANDOM))


def send_from(protocol: int, word: int) -> bytes:
    """Translate the source (SNAT) to the address in `word`, of family `protocol`, and to a random port."""
    return expression(
        "nat",
        number(uapi.NFTA_NAT_TYPE, _NFT_NAT_SNAT),
        number(uapi.NFTA_NAT_FAMILY, protocol),
        number(uapi.NFTA_NAT_REG_ADDR_MIN, _WORD_0 + word),
        number(uapi.NFTA_NAT_FLAGS, _FULLY_RANDOM),
    )


def duplicate(word: int) -> bytes:
    """Send a copy of the packet to the neighbour whose address is in `word`. For tables of the families ip and ip6."""
    return expression("dup", number(uapi.NFTA_DUP_SREG_ADDR, _WORD_0 + word))


def mark_by(name: str) -> bytes:
    """Give the packet the mark that map `name` has for the key from word 0 on; end the rule without one."""
    return look_up(name, 0) + expression(
        "meta", number(uapi.NFTA_META_KEY, META_MARK), number(uapi.NFTA_META_SREG, _WORD_0)
    )


def put_mark(mark: int) -> bytes:
    """Give the packet a mark. It uses the last word only."""
    return _put(15, struct.pack("=I", mark)) + expression(
        "meta", number(uapi.NFTA_META_KEY, META_MARK), number(uapi.NFTA_META_SREG, _WORD_0 + 15)
    )


def put_hops(version: int, hops: bytes) -> bytes:
    """Set the packet's TTL or hop limit. IPv4 writes two bytes, because its checksum works on 16-bit words."""
    where = number(uapi.NFTA_PAYLOAD_SREG, _WORD_0) + number(uapi.NFTA_PAYLOAD_BASE, NETWORK)
    if version == 6:
        return _put(0, hops) + expression(
            "payload", where, number(uapi.NFTA_PAYLOAD_OFFSET, _IPV6_HOP_LIMIT), number(uapi.NFTA_PAYLOAD_LEN, 1)
        )
    masks = (
        nested(uapi.NFTA_BITWISE_MASK, attribute(uapi.NFTA_DATA_VALUE, b"\0\xff")),
        nested(uapi.NFTA_BITWISE_XOR, attribute(uapi.NFTA_DATA_VALUE, hops + b"\0")),
    )
    changed = expression(
        "bitwise",
        number(uapi.NFTA_BITWISE_SREG, _WORD_0),
        number(uapi.NFTA_BITWISE_DREG, _WORD_0),
        number(uapi.NFTA_BITWISE_LEN, 2),
        *masks,
    )
    written = expression(
        "payload",
        where,
        number(uapi.NFTA_PAYLOAD_OFFSET, _IPV4_TTL),
        number(uapi.NFTA_PAYLOAD_LEN, 2),
        number(uapi.NFTA_PAYLOAD_CSUM_TYPE, uapi.NFT_PAYLOAD_CSUM_INET),
        number(uapi.NFTA_PAYLOAD_CSUM_OFFSET, _IPV4_CHECKSUM),
    )
    return load_payload(0, NETWORK, _IPV4_TTL, 2) + changed + written


def put_address(base: int, offset: int, address: bytes) -> bytes:
    """Overwrite an IPv4 address without connection tracking: in the IP header (NETWORK), or in an ICMP message."""
    is_in_header = base == NETWORK
    return _put(0, address) + expression(
        "payload",
        number(uapi.NFTA_PAYLOAD_SREG, _WORD_0),
        number(uapi.NFTA_PAYLOAD_BASE, base),
        number(uapi.NFTA_PAYLOAD_OFFSET, offset),
        number(uapi.NFTA_PAYLOAD_LEN, len(address)),
        number(uapi.NFTA_PAYLOAD_CSUM_TYPE, uapi.NFT_PAYLOAD_CSUM_INET),
        number(uapi.NFTA_PAYLOAD_CSUM_OFFSET, _IPV4_CHECKSUM if is_in_header else _ICMP_CHECKSUM),
        number(uapi.NFTA_PAYLOAD_CSUM_FLAGS, uapi.NFT_PAYLOAD_L4CSUM_PSEUDOHDR if is_in_header else 0),
    )


def _put(word: int, value: bytes) -> bytes:
    """Load a constant into `word`."""
    return expression(
        "immediate",
        number(uapi.NFTA_IMMEDIATE_DREG, _WORD_0 + word),
        nested(uapi.NFTA_IMMEDIATE_DATA, attribute(uapi.NFTA_DATA_VALUE, value)),
    )


def words(*fields: bytes) -> bytes:
    """Join fields into a key or a value, padding each field to a multiple of four bytes."""
    return b"".join(field + bytes(-len(field) % 4) for field in fields)


def type_of(kinds: Iterable[int]) -> int:
    """Return nft's number for a key of several fields, by which it prints them."""
    combined = 0
    for kind in kinds:
        combined = combined << 6 | kind
    return combined


def value_element(key: bytes, value: bytes) -> bytes:
    """Encode an element of a map that leads to a value."""
    return nested(
        uapi.NFTA_LIST_ELEM,
        nested(uapi.NFTA_SET_ELEM_KEY, attribute(uapi.NFTA_DATA_VALUE, key)),
        nested(uapi.NFTA_SET_ELEM_DATA, attribute(uapi.NFTA_DATA_VALUE, value)),
    )


def range_element(first: bytes, last: bytes) -> bytes:
    """Encode an element of a set of ranges whose keys have several fields."""
    return nested(
        uapi.NFTA_LIST_ELEM,
        nested(uapi.NFTA_SET_ELEM_KEY, attribute(uapi.NFTA_DATA_VALUE, first)),
        nested(uapi.NFTA_SET_ELEM_KEY_END, attribute(uapi.NFTA_DATA_VALUE, last)),
    )


def fields_of(sizes: Iterable[int]) -> bytes:
    """Return the attribute that declares the field lengths, in bytes, of a new set with such keys."""
    return nested(
        uapi.NFTA_SET_DESC,
        nested(
            uapi.NFTA_SET_DESC_CONCAT,
            *(nested(uapi.NFTA_LIST_ELEM, number(uapi.NFTA_SET_FIELD_LEN, size)) for size in sizes),
        ),
    )


def counts() -> bytes:
    """Return the attribute that gives each element of a set a counter of matching packets."""
    return nested(uapi.NFTA_SET_EXPR, text(uapi.NFTA_EXPR_NAME, "counter"), nested(uapi.NFTA_EXPR_DATA))


def counts_of(elements: bytes) -> Iterator[tuple[bytes, int, int]]:
    """Yield the key, the packet count and the byte count of each listed element of a set with counters.

    There may be tens of thousands of elements, so the offsets are computed once, from the first.
    """
    if len(elements) < 4:
        return
    size = _LENGTH.unpack_from(elements)[0] + 3 & ~3  # rounded up to a multiple of four
    first = elements[:size]
    found = attributes_of(first, 4)
    key_size = len(attributes_of(found[uapi.NFTA_SET_ELEM_KEY], 0)[uapi.NFTA_DATA_VALUE])
    counter = attributes_of(found[uapi.NFTA_SET_ELEM_EXPR], 0)[uapi.NFTA_EXPR_DATA]
    key_at = first.index(found[uapi.NFTA_SET_ELEM_KEY]) + 4
    counter_at = first.index(counter, first.index(found[uapi.NFTA_SET_ELEM_EXPR]))
    for start in range(0, len(elements) - size + 1, size):
        total, packets = _COUNTER.unpack_from(elements, start + counter_at)
        key = start + key_at
        yield elements[key : key + key_size], packets, total
