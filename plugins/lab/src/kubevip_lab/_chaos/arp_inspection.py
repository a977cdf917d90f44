"""Inspects the ARP and NDP that the nodes send into the switches, to find frames that would harm a real network.

A node must probe only for virtual IPs, and its checks of links and holders must stay within their rates. Announcements,
conflict probes, replies to clients and the kernel's own broadcasts do not count. The kernel's rare unicast requests
look like those of the checks, so each rate is an average over a few seconds.
"""

from __future__ import annotations

import ctypes
import socket
import struct
import time
from collections import defaultdict, deque
from contextlib import contextmanager, suppress
from ipaddress import IPv4Address, IPv6Address
from typing import TYPE_CHECKING

from kubevip_lab._network.host import SECOND_DEVICE
from kubevip_netfilter.frames import ETHERTYPE_ARP, ETHERTYPE_IPV6, mark_of, read_claim

if TYPE_CHECKING:
    from collections.abc import Collection, Generator

    from kubevip_lab._network.lab import Lab

_REST_RATE = 5
_REST_SECONDS = 5
_PEAK_RATE = 10
_PEAK_SECONDS = 2
_CHECK_MARKS = {mark_of("", "hello"), mark_of("", "here")}
_ARP_REPLY = 2
_ETH_P_ALL = 3
_SO_ATTACH_FILTER = 26
_SO_TIMESTAMP = 29
_PACKET_OUTGOING = 4


class ArpInspection:
    """Judges the frames of the nodes. Times are those of the wall clock."""

    def __init__(self, vips: Collection[IPv4Address]) -> None:
        self.violations: dict[str, str] = {}  # the first of each node
        self._vips = vips
        self._is_check: dict[tuple[bytes, IPv4Address | IPv6Address], bool] = {}  # the last request of a MAC address
        self._sent_at = defaultdict[str, deque[float]](lambda: deque(maxlen=_REST_SECONDS * _PEAK_RATE))

    def inspect(self, node: str, frame: bytes, at: float) -> None:
        """Record a frame that a node has sent."""
        claim = read_claim(frame)
        if claim is None:
            return
        # The kernel probes for its own link-local address, which ends like the MAC address.
        is_own = claim.address.is_link_local and claim.address.packed[-3:] == claim.hardware_address[-3:]
        if claim.is_probe and claim.address not in self._vips and not is_own:
            self.violations.setdefault(
                node, f"{node} sent an address probe for {claim.address}, which is no virtual IP"
            )
        if claim.address.version == 6:
            return

        if frame[21] == _ARP_REPLY:
            is_check = self._is_check.get((frame[:6], claim.address), False)
        else:
            target = IPv4Address(frame[38:42])
            is_unicast = not frame[0] & 1
            asks_for_vip = target in self._vips and target != claim.address
            is_check = is_unicast or asks_for_vip or not _CHECK_MARKS.isdisjoint(claim.marks)
            self._is_check[claim.hardware_address, target] = is_check
        if is_check:
            self._sent_at[node].append(at)
            if excess := self._find_excess(node, at, _PEAK_RATE, _PEAK_SECONDS):
                self.violations.setdefault(node, excess)

    def find_restless(self, now: float | None = None) -> str:
        """Return which node has lately sent more than a node at rest may send; "" if none has."""
        now = time.time() if now is None else now  # noqa: TID251 -- the clock of the kernel's timestamps
        return next(filter(None, (self._find_excess(it, now, _REST_RATE, _REST_SECONDS) for it in self._sent_at)), "")

    def _find_excess(self, node: str, now: float, max_rate: int, seconds: int) -> str:
        rate = sum(at > now - seconds for at in self._sent_at[node]) / seconds
        return (
            f"the checks of {node} send {rate:g} ARP frames a second; the limit is {max_rate}"
            if rate > max_rate
            else ""
        )


@contextmanager
def open_tap(lab: Lab) -> Generator[socket.socket]:
    """Yield a socket for ARP and neighbour solicitations on all switch ports, but not the lab's own probes."""
    prober = int(lab.arp_probe_host.address)  # a MAC address in the lab ends with the host's IP address
    # Classic BPF. A comparison skips as many instructions as its second field says if equal, else as its third.
    program = (
        (0x28, 0, 0, 12),  # load the ethertype
        (0x15, 0, 2, ETHERTYPE_IPV6),
        (0x30, 0, 0, 54),  # load the ICMPv6 type
        (0x15, 7, 8, 135),
        (0x15, 0, 7, ETHERTYPE_ARP),
        (0x28, 0, 0, 8),  # load the middle of the source, which is random on a spy interface
        (0x15, 0, 5, prober >> 16),
        (0x20, 0, 0, 8),  # load the end of the source
        (0x15, 3, 0, prober),
        (0x20, 0, 0, 2),  # load the end of the destination
        (0x15, 1, 0, prober),
        (0x06, 0, 0, 256),  # accept
        (0x06, 0, 0, 0),  # drop
    )
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *instruction) for instruction in program))
    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(_ETH_P_ALL)) as tap:
        tap.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_FILTER, struct.pack("HP", len(program), ctypes.addressof(code)))
        tap.setsockopt(socket.SOL_SOCKET, _SO_TIMESTAMP, 1)
        tap.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 22)
        tap.setblocking(False)
        yield tap


def read_tap(tap: socket.socket, nodes: Collection[str], inspection: ArpInspection) -> None:
    """Inspect the waiting frames of these nodes."""
    with suppress(BlockingIOError):
        while True:
            frame, ((_, _, timestamp),), _, (port, _, packet_type, *_) = tap.recvmsg(256, 64)
            node = port.removeprefix(f"{SECOND_DEVICE}-")
            if node in nodes and packet_type != _PACKET_OUTGOING:
                seconds, microseconds = struct.unpack("ll", timestamp)
                inspection.inspect(node, frame, seconds + microseconds / 1e6)
