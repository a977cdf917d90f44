"""nf_tables messages as bytes: attributes, expressions, batches. Pure, standard library only.

Layouts and numbers are those of include/uapi/linux/netlink.h, netfilter/nfnetlink.h and netfilter/nf_tables.h. It has
only the parts that the plugins need.
"""

from __future__ import annotations

import struct
from functools import cached_property
from itertools import accumulate
from typing import TYPE_CHECKING, NamedTuple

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

INET, IP, ARP, IP6 = 1, 2, 3, 10  # NFPROTO_*

NEWTABLE, GETTABLE, DELTABLE, NEWCHAIN, GETCHAIN, DELCHAIN, NEWRULE = 0, 1, 2, 3, 4, 5, 6
GETRULE, DELRULE, GETSET, DELSET = 7, 8, 10, 11
NEWSET, NEWSETELEM, GETSETELEM, DELSETELEM, NEWGEN, GETGEN = 9, 12, 13, 14, 15, 16

CREATE, APPEND = 0x400, 0x800
BATCH_BEGIN, BATCH_END = 0x10, 0x11

SET_INTERVAL, SET_MAP, SET_TIMEOUT, SET_FIELDS = 0x4, 0x8, 0x10, 0x80
TYPE_IPV4, TYPE_IPV6, TYPE_MARK, TYPE_VERDICT = 7, 8, 19, 0xFFFFFF00  # as nft(8) numbers them, so that it can print
JUMP, GOTO, RETURN, ACCEPT, DROP = -3, -4, -5, 1, 0
_WORD_0, _WORD_1 = 8, 9  # NFT_REG32_00 and the next one: registers of four bytes, for keys that consist of several
NETWORK, TRANSPORT = 1, 2  # bases of a payload expression
META_MARK, META_NFPROTO, META_L4PROTO = 3, 15, 16
META_IIF, META_OIF = 4, 5
TYPE_DEVICE_AND_IPV6 = 20 << 6 | TYPE_IPV6  # a concatenation: `iif . ip6 daddr`


_ELEMENTS_AT_ONCE = 500  # an attribute holds 64 KB
# struct nfgenmsg: family, version, and the subsystem that a batch is for
_OF_A_FAMILY = {family: struct.pack("!BBH", family, 0, 0) for family in (INET, IP, ARP, IP6)}
_OF_A_BATCH = struct.pack("!BBH", 0, 0, SUBSYSTEM)


class Change(NamedTuple):
    """One change of a transaction: the protocol family, a message of nf_tables, its flags and attributes."""

    family: int
    kind: int
    flags: int
    attributes: bytes


class Transaction(tuple[Change, ...]):
    """Changes that are carried out again and again: they are encoded once, and numbered each time."""

    @cached_property
    def encoded(self) -> tuple[bytes, tuple[int, ...]]:
        """The messages without their numbers, and the offset of each."""
        return _encode(self)


def nested(kind: int, *inner: bytes) -> bytes:
    """Encode an attribute that holds attributes."""
    return attribute(kind | 0x8000, b"".join(inner))


def text(kind: int, value: str) -> bytes:
    """Encode a name, which ends in a zero byte."""
    return attribute(kind, value.encode() + b"\0")


def number(kind: int, value: int) -> bytes:
    """Encode a 32-bit number in network order; negative ones as two's complement."""
    return attribute(kind, struct.pack("!I", value & 0xFFFFFFFF))


def expression(name: str, *attributes: bytes) -> bytes:
    """Encode one expression of a rule."""
    return nested(1, text(1, name), nested(2, *attributes))


def load(base: int, offset: int, length: int) -> bytes:
    """Load `length` bytes of the packet into register 1."""
    return expression("payload", number(1, 1), number(2, base), number(3, offset), number(4, length))


def load_with_device(device: int, base: int, offset: int, length: int, *, flag: int = 0) -> bytes:
    """Load the number of a packet's device, META_IIF or META_OIF, and `length` bytes of it, for `goes_by_device`.

    :param flag: bits to set in the number.
    """
    loads = expression("meta", number(1, _WORD_0), number(2, device))
    if flag:
        mask, xor = (attribute(1, struct.pack("=I", it)) for it in (~flag & 0xFFFFFFFF, flag))
        loads += expression(
            "bitwise", number(1, _WORD_0), number(2, _WORD_0), number(3, 4), nested(4, mask), nested(5, xor)
        )
    return loads + expression("payload", number(1, _WORD_1), number(2, base), number(3, offset), number(4, length))


def equals(value: bytes) -> bytes:
    """End the rule unless register 1 is `value`."""
    return expression("cmp", number(1, 1), number(2, 0), nested(3, attribute(1, value)))


def is_between(first: bytes, last: bytes) -> bytes:
    """End the rule unless register 1 is `first`, `last`, or between them."""
    ends = nested(3, attribute(1, first)), nested(4, attribute(1, last))
    return equals(first) if first == last else expression("range", number(1, 1), number(2, 0), *ends)


def meta_is(key: int, value: bytes) -> bytes:
    """End the rule unless the packet's meta `key` is `value`."""
    return expression("meta", number(1, 1), number(2, key)) + equals(value)


def constant(value: int) -> bytes:
    """Put a constant into register 1, as (mark & 0) ^ value.

    An immediate would be simpler, but makes nft 1.0.6 abort when it lists the rule.
    """
    mask, xor = attribute(1, struct.pack("=I", 0)), attribute(1, struct.pack("=I", value))
    return expression("meta", number(1, 1), number(2, META_MARK)) + expression(
        "bitwise", number(1, 1), number(2, 1), number(3, 4), nested(4, mask), nested(5, xor)
    )


def is_in(name: str) -> bytes:
    """End the rule unless register 1 is in set `name`."""
    return expression("lookup", text(1, name), number(2, 1))


def goes_by(name: str) -> bytes:
    """Apply the verdict that map `name` has for register 1; end the rule if there is none."""
    return expression("lookup", text(1, name), number(2, 1), number(3, 0))


def goes_by_device(name: str) -> bytes:
    """Apply the verdict that map `name` has for the key that `load_with_device` has loaded."""
    return expression("lookup", text(1, name), number(2, _WORD_0), number(3, 0))


def is_for_this_host() -> bytes:
    """End the rule unless the destination is a local address (`fib daddr type local`)."""
    return expression("fib", number(1, 1), number(2, 3), number(3, 2)) + equals(struct.pack("=I", 2))


def verdict(code: int, chain: str = "") -> bytes:
    """End with `code`; JUMP and GOTO need a chain."""
    target = text(2, chain) if chain else b""
    return expression("immediate", number(1, 0), nested(2, nested(2, number(1, code), target)))


def destination(protocol: int) -> bytes:
    """Make the address in register 1, of the family `protocol`, the destination of the connection."""
    return expression("nat", number(1, 1), number(2, protocol), number(3, 1), number(4, 1))


def element(key: bytes, *, goto: str | None = None, is_end: bool = False) -> bytes:
    """Encode one element of a set or map: its key, and the chain it leads to.

    :param is_end: of a set of intervals, the first key that an interval does not have any more.
    """
    data = b"" if goto is None else nested(2, nested(2, number(1, GOTO), text(2, goto)))
    return nested(1, nested(1, attribute(1, key)), data, number(3, 1) if is_end else b"")


def hook(kind: str, hook_number: int, priority: int) -> bytes:
    """Encode the attributes that make a chain a base chain; `kind` is "filter" or "nat"."""
    return nested(4, number(1, hook_number), number(2, priority)) + text(7, kind)


def add_chain(family: int, table: str, name: str, rules: Iterable[bytes], hooked: bytes = b"") -> list[Change]:
    """Return the changes that add a chain with its rules; `hooked` comes from `hook`."""
    where = text(1, table) + text(2, name)
    return [
        Change(family, NEWCHAIN, CREATE, text(1, table) + text(3, name) + hooked),
        *(Change(family, NEWRULE, CREATE | APPEND, where + nested(4, rule)) for rule in rules),
    ]


def change_elements(kind: int, family: int, table: str, name: str, elements: Sequence[bytes]) -> list[Change]:
    """Return the changes that add (NEWSETELEM) or delete (DELSETELEM) encoded elements of a set or map."""
    where, flags = text(1, table) + text(2, name), CREATE if kind == NEWSETELEM else 0
    starts = range(0, len(elements), _ELEMENTS_AT_ONCE)
    return [Change(family, kind, flags, where + nested(3, *elements[at : at + _ELEMENTS_AT_ONCE])) for at in starts]


def remove_table(family: int, table: str) -> list[Change]:
    """Return the changes that remove a table, whether it is there or not."""
    return [Change(family, NEWTABLE, CREATE, text(1, table)), Change(family, DELTABLE, 0, text(1, table))]


def ends_of(elements: bytes) -> Iterator[tuple[bytes, bool]]:
    """Yield the key of each element that the kernel lists, and whether it is an interval's end."""
    for _, listed in each_attribute(elements, 0):
        found = attributes_of(listed, 0)
        yield attributes_of(found.get(1, b""), 0).get(1, b""), found.get(3, b"")[-1:] == b"\x01"


def keys_of(elements: bytes) -> Iterator[bytes]:
    """Yield the key of each element that the kernel lists."""
    return (key for key, _ in ends_of(elements))


def expressions_of(rule: Mapping[int, bytes]) -> Iterator[tuple[bytes, bytes]]:
    """Yield the name and the attributes of each expression of a rule that the kernel lists."""
    for _, listed in each_attribute(rule.get(4, b""), 0):
        found = attributes_of(listed, 0)
        yield found[1][:-1], found.get(2, b"")


def query(kind: int, family: int, sequence: int, attributes: bytes = b"", *, is_list: bool = False) -> bytes:
    """Encode one request: for one object, or for a list of all objects of its kind."""
    flags = REQUEST | DUMP if is_list else REQUEST
    return message(SUBSYSTEM << 8 | kind, flags, sequence, struct.pack("!BBH", family, 0, 0) + attributes)


def batch(changes: Iterable[Change], first: int) -> tuple[bytes, int]:
    """Encode a transaction whose messages are numbered from `first`; return it and the number of its last change.

    Only the last change asks for an acknowledgement: errors are reported anyway, and one success stands for all.
    """
    encoded, places = changes.encoded if isinstance(changes, Transaction) else _encode(tuple(changes))
    return bytes(with_numbers(encoded, places, first)), first + len(places) - 2


def _encode(changes: Sequence[Change]) -> tuple[bytes, tuple[int, ...]]:
    """Return the messages of a transaction, all with the number 0, and the offset of each."""
    parts = [message(BATCH_BEGIN, REQUEST, 0, _OF_A_BATCH)]
    for left, (family, kind, flags, attributes) in zip(range(len(changes), 0, -1), changes, strict=True):
        asked = REQUEST | flags if left > 1 else REQUEST | flags | ACK
        parts.append(message(SUBSYSTEM << 8 | kind, asked, 0, _OF_A_FAMILY[family] + attributes))
    parts.append(message(BATCH_END, REQUEST, 0, _OF_A_BATCH))
    return b"".join(parts), tuple(accumulate(map(len, parts[:-1]), initial=0))
