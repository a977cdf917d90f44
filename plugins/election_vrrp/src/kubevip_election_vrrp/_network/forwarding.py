"""Finds out whether a switch port forwards, after its link has returned.

The evidence is a frame that another machine must have sent: ARP, or an IP packet that is not multicast. A port that
blocks still sends the switch's own frames: STP, LLDP and LACP, and multicast such as IGMP and MLD.
"""

from __future__ import annotations

import socket
from contextlib import AsyncExitStack, suppress
from ipaddress import IPv4Address
from typing import TYPE_CHECKING

from anyio import create_task_group, sleep

from kubevip_election_vrrp._network.neighbours import AF_PACKET, close_socket
from kubevip_netfilter import frames
from kubevip_netfilter.neighbours import INTERVAL_SECONDS, read_default_gateways

if TYPE_CHECKING:
    from anyio import Lock

    from kubevip_election_vrrp._site import Site

_ETHERTYPES = (frames.ETHERTYPE_ARP, 0x0800, frames.ETHERTYPE_IPV6)
_PACKET_TYPES = (0, 1)  # PACKET_HOST and PACKET_BROADCAST of packet(7)
_POLL_SECONDS = 0.2
_MAX_READS = 256


async def wait_for_forwarding(site: Site, asking: Lock) -> None:
    """Return when a frame of another machine has arrived on the interface.

    :param asking: shared by all routers, so that they send one request a second together.
    :raises OSError: when the interface has no raw socket.
    """
    async with AsyncExitStack() as stack:
        sockets: list[socket.socket] = []
        for ethertype in _ETHERTYPES:
            opened = socket.socket(AF_PACKET, socket.SOCK_RAW)
            stack.push_async_callback(close_socket, opened)
            opened.setblocking(False)
            opened.bind((site.device, ethertype))
            sockets.append(opened)
        async with create_task_group() as tg:
            tg.start_soon(_keep_asking, site, sockets[0], asking)
            while not any(map(_has_evidence, sockets)):
                await sleep(_POLL_SECONDS)
            tg.cancel_scope.cancel()


async def _keep_asking(site: Site, sender: socket.socket, asking: Lock) -> None:
    """Cause some frames on a quiet network. A peer that also waits hears the request, even if nobody replies."""
    while True:
        async with asking:
            with suppress(OSError):
                sender.send(_make_request(site, sender.getsockname()[4]))
            await sleep(INTERVAL_SECONDS)


def _make_request(site: Site, hardware_address: bytes) -> bytes:
    if not isinstance(site.source, IPv4Address):
        return frames.echo_request(hardware_address, site.source)
    peer = next((it for it in site.peers if isinstance(it, IPv4Address)), site.source)
    return frames.arp_request(read_default_gateways().get(site.device, peer), hardware_address, site.source)


def _has_evidence(opened: socket.socket) -> bool:
    with suppress(OSError):  # the socket is empty, or the interface is down
        own_device = opened.getsockname()[0]
        for _ in range(_MAX_READS):
            _, (device, _, packet_type, *_) = opened.recvfrom(1)
            if device == own_device and packet_type in _PACKET_TYPES:  # another VLAN may forward earlier
                return True
    return False
