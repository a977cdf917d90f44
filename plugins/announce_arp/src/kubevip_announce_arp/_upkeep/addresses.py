"""The place of an address on a device, and the socket that puts addresses and their routes there."""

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

#: One write of so many takes the kernel some ten milliseconds.
MESSAGES_AT_ONCE = 500
_BUFFER_BYTES = 1 << 20
#: An address as the fence knows it: its group and its key.
Guarded = tuple[str, bytes]


@frozen(kw_only=True)
class Place:
    """Where an address is to be: the device (index and name), and the group that it goes with."""

    address: IPAddress
    group: str
    index: int
    device: str
    subnet: IPv4Network | IPv6Network | None = None
    """The subnet that the machine reaches by the device only as long as the address is there; None: none."""
    key: tuple[str, int] = field(init=False, eq=False)
    """The address as text, and the index. A takeover looks each place up many times, and addresses hash slowly."""
    guarded: Guarded = field(init=False, eq=False)

    def __attrs_post_init__(self) -> None:
        object.__setattr__(self, "key", (str(self.address), self.index))
        object.__setattr__(self, "guarded", (self.group, key_of(self.address)))

    def describe(self) -> dict[str, object]:
        """Return the place in the form that `described` reads, JSON-compatible."""
        subnet = None if self.subnet is None else str(self.subnet)
        return {**asdict(self, filter=lambda it, _: it.init), "address": str(self.address), "subnet": subnet}

    @classmethod
    def described(cls, fields: Mapping[str, Any]) -> Place:
        """Return the place that `describe` described."""
        subnet = None if fields["subnet"] is None else ip_network(fields["subnet"])
        parsed: dict[str, Any] = {**fields, "address": ip_address(fields["address"]), "subnet": subnet}
        return cls(**parsed)


class AddressSocket(NetlinkSocket):
    """Puts host addresses on devices and takes them off. Used by one thread at a time."""

    def __init__(self) -> None:
        super().__init__(NETLINK_ROUTE)
        self.enlarge_buffer(socket.SO_RCVBUF, _BUFFER_BYTES)
        self.enlarge_buffer(socket.SO_SNDBUF, _BUFFER_BYTES)

    def add(self, places: Iterable[Place], lifetime_seconds: int) -> list[int]:
        """Put addresses on devices for so many seconds; return an errno for each, 0 where it is there now.

        EEXIST: it was there before.
        """
        return self._set(places, lifetime_seconds, is_new=True)

    def renew(self, places: Iterable[Place], lifetime_seconds: int) -> list[int]:
        """Give addresses so many seconds from now, and add the missing ones; return an errno for each."""
        return self._set(places, lifetime_seconds, is_new=False)

    def delete(self, places: Iterable[Place]) -> list[int]:
        """Remove addresses from devices; return an errno for each, 0 also where address or device were gone already."""
        errors = self.apply([delete_address(it.address, it.index) for it in places], MESSAGES_AT_ONCE)
        return [0 if error in ABSENT else error for error in errors]

    def add_routes(self, places: Iterable[Place], seconds: int) -> list[int]:
        """Route the subnets of addresses to their devices, IPv6 for so many seconds; return an errno for each."""
        routes = [set_route(it.subnet, it.address, it.index, lifetime_seconds=seconds) for it in places if it.subnet]
        return [0 if error == errno.EEXIST else error for error in self.apply(routes, MESSAGES_AT_ONCE)]

    def delete_routes(self, routes: Iterable[tuple[IPv6Network, int]]) -> None:
        """Remove routes of IPv6, each a subnet and the index of its device. A route that stays ends by itself."""
        self.apply([delete_route(subnet, index) for subnet, index in routes], MESSAGES_AT_ONCE)

    def _set(self, places: Iterable[Place], seconds: int, *, is_new: bool) -> list[int]:
        changes = [
            set_address(it.address, it.index, it.device, lifetime_seconds=seconds, is_new=is_new) for it in places
        ]
        return self.apply(changes, MESSAGES_AT_ONCE)
