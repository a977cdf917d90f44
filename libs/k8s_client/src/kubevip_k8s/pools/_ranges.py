"""The ranges of IP addresses that make up an address pool for Kubernetes Services.

A user writes a range as a network ("192.168.0.200/29") or as two ends ("192.168.0.10-192.168.0.20"). This module parses
both forms, and rejects addresses that cannot be virtual IPs.
"""

from __future__ import annotations

from ipaddress import (
    IPv4Address,
    IPv4Network,
    IPv6Address,
    IPv6Network,
    ip_address,
    ip_network,
    summarize_address_range,
)
from typing import TYPE_CHECKING

from attrs import frozen

from kubevip import why_unusable

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from kubevip import IPAddress

Network = IPv4Network | IPv6Network


@frozen
class AddressRange:
    """The addresses from `first` to `last`, both included, of one family; never empty."""

    first: IPAddress
    last: IPAddress

    def __attrs_post_init__(self) -> None:
        if self.first.version != self.last.version:
            raise ValueError(f"{self} mixes IPv4 and IPv6: write a range for each")
        if int(self.first) > int(self.last):
            raise ValueError(f"{self} ends before it begins: write {self.last}-{self.first}")

    def __str__(self) -> str:
        """Show as "192.168.0.200-192.168.0.207"; a range of one address as that address."""
        return str(self.first) if self.first == self.last else f"{self.first}-{self.last}"

    def __contains__(self, address: object) -> bool:
        """Return whether an address lies in the range."""
        if not isinstance(address, IPv4Address | IPv6Address) or address.version != self.version:
            return False
        return int(self.first) <= int(address) <= int(self.last)

    @property
    def version(self) -> int:
        """4 or 6."""
        return self.first.version

    @property
    def size(self) -> int:
        """The number of addresses in the range."""
        return int(self.last) - int(self.first) + 1

    @property
    def networks(self) -> tuple[Network, ...]:
        """The fewest networks that have exactly these addresses."""
        if isinstance(self.first, IPv4Address) and isinstance(self.last, IPv4Address):
            return tuple(summarize_address_range(self.first, self.last))
        assert isinstance(self.first, IPv6Address)  # of one family, as was checked
        assert isinstance(self.last, IPv6Address)
        return tuple(summarize_address_range(self.first, self.last))

    def without_ends(self) -> AddressRange:
        """Return the range without its first and last address; unchanged if nothing would be left, or for IPv6."""
        if self.version == 6 or self.size <= 2:
            return self
        return AddressRange(self.first + 1, self.last - 1)


def read_network(text: str) -> AddressRange:
    """Return the addresses of the network that `text` names; an address alone is a network of one.

    :raises ValueError: when the text is no network, or no Service could use it; the message is for people.
    """
    if "-" in text:
        raise ValueError(
            f'expected a network such as 192.168.0.200/29, got "{text[:80]}"; a range has the key range-...'
        )
    try:
        network = ip_network(text, strict=False)
    except ValueError:
        raise ValueError(f'expected a network such as 192.168.0.200/29, got "{text[:80]}"') from None
    return _usable(AddressRange(network[0], network[-1]), text)


def read_range(text: str) -> AddressRange:
    """Return the range that is written as "FIRST-LAST"; an address alone is a range of one.

    :raises ValueError: when the text is no range, or no Service could use it; the message is for people.
    """
    if "/" in text:
        raise ValueError(
            f'expected a range such as 192.168.0.10-192.168.0.20, got "{text[:80]}"; a network has the key cidr-...'
        )
    first, dash, last = (part.strip() for part in text.partition("-"))
    try:
        ends = ip_address(first), ip_address(last if dash else first)
    except ValueError:
        raise ValueError(f'expected a range such as 192.168.0.10-192.168.0.20, got "{text[:80]}"') from None
    return _usable(AddressRange(*ends), text)


def _usable(found: AddressRange, text: str) -> AddressRange:
    """Return `found`, or raise `ValueError` if one of its ends cannot be a virtual IP."""
    if found.first.is_unspecified and found.size == 1:
        raise ValueError(f"{text[:80]} asks for DHCP, which is not supported in a pool: let Services ask for 0.0.0.0")
    for end in (found.first, found.last):
        why = why_unusable(end)
        if not why and end.is_link_local:
            why = "is link-local, which no router passes on"
        if why:
            raise ValueError(f"{text[:80]}: {end} {why}")
    return found


def merged(ranges: Iterable[AddressRange]) -> Iterator[AddressRange]:
    """Yield the same addresses as the fewest ranges, in ascending order."""
    last: AddressRange | None = None
    for found in sorted(ranges, key=lambda it: (it.version, int(it.first))):
        if last is not None and found.version == last.version and int(found.first) <= int(last.last) + 1:
            last = AddressRange(last.first, max(last.last, found.last, key=int))
            continue
        if last is not None:
            yield last
        last = found
    if last is not None:
        yield last


def singles_of(ranges: Iterable[AddressRange]) -> frozenset[IPAddress]:
    """Return the addresses that are ranges by themselves."""
    return frozenset(it.first for it in ranges if it.size == 1)
