"""The rtnetlink messages that add and remove addresses and their routes, as bytes. Pure, standard library only.

No library is used, for speed: a takeover sends one message of some 60 bytes for each address.

A virtual IP that was written with a prefix (192.168.0.75/24) may be on a device that has no address of that subnet.
Then the machine needs a route, or its answers leave by another device, and with `rp_filter` probes are not heard.
The address itself stays a host address, as all are. An IPv4 route names it as its source, so the kernel removes both
together (fib_sync_down_addr). An IPv6 route has a lifetime like the address, and is renewed with it.

RFC 3549; numbers from include/uapi/linux/rtnetlink.h, if_addr.h and if_link.h.
"""

from __future__ import annotations

import errno
import struct
from functools import lru_cache
from typing import TYPE_CHECKING

from kubevip_netfilter.devices import DELADDR, DELROUTE, NEWADDR, NEWROUTE, address_family
from kubevip_netfilter.netlink import REQUEST, attribute, message

if TYPE_CHECKING:
    from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network

REPLACE, EXCLUSIVE, CREATE, _APPEND = 0x100, 0x200, 0x400, 0x800
#: The errors for the removal of an address that was gone already, alone or with its device.
ABSENT = (errno.EADDRNOTAVAIL, errno.ENODEV)
_ADDRESS, _LOCAL, _LABEL, _CACHEINFO, _FLAGS, _PROTO = 1, 2, 3, 6, 8, 11
_NODAD, _NOPREFIXROUTE = 0x02, 0x200
PROTOCOL = 107  # the IFA_PROTO of an address that kubevip put there (Linux 5.18)

_LABEL_BYTES = 15  # IFNAMSIZ less the zero byte

#: Messages about addresses are encoded once, long before a takeover: three for each of 4,000.
CACHED_MESSAGES = 12_000
_DESTINATION, _DEVICE, _PRIORITY, _SOURCE, _EXPIRES = 1, 4, 6, 7, 23
_MAIN_TABLE, _ON_LINK, _EVERYWHERE, _UNICAST = 254, 253, 0, 1

#: The machine's own routes, whoever made them, come before these.
PRIORITY = 4096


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
        body += attribute(_FLAGS, _word(flags))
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


def set_route(
    subnet: IPv4Network | IPv6Network, address: IPv4Address | IPv6Address, index: int, *, lifetime_seconds: int
) -> bytes:
    """Encode the message that leads `subnet` to the device `index`, where `address` is; IPv6: for so many seconds."""
    body = _route(subnet, index)
    if subnet.version == 4:
        return message(NEWROUTE, REQUEST | CREATE | _APPEND, 0, body + attribute(_SOURCE, address.packed))
    return message(NEWROUTE, REQUEST | CREATE | REPLACE, 0, body + attribute(_EXPIRES, _word(lifetime_seconds)))


def delete_route(subnet: IPv6Network, index: int) -> bytes:
    """Encode the message that removes an IPv6 route; IPv4 routes go with their address."""
    return message(DELROUTE, REQUEST, 0, _route(subnet, index))


def _route(subnet: IPv4Network | IPv6Network, index: int) -> bytes:
    scope = _ON_LINK if subnet.version == 4 else _EVERYWHERE
    family = address_family(subnet.network_address)
    body = struct.pack("=BBBBBBBBI", family, subnet.prefixlen, 0, 0, _MAIN_TABLE, PROTOCOL, scope, _UNICAST, 0)
    body += attribute(_DESTINATION, subnet.network_address.packed) + attribute(_DEVICE, _word(index))
    return body + attribute(_PRIORITY, _word(PRIORITY))


def _word(number: int) -> bytes:
    return struct.pack("=I", number)
