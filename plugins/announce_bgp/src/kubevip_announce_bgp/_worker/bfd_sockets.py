"""The sockets of BFD sessions: one hop (RFC 5881) and several (RFC 5883)."""

from __future__ import annotations

import errno
import socket
import sys
from contextlib import ExitStack, suppress
from typing import TYPE_CHECKING

from kubevip_announce_bgp._protocol.bfd import BfdSession

if TYPE_CHECKING:
    from random import Random

    from kubevip_announce_bgp._protocol.bfd import BfdSettings
    from kubevip_announce_bgp._protocol.session import Session

SINGLE_HOP_PORT, MULTIHOP_PORT = 3784, 4784
_SOURCE_PORTS = range(49152, 65536)  # RFC 5881 4
_IP_RECVTTL = 12  # linux/in.h
_NETWORK_CONTROL = 0xC0  # DSCP CS6, as routing protocols have it

#: A flood of packets leaves the worker time for its deadlines after so many.
_PACKETS_PER_TURN = 64


class BfdPath:
    """One BFD session with its sockets.

    :param others: the open paths; those from the same address share the socket that receives.
    :raises OSError: when a port is taken.
    """

    receiver: socket.socket

    def __init__(self, session: Session, settings: BfdSettings, others: list[BfdPath], rng: Random) -> None:
        self.session, self.bfd = session, BfdSession(settings, rng)
        self.port = MULTIHOP_PORT if settings.is_multihop else SINGLE_HOP_PORT
        self._end = session.source, session.interface, self.port
        with ExitStack() as opened:
            self._sender = opened.enter_context(self._open())
            self._bind_sender(rng)
            shared = next((it.receiver for it in others if it._end == self._end), None)
            self.receiver = shared or opened.enter_context(self._open())
            if shared is None:
                self.receiver.bind((session.source, self.port))
            opened.pop_all()

    def step(self, now: float) -> None:
        """Send the packets that are due."""
        for packet in self.bfd.step(now):
            self._send(packet)

    def close(self, others: list[BfdPath]) -> None:
        """Notify the router that the session ends on purpose, and close the sockets that no other path needs."""
        self._send(self.bfd.shut_down())
        self._sender.close()
        if all(it.receiver is not self.receiver for it in others):
            self.receiver.close()

    def _send(self, packet: bytes) -> None:
        with suppress(OSError):  # the path is broken, which the session notices
            self._sender.sendto(packet, (self.session.address, self.port))

    def _open(self) -> socket.socket:
        if ":" in self.session.source:
            family, level = socket.AF_INET6, socket.IPPROTO_IPV6
            options = {socket.IPV6_UNICAST_HOPS: 255, socket.IPV6_RECVHOPLIMIT: 1, socket.IPV6_TCLASS: _NETWORK_CONTROL}
        else:
            family, level = socket.AF_INET, socket.IPPROTO_IP
            options = {socket.IP_TTL: 255, _IP_RECVTTL: 1, socket.IP_TOS: _NETWORK_CONTROL}
        opened = socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        for option, value in options.items():
            opened.setsockopt(level, option, value)
        if self.session.interface:
            opened.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, self.session.interface.encode())
        return opened

    def _bind_sender(self, rng: Random) -> None:
        *tries, last = rng.sample(_SOURCE_PORTS, 20)
        for port in tries:
            try:
                return self._sender.bind((self.session.source, port))
            except OSError as error:
                if error.errno != errno.EADDRINUSE:
                    raise
        return self._sender.bind((self.session.source, last))


def receive_packets(receiver: socket.socket, paths: list[BfdPath], now: float) -> None:
    """Give the waiting packets of a socket to the sessions of their senders; drop those of strangers."""
    sessions = {it.session.address: it.bfd for it in paths if it.receiver is receiver}
    for _ in range(_PACKETS_PER_TURN):
        try:
            packet, ancillary, _, sender = receiver.recvmsg(256, socket.CMSG_SPACE(4))
        except OSError:
            return
        if ancillary and (session := sessions.get(sender[0].partition("%")[0])) is not None:
            session.receive(packet, int.from_bytes(ancillary[0][2], sys.byteorder), now)
