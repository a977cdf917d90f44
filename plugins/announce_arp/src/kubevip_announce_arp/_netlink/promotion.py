"""Reads and sets `promote_secondaries` of an interface, by rtnetlink, because /proc/sys is read-only in a container.

The first IPv4 address of a subnet on an interface is its primary address, and all later ones are secondary addresses.
When the primary address is removed or expires, the kernel removes the secondary addresses too, unless this setting is
on (__inet_del_ifa).

Numbers from include/uapi/linux/if_link.h and ip.h.
"""

from __future__ import annotations

import socket
import struct
from typing import TYPE_CHECKING

from kubevip_netfilter.devices import GETLINK, NEWLINK
from kubevip_netfilter.netlink import ACK, REQUEST, attribute, attributes_of, message

if TYPE_CHECKING:
    from kubevip_netfilter.netlink_socket import NetlinkSocket

_IFLA_AF_SPEC = 26
_IFLA_INET_CONF = 1
_PROMOTE_SECONDARIES = 20
_ON = struct.pack("=I", 1)


def promote_secondaries(netlink: NetlinkSocket, index: int) -> None:
    """Switch the setting on. It is read first, because each write sends a link event to every listening program.

    :raises OSError: when the kernel refuses, or the interface is gone.
    """
    header = struct.pack("=BBHiII", 0, 0, 0, index, 0, 0)
    (link,) = netlink.ask(message(GETLINK, REQUEST | ACK, 0, header))
    families = attributes_of(link.body, len(header)).get(_IFLA_AF_SPEC, b"")
    ipv4 = attributes_of(families, 0).get(socket.AF_INET, b"")
    settings = attributes_of(ipv4, 0).get(_IFLA_INET_CONF, b"")  # an array of 32-bit values, numbered from 1
    if settings.startswith(_ON, len(_ON) * (_PROMOTE_SECONDARIES - 1)):
        return
    change = attribute(socket.AF_INET, attribute(_IFLA_INET_CONF, attribute(_PROMOTE_SECONDARIES, _ON)))
    list(netlink.ask(message(NEWLINK, REQUEST | ACK, 0, header + attribute(_IFLA_AF_SPEC, change))))
