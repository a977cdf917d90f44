"""ARP and NDP for the VRRP election, on packet sockets.

- `watch_gateway` checks that the configured gateway answers ARP. A node that cannot reach it gives its virtual IPs up.
- `announce` sends gratuitous ARP or neighbour advertisements after a split brain, because clients may have learned the
  other node's MAC address.
"""

from __future__ import annotations

import socket
from ipaddress import IPv4Address
from typing import TYPE_CHECKING

from anyio import CancelScope, sleep, to_thread

from kubevip import in_turns
from kubevip_netfilter import frames
from kubevip_netfilter.devices import is_ipv6_router
from kubevip_netfilter.neighbours import Rounds, open_neighbour_sockets, read_default_gateways

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from kubevip import IPAddress, Machine

AF_PACKET = 17  # the socket module names it on Linux only
_MAX_MISSES = 5  # 3 s after the last request that the gateway has answered


def find_gateway(machine: Machine, gateway: IPv4Address | str) -> tuple[str, IPv4Address, IPv4Address]:
    """Return the interface, this machine's address there, and the address of the gateway.

    :raises OSError: when the machine has no default route, or no subnet that contains the gateway.
    """
    if not isinstance(gateway, IPv4Address):
        found = [*read_default_gateways().values()]
        if not found:
            raise OSError(0, "this machine has no IPv4 default route")
        gateway = found[0]
    for device in machine.interfaces:
        for own in device.addresses:
            if isinstance(own.ip, IPv4Address) and own.ip != gateway and gateway in own.network:
                return device.name, own.ip, gateway
    raise OSError(0, f"no interface has a subnet with {gateway}")


async def watch_gateway(
    device: str,
    source: IPv4Address,
    gateway: IPv4Address,
    keep_open: Callable[[int], Callable[[], None]],
    answered: Callable[[], None],
) -> None:
    """Send ARP requests to the gateway, and call `answered` for each reply. Return when it has stopped replying.

    :param keep_open: as in `Host`.
    :raises OSError: when the interface has no raw socket.
    """
    rounds = Rounds(_MAX_MISSES)
    async with open_neighbour_sockets(device, keep_open) as sockets:
        while not rounds.has_failed:
            received = await sockets.ask([frames.arp_request(gateway, sockets.hardware_address, source)])
            rounds.record(is_answered=any(reply.address == gateway for reply in received.replies))
            if not rounds.misses:
                answered()
            await sleep(rounds.pause_seconds)


async def announce(held: Iterable[tuple[str, IPAddress]], may_send: Callable[[], bool]) -> None:
    """Announce each address to the neighbours on its interface, as long as `may_send` agrees.

    :raises OSError: when an interface cannot send.
    """
    sender = socket.socket(AF_PACKET, socket.SOCK_RAW)
    try:
        sender.setblocking(False)
        async for device, address in in_turns(held):
            sender.bind((device, 0))
            for frame in frames.announcement(address, sender.getsockname()[4], is_router=is_ipv6_router(device)):
                if not may_send():
                    return
                sender.send(frame)
    finally:
        await close_socket(sender)


async def close_socket(opened: socket.socket) -> None:
    """Close a packet socket, also when cancelled."""
    with CancelScope(shield=True):  # the kernel needs about 12 ms, which must not delay an advertisement
        await to_thread.run_sync(opened.close)
