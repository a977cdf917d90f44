"""Sends the control packets ("orders") of `nftables_orders`, and creates their secrets. Standard library only."""

from __future__ import annotations

import errno
import fcntl
import os
import socket
import struct

from kubevip_netfilter import nftables as nft

SECRET_BYTES = 12
#: Ethernet, IPv4, and an operation for experiments (RFC 5494 3), which the kernel's ARP ignores.
_ARP_HEADER = struct.pack("!HHBBH20x", 1, 0x0800, 6, 4, 24)
_ARP_ON_LOOPBACK = ("lo", 0x0806, 0, 0, bytes(6))
# the socket module names them on Linux only
_AF_PACKET = 17
_SO_MARK = 36
# netdevice(7)
_SIOCGIFFLAGS = 0x8913
_SIOCSIFFLAGS = 0x8914
_IFF_UP = 1
_REQUEST = struct.Struct("16sH22x")


def new_secret() -> bytes:
    """Return a secret for the orders to one table: the mark, and 8 bytes more."""
    secret = bytearray(os.urandom(SECRET_BYTES))
    # Calico, Cilium, kube-proxy and VPNs route by bits 8 to 23, so those stay clear. The highest bit is set so that the
    # mark is never 0.
    struct.pack_into("=I", secret, 0, struct.unpack_from("=I", secret)[0] & 0xFF0000FF | 1 << 31)
    return bytes(secret)


class OrderSocket(socket.socket):
    """Sends orders to the table of one family. It never blocks, and cannot tell whether a rule executed an order.

    :raises OSError: EPERM in the family `arp` without CAP_NET_RAW.
    """

    def __init__(self, family: int) -> None:
        super().__init__(_AF_PACKET if family == nft.ARP else socket.AF_INET, socket.SOCK_DGRAM)
        self._is_arp = family == nft.ARP
        self._header = _ARP_HEADER
        self._to: tuple[object, ...] = _ARP_ON_LOOPBACK
        try:
            self.setblocking(False)
            self._switch_loopback_on()
            if not self._is_arp:  # without a table the datagram comes back here, and reaches no other program
                self.bind(("127.0.0.1", 0))
                self._to = self.getsockname()
        except OSError:
            self.close()
            raise

    def use(self, secret: bytes) -> None:
        """Give all further orders this secret."""
        self.setsockopt(socket.SOL_SOCKET, _SO_MARK, secret[:4])
        self._header = _ARP_HEADER if self._is_arp else secret[4:]
        self._switch_loopback_on()

    def order(self, body: bytes) -> None:
        """Send an order.

        :raises OSError: when the packet cannot leave, as while `lo` is down.
        """
        try:
            self.sendto(self._header + body, self._to)
        except OSError as error:
            if error.errno != errno.EPERM:  # the usual answer: the rule has dropped the datagram
                raise

    def _switch_loopback_on(self) -> None:
        """Bring `lo` up: in a bare network namespace it is down."""
        _, flags = _REQUEST.unpack(fcntl.ioctl(self, _SIOCGIFFLAGS, _REQUEST.pack(b"lo", 0)))
        if not flags & _IFF_UP:
            fcntl.ioctl(self, _SIOCSIFFLAGS, _REQUEST.pack(b"lo", flags | _IFF_UP))
