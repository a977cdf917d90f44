"""Adds virtual IPs to network interfaces, renews their lifetimes and removes them, through a netlink socket.

`kernel.py` calls the blocking `AddressSocket` in its thread. Each address is described by a `Placement`.
"""

from __future__ import annotations

import os
import re
import socket
from ipaddress import IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from typing import TYPE_CHECKING, Any

from attrs import asdict, evolve, field, frozen

from kubevip import IPAddress
from kubevip_announce_arp._address.fence.tables import key_of
from kubevip_announce_arp._netlink.route import ABSENT, delete_address, set_address, set_local_route
from kubevip_netfilter.devices import NETLINK_ROUTE
from kubevip_netfilter.netlink_socket import NetlinkSocket

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from kubevip_announce_arp._netlink.devices import Devices

#: The number of netlink messages in one write. The kernel needs about 10 ms for that many.
MESSAGES_AT_ONCE = 500
_BUFFER_BYTES = 1 << 20
#: An address as the fence knows it: the name of its group, and the address as bytes (`key_of`).
FenceMember = tuple[str, bytes]
#: Linux 4.18 added the metric that marks a virtual IP. Without the mark, an address with a prefix would look like one
#: of the machine's own.
_KERNEL_KEEPS_MARK = [int(number) for number in re.findall(r"\d+", os.uname().release)[:2]] >= [4, 18]
#: How long a local route stands in for an IPv6 address whose prefix changes.
_LOCAL_ROUTE_SECONDS = 2


@frozen(kw_only=True)
class Placement:
    """Where an address belongs: its interface (index and name), and its group."""

    address: IPAddress
    group: str
    index: int
    device: str
    subnet: IPv4Network | IPv6Network | None = None
    """A subnet that needs a route through the interface while the address is assigned; None if no route is needed."""
    has_prefix: bool = False
    """Whether the address is assigned with the prefix of `subnet`, and not as a host address."""
    is_source: bool = False
    """Whether an IPv6 address with a prefix is also the source of connections to other networks."""
    key: tuple[str, int] = field(init=False, eq=False)
    """The address as text, and the index. A failover does many lookups, and address objects are slow to hash."""
    fence_member: FenceMember = field(init=False, eq=False)

    def __attrs_post_init__(self) -> None:
        object.__setattr__(self, "key", (str(self.address), self.index))
        object.__setattr__(self, "fence_member", (self.group, key_of(self.address)))

    @property
    def prefix_length(self) -> int:
        """The prefix length with which the address is assigned."""
        return self.subnet.prefixlen if self.has_prefix and self.subnet is not None else self.address.max_prefixlen

    def with_subnet(self, configured: IPv4Network | IPv6Network | None, devices: Devices) -> Placement:
        """Return the placement with its configured subnet, unless the interface has an own address in that subnet."""
        subnet = None if devices.machine().has_subnet_for(self.address, self.device) else configured
        has_prefix = subnet is not None and _KERNEL_KEEPS_MARK
        is_source = has_prefix and devices.needs_as_source(self.address)
        if (subnet, has_prefix, is_source) == (self.subnet, self.has_prefix, self.is_source):
            return self
        return evolve(self, subnet=subnet, has_prefix=has_prefix, is_source=is_source)

    def describe(self) -> dict[str, object]:
        """Return the placement in a JSON-compatible form, which `described` reads."""
        subnet = None if self.subnet is None else str(self.subnet)
        fields: dict[str, object] = {
            **asdict(self, filter=lambda it, _: it.init),
            "address": str(self.address),
            "subnet": subnet,
        }
        del fields["is_source"]  # the next process finds that out itself, and releases up to 0.4 refuse the key
        if not self.has_prefix:
            del fields["has_prefix"]  # releases up to 0.3 refuse the key
        return fields

    @classmethod
    def described(cls, fields: Mapping[str, Any]) -> Placement:
        """Rebuild a placement from the output of `describe`."""
        subnet = None if fields["subnet"] is None else ip_network(fields["subnet"])
        parsed: dict[str, Any] = {**fields, "address": ip_address(fields["address"]), "subnet": subnet}
        return cls(**parsed)


class AddressSocket(NetlinkSocket):
    """Adds addresses to interfaces and removes them. Used by one thread at a time."""

    def __init__(self) -> None:
        super().__init__(NETLINK_ROUTE)
        self.enlarge_buffer(socket.SO_RCVBUF, _BUFFER_BYTES)
        self.enlarge_buffer(socket.SO_SNDBUF, _BUFFER_BYTES)

    def add(self, places: Iterable[Placement], lifetime_seconds: int) -> list[int]:
        """Add addresses with the given lifetime; return an errno for each, 0 for success.

        EEXIST means that the address was already assigned.
        """
        return self.apply([encode(it, lifetime_seconds, is_new=True) for it in places], MESSAGES_AT_ONCE)

    def renew(self, places: Iterable[Placement], lifetime_seconds: int) -> list[int]:
        """Restart the lifetime of addresses, and add the missing ones; return an errno for each."""
        return self.apply([encode(it, lifetime_seconds) for it in places], MESSAGES_AT_ONCE)

    def delete(self, places: Iterable[Placement]) -> list[int]:
        """Remove addresses; return an errno for each, 0 also if the address or its interface was already gone."""
        errors = self.apply([_encode_removal(it) for it in places], MESSAGES_AT_ONCE)
        return [0 if error in ABSENT else error for error in errors]

    def change_prefixes(self, changes: Iterable[tuple[Placement, Placement]], lifetime_seconds: int) -> None:
        """Replace the first placement of each pair by the second, without losing a packet.

        An address that the kernel refuses is missing afterwards, which its next renewal reports.
        """
        messages: list[bytes] = []
        for old, new in changes:
            if isinstance(new.address, IPv6Address):  # an interface cannot have an IPv6 address twice
                stand_in = set_local_route(new.address, new.index, lifetime_seconds=_LOCAL_ROUTE_SECONDS)
                messages += stand_in, _encode_removal(old), encode(new, lifetime_seconds)
            else:
                messages += encode(new, lifetime_seconds), _encode_removal(old)
        self.apply(messages, MESSAGES_AT_ONCE)

    def remove_labels(self, places: Sequence[Placement], lifetime_seconds: int) -> None:
        """Remove the label DEVICE:kv that releases up to 0.3 give to IPv4 host addresses, without losing a packet.

        The kernel never changes a label. So the address is added again, and is assigned as a /31 in the meantime.
        """
        changes: list[tuple[Placement, Placement]] = []
        for place in places:
            if place.address.version == 4:
                interim = evolve(place, subnet=ip_network((place.address, 31), strict=False), has_prefix=True)
                changes += (place, interim), (interim, place)
        self.change_prefixes(changes, lifetime_seconds)


def encode(place: Placement, lifetime_seconds: int, *, is_new: bool = False) -> bytes:
    """Return the message that adds or renews an address. The result is cached."""
    return set_address(
        place.address,
        place.index,
        place.prefix_length,
        lifetime_seconds=lifetime_seconds,
        is_new=is_new,
        is_source=place.is_source,
    )


def _encode_removal(place: Placement) -> bytes:
    return delete_address(place.address, place.index, place.prefix_length)
