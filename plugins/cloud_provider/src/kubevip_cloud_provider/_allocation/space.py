"""Finds free addresses in pools, which may overlap: an address given from one pool is taken in all.

The pools of a family are cut where any of them begins or ends. So each address lies in one stretch, and each pool is a
list of whole stretches.
"""

from __future__ import annotations

from bisect import bisect_right
from heapq import heappop, heappush
from ipaddress import IPv4Address, IPv6Address
from typing import TYPE_CHECKING

from attrs import define, field

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from kubevip import IPAddress
    from kubevip_k8s.pools import AddressRange

Ranges = tuple["AddressRange", ...]


def _skip_nothing(number: int) -> bool:
    return False


class FreeNumbers:
    """The numbers from `first` to `last`, some of them taken.

    Memory grows with the numbers that were taken, not with the range. Each operation costs O(log n) of those, in the
    mean of all operations: a number is passed over once only.

    :param is_skipped: says which numbers `lowest` passes over although nobody has them.
    """

    def __init__(self, first: int, last: int, is_skipped: Callable[[int], bool] = _skip_nothing) -> None:
        self._next, self._last, self._is_skipped = first, last, is_skipped
        self._taken: set[int] = set()
        self._returned: list[int] = []  # a heap of free numbers below `_next`, and of some that were taken again
        self._listed: set[int] = set()  # those in the heap, each once

    def __contains__(self, number: int) -> bool:
        """Return whether a number is taken."""
        return number in self._taken

    def take_number(self, number: int) -> None:
        """Mark a free number as taken."""
        self._taken.add(number)

    def give_back(self, number: int) -> None:
        """Give back a number, which is taken."""
        self._taken.remove(number)
        if number < self._next and number not in self._listed and not self._is_skipped(number):
            self._listed.add(number)
            heappush(self._returned, number)

    def lowest(self) -> int | None:
        """Return the lowest free number; None: there is none."""
        while self._returned:
            if (number := self._returned[0]) not in self._taken:
                return number
            self._listed.remove(heappop(self._returned))
        while self._next <= self._last and (self._next in self._taken or self._is_skipped(self._next)):
            self._next += 1
        return self._next if self._next <= self._last else None


def _ends_like_a_subnet(number: int) -> bool:
    """Return whether an IPv4 address ends in .0 or .255, which some equipment refuses; it is given on request only."""
    return abs(number) & 0xFF in (0, 0xFF)


def _is_of_all_routers(number: int) -> bool:
    """Return whether an IPv6 address ends in 64 zeros: each router of its subnet has it as well (RFC 4291 2.6.1)."""
    return abs(number) & (2**64 - 1) == 0


_SKIPPED = {4: _ends_like_a_subnet, 6: _is_of_all_routers}


@define(eq=False)
class _Stretch:
    """Addresses that belong to the same pools: numbers in the order in which they are given."""

    numbers: FreeNumbers
    pools: list[tuple[FreeNumbers, int]] = field(factory=list[tuple[FreeNumbers, int]])
    """Each pool that has it, as the positions of its stretches, of which the full ones are taken; and which it is."""


class Space:
    """The addresses of all pools.

    :param pools: the ranges of each; the same ranges are one pool, however many namespaces have it.
    :param is_descending: the highest free address comes first.
    """

    def __init__(self, pools: Iterable[Ranges] = (), *, is_descending: bool = False) -> None:
        self._sign = -1 if is_descending else 1
        self._starts: dict[int, list[int]] = {}
        self._stretches: dict[int, list[_Stretch | None]] = {}
        self._pools: dict[tuple[int, Ranges], tuple[FreeNumbers, list[_Stretch]]] = {}
        distinct = list(dict.fromkeys(pools))
        for version in (4, 6):
            self._cut(version, [found for ranges in distinct for found in ranges if found.version == version])
            for ranges in distinct:
                self._join(version, ranges)

    def _cut(self, version: int, ranges: Sequence[AddressRange]) -> None:
        edges = sorted({edge for found in ranges for edge in (int(found.first), int(found.last) + 1)})
        self._starts[version] = edges
        self._stretches[version] = [None] * len(edges)

    def _join(self, version: int, ranges: Ranges) -> None:
        found: list[_Stretch] = []
        for each in ranges:
            if each.version == version:
                begin, end = (bisect_right(self._starts[version], int(it)) - 1 for it in (each.first, each.last))
                found += [self._stretch(version, at) for at in range(begin, end + 1)]
        if self._sign < 0:
            found.reverse()
        positions = FreeNumbers(0, len(found) - 1)
        for at, stretch in enumerate(found):
            stretch.pools.append((positions, at))
        self._pools[version, ranges] = positions, found

    def _stretch(self, version: int, at: int) -> _Stretch:
        """Return the stretch from one edge to the next, which is made when a pool has it: there may be gaps."""
        if (found := self._stretches[version][at]) is None:
            first, last = sorted(
                self._sign * it for it in (self._starts[version][at], self._starts[version][at + 1] - 1)
            )
            found = self._stretches[version][at] = _Stretch(FreeNumbers(first, last, _SKIPPED[version]))
        return found

    def _of(self, address: IPAddress) -> _Stretch | None:
        at = bisect_right(self._starts[address.version], int(address)) - 1
        return self._stretches[address.version][at] if at >= 0 else None

    def take_address(self, address: IPAddress) -> None:
        """Mark a free address as taken; an address outside all pools is ignored."""
        if (stretch := self._of(address)) is not None:
            stretch.numbers.take_number(self._sign * int(address))

    def give_back(self, address: IPAddress) -> None:
        """Give back an address that was taken."""
        if (stretch := self._of(address)) is not None:
            stretch.numbers.give_back(self._sign * int(address))
            for positions, at in stretch.pools:
                if at in positions:
                    positions.give_back(at)

    def first_free(self, ranges: Ranges, version: int) -> IPAddress | None:
        """Return the address that the pool of these ranges would give next, and leave it free; None: it is full."""
        positions, stretches = self._pools[version, ranges]
        while (at := positions.lowest()) is not None:
            if (number := stretches[at].numbers.lowest()) is not None:
                value = self._sign * number
                return IPv4Address(value) if version == 4 else IPv6Address(value)
            positions.take_number(at)
        return None
