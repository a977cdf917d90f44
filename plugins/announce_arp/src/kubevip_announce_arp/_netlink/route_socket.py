"""Two rtnetlink sockets: one that changes addresses, one that receives events."""

from __future__ import annotations

import errno
import socket
from contextlib import suppress
from typing import TYPE_CHECKING, Protocol

from kubevip_announce_arp._netlink import route as rt
from kubevip_announce_arp._netlink.subnet_routes import delete_route, set_route
from kubevip_netfilter.netlink import numbered
from kubevip_netfilter.netlink_socket import open_socket

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence
    from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network

#: One write of so many takes the kernel some ten milliseconds. Should it refuse all, its answers fit the buffer: a
#: kilobyte each.
MESSAGES_AT_ONCE = 500
_BUFFER_BYTES = 1 << 20
_ABSENT = (errno.EADDRNOTAVAIL, errno.ENODEV)
_SOL_NETLINK, _CAP_ACK = 270, 10
_SNDBUFFORCE, _RCVBUFFORCE = 32, 33  # SO_*, which the socket module does not name


class OnDevice(Protocol):
    """An address and the device, by index and name, that it is or is to be on."""

    @property
    def address(self) -> IPv4Address | IPv6Address:
        """The address."""
        ...

    @property
    def index(self) -> int:
        """The device's number."""
        ...

    @property
    def device(self) -> str:
        """The device's name."""
        ...


class OnSubnet(OnDevice, Protocol):
    """An address on a device, with the subnet that the device is to be used for as well; None: none."""

    @property
    def subnet(self) -> IPv4Network | IPv6Network | None:
        """The subnet."""
        ...


class AddressSocket:
    """Puts host addresses on devices and takes them off, over one open socket. Used by one thread at a time."""

    def __init__(self) -> None:
        self._socket = open_socket(rt.NETLINK_ROUTE)
        self._socket.bind((0, 0))
        self._socket.setsockopt(_SOL_NETLINK, _CAP_ACK, 1)
        for option in (_RCVBUFFORCE, _SNDBUFFORCE):
            with suppress(PermissionError):  # then nothing can be put on a device either
                self._socket.setsockopt(socket.SOL_SOCKET, option, _BUFFER_BYTES)
        self._sequence = 0

    def close(self) -> None:
        """Close the socket."""
        self._socket.close()

    def add(self, items: Iterable[OnDevice], lifetime_seconds: int) -> list[int]:
        """Put addresses on devices for so many seconds; return an errno for each, 0 where it is there now.

        EEXIST: it was there before.
        """
        return self._set(items, lifetime_seconds, is_new=True)

    def renew(self, items: Iterable[OnDevice], lifetime_seconds: int) -> list[int]:
        """Give addresses so many seconds from now, and add the missing ones; return an errno for each."""
        return self._set(items, lifetime_seconds, is_new=False)

    def delete(self, items: Iterable[OnDevice]) -> list[int]:
        """Remove addresses from devices; return an errno for each, 0 also where address or device were gone already."""
        errors = self._exchange([rt.delete_address(item.address, item.index) for item in items])
        return [0 if error in _ABSENT else error for error in errors]

    def lead(self, items: Iterable[OnSubnet], lifetime_seconds: int) -> list[int]:
        """Lead the subnets of addresses to their devices, IPv6 for so many seconds; return an errno for each."""
        errors = self._exchange(
            [
                set_route(item.subnet, item.address, item.index, lifetime_seconds=lifetime_seconds)
                for item in items
                if item.subnet is not None
            ]
        )
        return [0 if error == errno.EEXIST else error for error in errors]

    def unlead(self, routes: Iterable[tuple[IPv6Network, int]]) -> None:
        """Lead IPv6 subnets no longer to devices, by their numbers. A route that stays ends by itself."""
        self._exchange([delete_route(subnet, index) for subnet, index in routes])

    def _set(self, items: Iterable[OnDevice], lifetime_seconds: int, *, is_new: bool) -> list[int]:
        return self._exchange(
            [
                rt.set_address(item.address, item.index, item.device, lifetime_seconds=lifetime_seconds, is_new=is_new)
                for item in items
            ]
        )

    def _exchange(self, encoded: Sequence[bytes]) -> list[int]:
        """Send messages, many in one write; return the errno that the kernel answered to each."""
        errors: list[int] = []
        for start in range(0, len(encoded), MESSAGES_AT_ONCE):
            chunk = encoded[start : start + MESSAGES_AT_ONCE]
            first, self._sequence = self._sequence + 1, self._sequence + len(chunk)
            answered: dict[int, int] = {}
            unknown = 0  # the result for requests that no answer names
            try:
                self._socket.send(numbered(chunk, first))
                while self._sequence not in answered:
                    answered |= rt.acknowledgements(self._socket.recv(1 << 16))
            except OSError as error:
                unknown = error.errno or errno.ETIMEDOUT
            errors += (answered.get(first + position, unknown) for position in range(len(chunk)))
        return errors


def encode_ahead(address: IPv4Address | IPv6Address, index: int, device: str, lifetime_seconds: int) -> None:
    """Encode the message that a takeover of an address needs, so that it finds it ready."""
    rt.set_address(address, index, device, lifetime_seconds=lifetime_seconds, is_new=True)


def open_event_socket(groups: int = rt.GROUP_LINK | rt.GROUP_IPV4_ADDRESS | rt.GROUP_IPV6_ADDRESS) -> socket.socket:
    """Open a non-blocking socket for the kernel's events of links and addresses; `events` decodes them."""
    events = open_socket(rt.NETLINK_ROUTE, 0)
    try:
        events.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _BUFFER_BYTES)
        with suppress(PermissionError):  # for events of thousands of addresses: each takes up to two kilobytes there
            events.setsockopt(socket.SOL_SOCKET, _RCVBUFFORCE, 8 * _BUFFER_BYTES)
        events.bind((0, groups))
    except OSError:
        events.close()
        raise
    return events
