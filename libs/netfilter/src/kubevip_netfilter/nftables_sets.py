"""Encodes nf_tables sets so that nft(8) can list and load them, and rules that change a set. Standard library only.

The kernel knows only the length of a key. nft reads its type, its byte order and the expression that it stands for from
the set's user data, which libnftnl encodes as type, length and value (include/libnftnl/udata.h).
"""

from __future__ import annotations

import struct
from itertools import count
from typing import TYPE_CHECKING

from kubevip_netfilter import nftables as nft
from kubevip_netfilter import uapi
from kubevip_netfilter.netlink import attribute

if TYPE_CHECKING:
    from collections.abc import Sequence

#: A rule's operations on the element whose key is in register 1 (enum nft_dynset_ops). UPDATE adds it, or restarts its
#: timeout. DELETE needs Linux 5.4.
ADD = 0
UPDATE = 1
DELETE = 2
#: The flags of a set that rules change. The kernel frees deleted elements only where there are timeouts.
DYNAMIC = 0x20 | nft.SET_TIMEOUT

#: How many elements each set has, by family and name.
Sizes = dict[tuple[int, str], int]

#: The chain that distinguishes a table from a saved copy of it; see `nftables_writer`.
ORIGINAL = "original"
#: An expression that accepts the packet if the table is a loaded copy. It ends its rule.
ACCEPT_IN_A_COPY = nft.verdict(nft.JUMP, ORIGINAL)

_KEY_BYTE_ORDER = 0
_DATA_BYTE_ORDER = 1
_KEY_TYPEOF = 3
_DATA_TYPEOF = 4
_HOST_ORDER = 1
# nft's enum expr_types
_PAYLOAD = 7
_META = 9
_CONCATENATION = 13
_NUMGEN = 23
# nft's enum proto_desc_id, and the field numbers within these protocols
_PROTO_DESC_TCP = 8
_PROTO_DESC_IP = 12
_PROTO_DESC_IP6 = 13
_TCPHDR_DPORT = 2
_IPHDR_DADDR = 12
_IP6HDR_DADDR = 9
_identities = count(1)  # the kernel needs an ID for each new set in a transaction


def _item(kind: int, value: bytes | int) -> bytes:
    """Encode one item of user data: its type, its length and its value."""
    data = struct.pack("=I", value) if isinstance(value, int) else value
    return bytes((kind, len(data))) + data


def _typeof(kind: int, *parts: bytes | int) -> bytes:
    """Encode an expression of nft(8) as user data: its kind, and its numbered parts."""
    return _item(0, kind) + _item(1, b"".join(_item(place, part) for place, part in enumerate(parts)))


#: Fields for `typeof`: `meta l4proto`, `meta mark`, `ip daddr` or `ip6 daddr`, `tcp dport`, and `numgen`. The TCP port
#: stands for the port of any protocol, because nft refuses a file with `th dport` here if the map already exists.
OF_TRANSPORT = _typeof(_META, nft.META_L4PROTO)
OF_MARK = _typeof(_META, nft.META_MARK)
OF_ADDRESS = {4: _typeof(_PAYLOAD, _PROTO_DESC_IP, _IPHDR_DADDR), 6: _typeof(_PAYLOAD, _PROTO_DESC_IP6, _IP6HDR_DADDR)}
OF_PORT = _typeof(_PAYLOAD, _PROTO_DESC_TCP, _TCPHDR_DPORT)
OF_NUMBER = _typeof(_NUMGEN, uapi.NFT_NG_RANDOM, 1, 0)


def typeof(keys: Sequence[bytes], values: Sequence[bytes]) -> bytes:
    """Describe a map by up to four expressions on each side, because nft has no type name for a `numgen` value."""
    value = values[0] if len(values) == 1 else _typeof(_CONCATENATION, *values)
    return attribute(
        uapi.NFTA_SET_USERDATA, _item(_KEY_TYPEOF, _typeof(_CONCATENATION, *keys)) + _item(_DATA_TYPEOF, value)
    )


def of_marks() -> bytes:
    """Describe a map whose values are marks; without this nft lists their bytes in the wrong order."""
    return attribute(uapi.NFTA_SET_USERDATA, _item(_DATA_BYTE_ORDER, _HOST_ORDER))


def add_set(
    family: int, table: str, name: str, key_type: int, key_size: int, flags: int = 0, more: bytes = b""
) -> nft.Change:
    """Return the change that adds a set or map; `more` has further attributes, such as `lasting` returns."""
    body = (
        nft.text(uapi.NFTA_SET_TABLE, table)
        + nft.text(uapi.NFTA_SET_NAME, name)
        + nft.number(uapi.NFTA_SET_FLAGS, flags)
        + nft.number(uapi.NFTA_SET_KEY_TYPE, key_type)
    )
    body += nft.number(uapi.NFTA_SET_KEY_LEN, key_size) + nft.number(uapi.NFTA_SET_ID, next(_identities)) + more
    if key_type == nft.TYPE_MARK:
        body += attribute(uapi.NFTA_SET_USERDATA, _item(_KEY_BYTE_ORDER, _HOST_ORDER))
    return nft.Change(family, nft.NEWSET, nft.CREATE, body)


def lasting(milliseconds: int) -> bytes:
    """Return the attribute that sets the default timeout of a set's elements."""
    return attribute(uapi.NFTA_SET_TIMEOUT, struct.pack("!Q", milliseconds))


def holding(most: int) -> bytes:
    """Return the attribute that limits the number of elements in a set."""
    return nft.nested(uapi.NFTA_SET_DESC, nft.number(uapi.NFTA_SET_DESC_SIZE, most))


def change_set(operation: int, name: str, milliseconds: int = 0) -> bytes:
    """ADD, UPDATE or DELETE the element of register 1 in set `name`; end the rule if there is no room for it.

    This is no transaction: it waits for no other program, and leaves the generation of the ruleset as it is.

    :param milliseconds: the element's timeout; 0: that of the set.
    """
    timeout = attribute(uapi.NFTA_DYNSET_TIMEOUT, struct.pack("!Q", milliseconds)) if milliseconds else b""
    return nft.expression(
        "dynset",
        nft.text(uapi.NFTA_DYNSET_SET_NAME, name),
        nft.number(uapi.NFTA_DYNSET_OP, operation),
        nft.number(uapi.NFTA_DYNSET_SREG_KEY, uapi.NFT_REG_1),
        timeout,
    )
