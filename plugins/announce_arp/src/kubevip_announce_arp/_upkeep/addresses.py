"""Adds virtual IPs to network interfaces, renews their lifetimes and removes them, through a netlink socket.

`kernel.py` calls the blocking `AddressSocket` in its thread. Each address is described by a `Placement`. A group is a
set of virtual IPs that fail over together. The fence is the set of nftables rules that block a group's addresses unless
this node has a valid lease.
"""

from __future__ import annotations

import errno
import socket
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from typing import TYPE_CHECKING, Any

from attrs import asdict, field, frozen

from kubevip import IPAddress
from kubevip_announce_arp._fence.tables import key_of
from kubevip_announce_arp._netlink.route import ABSENT, delete_address, delete_route, set_address, set_route
from kubevip_netfilter.devices import NETLINK_ROUTE
from kubevip_netfilter.netlink_socket import NetlinkSocket

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

#: The number of netlink messages in one write. The kernel needs about 10 ms for that many.
MESSAGES_AT_ONCE = 500
_BUFFER_BYTES = 1 << 20
#: An address as the fence knows it: the name of its group, and the address as bytes (`key_of`).
FenceMember = tuple[str, bytes]


@frozen(kw_only=True)
class Placement:
    """Where an address belongs: its interface (index and name), and its group."""

    address: IPAddress
    group: str
    index: int
    device: str
    subnet: IPv4Network | IPv6Network | None = None
    """A subnet that needs a route through the interface while the address is assigned; None if no route is needed."""
    key: tuple[str, int] = field(init=False, eq=False)
    """The address as text, and the index. A failover does many lookups, and address objects are slow to hash."""
    fence_member: FenceMember = field(init=False, eq=False)

    def __attrs_post_init__(self) -> None:
        object.__setattr__(self, "key", (str(self.address), self.index))
        object.__setattr__(self, "fence_member", (self.group, key_of(self.address)))

    def describe(self) -> dict[str, object]:
        """Return the placement in a JSON-compatible form, which `described` reads."""
        subnet = None if self.subnet is None else str(self.subnet)
        return {**asdict(self, filter=lambda it, _: it.init), "address": str(self.address), "subnet": subnet}

    @classmethod
    def described(cls, fields: Mapping[str, Any]) -> Placement:
        """Rebuild a placement from the output of `describe`."""
        subnet = None if fields["subnet"] is None else ip_network(fields["subnet"])
        parsed: dict[str, Any] = {**fields, "address": ip_address(fields["address"]), "subnet": subnet}
        return cls(**parsed)


class AddressSocket(NetlinkSocket):
    """Adds host addresses to interfaces and removes them. Used by one thread at a time."""

    def __init__(self) -> None:
        super().__init__(NETLINK_ROUTE)
        self.enlarge_buffer(socket.SO_RCVBUF, _BUFFER_BYTES)
        self.enlarge_buffer(socket.SO_SNDBUF, _BUFFER_BYTES)

    def add(self, places: Iterable[Placement], lifetime_seconds: int) -> list[int]:
        """Add addresses with the given lifetime; return an errno for each, 0 for success.

        EEXIST means that the address was already assigned.
        """
        return self._set(places, lifetime_seconds, is_new=True)

    def renew(self, places: Iterable[Placement], lifetime_seconds: int) -> list[int]:
        """Restart the lifetime of addresses, and add the missing ones; return an errno for each."""
        return self._set(places, lifetime_seconds, is_new=False)

    def delete(self, places: Iterable[Placement]) -> list[int]:
        """Remove addresses; return an errno for each, 0 also if the address or its interface was already gone."""
        errors = self.apply([delete_address(it.address, it.index) for it in places], MESSAGES_AT_ONCE)
        return [0 if error in ABSENT else error for error in errors]

    def add_routes(self, places: Iterable[Placement], seconds: int) -> list[int]:
        """Route the subnet of each address to its interface; return an errno for each. IPv6 routes expire."""
        routes = [set_route(it.subnet, it.address, it.index, lifetime_seconds=seconds) for it in places if it.subnet]
        return [0 if error == errno.EEXIST else error for error in self.apply(routes, MESSAGES_AT_ONCE)]

    def delete_routes(self, routes: Iterable[tuple[IPv6Network, int]]) -> None:
        """Remove IPv6 routes, each given as a subnet and an interface index. A route that stays expires later."""
        self.apply([delete_route(subnet, index) for subnet, index in routes], MESSAGES_AT_ONCE)

    def _set(self, places: Iterable[Placement], seconds: int, *, is_new: bool) -> list[int]:
        changes = [
            set_address(it.address, it.index, it.device, lifetime_seconds=seconds, is_new=is_new) for it in places
        ]
        return self.apply(changes, MESSAGES_AT_ONCE)
