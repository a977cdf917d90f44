"""Finds free addresses in pools, which may overlap: an address given from one pool is taken in all."""

from __future__ import annotations

from ipaddress import IPv4Address, IPv6Address
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterator

    from kubevip import IPAddress
    from kubevip_k8s.pools import AddressRange


class Space:
    """The taken addresses. Memory and time grow with their number, not with the size of a pool."""

    def __init__(self) -> None:
        self._is_descending = False
        self._taken: dict[int, set[int]] = {4: set(), 6: set()}
        self._searches: dict[tuple[tuple[AddressRange, ...], int], Iterator[IPAddress]] = {}
        """The search of each pool and family. It goes on where it stopped, until an address becomes free."""

    def set_order(self, *, is_descending: bool) -> None:
        """Set whether the highest free address comes first."""
        self._is_descending = is_descending
        self._searches.clear()

    def take_address(self, address: IPAddress) -> None:
        """Mark an address as taken."""
        self._taken[address.version].add(int(address))

    def give_back(self, address: IPAddress) -> None:
        """Mark a taken address as free."""
        self._taken[address.version].discard(int(address))  # fe80::1%a and fe80::1%b are one number
        self._searches.clear()

    def first_free(self, ranges: tuple[AddressRange, ...], version: int) -> IPAddress | None:
        """Return the address that the pool of these ranges would give next, and leave it free; None: it is full."""
        return next(self._searches.setdefault((ranges, version), self._search(ranges, version)), None)

    def _search(self, ranges: tuple[AddressRange, ...], version: int) -> Iterator[IPAddress]:
        """Yield the first free address again and again until it is taken, then the next one."""
        taken = self._taken[version]
        step = -1 if self._is_descending else 1
        for found in ranges[::step]:
            if found.version == version:
                for number in range(int(found.first), int(found.last) + 1)[::step]:
                    while number not in taken and not _is_skipped(number, version):
                        yield IPv4Address(number) if version == 4 else IPv6Address(number)


def _is_skipped(number: int, version: int) -> bool:
    """Return whether an address is allocated only on explicit request.

    Some equipment refuses an IPv4 address that ends in .0 or .255. An IPv6 address that ends in 64 zero bits is the
    anycast address of the subnet's routers (RFC 4291 2.6.1).
    """
    return number & 0xFF in (0, 0xFF) if version == 4 else number & (2**64 - 1) == 0
