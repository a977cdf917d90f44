"""Routes a TLS connection by its server name (SNI), without decrypting it.

The listener in a worker process uses `RoutedConnection` if its load balancer has routes, each of which maps a server
name to backends. The connection reads the client's first TLS message, the ClientHello, and passes it unchanged to the
chosen backend.

RFC 8446 5.1 (records), 4.1.2 (ClientHello); RFC 6066 3 (the extension server_name).
"""

from __future__ import annotations

import select
from typing import TYPE_CHECKING

from kubevip_dataplane._tcp.connection import FIRST_BYTES, Connection
from kubevip_keeper.host_names import normalize_host_name

if TYPE_CHECKING:
    from kubevip_dataplane.worker import End, Target

#: How long a client may take for its ClientHello; then it is routed as a client without TLS.
HELLO_SECONDS = 5.0


#: The maximum number of bytes that are read. A ClientHello with post-quantum keys has about 2 KiB.
MAX_BYTES = 32 << 10

_RECORD_HEADER_BYTES = 5
_MESSAGE_HEADER_BYTES = 4
_HANDSHAKE = 22
_CLIENT_HELLO = 1
_VERSION_AND_RANDOM_BYTES = 34


class HelloReader:
    """Collects a ClientHello, which may come in several records and in any pieces."""

    __slots__ = ("_message", "_next_record", "has_hello", "received")

    def __init__(self) -> None:
        self.received = bytearray()
        """All bytes so far; the backend gets them unchanged."""
        self.has_hello = False
        """Whether a whole ClientHello has arrived."""
        self._message = bytearray()
        self._next_record = 0

    def feed(self, data: bytes) -> str | None:
        """Return the server name in lower case, "" if there is none (or no TLS), or None if more data is needed."""
        received = self.received
        message = self._message
        received += data
        while (start := self._next_record) < len(received):
            if received[start] != _HANDSHAKE:
                return ""
            body = start + _RECORD_HEADER_BYTES
            end = body + int.from_bytes(received[body - 2 : body])
            if end > len(received):
                break
            message += received[body:end]
            self._next_record = end
            size = _MESSAGE_HEADER_BYTES + int.from_bytes(message[1:_MESSAGE_HEADER_BYTES])
            if len(message) >= size:
                self.has_hello = message[0] == _CLIENT_HELLO
                return _server_name(bytes(message[_MESSAGE_HEADER_BYTES:size])) if self.has_hello else ""
        return "" if len(received) >= MAX_BYTES else None


def _server_name(hello: bytes) -> str:
    """Return the server name in the body of a ClientHello, in lower case; "" if it has none."""
    at = _VERSION_AND_RANDOM_BYTES
    for width in (1, 2, 1):  # session id, cipher suites, compression methods
        _, at = _vector(hello, at, width)
    extensions, _ = _vector(hello, at, 2)
    at = 0
    while at < len(extensions):
        kind = extensions[at : at + 2]
        extension, at = _vector(extensions, at + 2, 2)
        if kind == b"\0\0" and extension[2:3] == b"\0":  # server_name, whose first entry is a host_name
            name, _ = _vector(extension, 3, 2)
            return normalize_host_name(name.decode("ascii", "replace"))
    return ""


def _vector(data: bytes, at: int, width: int) -> tuple[bytes, int]:
    """Return the vector at `at`, whose length takes `width` bytes, and where it ends (RFC 8446 3.4)."""
    end = at + width + int.from_bytes(data[at : at + width])
    return data[at + width : end], end


class RoutedConnection(Connection):
    """Reads the ClientHello first, then goes on like any connection, with the backends of its route."""

    __slots__ = ("_hello", "_route")

    def start(self) -> None:
        """Wait for the ClientHello."""
        self._hello: HelloReader | None = HelloReader()
        loop = self._listener.resources.loop
        self.watch_client()
        self._read_hello()
        if self.target is None and not self.is_over:
            loop.call_at(loop.now + HELLO_SECONDS, lambda: self._choose_route(""))

    def on_connecting(self, end: End, events: int) -> None:
        """Read on while the ClientHello is incomplete."""
        if self._hello is None or events & (select.EPOLLERR | select.EPOLLHUP):
            super().on_connecting(end, events)
        else:
            self._read_hello()

    def _read_hello(self) -> None:
        while self._hello is not None:
            try:
                data = self._client.sock.recv(FIRST_BYTES)
            except BlockingIOError:
                return
            except OSError:
                data = b""
            if not data:
                self._hello = None
                self.reset()
            elif (name := self._hello.feed(data)) is not None:
                self._choose_route(name)

    def _choose_route(self, name: str) -> None:
        """Stop reading the ClientHello and take the route for `name`, unless that has happened already."""
        hello = self._hello
        self._hello = None
        if hello is not None and not self.is_over:
            self._early_data = bytes(hello.received)
            self._take_route(name if hello.has_hello else None)

    def _take_route(self, name: str | None) -> None:
        """Find a backend of the route for the server name `name`, or reject the client. None: it has no TLS."""
        routes = self._listener.options.routes
        backends = frozenset[str]() if routes is None else routes.find_backends(name)  # an edit may remove routes
        if backends is None:
            self.reset()
        else:
            self._route = backends
            self._listener.find_backend(self)

    @property
    def line(self) -> frozenset[str]:
        """The key of the queue to wait in: this connection's route."""
        return self._route

    def _choose(self, client: str) -> Target | None:
        backends = self._listener.backends
        return backends.choose(self._listener.now, self._tried, client, among=backends.of_route(self._route))
