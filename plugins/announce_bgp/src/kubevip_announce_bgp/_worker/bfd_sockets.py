"""The UDP sockets of BFD, the protocol that detects a broken path to a router faster than BGP's hold timer.

`_protocol/bfd.py` has the state machine, and this module does its I/O, for one hop (RFC 5881) or several (RFC 5883). A
*path* is one BFD session with its sockets; a `Session` is the BGP session that the path protects. The event loop in
`speaker.py` calls `BfdPaths.receive` when a socket is readable, and `BfdPaths.step` when `next_at` has come.
"""

from __future__ import annotations

import errno
import math
import socket
import sys
from contextlib import ExitStack, suppress
from typing import TYPE_CHECKING

from kubevip_announce_bgp._protocol.bfd import BfdSession, State
from kubevip_announce_bgp._worker.devices import find_device

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from random import Random

    from kubevip_announce_bgp._protocol.bfd import BfdSettings
    from kubevip_announce_bgp._protocol.session import Session

SINGLE_HOP_PORT = 3784
MULTIHOP_PORT = 4784
_SOURCE_PORTS = range(49152, 65536)  # RFC 5881 4
_IP_RECVTTL = 12  # linux/in.h
_NETWORK_CONTROL = 0xC0  # DSCP CS6, as routing protocols have it

#: The maximum number of packets to read in a row, so that a flood cannot make the worker miss its deadlines.
_PACKETS_PER_READ = 64

#: How often to retry a port that is in use, and to look up the interface of a session that is down.
_RETRY_SECONDS = 2.0


class BfdPath:
    """One BFD session with its sockets.

    :param others: the open paths; those from the same address share the socket that receives.
    :raises OSError: when a port is taken.
    """

    receiver: socket.socket

    def __init__(self, session: Session, settings: BfdSettings, others: list[BfdPath], rng: Random) -> None:
        self.session = session
        self.bfd = BfdSession(settings, rng)
        self.port = MULTIHOP_PORT if settings.is_multihop else SINGLE_HOP_PORT
        self.device = find_device(session, is_multihop=settings.is_multihop)  # RFC 5881 3
        self._local_endpoint = session.source, self.device, self.port
        self._last_state = State.DOWN, 0  # the state and the count of failures at the last `take_change`
        with ExitStack() as opened:
            self._sender = opened.enter_context(self._open())
            self._bind_sender(rng)
            shared = next((it.receiver for it in others if it._local_endpoint == self._local_endpoint), None)
            self.receiver = shared or opened.enter_context(self._open())
            if shared is None:
                self.receiver.bind((session.source, self.port))
            opened.pop_all()

    def step(self, now: float) -> None:
        """Send the packets that are due."""
        for packet in self.bfd.step(now):
            self._send(packet)

    def take_change(self) -> tuple[bool, bool]:
        """Return whether the path has failed since the last call, and whether it has come back from a failure."""
        state, failures = self._last_state
        self._last_state = (self.bfd.state, self.bfd.failures)
        has_failed = self.bfd.failures > failures
        is_back = self.bfd.state is State.UP and state is not State.UP and failures > 0
        return has_failed, is_back

    def fits(self, session: Session) -> bool:
        """Return whether these sockets can serve a session. An interface that was recreated needs new sockets."""
        if session.bfd is None or self.session.bfd is None or self.bfd.state is State.ADMIN_DOWN:
            return False
        has_same_endpoints = (session.selector, session.interface) == (self.session.selector, self.session.interface)
        if not has_same_endpoints or session.bfd.is_multihop != self.session.bfd.is_multihop:
            return False
        if self.bfd.state is State.UP:
            return True
        return find_device(session, is_multihop=session.bfd.is_multihop) in (0, self.device)

    def close(self, others: list[BfdPath]) -> None:
        """Close the sockets that no other path needs."""
        self._sender.close()
        if all(it.receiver is not self.receiver for it in others):
            self.receiver.close()

    def _send(self, packet: bytes) -> None:
        with suppress(OSError):  # the path is broken, which the session notices
            self._sender.sendto(packet, (self.session.address, self.port))

    def _open(self) -> socket.socket:
        if ":" in self.session.source:
            family = socket.AF_INET6
            level = socket.IPPROTO_IPV6
            options = {socket.IPV6_UNICAST_HOPS: 255, socket.IPV6_RECVHOPLIMIT: 1, socket.IPV6_TCLASS: _NETWORK_CONTROL}
        else:
            family = socket.AF_INET
            level = socket.IPPROTO_IP
            options = {socket.IP_TTL: 255, _IP_RECVTTL: 1, socket.IP_TOS: _NETWORK_CONTROL}
        opened = socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        for option, value in options.items():
            opened.setsockopt(level, option, value)
        if name := self.session.interface or (self.device and socket.if_indextoname(self.device)):
            opened.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, name.encode())
        return opened

    def _bind_sender(self, rng: Random) -> None:
        """Bind the sending socket to a random source port, trying several if they are in use."""
        *tries, last = rng.sample(_SOURCE_PORTS, 20)
        for port in tries:
            try:
                return self._sender.bind((self.session.source, port))
            except OSError as error:
                if error.errno != errno.EADDRINUSE:
                    raise
        return self._sender.bind((self.session.source, last))


class BfdPaths:
    """Keeps a path for each session that wants BFD. `refused` says why a session has none, by its name."""

    def __init__(self, rng: Random) -> None:
        self.by_name: dict[str, BfdPath] = {}
        self.refused: dict[str, str] = {}
        self._open: list[BfdPath] = []  # includes the paths that are still sending AdminDown
        self._sessions: Sequence[Session] = ()
        self._rng = rng
        self._review_at = math.inf

    @property
    def receivers(self) -> set[socket.socket]:
        """The sockets on which packets arrive; none when all paths have ended."""
        return {it.receiver for it in self._open}

    @property
    def next_at(self) -> float:
        """The time at which `step` has something to do."""
        return min((self._review_at, *(it.bfd.next_at for it in self._open)))

    def set_sessions(self, sessions: Sequence[Session], now: float) -> None:
        """Make the paths match `sessions`: keep those that still fit, shut down the others, and open new ones."""
        before: Mapping[str, BfdPath] = {it.session.selector: it for it in self.by_name.values()}
        self._sessions = sessions
        self._review_at = now + _RETRY_SECONDS
        self.by_name = {it.name: path for it in sessions if (path := before.get(it.selector)) and path.fits(it)}
        self.refused = {}
        for path in set(before.values()).difference(self.by_name.values()):
            path.bfd.shut_down(now)
        for session in sessions:
            if session.bfd is None:
                continue
            kept = self.by_name.get(session.name)
            if kept is not None:
                kept.session = session
                kept.bfd.change(session.bfd)
            else:
                self._add(session, session.bfd, now)

    def step(self, now: float) -> bool:
        """Send the packets that are due; return whether `refused` may have changed."""
        is_due = now >= self._review_at
        if is_due:
            self.set_sessions(self._sessions, now)
        for path in tuple(self._open):
            path.step(now)
            if path.bfd.has_ended(now):
                self._close(path)
        return is_due

    def receive(self, receiver: socket.socket, now: float) -> None:
        """Pass the waiting packets of a socket to their sessions, and drop packets from unknown senders."""
        sessions = {it.session.address: it.bfd for it in self.by_name.values() if it.receiver is receiver}
        for _ in range(_PACKETS_PER_READ):
            try:
                packet, ancillary, _, sender = receiver.recvmsg(256, socket.CMSG_SPACE(4))
            except OSError:
                return
            if ancillary and (session := sessions.get(sender[0].partition("%")[0])) is not None:
                session.receive(packet, int.from_bytes(ancillary[0][2], sys.byteorder), now)

    def _add(self, session: Session, settings: BfdSettings, now: float) -> None:
        for leaving in [it for it in self._open if it.session.selector == session.selector]:
            leaving.step(now)  # a router has one session per address, so more AdminDown packets would end the new one
            self._close(leaving)
        try:
            self.by_name[session.name] = BfdPath(session, settings, self._open, self._rng)
            self._open.append(self.by_name[session.name])
        except OSError as error:
            self.refused[session.name] = (
                f"BFD cannot use its UDP port on {session.source}: {error.strerror}; stop the other BFD daemon, or "
                "leave out bfd"
            )

    def _close(self, path: BfdPath) -> None:
        self._open.remove(path)
        path.close(self._open)
