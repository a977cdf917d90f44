"""Finds the interface on whose link a router is, and watches its carrier."""

from __future__ import annotations

import fcntl
import socket
import struct
import sys
from contextlib import suppress
from ipaddress import ip_address
from typing import TYPE_CHECKING

from kubevip_netfilter.devices import GETROUTE, NETLINK_ROUTE
from kubevip_netfilter.netlink import REQUEST, attribute, attributes_of, message
from kubevip_netfilter.netlink_socket import NetlinkSocket

if TYPE_CHECKING:
    from collections.abc import Mapping

    from kubevip_announce_bgp._protocol.session import Session

_ROUTE = struct.Struct("=BB10x")  # struct rtmsg: the family, and the length of the destination
_RTA_DST = 1
_RTA_OIF = 4
_RTA_GATEWAY = 5
_RTA_VIA = 18
_FLAGS = struct.Struct("16sH22x")  # struct ifreq
# netdevice(7)
_SIOCGIFFLAGS = 0x8913
_IFF_RUNNING = 0x40

_POLL_SECONDS = 0.2


def find_device(session: Session, *, is_multihop: bool = False) -> int:
    """Return the index of a session's interface: the named one, else that of the router's link; 0 if there is none."""
    with suppress(OSError):
        if session.interface:
            return socket.if_nametoindex(session.interface)
        if not is_multihop:
            address = ip_address(session.address)
            head = _ROUTE.pack(socket.AF_INET6 if address.version == 6 else socket.AF_INET, address.max_prefixlen)
            request = message(GETROUTE, REQUEST, 0, head + attribute(_RTA_DST, address.packed))
            with NetlinkSocket(NETLINK_ROUTE) as netlink:
                route = attributes_of(next(netlink.ask(request)).body, _ROUTE.size)
            if _RTA_GATEWAY not in route and _RTA_VIA not in route:
                return int.from_bytes(route.get(_RTA_OIF, b""), sys.byteorder)
    return 0


class NeighbourLinks:
    """Polls the links of sessions that are up. Netlink events are not used, since thousands may be irrelevant."""

    def __init__(self) -> None:
        self._devices: dict[str, int] = {}  # by selector, as they were when the session came up
        self._socket = socket.socket(type=socket.SOCK_DGRAM)
        self._poll_at = 0.0

    def find_dead(self, up: Mapping[str, Session], now: float) -> list[str]:
        """Return the names of the sessions whose link is gone; nothing between two polls."""
        if now < self._poll_at:
            return []
        known = self._devices
        self._poll_at = now + _POLL_SECONDS
        self._devices = {
            it.selector: known[it.selector] if it.selector in known else find_device(it) for it in up.values()
        }
        return [name for name, it in up.items() if (index := self._devices[it.selector]) and not self._runs(index)]

    def _runs(self, index: int) -> bool:
        try:
            request = _FLAGS.pack(socket.if_indextoname(index).encode(), 0)
            return bool(_FLAGS.unpack(fcntl.ioctl(self._socket, _SIOCGIFFLAGS, request))[1] & _IFF_RUNNING)
        except OSError:  # the interface was deleted
            return False
