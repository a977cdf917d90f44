"""Which addresses a machine can hold for others."""

from __future__ import annotations

from ipaddress import IPv4Address, IPv4Network, IPv6Address
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from kubevip._contract.scalars import IPAddress

_RESERVED = IPv4Network("240.0.0.0/4")


def why_unusable(address: IPAddress) -> str:
    """Return why `address` cannot be a virtual IP, to be read after it: "is a multicast address"; "" if it can."""
    if address.is_unspecified:
        return "means any address; name one"
    if isinstance(address, IPv6Address) and address.scope_id is not None:
        return "has a zone; leave it out and name the interface"
    if isinstance(address, IPv6Address) and address.ipv4_mapped is not None:
        return f"is an IPv4 address written as IPv6; write {address.ipv4_mapped}"
    if address.is_loopback:
        return "is a loopback address, which no other machine can reach"
    if address.is_multicast:
        return "is a multicast address, which no machine can hold"
    if isinstance(address, IPv4Address) and address in _RESERVED:
        return "is reserved and cannot be used"
    return ""
