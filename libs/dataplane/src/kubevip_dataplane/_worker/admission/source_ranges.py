"""Tests whether a client's address is in a list of networks, for options such as `sourceRanges`.

Worker processes run this test for each connection or request, so it compares plain integers.
"""

from __future__ import annotations

import socket
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterable


class SourceRanges:
    """Networks such as "192.168.0.0/24" and "2001:db8::/64"; without any, all clients are let in."""

    __slots__ = ("_networks",)

    def __init__(self, networks: Iterable[str]) -> None:
        # The network bits, by address length in bytes and number of host bits. A CDN has hundreds of networks.
        self._networks: dict[tuple[int, int], set[int]] = {}
        for network in networks:
            address, _, prefix = network.partition("/")
            size, number = _parse_address(address)
            host_bits = size * 8 - int(prefix)
            self._networks.setdefault((size, host_bits), set()).add(number >> host_bits)

    def __bool__(self) -> bool:
        return bool(self._networks)

    def has(self, host: str) -> bool:
        """Return whether the client address `host`, as accept(2) returns it, is allowed.

        Invalid text is not allowed.
        """
        if not self._networks:
            return True
        try:
            size, number = _parse_address(host)
        except OSError:
            return False
        for (length, host_bits), prefixes in self._networks.items():
            if size == length and number >> host_bits in prefixes:
                return True
        return False


def _parse_address(address: str) -> tuple[int, int]:
    """Return the length in bytes and the integer value of an address. An IPv4-mapped address counts as IPv4."""
    address = address.partition("%")[0]
    if "." in address:
        address = address.removeprefix("::ffff:")
    packed = socket.inet_pton(socket.AF_INET6 if ":" in address else socket.AF_INET, address)
    return len(packed), int.from_bytes(packed, "big")
