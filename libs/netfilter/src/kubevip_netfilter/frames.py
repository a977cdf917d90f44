"""Parses and builds ARP and NDP Ethernet frames that claim an address or probe for it. Pure.

kubevip uses these frames to tell a network that a virtual IP has moved, and to detect another machine with the address.
A frame *claims* an address when its sender says "I have 192.0.2.1". A *probe* asks "who has 192.0.2.1?" without a
sender address, so it changes no neighbour's cache. A *mark* is a 16-byte tag that kubevip adds to its own frames: a
hash of the group of virtual IPs, or of the node in that group. Marks tell kubevip nodes apart from other machines.

Received frames are parsed within fixed bounds. A malformed frame claims nothing, and never raises an error.
"""

from __future__ import annotations

import hashlib
import struct
from functools import lru_cache
from ipaddress import IPv4Address, IPv6Address
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Sequence

ETHERTYPE_ARP = 0x0806
ETHERTYPE_IPV6 = 0x86DD
_ARP_FIXED = struct.pack("!HHBB", 1, 0x0800, 6, 4)  # Ethernet, IPv4 (RFC 826)
_ARP_REQUEST = 1
_ARP_REPLY = 2
_BROADCAST = b"\xff" * 6
_UNSPECIFIED4 = bytes(4)
_UNSPECIFIED6 = bytes(16)
_ICMPV6 = 58
_SOLICITATION = 135
_ADVERTISEMENT = 136
_ECHO_REQUEST = 128
_ECHO_REPLY = 129
_SOURCE_OPTION = 1
_TARGET_OPTION = 2
_ALL_NODES = IPv6Address("ff02::1").packed
_SOLICITED_NODE = IPv6Address("ff02::1:ff00:0").packed[:13]  # the last 24 bits are the address's (RFC 4291 2.7.1)
#: The NDP option that carries a mark. Its type is experimental (RFC 4727 5.1.3), so other receivers ignore it (RFC 4861
#: 4.6).
MARK_OPTION = 253
# flags of an advertisement (RFC 4861 4.4)
_ROUTER = 0x80
_SOLICITED = 0x40
_OVERRIDE = 0x20

#: The prefix of a mark, which identifies the kubevip group or member that sent a frame. In ARP, marks follow the
#: packet, where the frame has padding anyway. In IPv6, one mark is sent as an option, because a bridge may cut off the
#: bytes after the packet. Older members look for marks only after the packet.
MARK_BEGIN = b"kvip"
MARK_BYTES = 16
#: Where in a frame of `announcement` the first mark begins: behind the packet, or in its second option.
MARK_OFFSETS = {ETHERTYPE_ARP: (42,), ETHERTYPE_IPV6: (86, 88)}
_MAX_MARKS = 2


class Claim(NamedTuple):
    """A frame in which a machine says that it has an address, or probes whether another machine has it.

    `marks` are present if the sender runs kubevip. A probe with a mark comes from a standby node. A probe without a
    mark comes from a machine that wants the address. `client_address` is set only by `read_question`: it is the IP
    address of the machine that sent the request.
    """

    address: IPv4Address | IPv6Address
    hardware_address: bytes
    is_probe: bool
    marks: tuple[bytes, ...] = ()
    client_address: bytes = b""


@lru_cache(maxsize=20_000)  # for thousands of groups and their members
def mark_of(instance: str, group: str, member: str = "") -> bytes:
    """Return the mark of a group, or that of one member in it. It identifies the sender, and proves nothing."""
    name = f"{instance}/{group}/{member}" if member else f"{instance}/{group}"
    return MARK_BEGIN + hashlib.blake2s(name.encode(), digest_size=MARK_BYTES - len(MARK_BEGIN)).digest()


def show(hardware_address: bytes) -> str:
    """Write a hardware address as 02:00:00:00:00:01."""
    return hardware_address.hex(":")


def read_claim(frame: bytes) -> Claim | None:
    """Return the claim in a received frame; None if there is none."""
    if len(frame) < 42:
        return None
    ethertype = int.from_bytes(frame[12:14], "big")
    if ethertype == ETHERTYPE_ARP:
        return _read_arp(frame[14:])
    if ethertype == ETHERTYPE_IPV6:
        return _read_ndp(frame[6:12], frame[14:])
    return None


def read_reply(frame: bytes, hardware_address: bytes) -> Claim | None:
    """Return the sender of an ARP reply, a neighbour advertisement or an ICMPv6 echo reply to `hardware_address`."""
    if len(frame) < 42 or frame[:6] != hardware_address:
        return None
    if int.from_bytes(frame[12:14], "big") == ETHERTYPE_ARP:
        return read_claim(frame) if frame[21] == _ARP_REPLY else None
    kind = frame[54] if len(frame) > 54 and frame[20] == _ICMPV6 else None
    if kind == _ECHO_REPLY:
        return Claim(IPv6Address(frame[22:38]), frame[6:12], False)
    return read_claim(frame) if kind == _ADVERTISEMENT else None


def read_question(frame: bytes) -> Claim | None:
    """Parse an ARP request or a neighbour solicitation for `address`. Return None for any other frame.

    A gratuitous ARP request does not count, and neither does the probe of a standby node.
    """
    claim = read_claim(frame)
    if claim is None or claim.marks:
        return None
    if claim.address.version == 4:
        is_question = frame[21] == _ARP_REQUEST
        client_address = frame[28:32]
        target = IPv4Address(frame[38:42])
        if not is_question or client_address == target.packed:
            return None
        return Claim(target, frame[22:28], True, client_address=client_address)
    if frame[54] != _SOLICITATION:
        return None
    return Claim(IPv6Address(frame[62:78]), claim.hardware_address, True, client_address=frame[22:38])


def _read_arp(packet: bytes) -> Claim | None:
    """Return the claim in an ARP packet, given without its Ethernet header."""
    operation = int.from_bytes(packet[6:8], "big")
    marks = _marks(packet[28:])
    if packet[:6] != _ARP_FIXED or operation not in (_ARP_REQUEST, _ARP_REPLY):
        return None
    hardware = packet[8:14]
    sender = packet[14:18]
    target = packet[24:28]
    if sender != _UNSPECIFIED4:  # RFC 5227 2.4: any packet with that sender address, request or reply
        return Claim(IPv4Address(sender), hardware, False, marks)
    if operation == _ARP_REQUEST and target != _UNSPECIFIED4:  # RFC 5227 1.1: an ARP Probe
        return Claim(IPv4Address(target), hardware, True, marks)
    return None


def _read_ndp(source_hardware: bytes, packet: bytes) -> Claim | None:
    """Return the claim in a neighbour solicitation or advertisement, given from its IPv6 header on."""
    # IPv6 without extension headers; the hop limit proves that no router passed it on (RFC 4861 7.1)
    if len(packet) < 64 or packet[0] >> 4 != 6 or packet[6] != _ICMPV6 or packet[7] != 255 or packet[41] != 0:
        return None
    end = 40 + int.from_bytes(packet[4:6], "big")  # the IPv6 header, and its payload length
    trailer = packet[end:]
    packet = packet[:end]
    if len(packet) < 64:
        return None
    kind = packet[40]
    source = packet[8:24]
    target = packet[48:64]
    if target[0] == 0xFF:  # a multicast address is no valid target
        return None
    marks = _marks(_option(packet, MARK_OPTION)) or _marks(trailer)
    if kind == _ADVERTISEMENT:
        return Claim(IPv6Address(target), _option(packet, _TARGET_OPTION)[:6] or source_hardware, False, marks)
    if kind != _SOLICITATION:
        return None
    if source == _UNSPECIFIED6:  # RFC 4862 5.4.3: duplicate address detection
        return Claim(IPv6Address(target), source_hardware, True, marks)
    return Claim(IPv6Address(source), _option(packet, _SOURCE_OPTION)[:6] or source_hardware, False)


def _marks(data: bytes) -> tuple[bytes, ...]:
    """Return the marks with which `data` begins."""
    found: list[bytes] = []
    while data.startswith(MARK_BEGIN) and len(data) >= MARK_BYTES and len(found) < _MAX_MARKS:
        found.append(data[:MARK_BYTES])
        data = data[MARK_BYTES:]
    return tuple(found)


def _option(packet: bytes, wanted: int) -> bytes:
    """Return the content of an option; b"" when there is none (RFC 4861 4.6: lengths in units of 8)."""
    offset = 64
    while offset + 8 <= len(packet):
        kind = packet[offset]
        length = packet[offset + 1] * 8
        if length == 0 or offset + length > len(packet):
            return b""
        if kind == wanted:
            return packet[offset + 2 : offset + length]
        offset += length
    return b""


def announcement(
    address: IPv4Address | IPv6Address,
    hardware_address: bytes,
    *,
    is_router: bool,
    marks: Sequence[bytes] = (),
) -> tuple[bytes, ...]:
    """Return the frames that announce an address.

    IPv4 gets a request (RFC 5227 3) and a reply, because some stacks learn from only one of them. IPv6 gets an
    unsolicited advertisement with the Override flag (RFC 4861 7.2.6), and with the Router flag if the node forwards.
    With marks it is sent twice: once with all marks after the packet, and once with the last mark as an option.

    :param is_router: see `devices.is_ipv6_router`. It has no default: a host that sees an advertisement without the
        flag deletes its default route through that address (RFC 4861 7.2.5).
    """
    trailer = b"".join(marks)
    packed = address.packed
    if address.version == 4:
        request = _arp(_ARP_REQUEST, hardware_address, packed, bytes(6), packed)
        reply = _arp(_ARP_REPLY, hardware_address, packed, hardware_address, packed)
        return request + trailer, reply + trailer
    message = _advertisement(packed, hardware_address, _OVERRIDE, is_router=is_router)
    plain = _neighbour_message(hardware_address, packed, _ALL_NODES, message) + trailer
    if not marks:
        return (plain,)
    message += _write_option(MARK_OPTION, marks[-1])
    return plain, _neighbour_message(hardware_address, packed, _ALL_NODES, message)


def answer(question: Claim, hardware_address: bytes, *, is_router: bool) -> bytes:
    """Return the frame that answers a question of `read_question`: RFC 826, RFC 4861 7.2.4.

    :param is_router: as for `announcement`.
    """
    packed = question.address.packed
    client_address = question.client_address
    if question.address.version == 4:
        frame = _arp(_ARP_REPLY, hardware_address, packed, question.hardware_address, client_address)
    elif client_address == _UNSPECIFIED6:  # the sender has no address yet, so the answer goes to all nodes
        return announcement(question.address, hardware_address, is_router=is_router)[0]
    else:
        message = _advertisement(packed, hardware_address, _SOLICITED | _OVERRIDE, is_router=is_router)
        frame = _neighbour_message(hardware_address, packed, client_address, message)
    return question.hardware_address + frame[6:]


def _advertisement(target: bytes, hardware_address: bytes, flags: int, *, is_router: bool) -> bytes:
    """Return a Neighbor Advertisement (RFC 4861 4.4), with a checksum of zero."""
    flags |= _ROUTER if is_router else 0
    header = struct.pack("!BBHI", _ADVERTISEMENT, 0, 0, flags << 24)
    return header + target + _write_option(_TARGET_OPTION, hardware_address)


def solicited_node(address: bytes) -> bytes:
    """Return the multicast group in which neighbours ask for an IPv6 address."""
    return _SOLICITED_NODE + address[-3:]


def probe(address: IPv4Address | IPv6Address, hardware_address: bytes, *, mark: bytes = b"") -> bytes:
    """Return the frame that asks whether a machine has an address. It names no sender: RFC 5227 2.1.1, RFC 4862 5.4.2.

    A mark tells the receivers that the sender is only on standby for the address, and does not want it now.
    """
    packed = address.packed
    if address.version == 4:
        return _arp(_ARP_REQUEST, hardware_address, _UNSPECIFIED4, bytes(6), packed) + mark
    message = struct.pack("!BBHI", _SOLICITATION, 0, 0, 0) + packed
    if mark:
        message += _write_option(MARK_OPTION, mark)
    return _neighbour_message(hardware_address, _UNSPECIFIED6, solicited_node(packed), message)


def arp_request(address: IPv4Address, hardware_address: bytes, sender: IPv4Address) -> bytes:
    """Return the frame in which `sender` asks for the hardware address of a neighbour (RFC 826)."""
    return _arp(_ARP_REQUEST, hardware_address, sender.packed, bytes(6), address.packed)


def solicitation(address: IPv6Address, hardware_address: bytes, sender: IPv6Address) -> bytes:
    """Return the frame in which `sender` asks for the hardware address of a neighbour (RFC 4861 7.2.2)."""
    message = struct.pack("!BBHI", _SOLICITATION, 0, 0, 0) + address.packed
    message += _write_option(_SOURCE_OPTION, hardware_address)
    return _neighbour_message(hardware_address, sender.packed, solicited_node(address.packed), message)


def echo_request(hardware_address: bytes, sender: IPv6Address) -> bytes:
    """Return an ICMPv6 echo request to all nodes on the link (RFC 4443 4.1)."""
    return _neighbour_message(hardware_address, sender.packed, _ALL_NODES, struct.pack("!BBHI", _ECHO_REQUEST, 0, 0, 0))


def _arp(operation: int, hardware: bytes, sender: bytes, target_hardware: bytes, target: bytes) -> bytes:
    """Write a broadcast ARP packet (RFC 826)."""
    header = _BROADCAST + hardware + struct.pack("!H", ETHERTYPE_ARP) + _ARP_FIXED + struct.pack("!H", operation)
    return header + hardware + sender + target_hardware + target


def _write_option(kind: int, value: bytes) -> bytes:
    """Write an option, filled up with zeros to a multiple of 8 bytes (RFC 4861 4.6)."""
    units = -(-(2 + len(value)) // 8)
    return bytes((kind, units)) + value.ljust(units * 8 - 2, b"\0")


def _neighbour_message(hardware: bytes, source: bytes, group: bytes, message: bytes) -> bytes:
    """Write an ICMPv6 message to a multicast group: its hop limit proves that no router passed it on (RFC 4861 4)."""
    ethernet = b"\x33\x33" + group[-4:] + hardware + struct.pack("!H", ETHERTYPE_IPV6)  # RFC 2464 7
    header = struct.pack("!IHBB", 6 << 28, len(message), _ICMPV6, 255)
    pseudo_header = source + group + struct.pack("!II", len(message), _ICMPV6)  # RFC 8200 8.1
    return ethernet + header + source + group + message[:2] + _checksum(pseudo_header + message) + message[4:]


def _checksum(data: bytes) -> bytes:
    """Return the Internet checksum (RFC 1071): adding with an end-around carry is adding modulo 0xFFFF."""
    return struct.pack("!H", -sum(struct.unpack(f"!{len(data) // 2}H", data)) % 0xFFFF)
