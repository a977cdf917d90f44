"""Captures ARP, neighbour discovery and VRRP packets on one interface, for the command `kubevip listen`.

A BPF filter drops all other Ethernet frames in the kernel. The capture can also send ARP requests or neighbour
solicitations for given addresses, so that the machines that have them answer.
"""

from __future__ import annotations

import ctypes
import socket
import struct
import time
from typing import TYPE_CHECKING

from kubevip.errors import KubevipError, NotPermittedError
from kubevip_listen._frames import dissect, make_probe

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from kubevip import IPAddress
    from kubevip_listen._frames import Frame

_AF_PACKET = 17
_EVERY_PROTOCOL = 3
_ETHERNET = 1
# packet(7), socket(7)
_SOL_PACKET = 263
_ADD_MEMBERSHIP = 1
_ALL_MULTICAST = 2
_ATTACH_FILTER = 26
_ASK_EVERY_SECONDS = 1.0
_MAX_FRAME_BYTES = 65535

_LOAD_WORD = 0x20
_LOAD_HALF = 0x28
_LOAD_BYTE = 0x30
_IF_EQUAL = 0x15
_RETURN = 0x06
#: A classic BPF program. Each instruction is (opcode, jump if true, jump if false, operand).
_FILTER = (
    (_LOAD_WORD, 0, 0, 0xFFFFF030),  # has a VLAN tag? Tagged frames belong to another segment
    (_IF_EQUAL, 0, 13, 0),
    (_LOAD_HALF, 0, 0, 12),  # the EtherType
    (_IF_EQUAL, 10, 0, 0x0806),  # ARP
    (_IF_EQUAL, 0, 2, 0x0800),  # IPv4
    (_LOAD_BYTE, 0, 0, 23),  # the IPv4 protocol
    (_IF_EQUAL, 7, 8, 112),  # VRRP
    (_IF_EQUAL, 0, 7, 0x86DD),  # IPv6
    (_LOAD_BYTE, 0, 0, 20),  # the IPv6 next header
    (_IF_EQUAL, 4, 0, 112),
    (_IF_EQUAL, 0, 4, 58),  # ICMPv6
    (_LOAD_BYTE, 0, 0, 54),  # the ICMPv6 type
    (_IF_EQUAL, 1, 0, 135),  # a neighbour solicitation
    (_IF_EQUAL, 0, 1, 136),  # a neighbour advertisement
    (_RETURN, 0, 0, _MAX_FRAME_BYTES),  # accept
    (_RETURN, 0, 0, 0),  # drop
)


def capture(device: str, seconds: float, ask: Sequence[IPAddress]) -> Iterator[Frame]:
    """Yield an interface's frames for `seconds`, including outgoing ones, while probing the addresses in `ask`.

    :raises KubevipError: the interface is missing, is not Ethernet, or fails.
    """
    try:
        with (
            socket.socket(_AF_PACKET, socket.SOCK_RAW) as receiver,
            socket.socket(_AF_PACKET, socket.SOCK_RAW) as sender,
        ):
            program = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *it) for it in _FILTER))
            receiver.setsockopt(
                socket.SOL_SOCKET, _ATTACH_FILTER, struct.pack("HP", len(_FILTER), ctypes.addressof(program))
            )
            receiver.bind((device, _EVERY_PROTOCOL))
            _, _, _, kind, hardware_address = receiver.getsockname()
            if kind != _ETHERNET:
                raise KubevipError(f"{device} is not an Ethernet interface; name one with --interface")
            membership = struct.pack("iHH8x", socket.if_nametoindex(device), _ALL_MULTICAST, 0)
            receiver.setsockopt(_SOL_PACKET, _ADD_MEMBERSHIP, membership)

            probes = [make_probe(device, hardware_address.hex(":"), address) for address in ask]
            ask_at = time.monotonic()
            end = time.monotonic() + seconds
            while (now := time.monotonic()) < end:
                if now >= ask_at:
                    ask_at = now + _ASK_EVERY_SECONDS
                    for probe in probes:
                        # Use a second socket, so that the receiver captures the probe.
                        sender.sendto(probe, (device, 0))
                receiver.settimeout(min(ask_at, end) - now)
                try:
                    data = receiver.recv(_MAX_FRAME_BYTES)
                except TimeoutError:
                    continue
                yield dissect(data, time.time())  # noqa: TID251 -- for people, and for the capture file
    except PermissionError as error:
        raise NotPermittedError("listening needs CAP_NET_RAW: run it as root, or read a capture with --read") from error
    except OSError as error:
        raise KubevipError(f"cannot listen on {device}: {error.strerror or error}") from error
