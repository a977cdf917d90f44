"""Adds and deletes, by rtnetlink, the routes that a node has while it holds a virtual IP.

`announcer.py` calls these blocking functions in a thread. If kubevip crashes, the keeper calls `withdraw` as a cleanup
action (a "will" in the API). So this module imports no third-party package.

RFC 3549; numbers from include/uapi/linux/rtnetlink.h.
"""

from __future__ import annotations

import errno
import json
import socket
import struct
from functools import lru_cache
from ipaddress import ip_address, ip_network
from typing import TYPE_CHECKING, NamedTuple

from kubevip_announce_arp._netlink.route import CACHED_MESSAGES, CREATE
from kubevip_netfilter.devices import DELROUTE, NETLINK_ROUTE, NEWROUTE, address_family
from kubevip_netfilter.netlink import REQUEST, attribute, message
from kubevip_netfilter.netlink_socket import NetlinkSocket

if TYPE_CHECKING:
    from collections.abc import Sequence

WILL_FUNCTION = "kubevip_announce_arp._routes.kernel:withdraw"
WILL_ORDER = 20  # after the fence is closed, and before the peers are told

#: Marks the routes as virtual ones. The kernel compares it when it deletes, so a route of another program stays.
PROTOCOL = 108

_RTA_DST = 1
_RTA_OIF = 4
_RTA_GATEWAY = 5
_RTA_PRIORITY = 6
_RTA_PREFSRC = 7
_RTA_TABLE = 15
_TYPES = {"unicast": 1, "blackhole": 6, "unreachable": 7, "prohibit": 8}
_RT_SCOPE_UNIVERSE = 0
_RT_SCOPE_LINK = 253


class Route(NamedTuple):
    """A `VirtualRoute` with JSON-compatible fields; "" means that a field is not set."""

    to: str
    via: str
    interface: str
    source: str
    table: int
    metric: int
    type: str


def add_routes(routes: Sequence[Route]) -> dict[Route, int]:
    """Add the routes that are missing, in front of others with their metric; return the errno of each refused one."""
    return {route: error for route, error in _change(NEWROUTE, CREATE, routes).items() if error != errno.EEXIST}


def delete_routes(routes: Sequence[Route]) -> None:
    """Delete the routes that exist."""
    _change(DELROUTE, 0, routes)


def make_will(routes: Sequence[Route]) -> bytes:
    """Return the payload for `withdraw`."""
    return json.dumps(routes).encode()


def withdraw(payload: bytes) -> None:
    """Delete the routes of a process that died."""
    delete_routes([Route(*it) for it in json.loads(payload)])


def _change(kind: int, flags: int, routes: Sequence[Route]) -> dict[Route, int]:
    """Send one message of the type `kind` for each route; return the errno of each route that failed."""
    errors: dict[Route, int] = {}
    encoded: dict[Route, bytes] = {}
    for route in routes:
        try:
            index = socket.if_nametoindex(route.interface) if route.interface else 0
        except OSError:
            errors[route] = errno.ENODEV
        else:
            encoded[route] = message(kind, REQUEST | flags, 0, _encode(route, index))
    try:
        with NetlinkSocket(NETLINK_ROUTE) as netlink:
            answers = netlink.apply([*encoded.values()])
    except OSError as error:
        answers = [error.errno or errno.EIO] * len(encoded)
    return errors | {route: error for route, error in zip(encoded, answers, strict=True) if error}


@lru_cache(maxsize=CACHED_MESSAGES)
def _encode(route: Route, index: int) -> bytes:
    """Return the body of a message about a route whose interface has `index`; each repair needs it again."""
    to = ip_network(route.to)
    scope = _RT_SCOPE_LINK if to.version == 4 and route.interface and not route.via else _RT_SCOPE_UNIVERSE
    family = address_family(to.network_address)
    body = struct.pack("=BBBBBBBBI", family, to.prefixlen, 0, 0, 0, PROTOCOL, scope, _TYPES[route.type], 0)
    body += attribute(_RTA_DST, to.network_address.packed)
    for kind, address in ((_RTA_GATEWAY, route.via), (_RTA_PREFSRC, route.source)):
        if address:
            body += attribute(kind, ip_address(address).packed)
    for kind, number in ((_RTA_TABLE, route.table), (_RTA_PRIORITY, route.metric), (_RTA_OIF, index)):
        if number:
            body += attribute(kind, struct.pack("=I", number))
    return body
