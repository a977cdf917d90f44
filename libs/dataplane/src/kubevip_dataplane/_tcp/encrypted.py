"""Terminates TLS for one client of the TCP proxy. The backend gets the decrypted bytes.

The listener in a worker process uses this kind of connection if its load balancer has certificates. The server name
(SNI) from the handshake selects the route, and so the backends.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, cast

from kubevip_dataplane._tcp.routed import RoutedConnection
from kubevip_dataplane.tls import WATCH_TLS, start_handshake
from kubevip_dataplane.worker import End

if TYPE_CHECKING:
    from ssl import SSLContext

    from kubevip_dataplane._tcp.settings import TcpSettings
    from kubevip_dataplane.tls import TlsSocket
    from kubevip_dataplane.worker import BalancedListener, Socket

#: How long a client may take for its handshake.
HANDSHAKE_SECONDS = 10.0


class EncryptedConnection(RoutedConnection):
    """Completes the handshake first, then goes on like any connection, with the backends of its server name.

    :param context: None: there is no usable certificate, so the client is reset.
    """

    __slots__ = ("_context", "_is_encrypted")

    can_splice = False

    def __init__(
        self, listener: BalancedListener[TcpSettings], sock: Socket, host: str, context: SSLContext | None
    ) -> None:
        super().__init__(listener, sock, host)
        self._hello = None  # OpenSSL reads the ClientHello, so the base class must not
        self._context = context
        self._is_encrypted = False

    def start(self) -> None:
        """Begin the handshake."""
        if self._context is None:
            self.reset()
            return
        resources = self._listener.resources
        plain = cast("Socket", self._client.sock)
        sock = start_handshake(resources.loop, plain, self._context, self, is_watched=False)
        self._client = End(self, sock, resources, can_splice=False)
        resources.loop.call_at(resources.loop.now + HANDSHAKE_SECONDS, self._end_slow_handshake)

    def on_encrypted(self) -> None:
        """Find a backend."""
        self._is_encrypted = True
        self._client.take_over(WATCH_TLS, b"")
        self._take_route(cast("TlsSocket", self._client.sock).server_name)

    def on_no_encryption(self, reason: str) -> None:
        """Close the connection of a client that speaks no TLS, or shows no valid certificate."""
        self.close()

    def _end_slow_handshake(self) -> None:
        if not self._is_encrypted:
            self.reset()
