"""Finds the router of an unnumbered peering: the one neighbour on a link (RFC 4861)."""

from __future__ import annotations

import socket
from contextlib import suppress
from ipaddress import IPv6Address

from anyio import move_on_after, sleep, wait_readable

from kubevip.errors import AnnounceError

_ECHO_REPLY, _ROUTER_ADVERTISEMENT = 129, 134
_ALL_NODES, _ALL_ROUTERS = "ff02::1", "ff02::2"

#: An echo request, a router solicitation, and a router advertisement with a lifetime of 0, which offers no route.
#: FRR and others learn the address of an unnumbered peer only from the last. The kernel fills in the checksums.
_QUESTIONS = ((b"\x80" + bytes(7), _ALL_NODES), (b"\x85" + bytes(7), _ALL_ROUTERS), (b"\x86" + bytes(15), _ALL_NODES))

_ANSWER_SECONDS, _PAUSE_SECONDS = 0.3, 0.002


async def find_neighbour(device: str) -> IPv6Address:
    """Return the link-local address of the machine at the other end of a link.

    :raises AnnounceError: when none answers, or several.
    :raises OSError: when the link cannot be asked.
    """
    found = set[IPv6Address]()
    with socket.socket(socket.AF_INET6, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.IPPROTO_ICMPV6) as asking:
        asking.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, device.encode())
        asking.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
        asking.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_LOOP, 0)
        for message, group in _QUESTIONS:
            asking.sendto(message, (group, 0))
        with move_on_after(_ANSWER_SECONDS):
            while len(found) < 2:
                await wait_readable(asking)
                with suppress(BlockingIOError):
                    answer, sender = asking.recvfrom(1)
                    address = IPv6Address(sender[0].partition("%")[0])
                    if answer[0] in (_ECHO_REPLY, _ROUTER_ADVERTISEMENT) and address.is_link_local:
                        found.add(address)
                await sleep(_PAUSE_SECONDS)  # a flood leaves the heartbeat its time
    if len(found) != 1:
        who = "several machines answer" if found else "no neighbour answers"
        raise AnnounceError(f"{who} on {device}; an unnumbered peering needs a link to one router, with IPv6")
    return found.pop()
