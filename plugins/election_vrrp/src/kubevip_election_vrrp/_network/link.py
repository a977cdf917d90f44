"""The raw IP socket on which one VRRP router receives and sends advertisements.

`_port.py` opens a `Link` for a `Site`: the interface, the source address and the peers of the router on this machine.
Packets are neither parsed nor validated here.
"""

from __future__ import annotations

import errno
import fcntl
import socket
import struct
from ipaddress import IPv4Address, IPv6Address
from typing import TYPE_CHECKING

from anyio import wait_readable

from kubevip_election_vrrp._network import raw
from kubevip_election_vrrp._protocol.advertisement import MULTICAST, Packet
from kubevip_netfilter.devices import NETLINK_ROUTE, Device, events
from kubevip_netfilter.netlink_socket import NetlinkSocket

if TYPE_CHECKING:
    from kubevip_election_vrrp._site import Site

#: More packets than can queue up while the process hangs. So a backup that resumes reads the newest advertisement
#: before it checks its timer.
_READ_AT_ONCE = 256
_MAX_PACKET_BYTES = 60 + 8 + 255 * 16  # IP header with options, VRRP header, and 255 IPv6 addresses
# netdevice(7)
_SIOCGIFFLAGS = 0x8913
_SIOCGIFINDEX = 0x8933
_IFF_RUNNING = 0x40
_RTMGRP_LINK = 0x1  # rtnetlink(7)


class Link:
    """A raw socket on one interface.

    It hears multicast also in unicast mode, to report a peer that uses the wrong mode.

    :raises OSError: without the interface, or without CAP_NET_RAW.
    """

    def __init__(self, site: Site) -> None:
        self._index = socket.if_nametoindex(site.device)
        self._request = struct.pack("40s", site.device.encode())
        self._socket = raw.open_socket(site.device, site.source.version)
        membership = MULTICAST[site.source.version].packed
        try:
            if site.source.version == 4:
                request = struct.pack("=4s4xi", membership, self._index)
                self._socket.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, request)
            else:
                request = struct.pack("=16si", membership, self._index)
                self._socket.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_JOIN_GROUP, request)
                self._socket.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)
                self._socket.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVHOPLIMIT, 1)
            self._link_events = NetlinkSocket(NETLINK_ROUTE, groups=_RTMGRP_LINK, timeout_seconds=0)
        except OSError:
            self._socket.close()
            raise

    def close(self) -> None:
        """Close the socket; no task may wait for it."""
        self._socket.close()
        self._link_events.close()

    def has_carrier(self) -> bool:
        """Return whether the interface is up and has a link.

        :raises OSError: when the interface is gone, or another one has its name.
        """
        (index,) = struct.unpack_from("=i", fcntl.ioctl(self._socket, _SIOCGIFINDEX, self._request), 16)
        if index != self._index:
            raise OSError(0, "the interface was replaced")
        (flags,) = struct.unpack_from("=H", fcntl.ioctl(self._socket, _SIOCGIFFLAGS, self._request), 16)
        return bool(flags & _IFF_RUNNING)

    def take_bounce(self) -> bool:
        """Return whether the interface has lost its link since the last call, even if the link is back by now."""
        has_bounced = False
        for _ in range(_READ_AT_ONCE):
            try:
                received = events(self._link_events.recv(1 << 16))
            except OSError as error:
                if error.errno != errno.ENOBUFS:  # an overflow only drops the newest events
                    break
            else:
                devices = (event for event in received if isinstance(event, Device))
                has_bounced |= any(device.ifindex == self._index and device.trouble for device in devices)
        return has_bounced

    def send(self, packet: Packet) -> None:
        """Send a packet.

        :raises OSError: when the kernel refuses.
        """
        raw.send(self._socket, self._index, packet.source.packed, packet.destination.packed, packet.payload)

    async def wait(self) -> None:
        """Return when a packet has come."""
        await wait_readable(self._socket)

    def receive(self) -> list[Packet]:
        """Return the packets that have come, up to a limit."""
        packets: list[Packet] = []
        for _ in range(_READ_AT_ONCE):
            try:
                packets.append(self._read4() if self._socket.family == socket.AF_INET else self._read6())
            except OSError:  # nothing more, or an error that ICMP reported of an earlier packet
                break
        return packets

    def _read4(self) -> Packet:
        data = self._socket.recv(_MAX_PACKET_BYTES)  # with the IP header, which the kernel has checked
        source = IPv4Address(data[12:16])
        destination = IPv4Address(data[16:20])
        header_bytes = (data[0] & 0xF) * 4
        return Packet(source=source, destination=destination, hops=data[8], payload=data[header_bytes:])

    def _read6(self) -> Packet:
        payload, ancillary, _, sender = self._socket.recvmsg(_MAX_PACKET_BYTES, 128)
        options = {kind: data for _, kind, data in ancillary}
        (hops,) = struct.unpack("=i", options.get(socket.IPV6_HOPLIMIT, bytes(4)))
        destination = IPv6Address(options.get(socket.IPV6_PKTINFO, bytes(16))[:16])
        return Packet(
            source=IPv6Address(sender[0].partition("%")[0]), destination=destination, hops=hops, payload=payload
        )
