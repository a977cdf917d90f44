"""One TCP connection through the proxy: finds a backend for a client, and ends both sides together.

The listener in a worker process creates a `Connection` for each client, and calls `start`. It then calls `seek`, at
once or after a wait in its queue, and `seek` begins to connect to a backend. If that backend refuses or times out, the
next backend is tried. Once a backend has accepted, two `End` objects, one for each socket, relay the bytes. A *target*
is the worker's record of one backend.
"""

from __future__ import annotations

import errno
import select
import socket
from typing import TYPE_CHECKING, Literal, cast

from kubevip_dataplane.worker import BUSY, WATCH, WATCH_ALL, End, encode_header

if TYPE_CHECKING:
    from collections.abc import Callable

    from kubevip_dataplane._tcp.settings import TcpSettings
    from kubevip_dataplane.worker import BalancedListener, Origin, Socket, Target

#: The maximum number of bytes read from a client before it has a backend. Most first messages are shorter.
FIRST_BYTES = 4 << 10

_FAILED = select.EPOLLERR | select.EPOLLHUP


class Connection:
    """Tries backends until one accepts. After that, the two `End` objects relay the bytes."""

    __slots__ = (
        "_client",
        "_early_data",
        "_host",
        "_is_kept_alive",
        "_listener",
        "_server",
        "_tried",
        "active_at",
        "deadline",
        "is_over",
        "is_up",
        "origin",
        "started_at",
        "target",
    )

    can_splice = True
    """Whether the bytes of the backend reach the client unchanged."""

    def __init__(self, listener: BalancedListener[TcpSettings], sock: Socket, host: str) -> None:
        self._listener = listener
        self._host = host
        self.origin: Origin | None = None
        """The PROXY header that the client sent."""
        self._client = End(self, sock, listener.resources)
        self._server: End | None = None
        self._tried: tuple[Target, ...] = ()
        self._early_data = b""  # bytes that the client sent before it had a backend
        self._is_kept_alive = False  # whether TCP keepalive is on
        self.target: Target | None = None
        """The backend that is tried, or that accepted."""
        self.started_at = self.active_at = listener.resources.loop.now
        """When the client connected, and the time of the last event of either end."""
        self.deadline = 0.0
        """When the backend that is tried must have accepted."""
        self.is_up = False
        """Whether a backend accepted."""
        self.is_over = False

    def start(self) -> None:
        """Find a backend.

        Bytes that the client has already sent go out with the last ACK of the backend's handshake.
        """
        try:
            self._early_data = self._client.sock.recv(FIRST_BYTES)
        except BlockingIOError:
            pass
        except OSError:
            self.reset()
            return
        self._listener.find_backend(self)

    @property
    def line(self) -> frozenset[str]:
        """The key of the queue to wait in: the empty route, because all connections use the same backends."""
        return frozenset()

    def seek(self) -> bool:
        """Begin to connect to the next backend; if none is left to try, wait for a restart or reset the client.

        Return False if all usable backends are busy.
        """
        listener = self._listener
        client = self._host if listener.options.has_affinity else ""
        while len(self._tried) < listener.options.tries:
            target = self._choose(client)
            if target is BUSY:
                self.watch_client()
                return False
            if target is None:
                break
            self._tried = (*self._tried, target)
            if self._connect(target):
                return True

        if listener.retry_later(self, self._client.fd, self.line, self.started_at):
            self._tried = ()
            self.watch_client()
        else:
            self.reset()
        return True

    def _choose(self, client: str) -> Target | None:
        """Return the next backend to try. `client` is the key for sticky sessions, or ""."""
        listener = self._listener
        return listener.backends.choose(listener.resources.loop.now, self._tried, client)

    def reject(self, reason: str) -> None:
        """Reset the client: no backend has room for it."""
        self.reset()

    def _connect(self, target: Target) -> bool:
        """Begin to connect to `target`; return whether that is under way."""
        listener = self._listener
        sock = listener.connect(target, has_data=self._early_data != b"")
        if sock is None:
            return False
        self.target = target
        self.deadline = listener.resources.loop.now + listener.options.connect_seconds
        target.connections += 1
        self._server = End(self, sock, listener.resources, self.can_splice)
        self._server.watch(WATCH_ALL)
        listener.connecting[self] = None
        return True

    def on_connecting(self, end: End, events: int) -> None:
        """Handle events of either end before a backend has accepted."""
        if end is self._client:
            if events & _FAILED:
                self.reset()  # the client gave up; a FIN alone may end a complete request
        elif events & _FAILED and (code := _connect_error(end)):
            self._listener.refused(self._abandon(), code)
            self._listener.find_backend(self)
        elif events & (select.EPOLLOUT | _FAILED):
            self._start_relaying(end, events)

    def watch_client(self) -> None:
        """Start to watch whether the client disconnects, because connecting to a backend is taking a while."""
        if not self._client.mask:
            self._client.watch(WATCH)

    def timed_out(self) -> None:
        """Abandon the current connection attempt, which timed out, and try the next backend."""
        target = self._abandon()
        listener = self._listener
        reason = f"no answer within {listener.options.connect_seconds:g} s"
        listener.failed(target, reason, is_silent=True)
        listener.find_backend(self)

    def redirect(self) -> None:
        """Abandon the current connection attempt, because its backend was removed, and try the next backend."""
        self._listener.backends.spared(self._abandon())
        self._listener.find_backend(self)

    def _abandon(self) -> Target:
        """Close the attempt that is under way, and return its backend."""
        assert self._server is not None
        assert self.target is not None
        self._listener.connecting.pop(self, None)
        self._server.close()
        target = self.target
        self._server = None
        self.target = None
        self._listener.leave(target)
        return target

    def _start_relaying(self, server: End, events: int) -> None:
        """Join the two ends after the backend has accepted, and send the PROXY header and the client's first bytes."""
        assert self.target is not None
        listener = self._listener
        client = self._client
        listener.connecting.pop(self, None)
        listener.answered(self.target)
        self._tried = ()
        self.is_up = True
        self.active_at = listener.resources.loop.now

        client.other = server
        server.other = client
        client.target = server.target = self.target

        first = self._early_data
        self._early_data = b""
        server.delays_acks = first != b""
        if listener.options.proxy_protocol is not None:
            first = self._header(listener.options.proxy_protocol) + first
        client.watch(WATCH)  # also reports bytes that were reported before
        if events != select.EPOLLOUT:
            server.on_events(events & ~select.EPOLLOUT)  # a server that speaks first, or has left already
        if first and not self.is_over:
            client.send_first(first)

    def _header(self, version: Literal["v1", "v2"]) -> bytes:
        """Return the PROXY header that names the client to the backend."""
        if self.origin is not None and (header := self.origin.pass_on(version)):
            return header
        sock = cast("Socket", self._client.sock)
        target: tuple[str, int] = sock.getsockname()[:2]
        try:
            port = int(sock.getpeername()[1])
        except OSError:
            port = 0  # the client has gone
        return encode_header(version, (self._host, port), target)

    def check_time(self, now: float) -> None:
        """Reset the connection if it has been idle for too long; otherwise turn on TCP keepalive for both sides."""
        if not self.is_up or self._server is None:
            return
        if self.active_at <= now - self._listener.options.idle_seconds:
            self.reset()
        elif not self._is_kept_alive:
            self._is_kept_alive = True
            cast("Socket", self._client.sock).setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            self._listener.keep_alive(cast("Socket", self._server.sock))

    def close_when_idle(self) -> None:
        """Do nothing, because the proxy cannot tell when a TCP connection is between requests."""

    def close(self) -> None:
        """Close the connection: both directions have come to their end."""
        self._end(End.close)

    def reset(self) -> None:
        """End the connection with a RST to both sides, so that they learn that undelivered bytes are lost."""
        self._end(End.reset)

    def hang_up(self) -> None:
        """Reset the client's side; nothing is relayed any more. `reset` has to follow."""
        self._client.reset()

    def _end(self, how: Callable[[End], None]) -> None:
        """End the connection once, by applying `how` to both ends."""
        if self.is_over:
            return
        self.is_over = True
        listener = self._listener
        if self.target is not None:
            listener.leave(self.target)
        if not self.is_up:
            listener.connecting.pop(self, None)
            if self.target is not None:
                listener.backends.spared(self.target)
        how(self._client)
        if self._server is not None:
            how(self._server)
        listener.forget(self)


def _connect_error(end: End) -> int:
    """Return the errno with which a backend refused the connection; 0 if it sent bytes before it closed.

    If the backend sent bytes, no other backend is tried. The client gets those bytes, followed by the close.
    """
    try:
        return 0 if cast("Socket", end.sock).recv(1, socket.MSG_PEEK) else errno.ECONNRESET
    except OSError as error:
        return error.errno or errno.ECONNRESET
