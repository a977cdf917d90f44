"""The rtnetlink messages that add and remove addresses, as bytes. Pure, standard library only.

No library is used, for speed: a takeover sends one message of some 60 bytes for each address.

RFC 3549; numbers from include/uapi/linux/rtnetlink.h, if_addr.h and if_link.h.
"""

from __future__ import annotations

import socket
import struct
from functools import lru_cache
from ipaddress import IPv4Address, IPv6Address
from typing import TYPE_CHECKING

from kubevip_netfilter.devices import DELADDR, NEWADDR
from kubevip_netfilter.devices import NETLINK_ROUTE as NETLINK_ROUTE
from kubevip_netfilter.devices import AddressEvent as AddressEvent
from kubevip_netfilter.devices import LinkEvent as LinkEvent
from kubevip_netfilter.devices import on_link as on_link
from kubevip_netfilter.netlink import (
    ERROR,
    REQUEST,
    attribute,
    message,
    messages,
)

if TYPE_CHECKING:
    from collections.abc import Iterator

REPLACE, EXCLUSIVE, CREATE = 0x100, 0x200, 0x400
GROUP_LINK, GROUP_IPV4_ADDRESS, GROUP_IPV6_ADDRESS = 0x1, 0x10, 0x100

_ADDRESS, _LOCAL, _LABEL, _CACHEINFO, _FLAGS, _PROTO = 1, 2, 3, 6, 8, 11
_NODAD, _NOPREFIXROUTE = 0x02, 0x200
PROTOCOL = 107  # the IFA_PROTO of an address that kubevip put there (Linux 5.18)

_LABEL_BYTES = 15  # IFNAMSIZ less the zero byte

#: Messages about addresses are encoded once, long before a takeover: three for each of 4,000.
CACHED_MESSAGES = 12_000


def label(device: str) -> str:
    """Return the label that marks an IPv4 address as kubevip's, DEVICE:kv; "" where it does not fit."""
    marked = f"{device}:kv"
    return marked if len(marked.encode()) <= _LABEL_BYTES else ""


@lru_cache(maxsize=CACHED_MESSAGES)
def set_address(
    address: IPv4Address | IPv6Address, index: int, device: str, *, lifetime_seconds: int, is_new: bool
) -> bytes:
    """Encode the message that puts a host address on a device, or renews its lifetime.

    It is deprecated from the start (`preferred_lft` 0), so the machine never picks it as a source by itself. IPv6:
    no duplicate address detection, which would delay it by a second, and no route for the prefix.

    :param is_new: refuse (EEXIST) when it is there already; otherwise replace it.
    """
    is_ipv4 = address.version == 4
    flags = 0 if is_ipv4 else _NODAD | _NOPREFIXROUTE
    body = struct.pack("=BBBBi", address_family(address), address.max_prefixlen, flags & 0xFF, 0, index)
    body += attribute(_LOCAL, address.packed) + attribute(_ADDRESS, address.packed)
    body += attribute(_CACHEINFO, struct.pack("=IIII", 0, lifetime_seconds, 0, 0))
    body += attribute(_PROTO, bytes((PROTOCOL,)))
    if is_ipv4 and (marked := label(device)):
        body += attribute(_LABEL, marked.encode() + b"\0")
    if flags:
        body += attribute(_FLAGS, struct.pack("=I", flags))
    how = EXCLUSIVE if is_new else REPLACE
    return message(NEWADDR, REQUEST | CREATE | how, 0, body)


@lru_cache(maxsize=CACHED_MESSAGES)
def delete_address(address: IPv4Address | IPv6Address, index: int) -> bytes:
    """Encode the message that removes a host address from a device; the same address with a subnet stays.

    IPv4 compares the prefix length only when IFA_ADDRESS is given (inet_rtm_deladdr); IPv6 always does.
    """
    body = struct.pack("=BBBBi", address_family(address), address.max_prefixlen, 0, 0, index)
    body += attribute(_LOCAL, address.packed) + attribute(_ADDRESS, address.packed)
    return message(DELADDR, REQUEST, 0, body)


def address_family(address: IPv4Address | IPv6Address) -> int:
    """Return AF_INET or AF_INET6."""
    return int(socket.AF_INET if address.version == 4 else socket.AF_INET6)


def acknowledgements(data: bytes) -> Iterator[tuple[int, int]]:
    """Decode the kernel's answers: (sequence, errno), errno 0 for success."""
    for answer in messages(data):
        if answer.kind == ERROR and len(answer.body) >= 4:
            yield answer.sequence, answer.error
