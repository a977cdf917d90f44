"""Orders to a table of nf_tables that need no transaction: packets on `lo`, which a rule acts upon and drops.

Programs that read the ruleset begin again after every transaction, and one that loads a large ruleset makes all other
transactions wait. So anything that happens every few seconds has to be an order.

A rule takes a packet for an order only if it is on `lo` and bears a secret mark. No mark crosses a wire or leaves a
Pod, setting one takes CAP_NET_ADMIN or CAP_NET_RAW, and reading it from the rule takes CAP_NET_ADMIN.

- In the family `inet` an order is a UDP datagram. The output hook acts on it within `send`, and no other socket ever
  sees it. It begins with the secret, because 32 bits of a mark could be guessed.
- In the family `arp` an order is a frame that arrives on `lo`, since only the kernel's own frames pass the output hook
  there. The kernel may handle it late, or drop it. A process with CAP_NET_RAW can watch these frames, but such a
  process can forge ARP anyway.

Standard library only.
"""

from __future__ import annotations

import errno
import fcntl
import os
import socket
import struct
from typing import TYPE_CHECKING

from kubevip_netfilter import nftables as nft
from kubevip_netfilter.netlink import attributes_of

if TYPE_CHECKING:
    from collections.abc import Mapping

SECRET_BYTES = 12
#: Where an order's body begins, by family: behind the ARP header, or behind the UDP header and the secret.
_BODY = {nft.ARP: (nft.NETWORK, 28), nft.INET: (nft.TRANSPORT, 16)}
#: Ethernet, IPv4, and an operation for experiments (RFC 5494 3), which the kernel's ARP ignores.
_ARP_HEADER = struct.pack("!HHBBH20x", 1, 0x0800, 6, 4, 24)
_ARP_ON_LOOPBACK = ("lo", 0x0806, 0, 0, bytes(6))
_LOOPBACK = struct.pack("=I", 1)  # its number in every network namespace
_AF_PACKET, _SO_MARK = 17, 36  # the socket module names them on Linux only
_GET_FLAGS, _SET_FLAGS, _IS_UP, _REQUEST = 0x8913, 0x8914, 1, struct.Struct("16sH22x")  # netdevice(7)


def new_secret() -> bytes:
    """Return a secret for the orders to one table: the mark, and 8 bytes more."""
    secret = bytearray(os.urandom(SECRET_BYTES))
    # Calico, Cilium, kube-proxy and VPNs use the bits 8 to 23 for their routes; the highest bit keeps a mark from 0.
    struct.pack_into("=I", secret, 0, struct.unpack_from("=I", secret)[0] & 0xFF0000FF | 1 << 31)
    return bytes(secret)


def is_order(family: int, secret: bytes) -> bytes:
    """End the rule unless the packet is an order. For the input hook of `arp`, and the output hook of `inet`."""
    is_marked = nft.meta_is(nft.META_MARK, secret[:4])
    if family == nft.ARP:
        return is_marked + nft.meta_is(nft.META_IIF, _LOOPBACK)
    begins = b"".join(nft.load(nft.TRANSPORT, 4 + at, 4) + nft.equals(secret[at : at + 4]) for at in (4, 8))
    is_udp = nft.meta_is(nft.META_L4PROTO, bytes((socket.IPPROTO_UDP,)))
    return is_marked + nft.meta_is(nft.META_OIF, _LOOPBACK) + is_udp + begins


def secret_of(rule: Mapping[int, bytes]) -> bytes:
    """Return the secret of a listed rule of the family `inet` that begins with `is_order`; b"" for any other rule."""
    compared = (attributes_of(found, 0)[3] for name, found in nft.expressions_of(rule) if name == b"cmp")
    values = [attributes_of(value, 0)[1] for value in compared]
    return values[0] + values[3] + values[4] if len(values) == 5 and values[1] == _LOOPBACK else b""


def load_word(family: int, index: int) -> bytes:
    """Load four bytes of an order's body into register 1."""
    base, offset = _BODY[family]
    return nft.load(base, offset + 4 * index, 4)


class OrderSocket(socket.socket):
    """Sends orders to the table of one family. Never blocks, and never knows whether a rule took an order.

    :raises OSError: EPERM in the family `arp` without CAP_NET_RAW.
    """

    def __init__(self, family: int) -> None:
        super().__init__(_AF_PACKET if family == nft.ARP else socket.AF_INET, socket.SOCK_DGRAM)
        self._is_arp, self._head = family == nft.ARP, _ARP_HEADER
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
        self._head = _ARP_HEADER if self._is_arp else secret[4:]
        self._switch_loopback_on()

    def order(self, body: bytes) -> None:
        """Send an order.

        :raises OSError: when the packet cannot leave, as while `lo` is down.
        """
        try:
            self.sendto(self._head + body, self._to)
        except OSError as error:
            if error.errno != errno.EPERM:  # the usual answer: the rule has dropped the datagram
                raise

    def _switch_loopback_on(self) -> None:
        """Bring `lo` up: in a bare network namespace it is down."""
        _, flags = _REQUEST.unpack(fcntl.ioctl(self, _GET_FLAGS, _REQUEST.pack(b"lo", 0)))
        if not flags & _IS_UP:
            fcntl.ioctl(self, _SET_FLAGS, _REQUEST.pack(b"lo", flags | _IS_UP))
