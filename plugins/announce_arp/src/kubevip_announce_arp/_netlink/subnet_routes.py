"""rtnetlink messages of the route to the subnet of a virtual IP, as bytes. Pure, standard library only.

A virtual IP that was written with a prefix (192.168.0.75/24) may be on a device that has no address of that subnet.
Then the machine needs a route, or its answers leave by another device, and with `rp_filter` questions are not heard.

The address itself stays a host address, as all are. An IPv4 route names it as its source, so the kernel removes both
together (fib_sync_down_addr). An IPv6 route has a lifetime like the address, and is renewed with it.

Numbers from include/uapi/linux/rtnetlink.h.
"""

from __future__ import annotations

import struct
from typing import TYPE_CHECKING

from kubevip_announce_arp._netlink.route import CREATE, PROTOCOL, REPLACE, address_family
from kubevip_netfilter.devices import NEWROUTE
from kubevip_netfilter.netlink import REQUEST, attribute, message

if TYPE_CHECKING:
    from ipaddress import IPv4Network, IPv6Network

    from kubevip import IPAddress

DELROUTE, _APPEND = 25, 0x800
_DESTINATION, _DEVICE, _PRIORITY, _SOURCE, _EXPIRES = 1, 4, 6, 7, 23
_MAIN_TABLE, _ON_LINK, _EVERYWHERE, _UNICAST = 254, 253, 0, 1

#: The machine's own routes, whoever made them, come before these.
PRIORITY = 4096


def set_route(subnet: IPv4Network | IPv6Network, address: IPAddress, index: int, *, lifetime_seconds: int) -> bytes:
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
