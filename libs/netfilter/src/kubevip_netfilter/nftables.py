"""Encodes nf_tables messages: attributes, expressions and batches. Pure, standard library only.

A rule is a sequence of expressions, joined with `+`. An expression that does not match ends the rule, and the kernel
goes on with the next rule. For example, `ip daddr @vips drop` is
`load(NETWORK, 16, 4) + is_in("vips") + verdict(DROP)`. `add_chain` wraps rules into `Change` values, and `batch`
encodes these as one transaction.

The layouts and numbers are those of include/uapi/linux/netlink.h, netfilter/nfnetlink.h and netfilter/nf_tables.h. This
module covers only what the plugins need.
"""

from __future__ import annotations

import struct
from functools import cached_property
from itertools import accumulate
from typing import TYPE_CHECKING, NamedTuple

from kubevip_netfilter import uapi
from kubevip_netfilter.netlink import (
    ACK,
    DUMP,
    REQUEST,
    attribute,
    attributes_of,
    each_attribute,
    message,
    with_numbers,
)

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping, Sequence

NETLINK_NETFILTER = 12
SUBSYSTEM = 10  # NFNL_SUBSYS_NFTABLES

# NFPROTO_*
INET = 1
IP = 2
ARP = 3
IP6 = 10

# NFT_MSG_*
NEWTABLE = 0
GETTABLE = 1
DELTABLE = 2
NEWCHAIN = 3
GETCHAIN = 4
DELCHAIN = 5
NEWRULE = 6
GETRULE = 7
DELRULE = 8
GETSET = 10
DELSET = 11
NEWSET = 9
NEWSETELEM = 12
GETSETELEM = 13
DELSETELEM = 14
NEWGEN = 15
GETGEN = 16

CREATE = 0x400
APPEND = 0x800
BATCH_BEGIN = 0x10
BATCH_END = 0x11

SET_INTERVAL = 0x4
SET_MAP = 0x8
SET_TIMEOUT = 0x10
SET_FIELDS = 0x80
# The type numbers of nft(8), which it needs to print a set.
TYPE_IPV4 = 7
TYPE_IPV6 = 8
TYPE_MARK = 19
TYPE_VERDICT = 0xFFFFFF00
# verdicts
JUMP = -3
GOTO = -4
RETURN = -5
ACCEPT = 1
DROP = 0
# NFT_REG32_00 and the next one: registers of four bytes, for keys that consist of several
_WORD_0 = 8
_WORD_1 = 9
# bases of a payload expression
NETWORK = 1
TRANSPORT = 2
# NFT_META_*
META_MARK = 3
META_NFPROTO = 15
META_L4PROTO = 16
META_IIF = 4
META_OIF = 5
TYPE_DEVICE_AND_IPV6 = 20 << 6 | TYPE_IPV6  # a concatenation: `iif . ip6 daddr`


_ELEMENTS_AT_ONCE = 500  # an attribute holds 64 KB
# struct nfgenmsg: family, version, and the subsystem that a batch is for
_FAMILY_HEADERS = {family: struct.pack("!BBH", family, 0, 0) for family in (INET, IP, ARP, IP6)}
_BATCH_HEADER = struct.pack("!BBH", 0, 0, SUBSYSTEM)


class Change(NamedTuple):
    """One change of a transaction: the protocol family, a message of nf_tables, its flags and attributes."""

    family: int
    kind: int
    flags: int
    attributes: bytes


class Transaction(tuple[Change, ...]):
    """Changes that are committed repeatedly. They are encoded once, and only renumbered for each commit."""

    @cached_property
    def encoded(self) -> tuple[bytes, tuple[int, ...]]:
        """The messages without their numbers, and the offset of each."""
        return _encode(self)


def nested(kind: int, *inner: bytes) -> bytes:
    """Encode an attribute that holds attributes."""
    return attribute(kind | uapi.NLA_F_NESTED, b"".join(inner))


def text(kind: int, value: str) -> bytes:
    """Encode a name, which ends in a zero byte."""
    return attribute(kind, value.encode() + b"\0")


def number(kind: int, value: int) -> bytes:
    """Encode a 32-bit number in network order; negative ones as two's complement."""
    return attribute(kind, struct.pack("!I", value & 0xFFFFFFFF))


def expression(name: str, *attributes: bytes) -> bytes:
    """Encode one expression of a rule."""
    return nested(uapi.NFTA_LIST_ELEM, text(uapi.NFTA_EXPR_NAME, name), nested(uapi.NFTA_EXPR_DATA, *attributes))


def load(base: int, offset: int, length: int) -> bytes:
    """Load `length` bytes of the packet into register 1."""
    return expression(
        "payload",
        number(uapi.NFTA_PAYLOAD_DREG, uapi.NFT_REG_1),
        number(uapi.NFTA_PAYLOAD_BASE, base),
        number(uapi.NFTA_PAYLOAD_OFFSET, offset),
        number(uapi.NFTA_PAYLOAD_LEN, length),
    )


def load_with_device(device: int, base: int, offset: int, length: int, *, flag: int = 0) -> bytes:
    """Load an interface index (META_IIF or META_OIF) and `length` bytes of the packet, for `goes_by_device`.

    :param flag: bits to set in the number.
    """
    loads = expression("meta", number(uapi.NFTA_META_DREG, _WORD_0), number(uapi.NFTA_META_KEY, device))
    if flag:
        mask, xor = (attribute(uapi.NFTA_DATA_VALUE, struct.pack("=I", it)) for it in (~flag & 0xFFFFFFFF, flag))
        loads += expression(
            "bitwise",
            number(uapi.NFTA_BITWISE_SREG, _WORD_0),
            number(uapi.NFTA_BITWISE_DREG, _WORD_0),
            number(uapi.NFTA_BITWISE_LEN, 4),
            nested(uapi.NFTA_BITWISE_MASK, mask),
            nested(uapi.NFTA_BITWISE_XOR, xor),
        )
    return loads + expression(
        "payload",
        number(uapi.NFTA_PAYLOAD_DREG, _WORD_1),
        number(uapi.NFTA_PAYLOAD_BASE, base),
        number(uapi.NFTA_PAYLOAD_OFFSET, offset),
        number(uapi.NFTA_PAYLOAD_LEN, length),
    )


def equals(value: bytes) -> bytes:
    """End the rule unless register 1 is `value`."""
    return expression(
        "cmp",
        number(uapi.NFTA_CMP_SREG, uapi.NFT_REG_1),
        number(uapi.NFTA_CMP_OP, uapi.NFT_CMP_EQ),
        nested(uapi.NFTA_CMP_DATA, attribute(uapi.NFTA_DATA_VALUE, value)),
    )


def is_between(first: bytes, last: bytes) -> bytes:
    """End the rule unless register 1 is `first`, `last`, or between them."""
    if first == last:
        return equals(first)
    return expression(
        "range",
        number(uapi.NFTA_RANGE_SREG, uapi.NFT_REG_1),
        number(uapi.NFTA_RANGE_OP, uapi.NFT_RANGE_EQ),
        nested(uapi.NFTA_RANGE_FROM_DATA, attribute(uapi.NFTA_DATA_VALUE, first)),
        nested(uapi.NFTA_RANGE_TO_DATA, attribute(uapi.NFTA_DATA_VALUE, last)),
    )


def meta_is(key: int, value: bytes) -> bytes:
    """End the rule unless the packet's meta `key` is `value`."""
    return expression("meta", number(uapi.NFTA_META_DREG, uapi.NFT_REG_1), number(uapi.NFTA_META_KEY, key)) + equals(
        value
    )


def constant(value: int) -> bytes:
    """Put a constant into register 1, as (mark & 0) ^ value.

    An immediate would be simpler, but makes nft 1.0.6 abort when it lists the rule.
    """
    mask = attribute(uapi.NFTA_DATA_VALUE, struct.pack("=I", 0))
    xor = attribute(uapi.NFTA_DATA_VALUE, struct.pack("=I", value))
    return expression(
        "meta", number(uapi.NFTA_META_DREG, uapi.NFT_REG_1), number(uapi.NFTA_META_KEY, META_MARK)
    ) + expression(
        "bitwise",
        number(uapi.NFTA_BITWISE_SREG, uapi.NFT_REG_1),
        number(uapi.NFTA_BITWISE_DREG, uapi.NFT_REG_1),
        number(uapi.NFTA_BITWISE_LEN, 4),
        nested(uapi.NFTA_BITWISE_MASK, mask),
        nested(uapi.NFTA_BITWISE_XOR, xor),
    )


def is_in(name: str) -> bytes:
    """End the rule unless register 1 is in set `name`."""
    return expression("lookup", text(uapi.NFTA_LOOKUP_SET, name), number(uapi.NFTA_LOOKUP_SREG, uapi.NFT_REG_1))


def goes_by(name: str) -> bytes:
    """Apply the verdict that map `name` has for register 1; end the rule if there is none."""
    return expression(
        "lookup",
        text(uapi.NFTA_LOOKUP_SET, name),
        number(uapi.NFTA_LOOKUP_SREG, uapi.NFT_REG_1),
        number(uapi.NFTA_LOOKUP_DREG, uapi.NFT_REG_VERDICT),
    )


def goes_by_device(name: str) -> bytes:
    """Apply the verdict that map `name` has for the key that `load_with_device` has loaded."""
    return expression(
        "lookup",
        text(uapi.NFTA_LOOKUP_SET, name),
        number(uapi.NFTA_LOOKUP_SREG, _WORD_0),
        number(uapi.NFTA_LOOKUP_DREG, uapi.NFT_REG_VERDICT),
    )


def is_for_this_host() -> bytes:
    """End the rule unless the destination is a local address (`fib daddr type local`)."""
    return expression(
        "fib",
        number(uapi.NFTA_FIB_DREG, uapi.NFT_REG_1),
        number(uapi.NFTA_FIB_RESULT, uapi.NFT_FIB_RESULT_ADDRTYPE),
        number(uapi.NFTA_FIB_FLAGS, uapi.NFTA_FIB_F_DADDR),
    ) + equals(struct.pack("=I", uapi.RTN_LOCAL))


def verdict(code: int, chain: str = "") -> bytes:
    """End with `code`; JUMP and GOTO need a chain."""
    target = text(uapi.NFTA_VERDICT_CHAIN, chain) if chain else b""
    return expression(
        "immediate",
        number(uapi.NFTA_IMMEDIATE_DREG, uapi.NFT_REG_VERDICT),
        nested(uapi.NFTA_IMMEDIATE_DATA, nested(uapi.NFTA_DATA_VERDICT, number(uapi.NFTA_VERDICT_CODE, code), target)),
    )


def destination(protocol: int) -> bytes:
    """Translate the connection's destination (DNAT) to the address in register 1, of the family `protocol`."""
    return expression(
        "nat",
        number(uapi.NFTA_NAT_TYPE, uapi.NFT_NAT_DNAT),
        number(uapi.NFTA_NAT_FAMILY, protocol),
        number(uapi.NFTA_NAT_REG_ADDR_MIN, uapi.NFT_REG_1),
        number(uapi.NFTA_NAT_REG_ADDR_MAX, uapi.NFT_REG_1),
    )


def element(key: bytes, *, goto: str | None = None, is_end: bool = False) -> bytes:
    """Encode one element of a set or map: its key, and the chain it leads to.

    :param is_end: in a set of intervals, marks the first key after an interval.
    """
    data = b""
    if goto is not None:
        jump = nested(uapi.NFTA_DATA_VERDICT, number(uapi.NFTA_VERDICT_CODE, GOTO), text(uapi.NFTA_VERDICT_CHAIN, goto))
        data = nested(uapi.NFTA_SET_ELEM_DATA, jump)
    return nested(
        uapi.NFTA_LIST_ELEM,
        nested(uapi.NFTA_SET_ELEM_KEY, attribute(uapi.NFTA_DATA_VALUE, key)),
        data,
        number(uapi.NFTA_SET_ELEM_FLAGS, uapi.NFT_SET_ELEM_INTERVAL_END) if is_end else b"",
    )


def hook(kind: str, hook_number: int, priority: int) -> bytes:
    """Encode the attributes that make a chain a base chain; `kind` is "filter" or "nat"."""
    return nested(
        uapi.NFTA_CHAIN_HOOK, number(uapi.NFTA_HOOK_HOOKNUM, hook_number), number(uapi.NFTA_HOOK_PRIORITY, priority)
    ) + text(uapi.NFTA_CHAIN_TYPE, kind)


def add_chain(family: int, table: str, name: str, rules: Iterable[bytes], hooked: bytes = b"") -> list[Change]:
    """Return the changes that add a chain with its rules; `hooked` comes from `hook`."""
    where = text(uapi.NFTA_RULE_TABLE, table) + text(uapi.NFTA_RULE_CHAIN, name)
    return [
        Change(
            family, NEWCHAIN, CREATE, text(uapi.NFTA_CHAIN_TABLE, table) + text(uapi.NFTA_CHAIN_NAME, name) + hooked
        ),
        *(Change(family, NEWRULE, CREATE | APPEND, where + nested(uapi.NFTA_RULE_EXPRESSIONS, rule)) for rule in rules),
    ]


def change_elements(kind: int, family: int, table: str, name: str, elements: Sequence[bytes]) -> list[Change]:
    """Return the changes that add (NEWSETELEM) or delete (DELSETELEM) encoded elements of a set or map."""
    where = text(uapi.NFTA_SET_ELEM_LIST_TABLE, table) + text(uapi.NFTA_SET_ELEM_LIST_SET, name)
    flags = CREATE if kind == NEWSETELEM else 0
    starts = range(0, len(elements), _ELEMENTS_AT_ONCE)
    return [
        Change(
            family,
            kind,
            flags,
            where + nested(uapi.NFTA_SET_ELEM_LIST_ELEMENTS, *elements[at : at + _ELEMENTS_AT_ONCE]),
        )
        for at in starts
    ]


def remove_table(family: int, table: str) -> list[Change]:
    """Return the changes that remove a table, whether it is there or not."""
    return [
        Change(family, NEWTABLE, CREATE, text(uapi.NFTA_TABLE_NAME, table)),
        Change(family, DELTABLE, 0, text(uapi.NFTA_TABLE_NAME, table)),
    ]


def ends_of(elements: bytes) -> Iterator[tuple[bytes, bool]]:
    """Yield the key of each element that the kernel lists, and whether it is an interval's end."""
    for _, listed in each_attribute(elements, 0):
        found = attributes_of(listed, 0)
        yield (
            attributes_of(found.get(uapi.NFTA_SET_ELEM_KEY, b""), 0).get(uapi.NFTA_DATA_VALUE, b""),
            found.get(uapi.NFTA_SET_ELEM_FLAGS, b"")[-1:] == b"\x01",
        )


def keys_of(elements: bytes) -> Iterator[bytes]:
    """Yield the key of each element that the kernel lists."""
    return (key for key, _ in ends_of(elements))


def expressions_of(rule: Mapping[int, bytes]) -> Iterator[tuple[bytes, bytes]]:
    """Yield the name and the attributes of each expression of a rule that the kernel lists."""
    for _, listed in each_attribute(rule.get(uapi.NFTA_RULE_EXPRESSIONS, b""), 0):
        found = attributes_of(listed, 0)
        yield found[uapi.NFTA_EXPR_NAME][:-1], found.get(uapi.NFTA_EXPR_DATA, b"")


def query(kind: int, family: int, sequence: int, attributes: bytes = b"", *, is_list: bool = False) -> bytes:
    """Encode one request: for one object, or for a list of all objects of its kind."""
    flags = REQUEST | DUMP if is_list else REQUEST
    return message(SUBSYSTEM << 8 | kind, flags, sequence, struct.pack("!BBH", family, 0, 0) + attributes)


def batch(changes: Iterable[Change], first: int) -> tuple[bytes, int]:
    """Encode a transaction whose messages are numbered from `first`; return it and the number of its last change.

    Only the last change asks for an acknowledgement: errors are reported anyway, and one success stands for all.
    """
    encoded, offsets = changes.encoded if isinstance(changes, Transaction) else _encode(tuple(changes))
    return bytes(with_numbers(encoded, offsets, first)), first + len(offsets) - 2


def _encode(changes: Sequence[Change]) -> tuple[bytes, tuple[int, ...]]:
    """Return the messages of a transaction, all with the number 0, and the offset of each."""
    parts = [message(BATCH_BEGIN, REQUEST, 0, _BATCH_HEADER)]
    for position, (family, kind, flags, attributes) in enumerate(changes, 1):
        ack = ACK if position == len(changes) else 0
        parts.append(message(SUBSYSTEM << 8 | kind, REQUEST | flags | ack, 0, _FAMILY_HEADERS[family] + attributes))
    parts.append(message(BATCH_END, REQUEST, 0, _BATCH_HEADER))
    return b"".join(parts), tuple(accumulate(map(len, parts[:-1]), initial=0))
