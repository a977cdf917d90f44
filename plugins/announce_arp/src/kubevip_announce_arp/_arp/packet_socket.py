"""Opens raw Ethernet sockets (AF_PACKET) for ARP and NDP, and builds their classic BPF filters.

kubevip uses these sockets to announce virtual IPs, and to detect other machines that use them. A "claim" is an ARP or
NDP frame by which a machine says that it has an address, or probes for it. The filter passes only the claims for given
addresses, so that other traffic never wakes this process.
"""

from __future__ import annotations

import ctypes
import socket
import struct
from contextlib import suppress
from itertools import starmap
from typing import TYPE_CHECKING

from kubevip_netfilter.frames import ETHERTYPE_ARP, ETHERTYPE_IPV6, MARK_BEGIN, MARK_OFFSETS

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable

    from kubevip import IPAddress

# SO_*, which the socket module does not name
_SO_ATTACH_FILTER = 26
_SO_RCVBUFFORCE = 33
#: Room for the announcements of thousands of addresses, which come within milliseconds: each takes a kilobyte there.
_BUFFER_BYTES = 8 << 20
# classic BPF
_LOAD_WORD = 0x20
_LOAD_BYTE = 0x30
_JUMP_IF_EQUAL = 0x15
_RETURN = 0x06
_BPF_MAXINSNS = 4096
_INSTRUCTION = struct.Struct("=HBBI")
_SNAP_BYTES = 256
_ACCEPT = (_RETURN, 0, 0, _SNAP_BYTES)
_DROP = (_RETURN, 0, 0, 0)
# offsets in an Ethernet frame
_ARP_SENDER = 28
_ARP_TARGET = 38
_IPV6_NEXT_HEADER = 20
_ICMPV6_TYPE = 54
_NDP_TARGET_LAST_WORD = 74
# ICMPv6 types
_ECHO_REPLY = 129
_ND_NEIGHBOR_SOLICIT = 135
_ND_NEIGHBOR_ADVERT = 136

#: A `struct sock_filter`: opcode, instructions to skip if true, instructions to skip if false, and operand.
Instruction = tuple[int, int, int, int]


def claims_filter(
    ethertype: int, addresses: Collection[IPAddress], *, with_marked: bool = False, by_target: bool = False
) -> tuple[Instruction, ...]:
    """Return a classic BPF program that passes frames of one ethertype which may claim one of `addresses`.

    ARP is matched by its sender. It is matched by its target if it has no sender (a probe), or with `by_target`.
    Neighbour solicitations and advertisements are matched by the last four bytes of their target. `with_marked` also
    passes all announcements of kubevip, which it recognizes by the bytes that kubevip appends. If the addresses exceed
    the size limit of a program, every frame that could be a claim passes.
    """
    type_check = _type_check(ethertype)
    if ethertype == ETHERTYPE_ARP:
        keys = sorted({int(address) for address in addresses})
        load: list[Instruction] = [
            (_LOAD_WORD, 0, 0, _ARP_SENDER),
            (_JUMP_IF_EQUAL, 0, 1, 0),
            (_LOAD_WORD, 0, 0, _ARP_TARGET),
        ]
        load = load[-1:] if by_target else load
    else:
        keys = sorted({int(address) & 0xFFFFFFFF for address in addresses})
        load = [(_LOAD_WORD, 0, 0, _NDP_TARGET_LAST_WORD)]
    program = type_check + load
    if len(program) + 2 * len(keys) + 7 > _BPF_MAXINSNS:  # 7: the tests for `with_marked`, and the final drop
        return every_claim_filter(ethertype)
    for key in keys:
        program += [(_JUMP_IF_EQUAL, 0, 1, key), _ACCEPT]
    if with_marked:  # last, as the kernel drops a frame that is too short for a load
        for offset in MARK_OFFSETS[ethertype]:
            program += [(_LOAD_WORD, 0, 0, offset), (_JUMP_IF_EQUAL, 0, 1, int.from_bytes(MARK_BEGIN, "big")), _ACCEPT]
    return (*program, _DROP)


def every_claim_filter(ethertype: int) -> tuple[Instruction, ...]:
    """Return a classic BPF program that passes every frame of an ethertype which may claim an address."""
    return (*_type_check(ethertype), _ACCEPT)


def replies_filter() -> tuple[Instruction, ...]:
    """Return a classic BPF program that passes NDP frames and ICMPv6 echo replies."""
    return (*_icmp_check(_ECHO_REPLY, _ND_NEIGHBOR_SOLICIT, _ND_NEIGHBOR_ADVERT), _ACCEPT)


def _type_check(ethertype: int) -> list[Instruction]:
    """Drop frames that cannot claim an address: of IPv6, all but neighbour solicitations and advertisements."""
    return [] if ethertype == ETHERTYPE_ARP else _icmp_check(_ND_NEIGHBOR_SOLICIT, _ND_NEIGHBOR_ADVERT)


def _icmp_check(*types: int) -> list[Instruction]:
    """Drop all IPv6 frames but ICMPv6 messages of these types."""
    is_icmp = [(_LOAD_BYTE, 0, 0, _IPV6_NEXT_HEADER), (_JUMP_IF_EQUAL, 1, 0, socket.IPPROTO_ICMPV6), _DROP]
    has_type = [(_JUMP_IF_EQUAL, len(types) - number, 0, kind) for number, kind in enumerate(types)]
    return [*is_icmp, (_LOAD_BYTE, 0, 0, _ICMPV6_TYPE), *has_type, _DROP]


def open_packet_socket(
    device: str, ethertype: int, addresses: Collection[IPAddress], *, with_marked: bool = False
) -> socket.socket:
    """Open a non-blocking socket on `device` that sends any frame, and receives the claims of `addresses`.

    It does not receive the frames of this machine. `with_marked` is that of `claims_filter`.

    :raises OSError: when there is no such interface, or no permission to use raw sockets.
    """
    kind = socket.SOCK_RAW | socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK
    opened = socket.socket(socket.AF_PACKET, kind, 0)  # protocol 0: it hears nothing before it is bound
    try:
        with suppress(PermissionError):  # with the default size, the end of a large burst may be dropped
            opened.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, _BUFFER_BYTES)
        attach(opened, claims_filter(ethertype, addresses, with_marked=with_marked))
        opened.bind((device, ethertype))
    except OSError:
        opened.close()
        raise
    return opened


def attach(opened: socket.socket, program: Iterable[Instruction]) -> None:
    """Replace the filter of a socket.

    :raises OSError: when the kernel refuses it.
    """
    code = b"".join(starmap(_INSTRUCTION.pack, program))
    memory = ctypes.create_string_buffer(code, len(code))
    opened.setsockopt(
        socket.SOL_SOCKET, _SO_ATTACH_FILTER, struct.pack("@HP", len(code) // 8, ctypes.addressof(memory))
    )


def close_sockets(opened: Iterable[socket.socket]) -> None:
    """Close packet sockets. Blocks for a grace period of the kernel, some 10 to 30 ms."""
    for each in opened:
        each.close()


def ethertype_of(address: IPAddress) -> int:
    """Return the type of the frames that announce `address`."""
    return ETHERTYPE_ARP if address.version == 4 else ETHERTYPE_IPV6
