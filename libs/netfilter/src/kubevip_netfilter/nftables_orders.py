"""Orders: control packets on `lo` that make an nf_tables rule change a set, so that no transaction is needed.

Programs that read the ruleset start over after every transaction, and a program that loads a large ruleset makes all
other transactions wait. So anything that happens every few seconds has to be an order. The rule drops the packet after
acting on it.

A rule accepts a packet as an order only if it is on `lo` and carries a secret packet mark. A mark never crosses a wire
or leaves a Pod. Setting a mark needs CAP_NET_ADMIN or CAP_NET_RAW, and reading it from the rule needs CAP_NET_ADMIN.

- In the family `inet` an order is a UDP datagram. The output hook acts on it within `send`, and no other socket ever
  sees it. It begins with the secret, because 32 bits of a mark could be guessed.
- In the family `arp` an order is a frame that arrives on `lo`, since only the kernel's own frames pass the output hook
  there. The kernel may handle it late, or drop it. A process with CAP_NET_RAW can watch these frames, but such a
  process can forge ARP anyway.

Pure, standard library only; `nftables_sender` sends the orders.
"""

from __future__ import annotations

import struct
from typing import TYPE_CHECKING

from kubevip_netfilter import nftables as nft
from kubevip_netfilter import uapi
from kubevip_netfilter.netlink import attributes_of

if TYPE_CHECKING:
    from collections.abc import Mapping

#: Where an order's body begins, by family: behind the ARP header, or behind the UDP header and the secret.
_BODY = {nft.ARP: (nft.NETWORK, 28), nft.INET: (nft.TRANSPORT, 16)}
_UDP = b"\x11"
_LOOPBACK = struct.pack("=I", 1)  # the index of `lo` in every network namespace


def is_order(family: int, secret: bytes) -> bytes:
    """End the rule unless the packet is an order. For the input hook of `arp`, and the output hook of `inet`."""
    is_marked = nft.meta_is(nft.META_MARK, secret[:4])
    if family == nft.ARP:
        return is_marked + nft.meta_is(nft.META_IIF, _LOOPBACK)
    begins = b"".join(nft.load(nft.TRANSPORT, 4 + at, 4) + nft.equals(secret[at : at + 4]) for at in (4, 8))
    is_udp = nft.meta_is(nft.META_L4PROTO, _UDP)
    return is_marked + nft.meta_is(nft.META_OIF, _LOOPBACK) + is_udp + begins


def secret_of(rule: Mapping[int, bytes]) -> bytes:
    """Return the secret of a listed rule of the family `inet` that begins with `is_order`; b"" for any other rule."""
    compared = (
        attributes_of(found, 0)[uapi.NFTA_CMP_DATA] for name, found in nft.expressions_of(rule) if name == b"cmp"
    )
    values = [attributes_of(value, 0)[uapi.NFTA_DATA_VALUE] for value in compared]
    if len(values) != 5:
        return b""
    mark, interface, _, first_word, second_word = values
    return mark + first_word + second_word if interface == _LOOPBACK else b""


def load_word(family: int, index: int, length: int = 4) -> bytes:
    """Load `length` bytes of an order's body into register 1, starting at the four-byte word `index`."""
    base, offset = _BODY[family]
    return nft.load(base, offset + 4 * index, length)
