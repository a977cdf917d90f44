"""This machine's devices and their addresses. Read for checks and plans; nothing here changes anything."""

from __future__ import annotations

import socket
import struct
import sys
from functools import cached_property
from ipaddress import IPv4Interface, IPv6Interface, ip_interface
from pathlib import Path
from typing import TYPE_CHECKING

from attrs import evolve, frozen

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Mapping

    from kubevip._contract.scalars import IPAddress


@frozen(kw_only=True)
class Interface:
    """A network device with the addresses that are on it, each with its prefix, and the other names that it has."""

    name: str
    addresses: tuple[IPv4Interface | IPv6Interface, ...] = ()
    is_up: bool = True
    temporary: tuple[IPAddress, ...] = ()
    """Those without a subnet that go when nobody renews them, as the virtual IPs of a running kubevip do."""
    other_names: tuple[str, ...] = ()


@frozen(kw_only=True)
class Machine:
    """The devices of a machine, and the device of its default route per family ("" if there is none)."""

    host_name: str = ""
    interfaces: tuple[Interface, ...] = ()
    default_device4: str = ""
    default_device6: str = ""

    @cached_property
    def _with_subnets(self) -> tuple[tuple[str, IPv4Interface | IPv6Interface], ...]:
        """The few addresses that have a subnet, each with its device. A holder has thousands of others."""
        found = ((device.name, own) for device in self.interfaces for own in device.addresses)
        return tuple((name, own) for name, own in found if own.network.prefixlen < own.max_prefixlen)

    @cached_property
    def _devices(self) -> Mapping[IPAddress, str]:
        """The first device that has each address."""
        return {own.ip: device.name for device in reversed(self.interfaces) for own in device.addresses}

    @cached_property
    def _broadcasts(self) -> Mapping[IPAddress, str]:
        subnets = ((name, own.network) for name, own in reversed(self._with_subnets))
        return {it.broadcast_address: name for name, it in subnets if it.version == 4 and it.prefixlen <= 30}

    def interface(self, name: str) -> Interface | None:
        """Return the device called `name`, if there is one; its other names will do."""
        called = (device for device in self.interfaces if name == device.name or name in device.other_names)
        return next(called, None)

    def device_of(self, address: IPAddress) -> str:
        """Return the device that has `address`; "" if none has."""
        return self._devices.get(address, "")

    def is_own(self, address: IPAddress) -> bool:
        """Say whether the machine has `address` together with a subnet, as virtual IPs never are on a device."""
        return address in self._devices and any(own.ip == address for _, own in self._with_subnets)

    def device_for(self, address: IPAddress, interface: str = "auto") -> str:
        """Return the device that a virtual IP belongs on; "" if there is none.

        "auto" is the device whose subnet holds the address (the longest prefix wins; host routes do not count), then
        the device of the default route of that family.
        """
        if interface != "auto":
            return named.name if (named := self.interface(interface)) is not None else ""
        best, length = "", -1
        for name, own in self._with_subnets:
            if address in own.network and own.network.prefixlen > length:
                best, length = name, own.network.prefixlen
        return best or (self.default_device4 if address.version == 4 else self.default_device6)

    def has_subnet_for(self, address: IPAddress, interface: str) -> bool:
        """Say whether the device `interface` has a subnet with `address`, so that its neighbours look for it there."""
        device = self.interface(interface)
        if device is None:
            return False
        return any(name == device.name and address in own.network for name, own in self._with_subnets)

    def without_held(self, addresses: Collection[IPAddress]) -> Machine:
        """Return the machine without those of `addresses` that a running kubevip has put up."""

        def without(device: Interface) -> Interface:
            held = {address for address in device.temporary if address in addresses}
            return evolve(device, addresses=tuple(own for own in device.addresses if own.ip not in held))

        return evolve(self, interfaces=tuple(map(without, self.interfaces)))

    def broadcast_on(self, address: IPAddress) -> str:
        """Return the device of whose subnet this is the broadcast address; "" if of none. IPv6 has no such address."""
        return self._broadcasts.get(address, "")


def read_machine() -> Machine:
    """Return what the machine has now: on Linux from the kernel, elsewhere the names of its devices only."""
    if sys.platform == "linux":
        addresses, temporary = _addresses()
        interfaces = tuple(
            Interface(
                name=name,
                addresses=tuple(addresses.get(index, ())),
                is_up=is_up,
                temporary=tuple(temporary.get(index, ())),
                other_names=other_names,
            )
            for index, name, is_up, other_names in _links()
        )
        return Machine(
            host_name=socket.gethostname(),
            interfaces=interfaces,
            default_device4=_default_device("/proc/net/route", destination=1, mask=7, device=0),
            default_device6=_default_device("/proc/net/ipv6_route", destination=0, mask=1, device=9),
        )
    else:
        names = [name for _, name in socket.if_nameindex()]
        return Machine(host_name=socket.gethostname(), interfaces=tuple(Interface(name=name) for name in names))


# rtnetlink(7), linux/if_addr.h, linux/if_link.h: the same sizes on every machine
_GETLINK, _GETADDR, _DONE, _ERROR = 18, 22, 3, 2
_AF_NETLINK, _NETLINK_ROUTE = 16, 0  # the socket module names them on Linux only
_REQUEST_DUMP = 0x301
_HEADER = struct.Struct("=IHHII")
_LINK, _ADDRESS, _ATTRIBUTE = struct.Struct("=BBHiII"), struct.Struct("=BBBBI"), struct.Struct("=HH")
_LINK_NAME, _ADDRESS_OF_PEER, _ADDRESS_LOCAL, _ADDRESS_CACHE = 3, 1, 2, 6
_LINK_PROPERTIES, _LINK_OTHER_NAME = 52, 53
_KIND_BITS = 0x3FFF  # of the type of an attribute; the others are flags
_IS_UP, _FOR_EVER = 0x1, 0xFFFFFFFF


def _links() -> Iterator[tuple[int, str, bool, tuple[str, ...]]]:
    """Yield index and name of each device, whether it is up, and its other names (ip-link(8), altname)."""
    for body in _dump(_GETLINK, _LINK.size):
        _, _, _, index, flags, _ = _LINK.unpack_from(body)
        found = dict(_attributes(body[_LINK.size :]))
        properties = _attributes(found.get(_LINK_PROPERTIES, b""))
        others = tuple(_text(data) for kind, data in properties if kind == _LINK_OTHER_NAME)
        yield index, _text(found[_LINK_NAME]), bool(flags & _IS_UP), others


def _addresses() -> tuple[dict[int, list[IPv4Interface | IPv6Interface]], dict[int, list[IPAddress]]]:
    """Return the addresses of each device by its index, and those of them that are `Interface.temporary`."""
    addresses: dict[int, list[IPv4Interface | IPv6Interface]] = {}
    temporary: dict[int, list[IPAddress]] = {}
    for body in _dump(_GETADDR, _ADDRESS.size):
        _, length, _, _, index = _ADDRESS.unpack_from(body)
        found = dict(_attributes(body[_ADDRESS.size :]))
        packed = found.get(_ADDRESS_LOCAL) or found[_ADDRESS_OF_PEER]  # IPv6 has the local one only with a peer
        own = ip_interface((packed, length))
        addresses.setdefault(index, []).append(own)
        _, valid_seconds = struct.unpack_from("=II", found.get(_ADDRESS_CACHE, b"\xff" * 8))
        if valid_seconds != _FOR_EVER and length == own.max_prefixlen:
            temporary.setdefault(index, []).append(own.ip)
    return addresses, temporary


def _dump(kind: int, size: int) -> Iterator[bytes]:
    """Ask the kernel for all objects of a kind, for which no right is needed; yield the body of each answer."""
    with socket.socket(_AF_NETLINK, socket.SOCK_RAW, _NETLINK_ROUTE) as asking:
        asking.send(_HEADER.pack(_HEADER.size + size, kind, _REQUEST_DUMP, 1, 0) + bytes(size))
        while True:
            data = asking.recv(1 << 16)
            while data:
                length, its_kind, _, _, _ = _HEADER.unpack_from(data)
                if its_kind in (_DONE, _ERROR):
                    return
                yield data[_HEADER.size : length]
                data = data[(length + 3) & ~3 :]


def _attributes(data: bytes) -> Iterator[tuple[int, bytes]]:
    while len(data) >= _ATTRIBUTE.size:
        length, kind = _ATTRIBUTE.unpack_from(data)
        yield kind & _KIND_BITS, data[_ATTRIBUTE.size : length]
        data = data[max((length + 3) & ~3, _ATTRIBUTE.size) :]


def _text(data: bytes) -> str:
    return data.partition(b"\0")[0].decode(errors="replace")


def _default_device(path: str, *, destination: int, mask: int, device: int) -> str:
    """Return the device of the first default route in a table of the kernel; the columns are given by number."""
    for line in _lines(path):
        columns = line.split()
        if set(columns[destination]) <= {"0"} and set(columns[mask]) <= {"0"} and columns[device] != "lo":
            return columns[device]
    return ""


def _lines(path: str) -> list[str]:
    try:
        return Path(path).read_text().splitlines()
    except OSError:  # this kernel lacks the protocol
        return []
