"""Reads interfaces, addresses and routes through rtnetlink, and decodes its events. Standard library only.

This module does not use pyroute2, for speed: every renewal of every address comes back as an event. The kernel's dumps
consist of the same messages as its events. See RFC 3549. The numbers are from include/uapi/linux/rtnetlink.h, if_addr.h
and if_link.h.
"""

from __future__ import annotations

import socket
import struct
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_network
from typing import TYPE_CHECKING, NamedTuple

from kubevip_netfilter.netlink import (
    DUMP,
    INTERRUPTED,
    REQUEST,
    Message,
    attribute,
    attributes_of,
    each_attribute,
    message,
    messages,
)
from kubevip_netfilter.netlink_socket import NetlinkSocket

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

NETLINK_ROUTE = 0
ADDRESS_EVENTS = 0x10 | 0x100  # RTMGRP_IPV4_IFADDR and RTMGRP_IPV6_IFADDR
NEWLINK = 16
DELLINK = 17
GETLINK = 18
NEWADDR = 20
DELADDR = 21
GETADDR = 22
NEWROUTE = 24
DELROUTE = 25
GETROUTE = 26

#: The metric ("kv" in ASCII) that marks an address as a virtual IP of kubevip. It affects no route, because the kernel
#: adds no route for these addresses. A label would hide the address from programs that look for its interface by name,
#: and IFA_PROTO needs Linux 5.18.
VIRTUAL_IP_METRIC = 0x6B76
#: The protocol number of kubevip's addresses, and of the routes to their subnets.
PROTOCOL = 107

_IFA_ADDRESS = 1
_IFA_LOCAL = 2
_IFA_FLAGS = 8
_IFA_RT_PRIORITY = 9
_IFA_PROTO = 11
_IFA_F_TEMPORARY = 0x01  # in IPv4, this bit marks a secondary address
_IFA_F_DADFAILED = 0x08
_IFA_F_PERMANENT = 0x80
_IFLA_ADDRESS = 1
_IFLA_IFNAME = 3
_IFLA_MASTER = 10
_IFLA_LINKINFO = 18
_IFLA_INFO_KIND = 1
_IFLA_PROP_LIST = 52
_IFLA_ALT_IFNAME = 53
_IFLA_EXT_MASK = 29
_RTEXT_FILTER_SKIP_STATS = 0x8

_RTA_OIF = 4
_RTA_PRIORITY = 6
_RTA_MULTIPATH = 9
_RTA_TABLE = 15
_RTA_DST = 1
_RTA_GATEWAY = 5
_RTA_PREFSRC = 7
_RTA_VIA = 18
_RT_TABLE_MAIN = 254
_RTN_UNICAST = 1
_RTN_LOCAL = 2
_RTNH_F_DEAD = 0x1
_IFF_UP = 0x1
_IFF_LOOPBACK = 0x8
_IFF_POINTOPOINT = 0x10
_IFF_NOARP = 0x80
_IFF_LOWER_UP = 0x10000
_ARPHRD_ETHER = 1
_TRIES = 5  # attempts to read a dump that keeps changing


class AddressEvent(NamedTuple):
    """An address that was added, changed or removed. `ifindex` is the index of its interface."""

    ifindex: int
    address: IPv4Address | IPv6Address
    prefix_length: int
    is_gone: bool
    is_permanent: bool
    protocol: int
    metric: int = 0
    is_transient: bool = False  #: an IPv6 privacy address (RFC 8981), or one that has turned out to be a duplicate

    @property
    def is_host_address(self) -> bool:
        """Whether the address is a /32 or /128."""
        return self.prefix_length == self.address.max_prefixlen

    @property
    def is_marked(self) -> bool:
        """Whether the address has the mark of a virtual IP. Releases up to 0.3 do not mark their addresses."""
        return self.metric == VIRTUAL_IP_METRIC

    @property
    def has_own_subnet(self) -> bool:
        """Whether the address gives the machine a subnet of its own. The subnet of a virtual IP leaves with it."""
        return not self.is_host_address and not self.is_marked


class Device(NamedTuple):
    """A network interface, as a dump or an event describes it.

    `flags` are IFF_*, `hardware_type` is ARPHRD_*, `master` is an index or 0, and `kind` is "bridge", "bond" and so on.
    `other_names` are udev's: "enp3s0" for "eth0" (ip-link(8), altname).
    """

    ifindex: int
    name: str
    flags: int = _IFF_UP | _IFF_LOWER_UP
    hardware_type: int = _ARPHRD_ETHER
    hardware_address: bytes = b""
    master: int = 0
    kind: str = ""
    is_gone: bool = False
    other_names: tuple[str, ...] = ()

    @property
    def is_up(self) -> bool:
        """Whether the interface is switched on."""
        return bool(self.flags & _IFF_UP)

    @property
    def is_loopback(self) -> bool:
        """Whether the interface is `lo`, behind which there is no network."""
        return bool(self.flags & _IFF_LOOPBACK)

    @property
    def trouble(self) -> str:
        """Why the interface passes no traffic at the moment; "" when it works."""
        if not self.is_up:
            return f"link {self.name} is down"
        return "" if self.flags & _IFF_LOWER_UP else f"link {self.name} has no carrier"

    @property
    def unfit_for_arp(self) -> str:
        """Why neither ARP nor NDP can announce an address on the interface; "" when they can."""
        for flag, what in (
            (_IFF_LOOPBACK, "a loopback"),
            (_IFF_POINTOPOINT, "a point-to-point"),
            (_IFF_NOARP, "a NOARP"),
        ):
            if self.flags & flag:
                return f"{self.name} is {what} interface, which does not use ARP or NDP"
        if self.hardware_type != _ARPHRD_ETHER or len(self.hardware_address) != 6:
            return f"{self.name} is not an Ethernet interface (hardware type {self.hardware_type})"
        return ""


class DefaultRoute(NamedTuple):
    """A default route of the main table: its metric (the lowest wins), and the index of its interface."""

    priority: int
    ifindex: int


class DirectRoute(NamedTuple):
    """A route of the main table that leads to a subnet without a gateway. `priority` is its metric."""

    network: IPv4Network | IPv6Network
    priority: int
    ifindex: int


class Routes(NamedTuple):
    """The interfaces of the two default routes ("" for none), and the direct routes, of which the best comes first."""

    default_device4: str = ""
    default_device6: str = ""
    direct: tuple[DirectRoute, ...] = ()


def read_devices() -> tuple[tuple[Device, ...], tuple[AddressEvent, ...]]:
    """Read all interfaces and addresses; blocks for some milliseconds.

    :raises OSError: where netlink does not work.
    """
    with NetlinkSocket(NETLINK_ROUTE) as opened:
        links = _dump(
            opened, GETLINK, bytes(16) + attribute(_IFLA_EXT_MASK, struct.pack("=I", _RTEXT_FILTER_SKIP_STATS))
        )
        addresses = _dump(opened, GETADDR, bytes(8))
    return (
        tuple(event for event in _events(links) if isinstance(event, Device)),
        tuple(event for event in _events(addresses) if isinstance(event, AddressEvent)),
    )


def read_routes() -> Routes:
    """Read the routes that decide the interface of a virtual IP. That is slow if the routing table is large.

    :raises OSError: where netlink does not work.
    """
    names: list[str] = []
    direct: list[DirectRoute] = []
    with NetlinkSocket(NETLINK_ROUTE) as opened:
        for family in (socket.AF_INET, socket.AF_INET6):
            dumped = _dump(opened, GETROUTE, bytes((family,)) + bytes(11))
            # A kernel without IPv6 lists the routes of all its families instead.
            listed = [route for route in dumped if route.body[0] == family]
            direct += direct_routes(listed)
            best = min(default_routes(listed), default=None)
            try:
                names.append(socket.if_indextoname(best.ifindex) if best is not None else "")
            except OSError:  # gone meanwhile
                names.append("")
    direct.sort(key=lambda route: (-route.network.prefixlen, route.priority))  # the kernel's order breaks a tie
    return Routes(names[0], names[1], tuple(direct))


class Route(NamedTuple):
    """The route to an address: the source address, and whether the route is local or has a gateway."""

    source: bytes
    is_local: bool
    has_gateway: bool


def find_route(address: bytes) -> Route | None:
    """Return the route that the kernel would take to an address; None if there is none."""
    header = bytes((socket.AF_INET if len(address) == 4 else socket.AF_INET6, 8 * len(address))) + bytes(10)
    try:
        with NetlinkSocket(NETLINK_ROUTE) as opened:
            body = opened.ask_one(message(GETROUTE, REQUEST, 0, header + attribute(_RTA_DST, address)))
    except OSError:
        return None
    found = attributes_of(body, 12)
    has_gateway = _RTA_GATEWAY in found or _RTA_VIA in found
    return Route(found[_RTA_PREFSRC], body[7] == _RTN_LOCAL, has_gateway) if _RTA_PREFSRC in found else None


def read_route_sources(interface: str = "") -> list[tuple[IPv4Network, IPv4Address]]:
    """Return the destination of each IPv4 route of the main table, with the source address of its connections.

    A route that names no source costs a request, and a node may have one for each Pod. Such a route is left out if it
    uses another interface than `interface`, unless it is a default route.

    :raises OSError: where netlink does not work.
    """
    with NetlinkSocket(NETLINK_ROUTE) as opened:
        listed = _dump(opened, GETROUTE, bytes((socket.AF_INET,)) + bytes(11))
    others = {index for index, name in socket.if_nameindex() if name != interface}
    sources: list[tuple[IPv4Network, IPv4Address]] = []
    for answer in listed:
        _, prefix_length, _, _, table, _, _, kind = answer.body[:8]
        if table != _RT_TABLE_MAIN or kind != _RTN_UNICAST:
            continue
        found = attributes_of(answer.body, 12)
        network = IPv4Network((found.get(_RTA_DST, bytes(4)), prefix_length))
        if _RTA_PREFSRC in found:
            sources.append((network, IPv4Address(found[_RTA_PREFSRC])))
        elif prefix_length and _number(found.get(_RTA_OIF)) in others:
            continue
        elif route := find_route(network[network.num_addresses // 2].packed):  # ask which source the kernel chooses
            sources.append((network, IPv4Address(route.source)))
    return sources


def find_outward_route(address: IPv4Address | IPv6Address) -> Route | None:
    """Return the route to the network of a virtual IP, even on its holder; None if there is none.

    The holder's route to the address itself is local, so the route to a nearby address stands in for it.
    """
    for flipped in (0, *(1 << bit for bit in range(address.max_prefixlen))):
        route = find_route((int(address) ^ flipped).to_bytes(len(address.packed)))
        if route is None or not route.is_local:
            return route
    return None


def _dump(opened: NetlinkSocket, kind: int, body: bytes) -> list[Message]:
    """Request a dump, and repeat the request if the data changed during the dump."""
    listed: list[Message] = []
    for _ in range(_TRIES):
        listed = list(opened.ask(message(kind, REQUEST | DUMP, 0, body)))
        if not any(answer.flags & INTERRUPTED for answer in listed):
            break
    return listed  # may be incomplete, but each change also arrives as an event


def address_family(address: IPv4Address | IPv6Address) -> int:
    """Return AF_INET or AF_INET6."""
    return int(socket.AF_INET if address.version == 4 else socket.AF_INET6)


def is_ipv6_router(device: str) -> bool:
    """Return whether the machine forwards IPv6 on that interface: it decides the Router flag of an advertisement."""
    try:
        with open(f"/proc/sys/net/ipv6/conf/{device}/forwarding", "rb") as setting:
            return setting.read().strip() != b"0"
    except OSError:
        return False


def on_link(address: IPv4Address | IPv6Address, index: int) -> IPv4Address | IPv6Address:
    """Return a link-local IPv6 address with the index of its interface as scope, any other address as it is.

    The same link-local address on two interfaces is two addresses (RFC 4007 6).
    """
    packed = address.packed
    if len(packed) == 4 or packed[0] != 0xFE or packed[1] & 0xC0 != 0x80:
        return address
    return IPv6Address(f"{IPv6Address(packed)}%{index}")


def events(data: bytes) -> Iterator[AddressEvent | Device]:
    """Decode the kernel's events of links and addresses; skip truncated messages and other kinds."""
    return _events(messages(data))


def _events(received: Iterable[Message]) -> Iterator[AddressEvent | Device]:
    for kind, _, body, _ in received:
        event: AddressEvent | Device | None = None
        if kind in (NEWADDR, DELADDR):
            event = _address_event(body, is_gone=kind == DELADDR)
        elif kind in (NEWLINK, DELLINK):
            event = _link_event(body, is_gone=kind == DELLINK)
        if event is not None:
            yield event


def default_routes(listed: Iterable[Message]) -> Iterator[DefaultRoute]:
    """Decode a list of routes: the default ones of the main table that lead to an interface."""
    for answer in listed:
        if answer.kind != NEWROUTE or len(answer.body) < 12 or answer.body[1]:  # a prefix length above 0
            continue
        _, _, _, _, table, _, _, kind, _ = struct.unpack_from("=BBBBBBBBI", answer.body)
        found = attributes_of(answer.body, 12)
        number = _number(found.get(_RTA_TABLE))  # the header has room only for table numbers below 256
        if kind != _RTN_UNICAST or (table if number is None else number) != _RT_TABLE_MAIN:
            continue
        device = _number(found.get(_RTA_OIF))
        if device is None and len(paths := found.get(_RTA_MULTIPATH, b"")) >= 8:
            (device,) = struct.unpack_from("=i", paths, 4)  # struct rtnexthop: the first of several
        if device:
            yield DefaultRoute(_number(found.get(_RTA_PRIORITY)) or 0, device)


def direct_routes(listed: Iterable[Message]) -> Iterator[DirectRoute]:
    """Decode a list of routes: the direct ones, without host routes and without the routes of virtual IPs."""
    for answer in listed:
        if answer.kind != NEWROUTE or len(answer.body) < 12:
            continue
        _, prefix_length, _, _, table, protocol, _, kind, flags = struct.unpack_from("=BBBBBBBBI", answer.body)
        if table != _RT_TABLE_MAIN or kind != _RTN_UNICAST or protocol == PROTOCOL or flags & _RTNH_F_DEAD:
            continue
        found = attributes_of(answer.body, 12)
        destination = found.get(_RTA_DST, b"")
        device = _number(found.get(_RTA_OIF))
        is_subnet = len(destination) in (4, 16) and 0 < prefix_length < 8 * len(destination)
        if is_subnet and device and _RTA_GATEWAY not in found and _RTA_VIA not in found:
            network = ip_network((destination, prefix_length), strict=False)
            yield DirectRoute(network, _number(found.get(_RTA_PRIORITY)) or 0, device)


def _number(data: bytes | None) -> int | None:
    return int(struct.unpack("=I", data)[0]) if data is not None and len(data) == 4 else None


def _address_event(body: bytes, *, is_gone: bool) -> AddressEvent | None:
    if len(body) < 8:
        return None
    family, prefix_length, flags, _, index = struct.unpack_from("=BBBBi", body)
    found = attributes_of(body, 8)
    packed = found.get(_IFA_LOCAL, found.get(_IFA_ADDRESS, b""))
    address: IPv4Address | IPv6Address
    if family == socket.AF_INET and len(packed) == 4:
        address = IPv4Address(packed)
    elif family == socket.AF_INET6 and len(packed) == 16:
        address = on_link(IPv6Address(packed), index)
    else:
        return None
    flags = flags if (wide := _number(found.get(_IFA_FLAGS))) is None else wide
    protocol = found.get(_IFA_PROTO) or b"\0"
    metric = _number(found.get(_IFA_RT_PRIORITY)) or 0
    is_permanent = bool(flags & _IFA_F_PERMANENT)
    is_transient = family == socket.AF_INET6 and bool(flags & (_IFA_F_TEMPORARY | _IFA_F_DADFAILED))
    return AddressEvent(index, address, prefix_length, is_gone, is_permanent, protocol[0], metric, is_transient)


def _link_event(body: bytes, *, is_gone: bool) -> Device | None:
    if len(body) < 16:
        return None
    family, _, hardware_type, index, flags, _ = struct.unpack_from("=BBHiII", body)
    if family != 0:  # a bridge's message about its port, not about the interface
        return None
    found = attributes_of(body, 16)
    name = _text(found.get(_IFLA_IFNAME, b""))
    kind = _text(attributes_of(found.get(_IFLA_LINKINFO, b""), 0).get(_IFLA_INFO_KIND, b""))
    master = _number(found.get(_IFLA_MASTER)) or 0
    listed = each_attribute(found.get(_IFLA_PROP_LIST, b""), 0)
    others = tuple(_text(data) for number, data in listed if number == _IFLA_ALT_IFNAME)
    return Device(index, name, flags, hardware_type, found.get(_IFLA_ADDRESS, b""), master, kind, is_gone, others)


def _text(data: bytes) -> str:
    return data.split(b"\0")[0].decode(errors="replace")
