"""Relays a connection that has switched from HTTP to another protocol, such as WebSocket or SPDY.

After the response 101, the client's connection creates a `Tunnel`. The tunnel wraps both sockets in the `End` objects
of the TCP relay, which pass bytes in both directions without parsing them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip_dataplane.worker import End

if TYPE_CHECKING:
    from collections.abc import Callable

    from kubevip_dataplane.worker import BalancedListener
    from kubevip_proxy_http._relay.server import Server
    from kubevip_proxy_http._relay.settings import HttpSettings
    from kubevip_proxy_http._relay.wire import Wire


class Tunnel:
    """Relays between `client` and `server`, whose sockets it takes over. A `kubevip_dataplane.worker.Pair`.

    :param to_client: the bytes that the client gets first.
    :param on_end: called when both sockets are closed.
    """

    __slots__ = (
        "_client",
        "_listener",
        "_on_end",
        "_server",
        "active_at",
        "is_over",
        "is_up",
        "target",
    )

    def __init__(
        self,
        listener: BalancedListener[HttpSettings],
        client: Wire,
        server: Server,
        to_client: bytes,
        on_end: Callable[[], None],
    ) -> None:
        self._listener = listener
        self._on_end = on_end
        self.target = server.target
        self.active_at = listener.now
        self.is_up = True  # both ends are connected from the beginning
        self.is_over = False

        can_splice = client.tls is None and server.tls is None
        self._client = End(self, client.sock, listener.resources, can_splice=can_splice)
        self._server = End(self, server.sock, listener.resources, can_splice=can_splice)
        self._client.other = self._server
        self._server.other = self._client
        self._client.target = self._server.target = self.target

        self._client.take_over(client.detach(), client.rest)
        self._server.take_over(server.detach(), bytes(client.unsent) + to_client)
        self._client.begin()
        self._server.begin()

    def on_connecting(self, end: End, events: int) -> None:
        """Never called: both ends are connected."""

    def check_time(self, now: float, idle_seconds: float) -> None:
        """Reset the tunnel if no byte has moved for `idle_seconds`."""
        if self.active_at <= now - idle_seconds:
            self.reset()

    def hang_up(self) -> None:
        """Reset the client's side; nothing is relayed any more. `reset` follows."""
        self._client.reset()

    def close(self) -> None:
        """Close the connection: both directions have come to their end."""
        self._end(End.close)

    def reset(self) -> None:
        """End the connection with a RST to both sides."""
        self._end(End.reset)

    def _end(self, how: Callable[[End], None]) -> None:
        if not self.is_over:
            self.is_over = True
            self._listener.leave(self.target)
            how(self._client)
            how(self._server)
            self._on_end()
