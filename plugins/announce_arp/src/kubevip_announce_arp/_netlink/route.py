"""The rtnetlink messages that add and remove addresses and their routes, as bytes. Pure, standard library only.

No library is used, for speed: a failover sends one message of some 60 bytes for each address.

RFC 3549; numbers from include/uapi/linux/rtnetlink.h, if_addr.h and if_link.h.
"""

from __future__ import annotations

import errno
import struct
from functools import lru_cache
from typing import TYPE_CHECKING

from kubevip_netfilter.devices import DELADDR, DELROUTE, NEWADDR, NEWROUTE, PROTOCOL, VIRTUAL_IP_METRIC, address_family
from kubevip_netfilter.netlink import REQUEST, attribute, message

if TYPE_CHECKING:
    from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network

REPLACE = 0x100
EXCLUSIVE = 0x200
CREATE = 0x400
_NLM_F_APPEND = 0x800
#: The errors for the removal of an address that was gone already, alone or with its interface.
ABSENT = (errno.EADDRNOTAVAIL, errno.ENODEV)
_IFA_ADDRESS = 1
_IFA_LOCAL = 2
_IFA_CACHEINFO = 6
_IFA_FLAGS = 8
_IFA_RT_PRIORITY = 9
_IFA_PROTO = 11
_IFA_F_NODAD = 0x02
_IFA_F_NOPREFIXROUTE = 0x200

#: The size of the message caches: three messages for each of 4,000 addresses. They are encoded before a failover.
CACHED_MESSAGES = 12_000
_RTA_DST = 1
_RTA_OIF = 4
_RTA_PRIORITY = 6
_RTA_PREFSRC = 7
_RTA_EXPIRES = 23
_RT_TABLE_MAIN = 254
_RT_TABLE_LOCAL = 255
_RT_SCOPE_LINK = 253
_RT_SCOPE_UNIVERSE = 0
_RTN_UNICAST = 1
_RTN_LOCAL = 2

#: The metric of these routes. It is high, so that the machine's own routes take precedence.
PRIORITY = 4096


@lru_cache(maxsize=CACHED_MESSAGES)
def set_address(
    address: IPv4Address | IPv6Address,
    index: int,
    prefix_length: int,
    *,
    lifetime_seconds: int,
    is_new: bool,
    is_source: bool = False,
) -> bytes:
    """Encode the message that puts an address on an interface, or renews its lifetime.

    The address is deprecated from the start (`preferred_lft` 0), so the machine picks it as a source only if a route
    names it, or if there is no other (RFC 6724 5). An IPv4 address with a prefix needs no such flag, because IPv4 picks
    the source by the subnet of the next hop. The kernel adds no route for the prefix, and for IPv6 it skips duplicate
    address detection, which would take a second.

    :param is_new: refuse (EEXIST) when it is there already; otherwise replace it.
    :param is_source: do not deprecate an IPv6 address with a prefix, because it would lose even to a private address.
    """
    is_host_address = prefix_length == address.max_prefixlen
    preferred_seconds = 0 if is_host_address or (address.version == 6 and not is_source) else lifetime_seconds
    flags = _IFA_F_NOPREFIXROUTE if address.version == 4 else _IFA_F_NOPREFIXROUTE | _IFA_F_NODAD
    body = _address(address, index, prefix_length)
    body += attribute(_IFA_CACHEINFO, struct.pack("=IIII", preferred_seconds, lifetime_seconds, 0, 0))
    body += attribute(_IFA_FLAGS, _word(flags))
    body += attribute(_IFA_RT_PRIORITY, _word(VIRTUAL_IP_METRIC))
    body += attribute(_IFA_PROTO, bytes((PROTOCOL,)))
    how = EXCLUSIVE if is_new else REPLACE
    return message(NEWADDR, REQUEST | CREATE | how, 0, body)


@lru_cache(maxsize=CACHED_MESSAGES)
def delete_address(address: IPv4Address | IPv6Address, index: int, prefix_length: int) -> bytes:
    """Encode the message that removes an address from an interface; the same address with another prefix stays."""
    return message(DELADDR, REQUEST, 0, _address(address, index, prefix_length))


def _address(address: IPv4Address | IPv6Address, index: int, prefix_length: int) -> bytes:
    # IPv4 compares the prefix length only when IFA_ADDRESS is given (inet_rtm_deladdr); IPv6 always does.
    header = struct.pack("=BBBBi", address_family(address), prefix_length, 0, 0, index)
    return header + attribute(_IFA_LOCAL, address.packed) + attribute(_IFA_ADDRESS, address.packed)


def set_route(
    subnet: IPv4Network | IPv6Network, address: IPv4Address | IPv6Address, index: int, *, lifetime_seconds: int
) -> bytes:
    """Encode the message that routes `subnet` to the interface `index` of `address`.

    The route names the address as its source. The kernel removes an IPv4 route together with its source
    (fib_sync_down_addr), and answers EEXIST if the route exists. An IPv6 route only loses its source
    (rt6_remove_prefsrc), so it expires, and replaces the route that exists.
    """
    body = _route(subnet, index) + attribute(_RTA_PREFSRC, address.packed)
    if subnet.version == 4:
        return message(NEWROUTE, REQUEST | CREATE | _NLM_F_APPEND, 0, body)
    return message(NEWROUTE, REQUEST | CREATE | REPLACE, 0, body + attribute(_RTA_EXPIRES, _word(lifetime_seconds)))


def set_local_route(address: IPv6Address, index: int, *, lifetime_seconds: int) -> bytes:
    """Encode the message that makes the machine accept packets for an address for a while, even if it is unassigned."""
    family = address_family(address)
    body = struct.pack("=BBBBBBBBI", family, 128, 0, 0, _RT_TABLE_LOCAL, PROTOCOL, _RT_SCOPE_UNIVERSE, _RTN_LOCAL, 0)
    body += attribute(_RTA_DST, address.packed) + attribute(_RTA_OIF, _word(index))
    return message(NEWROUTE, REQUEST | CREATE, 0, body + attribute(_RTA_EXPIRES, _word(lifetime_seconds)))


def delete_route(subnet: IPv6Network, index: int) -> bytes:
    """Encode the message that removes an IPv6 route; IPv4 routes go with their address."""
    return message(DELROUTE, REQUEST, 0, _route(subnet, index))


def _route(subnet: IPv4Network | IPv6Network, index: int) -> bytes:
    scope = _RT_SCOPE_LINK if subnet.version == 4 else _RT_SCOPE_UNIVERSE
    family = address_family(subnet.network_address)
    body = struct.pack("=BBBBBBBBI", family, subnet.prefixlen, 0, 0, _RT_TABLE_MAIN, PROTOCOL, scope, _RTN_UNICAST, 0)
    body += attribute(_RTA_DST, subnet.network_address.packed) + attribute(_RTA_OIF, _word(index))
    return body + attribute(_RTA_PRIORITY, _word(PRIORITY))


def _word(number: int) -> bytes:
    return struct.pack("=I", number)
