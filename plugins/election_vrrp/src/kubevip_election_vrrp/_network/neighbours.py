"""ARP and NDP for the VRRP election, on packet sockets.

- `watch_gateway` checks that the configured gateway answers ARP. A node that cannot reach it gives its virtual IPs up.
- `announce` sends gratuitous ARP or neighbour advertisements after a split brain, because clients may have learned the
  other node's MAC address.
"""

from __future__ import annotations

import socket
import struct
from contextlib import suppress
from ipaddress import IPv4Address
from pathlib import Path
from typing import TYPE_CHECKING

from anyio import CancelScope, move_on_after, sleep, to_thread, wait_readable

from kubevip import in_turns
from kubevip_netfilter import frames
from kubevip_netfilter.devices import is_ipv6_router

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from kubevip import IPAddress, Machine

_AF_PACKET = 17  # the socket module names it on Linux only
_ROUTES = Path("/proc/thread-self/net/route")

ASK_EVERY_SECONDS = 1.0
MAX_MISSES = 3


def find_gateway(machine: Machine, gateway: IPv4Address | str) -> tuple[str, IPv4Address, IPv4Address]:
    """Return the interface, this machine's address there, and the address of the gateway.

    :raises OSError: when the machine has no default route, or no subnet that contains the gateway.
    """
    if not isinstance(gateway, IPv4Address):
        rows = [line.split() for line in _ROUTES.read_text().splitlines()[1:]]
        # Column 2 is the gateway, and column 7 is the netmask, which is 0 for a default route.
        found = [int(row[2], 16) for row in rows if int(row[7], 16) == 0 and int(row[2], 16)]
        if not found:
            raise OSError(0, "this machine has no default route of IPv4")
        gateway = IPv4Address(struct.pack("=I", found[0]))
    for device in machine.interfaces:
        for own in device.addresses:
            if isinstance(own.ip, IPv4Address) and own.ip != gateway and gateway in own.network:
                return device.name, own.ip, gateway
    raise OSError(0, f"no device has a subnet with {gateway}")


async def watch_gateway(
    device: str,
    source: IPv4Address,
    gateway: IPv4Address,
    keep_open: Callable[[int], Callable[[], None]],
    answered: Callable[[], None],
) -> None:
    """Send ARP requests to the gateway, and call `answered` for each reply. Return after `MAX_MISSES` misses in a row.

    :param keep_open: `Host.keep_open`, because the kernel releases packet sockets slowly when a process was killed.
    :raises OSError: when the interface cannot send.
    """
    arp = socket.socket(_AF_PACKET, socket.SOCK_RAW)
    release = keep_open(arp.fileno())
    try:
        arp.setblocking(False)
        misses = 0
        while misses < MAX_MISSES:
            misses += 1
            arp.bind((device, frames.ETHERTYPE_ARP))
            arp.send(frames.arp_request(gateway, arp.getsockname()[4], source))
            with move_on_after(ASK_EVERY_SECONDS):
                await _hear_from(arp, gateway)
                misses = 0
                answered()
                await sleep(ASK_EVERY_SECONDS)
            with suppress(BlockingIOError):  # discard queued frames, so that they do not count as the next reply
                for _ in range(1000):
                    arp.recv(1)
    finally:
        release()
        await _close(arp)


async def _hear_from(arp: socket.socket, neighbour: IPv4Address) -> None:
    while True:
        await wait_readable(arp)
        with suppress(BlockingIOError):
            claim = frames.read_claim(arp.recv(128))
            if claim is not None and claim.address == neighbour and not claim.is_probe:
                return


async def announce(held: Iterable[tuple[str, IPAddress]], may_send: Callable[[], bool]) -> None:
    """Announce each address to the neighbours on its interface, as long as `may_send` agrees.

    :raises OSError: when an interface cannot send.
    """
    sender = socket.socket(_AF_PACKET, socket.SOCK_RAW)
    try:
        sender.setblocking(False)
        async for device, address in in_turns(held):
            sender.bind((device, 0))
            for frame in frames.announcement(address, sender.getsockname()[4], is_router=is_ipv6_router(device)):
                if not may_send():
                    return
                sender.send(frame)
    finally:
        await _close(sender)


async def _close(opened: socket.socket) -> None:
    with CancelScope(shield=True):  # the kernel needs about 12 ms, which must not delay an advertisement
        await to_thread.run_sync(opened.close)
