"""A connection that changed to another protocol (WebSocket, SPDY): bytes go both ways as they come."""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip_dataplane.worker import End

if TYPE_CHECKING:
    from collections.abc import Callable

    from kubevip_proxy_http._relay.client import Client
    from kubevip_proxy_http._relay.listener import HttpListener
    from kubevip_proxy_http._relay.server import Server


class Tunnel:
    """Relays between `client` and `server`, whose sockets it takes over. A `kubevip_dataplane.worker.Pair`.

    :param to_client: the bytes that the client gets first.
    :param to_server: the bytes that the client has sent already.
    """

    __slots__ = (
        "_client",
        "_listener",
        "_owner",
        "_server",
        "active_at",
        "is_over",
        "is_up",
        "target",
    )

    def __init__(
        self, listener: HttpListener, client: Client, server: Server, to_client: bytes, to_server: bytes
    ) -> None:
        self._listener = listener
        self._owner = client
        self.target = server.target
        self.active_at = listener.now
        # both ends are connected from the beginning
        self.is_up = True
        self.is_over = False
        can_splice = client.tls is None and server.tls is None
        self._client = End(self, client.sock, listener.resources, can_splice=can_splice)
        self._server = End(self, server.sock, listener.resources, can_splice=can_splice)
        self._client.other = self._server
        self._server.other = self._client
        self._client.target = self._server.target = self.target
        to_client = bytes(client.unsent) + to_client
        for wire, end, received in ((client, self._client, to_server), (server, self._server, to_client)):
            end.take_over(wire.detach(), received)
        self._client.begin()
        self._server.begin()

    def on_connecting(self, end: End, events: int) -> None:
        """Never called: both ends are connected."""

    def check_time(self, now: float) -> None:
        """Reset the tunnel if no byte has moved for too long."""
        if self.active_at <= now - self._owner.service.idle_seconds:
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
            self._listener.forget(self._owner)
