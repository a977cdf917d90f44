"""Validates the addresses of virtual IPs, and the ports and backends of load balancers.

Each function returns the reason why a value cannot work, or "" if it can. Configuration sources and the core put that
reason into their error messages.

The checks of load balancers reject only values that could crash a proxy's worker. They are therefore wider than the
ranges that the configuration file allows, and that the messages recommend.
"""

from __future__ import annotations

import math
from ipaddress import IPv4Address, IPv4Network, IPv6Address
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterable

    from kubevip._contract.desired import Backend, LoadBalancer
    from kubevip._contract.scalars import IPAddress

_RESERVED = IPv4Network("240.0.0.0/4")


def why_unusable(address: IPAddress) -> str:
    """Return why `address` cannot be a virtual IP; "" if it can be one.

    The reason is worded to follow the address in a message, such as "is a multicast address".
    """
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


def why_unservable(balancer: LoadBalancer) -> str:
    """Return why no proxy could serve `balancer`; "" if one could.

    A plugin's source makes these values itself, and one bad value would crash a worker that serves other listeners.
    """
    if not _is_integer(balancer.port, 0, 65535):  # port 0 is harmless: the kernel chooses a free port
        return f"expected a port of 1-65535, got {balancer.port!r:.60}"
    if not _is_duration(balancer.drain_seconds):
        return f"expected a drain of 0 seconds or more, got {balancer.drain_seconds!r:.60}"
    return why_unusable_backends(balancer.backends)


def why_unusable_backends(backends: Iterable[Backend]) -> str:
    """Return why no proxy could use one of these backends; "" if all are usable."""
    for backend in backends:
        if not _is_host(backend.address):
            return f"expected a backend's address or host name as text, got {backend.address!r:.60}"
        if not _is_integer(backend.port, 1, 65535):
            return f"backend {backend.address}: expected a port of 1-65535, got {backend.port!r:.60}"
        if not _is_integer(backend.weight, 0, 65535):  # 256 is the limit of the file, and not of the proxies
            return f"backend {backend}: expected a weight of 0-256, got {backend.weight!r:.60}"
    return ""


def _is_integer(value: object, minimum: int, maximum: int) -> bool:
    return isinstance(value, int) and minimum <= value <= maximum


def _is_duration(value: object) -> bool:
    return isinstance(value, int | float) and 0 <= value < math.inf


def _is_host(value: object) -> bool:
    """Return whether the resolver would take `value`: 253 characters, in labels of 63 (RFC 1035, 2.3.4)."""
    if not isinstance(value, str) or len(value) > 254 or not value.isprintable() or " " in value:
        return False
    return all(0 < len(label) < 64 for label in value.removesuffix(".").split("."))
