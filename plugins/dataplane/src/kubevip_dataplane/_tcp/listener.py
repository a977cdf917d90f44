"""One listening socket whose clients are relayed as they are."""

from __future__ import annotations

from typing import TYPE_CHECKING, Literal

from kubevip_dataplane._tcp.connection import Connection
from kubevip_dataplane._tcp.routed import RoutedConnection, ServerNames
from kubevip_dataplane.worker import BalancedListener, Settings, Workshop

if TYPE_CHECKING:
    import socket
    from collections.abc import Sequence

    from kubevip_dataplane._worker.relayed import Relayed
    from kubevip_dataplane.worker import Loop, Message, Notices, Origin, Socket, Target


class TcpSettings(Settings):
    """The options of one load balancer."""

    __slots__ = ("proxy_protocol", "routes")

    def __init__(self, wire: Message) -> None:
        super().__init__(wire)
        self.proxy_protocol: Literal["v1", "v2"] | None = wire["proxyProtocol"]
        """How backends are told of the client's address; None: they are not."""
        self.routes = ServerNames(wire["routes"]) if wire.get("routes") else None
        self.routed = frozenset[str](name for route in wire.get("routes", ()) for name in route["backends"])


class TcpListener(BalancedListener[TcpSettings]):
    """Relays the connections that come in on one listening socket."""

    has_lasting_clients = False  # a timer that is set and deleted takes a fiftieth of a short connection

    def new_connection(self, client: Socket, host: str) -> Connection:
        """Return the connection of a client that was accepted."""
        if self.options.routes is None:
            return Connection(self, client, host)
        return RoutedConnection(self, client, host)

    def set_origin(self, connection: Relayed, origin: Origin) -> None:
        """Keep the header, to pass it on."""
        assert isinstance(connection, Connection)
        connection.origin = origin


class TcpRelay:
    """Opens TCP listeners that share a workshop. A `kubevip_dataplane.worker.Relay`."""

    def __init__(self, loop: Loop) -> None:
        self._shop = Workshop(loop)

    def open_listener(
        self, listening: socket.socket, targets: Sequence[Target], options: Message, notices: Notices
    ) -> TcpListener:
        """Relay the connections that come in on `listening`."""
        return TcpListener(self._shop, listening, targets, TcpSettings(options), notices)
