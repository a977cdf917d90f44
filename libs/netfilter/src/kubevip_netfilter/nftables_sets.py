"""Sets of nf_tables as nft(8) can list and load them, and rules that change a set. Pure, standard library only.

The kernel knows only the length of a key. nft reads its type, its byte order and the expression that it stands for from
the set's user data, which libnftnl encodes as type, length and value (include/libnftnl/udata.h).
"""

from __future__ import annotations

import struct
from itertools import count
from typing import TYPE_CHECKING

from kubevip_netfilter import nftables as nft
from kubevip_netfilter.netlink import attribute

if TYPE_CHECKING:
    from collections.abc import Sequence

#: A rule's operations on the element whose key is in register 1 (enum nft_dynset_ops). UPDATE adds it, or restarts its
#: timeout. DELETE needs Linux 5.4.
ADD, UPDATE, DELETE = 0, 1, 2
#: The flags of a set that rules change. The kernel frees deleted elements only where there are timeouts.
DYNAMIC = 0x20 | nft.SET_TIMEOUT

#: How many elements each set has, by family and name.
Sizes = dict[tuple[int, str], int]

#: The chain that tells a table from a saved copy of it; see `nftables_writer`.
ORIGINAL = "original"
#: An expression that accepts the packet if the table is a loaded copy. It ends its rule.
ACCEPT_IN_A_COPY = nft.verdict(nft.JUMP, ORIGINAL)

_KEY_BYTE_ORDER, _DATA_BYTE_ORDER, _KEY_TYPEOF, _DATA_TYPEOF, _HOST_ORDER = 0, 1, 3, 4, 1
_PAYLOAD, _META, _CONCATENATION, _NUMGEN = 7, 9, 13, 23  # nft's enum expr_types
_identities = count(1)  # the kernel wants a number for each new set of a transaction


def _item(kind: int, value: bytes | int) -> bytes:
    data = struct.pack("=I", value) if isinstance(value, int) else value
    return bytes((kind, len(data))) + data


def _typeof(kind: int, *parts: bytes | int) -> bytes:
    return _item(0, kind) + _item(1, b"".join(_item(place, part) for place, part in enumerate(parts)))


#: Fields for `typeof`: `meta l4proto`, `ip daddr` or `ip6 daddr`, `tcp dport`, and a number that a rule draws. The port
#: stands for that of any transport: nft refuses a file with `th dport` here when the map exists already.
OF_TRANSPORT = _typeof(_META, nft.META_L4PROTO)
OF_MARK = _typeof(_META, nft.META_MARK)
OF_ADDRESS = {4: _typeof(_PAYLOAD, 12, 12), 6: _typeof(_PAYLOAD, 13, 9)}
OF_PORT = _typeof(_PAYLOAD, 8, 2)
OF_NUMBER = _typeof(_NUMGEN, 1, 1, 0)


def typeof(keys: Sequence[bytes], values: Sequence[bytes]) -> bytes:
    """Describe a map by expressions, four at most on each side. A drawn number has no type that nft could name."""
    value = values[0] if len(values) == 1 else _typeof(_CONCATENATION, *values)
    return attribute(13, _item(_KEY_TYPEOF, _typeof(_CONCATENATION, *keys)) + _item(_DATA_TYPEOF, value))


def of_marks() -> bytes:
    """Describe a map whose values are marks; without this nft lists their bytes in the wrong order."""
    return attribute(13, _item(_DATA_BYTE_ORDER, _HOST_ORDER))


def add_set(
    family: int, table: str, name: str, key_type: int, key_size: int, flags: int = 0, more: bytes = b""
) -> nft.Change:
    """Return the change that adds a set or map; `more` has further attributes, such as `lasting` returns."""
    body = nft.text(1, table) + nft.text(2, name) + nft.number(3, flags) + nft.number(4, key_type)
    body += nft.number(5, key_size) + nft.number(10, next(_identities)) + more
    if key_type == nft.TYPE_MARK:
        body += attribute(13, _item(_KEY_BYTE_ORDER, _HOST_ORDER))
    return nft.Change(family, nft.NEWSET, nft.CREATE, body)


def lasting(milliseconds: int) -> bytes:
    """Give a set the timeout for elements that name none."""
    return attribute(11, struct.pack("!Q", milliseconds))


def holding(most: int) -> bytes:
    """Let a set have so many elements at most."""
    return nft.nested(9, nft.number(1, most))


def change_set(operation: int, name: str, milliseconds: int = 0) -> bytes:
    """ADD, UPDATE or DELETE the element of register 1 in set `name`; end the rule if there is no room for it.

    This is no transaction: it waits for no other program, and leaves the generation of the ruleset as it is.

    :param milliseconds: the element's timeout; 0: that of the set.
    """
    timeout = attribute(6, struct.pack("!Q", milliseconds)) if milliseconds else b""
    return nft.expression("dynset", nft.text(1, name), nft.number(3, operation), nft.number(4, 1), timeout)
