"""Chooses the VRRP router ID of a new pair. With an ID that is in use, it would make another pair fail over."""

from __future__ import annotations

import ctypes
import socket
import struct
import time
from contextlib import ExitStack, suppress
from ipaddress import ip_address
from itertools import chain
from typing import TYPE_CHECKING

from kubevip.errors import NotPermittedError
from kubevip_cluster._setup.installation import SetupError

if TYPE_CHECKING:
    from collections.abc import Collection

    from kubevip import IPAddress

#: Routers usually advertise every second, and seldom less often than every three.
LISTEN_SECONDS = 3.2

_MAX_ID = 255
_VRRP = 112
_IPV4 = 0x0800
_IPV6 = 0x86DD
_IPV4_HEADER_BYTES = 20
_IPV6_HEADER_BYTES = 40
_MAX_HEADER_BYTES = 64  # an IP header with options, and the VRRP header up to the ID
# packet(7), socket(7)
_AF_PACKET = 17
_EVERY_PROTOCOL = 3
_ATTACH_FILTER = 26

_LOAD_WORD = 0x20
_LOAD_BYTE = 0x30
_IF_EQUAL = 0x15
_RETURN = 0x06
#: A classic BPF program, so that a busy server's traffic cannot crowd the advertisements out. Each instruction is
#: (opcode, jump if true, jump if false, operand).
_FILTER = (
    (_LOAD_WORD, 0, 0, 0xFFFFF030),  # has a VLAN tag? Tagged frames belong to another segment
    (_IF_EQUAL, 0, 8, 0),
    (_LOAD_WORD, 0, 0, 0xFFFFF000),  # the EtherType
    (_IF_EQUAL, 0, 2, _IPV4),
    (_LOAD_BYTE, 0, 0, 9),  # the IPv4 protocol
    (_IF_EQUAL, 3, 4, _VRRP),
    (_IF_EQUAL, 0, 3, _IPV6),
    (_LOAD_BYTE, 0, 0, 6),  # the IPv6 next header
    (_IF_EQUAL, 0, 1, _VRRP),
    (_RETURN, 0, 0, _MAX_HEADER_BYTES),  # accept
    (_RETURN, 0, 0, 0),  # drop
)


def choose_id(address: IPAddress, used: Collection[int] = ()) -> int:
    """Return the last byte of the address, which differs between the pairs of a subnet, or else the next free ID."""
    first = address.packed[-1] or _MAX_ID
    for candidate in chain(range(first, _MAX_ID + 1), range(1, first)):
        if candidate not in used:
            return candidate
    raise SetupError("all VRRP router IDs are in use on this network: leave out --pair, and use three machines")


def listen_for_ids(interface: str) -> dict[int, str]:
    """Return the IDs that routers advertise on an interface, by IPv4 or IPv6, each with the address of a sender.

    A packet socket also hears a keepalived on this machine, and packets that the firewall drops. It cannot hear the
    unicast between other machines.
    """
    senders: dict[int, str] = {}
    with ExitStack() as stack:
        try:
            capture = stack.enter_context(socket.socket(_AF_PACKET, socket.SOCK_DGRAM))
        except PermissionError:
            raise NotPermittedError(f"cannot listen for VRRP on {interface}: run `kubevip init` as root") from None
        program = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *it) for it in _FILTER))
        capture.setsockopt(
            socket.SOL_SOCKET, _ATTACH_FILTER, struct.pack("HP", len(_FILTER), ctypes.addressof(program))
        )
        capture.bind((interface, _EVERY_PROTOCOL))
        _join_groups(interface, stack)

        end = time.monotonic() + LISTEN_SECONDS
        while (seconds := end - time.monotonic()) > 0:
            capture.settimeout(seconds)
            with suppress(TimeoutError, IndexError):  # IndexError: the packet is cut short
                router_id, sender = _read_advertisement(capture.recv(_MAX_HEADER_BYTES))
                senders[router_id] = sender
    return senders


def _join_groups(interface: str, stack: ExitStack) -> None:
    """Make the network card and the switches pass VRRP's multicast (RFC 9568 5.1), until `stack` is closed."""
    index = socket.if_nametoindex(interface)
    ipv4 = stack.enter_context(socket.socket(socket.AF_INET, socket.SOCK_DGRAM))
    request = struct.pack("=4s4xi", ip_address("224.0.0.18").packed, index)
    ipv4.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, request)
    with suppress(OSError):  # IPv6 may be disabled
        ipv6 = stack.enter_context(socket.socket(socket.AF_INET6, socket.SOCK_DGRAM))
        request = struct.pack("=16si", ip_address("ff02::12").packed, index)
        ipv6.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_JOIN_GROUP, request)


def _read_advertisement(packet: bytes) -> tuple[int, str]:
    """Return the router ID and the source address of an IP packet. The ID is the second byte in all versions."""
    if packet[0] >> 4 == 6:
        source = packet[8:24]
        header_bytes = _IPV6_HEADER_BYTES
    else:
        source = packet[12:16]
        header_bytes = max(4 * (packet[0] & 0xF), _IPV4_HEADER_BYTES)
    return packet[header_bytes + 1], str(ip_address(source))
