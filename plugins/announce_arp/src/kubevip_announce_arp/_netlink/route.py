"""The rtnetlink messages that add and remove addresses and their routes, as bytes. Pure, standard library only.

No library is used, for speed: a failover sends one message of some 60 bytes for each address.

A virtual IP that is configured with a prefix (192.168.0.75/24) may be on an interface that has no address in that
subnet. The machine then needs a route. Otherwise its replies leave by another interface, and `rp_filter` drops probes.
The address itself is still a host address, like every virtual IP. An IPv4 route names the address as its source, so the
kernel removes both together (fib_sync_down_addr). An IPv6 route has a lifetime like the address, and is renewed with
it.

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

REPLACE = 0x100
EXCLUSIVE = 0x200
CREATE = 0x400
_NLM_F_APPEND = 0x800
#: The errors for the removal of an address that was gone already, alone or with its interface.
ABSENT = (errno.EADDRNOTAVAIL, errno.ENODEV)
_IFA_ADDRESS = 1
_IFA_LOCAL = 2
_IFA_LABEL = 3
_IFA_CACHEINFO = 6
_IFA_FLAGS = 8
_IFA_PROTO = 11
_IFA_F_NODAD = 0x02
_IFA_F_NOPREFIXROUTE = 0x200
PROTOCOL = 107  # the IFA_PROTO of an address that kubevip put there (Linux 5.18)

_LABEL_BYTES = 15  # IFNAMSIZ less the zero byte

#: The size of the message caches: three messages for each of 4,000 addresses. They are encoded before a failover.
CACHED_MESSAGES = 12_000
_RTA_DST = 1
_RTA_OIF = 4
_RTA_PRIORITY = 6
_RTA_PREFSRC = 7
_RTA_EXPIRES = 23
_RT_TABLE_MAIN = 254
_RT_SCOPE_LINK = 253
_RT_SCOPE_UNIVERSE = 0
_RTN_UNICAST = 1

#: The metric of these routes. It is high, so that the machine's own routes take precedence.
PRIORITY = 4096


def label(device: str) -> str:
    """Return the label that marks an IPv4 address as kubevip's, DEVICE:kv; "" where it does not fit."""
    marked = f"{device}:kv"
    return marked if len(marked.encode()) <= _LABEL_BYTES else ""


@lru_cache(maxsize=CACHED_MESSAGES)
def set_address(
    address: IPv4Address | IPv6Address, index: int, device: str, *, lifetime_seconds: int, is_new: bool
) -> bytes:
    """Encode the message that puts a host address on an interface, or renews its lifetime.

    It is deprecated from the start (`preferred_lft` 0), so the machine never picks it as a source by itself. IPv6:
    no duplicate address detection, which would delay it by a second, and no route for the prefix.

    :param is_new: refuse (EEXIST) when it is there already; otherwise replace it.
    """
    is_ipv4 = address.version == 4
    flags = 0 if is_ipv4 else _IFA_F_NODAD | _IFA_F_NOPREFIXROUTE
    body = struct.pack("=BBBBi", address_family(address), address.max_prefixlen, flags & 0xFF, 0, index)
    body += attribute(_IFA_LOCAL, address.packed) + attribute(_IFA_ADDRESS, address.packed)
    body += attribute(_IFA_CACHEINFO, struct.pack("=IIII", 0, lifetime_seconds, 0, 0))
    body += attribute(_IFA_PROTO, bytes((PROTOCOL,)))
    if is_ipv4 and (marked := label(device)):
        body += attribute(_IFA_LABEL, marked.encode() + b"\0")
    if flags:
        body += attribute(_IFA_FLAGS, _word(flags))
    how = EXCLUSIVE if is_new else REPLACE
    return message(NEWADDR, REQUEST | CREATE | how, 0, body)


@lru_cache(maxsize=CACHED_MESSAGES)
def delete_address(address: IPv4Address | IPv6Address, index: int) -> bytes:
    """Encode the message that removes a host address from an interface; the same address with a subnet stays.

    IPv4 compares the prefix length only when IFA_ADDRESS is given (inet_rtm_deladdr); IPv6 always does.
    """
    body = struct.pack("=BBBBi", address_family(address), address.max_prefixlen, 0, 0, index)
    body += attribute(_IFA_LOCAL, address.packed) + attribute(_IFA_ADDRESS, address.packed)
    return message(DELADDR, REQUEST, 0, body)


def set_route(
    subnet: IPv4Network | IPv6Network, address: IPv4Address | IPv6Address, index: int, *, lifetime_seconds: int
) -> bytes:
    """Encode the message that routes `subnet` to the interface `index` of `address`. An IPv6 route expires."""
    body = _route(subnet, index)
    if subnet.version == 4:
        return message(NEWROUTE, REQUEST | CREATE | _NLM_F_APPEND, 0, body + attribute(_RTA_PREFSRC, address.packed))
    return message(NEWROUTE, REQUEST | CREATE | REPLACE, 0, body + attribute(_RTA_EXPIRES, _word(lifetime_seconds)))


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
