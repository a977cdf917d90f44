"""Sends VRRP advertisements on a raw IP socket, also on behalf of a kubevip process that has crashed.

The master stores its goodbyes as a cleanup action (a "will" in the API) with the keeper. After a crash, the keeper
blocks the virtual IPs and calls `say_goodbye`. So this module imports only the standard library.
"""

from __future__ import annotations

import json
import socket
import struct

TYPE_CHECKING = False  # importing typing would cost too much memory here
if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

WILL_FUNCTION = "kubevip_election_vrrp._network.raw:say_goodbye"

_PROTOCOL = 112
_HOPS = 255
_NETWORK_CONTROL = 0xC0  # DSCP CS6, as keepalived sends
# linux/in.h, asm-generic/socket.h
_IP_PKTINFO = 8
_SO_BINDTODEVICE = 25


def open_socket(device: str, version: int) -> socket.socket:
    """Return a socket that sends and hears VRRP on one interface, and never blocks.

    :raises OSError: without the interface, or without CAP_NET_RAW.
    """
    raw = socket.socket(socket.AF_INET if version == 4 else socket.AF_INET6, socket.SOCK_RAW, _PROTOCOL)
    try:
        raw.setblocking(False)
        raw.setsockopt(socket.SOL_SOCKET, _SO_BINDTODEVICE, device.encode())
        if version == 4:
            level = socket.IPPROTO_IP
            names = ("IP_TTL", "IP_MULTICAST_TTL", "IP_MULTICAST_LOOP", "IP_TOS")
        else:
            level = socket.IPPROTO_IPV6
            names = ("IPV6_UNICAST_HOPS", "IPV6_MULTICAST_HOPS", "IPV6_MULTICAST_LOOP", "IPV6_TCLASS")
        for name, value in zip(names, (_HOPS, _HOPS, 0, _NETWORK_CONTROL), strict=True):
            raw.setsockopt(level, getattr(socket, name), value)
    except OSError:
        raw.close()
        raise
    return raw


def send(raw: socket.socket, index: int, source: bytes, destination: bytes, payload: bytes) -> None:
    """Send a payload by the interface with that index; the addresses are packed.

    :raises OSError: when the kernel refuses.
    """
    to = socket.inet_ntop(raw.family, destination)
    if raw.family == socket.AF_INET:
        origin = (socket.IPPROTO_IP, _IP_PKTINFO, struct.pack("=i4s4x", index, source))
        raw.sendmsg([payload], [origin], 0, (to, 0))
    else:
        origin = (socket.IPPROTO_IPV6, socket.IPV6_PKTINFO, struct.pack("=16si", source, index))
        raw.sendmsg([payload], [origin], 0, (to, 0, 0, index))


def make_will(goodbyes: Iterable[tuple[str, bytes, bytes, bytes]]) -> bytes:
    """Return the payload for `say_goodbye`: interface, source, destination and bytes of each priority 0 packet."""
    return json.dumps([[device, *(it.hex() for it in rest)] for device, *rest in goodbyes]).encode()


def say_goodbye(will: bytes) -> Iterator[None]:
    """Open the sockets, yield while the keeper blocks the addresses, then send the advertisements in the payload.

    :raises OSError: the last error, when an advertisement was not sent; the others were.
    """
    failure: OSError | None = None
    ready: list[tuple[socket.socket, int, list[bytes]]] = []
    try:
        for device, *fields in json.loads(will):
            packed = [bytes.fromhex(it) for it in fields]
            try:
                index = socket.if_nametoindex(device)
                ready.append((open_socket(device, 4 if len(packed[0]) == 4 else 6), index, packed))
            except OSError as error:
                failure = error
        yield
        for raw, index, packed in ready:
            try:
                send(raw, index, *packed)
            except OSError as error:
                failure = error
    finally:
        for raw, _, _ in ready:
            raw.close()
    if failure is not None:
        raise failure
