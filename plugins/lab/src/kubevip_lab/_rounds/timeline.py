"""Merges captured Ethernet frames with the nodes' logs, to show where the time of a failover went.

`kubevip lab failover --logs DIR` writes one such timeline for each fault that it injects into its test network.
"""

from __future__ import annotations

import socket
import struct
from datetime import datetime
from ipaddress import IPv4Address
from typing import TYPE_CHECKING

from attrs import define, field

from kubevip_lab._network.lab import BACKEND_PORT
from kubevip_lab._programs.kernel_time import ANCILLARY_BYTES, ask_for_stamps, received_at

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path

_ETH_P_ALL = 0x0003
_ETH_P_IP = 0x0800
_ETH_P_ARP = 0x0806
_SO_RCVBUFFORCE = 33
_BUFFER_BYTES = 64 << 20
_OUTGOING = 4  # PACKET_OUTGOING: the switch forwards a frame that was already captured on arrival
_FLAGS = "FSRPAU"  # the initials of the TCP flags, from the lowest bit
_FIN_SYN_RST = 0b111


@define
class Wire:
    """Captures the frames that arrive on any port of the switch, with the kernel's wall-clock timestamps.

    Create it in the switch's namespace. It omits the probers' HTTP and ARP traffic, which would hide everything else.
    """

    vip: IPv4Address
    # Each entry is (wall-clock time, port of the switch, description).
    frames: list[tuple[float, str, str]] = field(factory=list[tuple[float, str, str]])
    _socket: socket.socket = field(init=False)

    def __attrs_post_init__(self) -> None:
        self._socket = socket.socket(socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.htons(_ETH_P_ALL))
        ask_for_stamps(self._socket)
        try:
            self._socket.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, _BUFFER_BYTES)
        except PermissionError:
            pass  # in a user namespace: some frames may be missing

    def fileno(self) -> int:
        """Return the socket's descriptor."""
        return self._socket.fileno()

    def read_frames(self) -> None:
        """Read the frames that have arrived."""
        while True:
            try:
                frame, ancillary, _, address = self._socket.recvmsg(2048, ANCILLARY_BYTES)
            except BlockingIOError:
                return
            except OSError:
                continue  # a port went down
            interface, _, packet_type, *_ = address
            if packet_type != _OUTGOING and ancillary and (text := describe(frame, self.vip)):
                # No offset: the time stays on the wall clock, which the nodes' logs use too.
                self.frames.append((received_at(ancillary, clock_offset=0.0), interface, text))

    def close(self) -> None:
        """Close the socket."""
        self._socket.close()


def describe(frame: bytes, vip: IPv4Address) -> str:
    """Describe a frame in one line; "" for a frame that a timeline leaves out."""
    (kind,) = struct.unpack_from("!H", frame, 12)
    if kind == _ETH_P_ARP and len(frame) >= 42:
        return _describe_arp(frame, vip)
    if kind == _ETH_P_IP and len(frame) >= 34:
        return _describe_ipv4(frame, vip)
    return ""


def _describe_arp(frame: bytes, vip: IPv4Address) -> str:
    """Describe a gratuitous ARP or an ARP probe (RFC 5227) for the virtual IP; "" for other ARP frames."""
    (operation,) = struct.unpack_from("!H", frame, 20)
    is_request = operation == 1
    sender = IPv4Address(frame[28:32])
    target = IPv4Address(frame[38:42])
    if sender == target == vip:
        return f"arp announcement of {vip}, {'request' if is_request else 'reply'} form"
    if is_request and sender.is_unspecified and target == vip:
        return f"arp probe for {vip}"
    return ""


def _describe_ipv4(frame: bytes, vip: IPv4Address) -> str:
    """Describe an ICMP message, or a TCP segment that is not client traffic, such as raft's; otherwise return ""."""
    start = 14 + (frame[14] & 0x0F) * 4  # after the Ethernet header (14 bytes) and the IP header
    source = IPv4Address(frame[26:30])
    target = IPv4Address(frame[30:34])
    if frame[23] == socket.IPPROTO_ICMP:
        return f"icmp type {frame[start]} {source} > {target}"
    if frame[23] != socket.IPPROTO_TCP or vip in (source, target) or len(frame) < start + 20:
        return ""
    source_port, target_port, _, _, offset, flags = struct.unpack_from("!HHIIBB", frame, start)
    size = struct.unpack_from("!H", frame, 16)[0] - (start - 14) - (offset >> 4) * 4
    names = "".join(name for bit, name in enumerate(_FLAGS) if flags >> bit & 1)
    if (size == 0 and not flags & _FIN_SYN_RST) or BACKEND_PORT in (source_port, target_port):
        return ""  # a bare acknowledgement; a relayed connection
    return f"tcp {source}:{source_port} > {target}:{target_port} {names} {size}"


def write_timeline(
    path: Path, frames: Iterable[tuple[float, str, str]], logs: Iterable[Path], at: datetime, end: float
) -> None:
    """Write frames and log lines from 50 ms before `at` until `end` seconds after it, in order, in ms since `at`."""
    start = at.timestamp()
    events = [(moment - start, port, text) for moment, port, text in frames]
    for log in logs:
        for line in log.read_text(errors="replace").splitlines():
            stamp, _, text = line.partition(" ")
            try:
                written = datetime.fromisoformat(stamp.replace("Z", "+00:00"))
            except ValueError:
                continue  # the rest of a message
            events.append((written.timestamp() - start, f"{log.stem} log", text))
    with path.open("w") as file:
        for moment, where, text in sorted(events):
            if -0.05 <= moment <= end:
                file.write(f"{moment * 1000:9.1f}  {where:8}  {text}\n")
