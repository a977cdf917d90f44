"""The worker that relays TCP connections: `python -P -m kubevip_dataplane.tcp`, started by `kubevip_dataplane.pool`.

The control process sends the worker a listening socket for each load balancer, and `TcpRelay` makes a `TcpListener` for
it. The listener picks the kind of connection for each client: plain, routed by the TLS server name, or with TLS
terminated here.

Standard library only.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip_dataplane._tcp.connection import Connection
from kubevip_dataplane._tcp.routed import RoutedConnection
from kubevip_dataplane._tcp.settings import TcpSettings
from kubevip_dataplane.worker import BalancedListener, WorkerResources, run

if TYPE_CHECKING:
    import socket
    from collections.abc import Sequence

    from kubevip_dataplane._worker.relayed import Relayed
    from kubevip_dataplane.certificates import Certificates
    from kubevip_dataplane.worker import Loop, Message, Notices, Origin, Socket, Target

__all__ = ["TcpListener", "TcpRelay", "TcpSettings"]


class TcpListener(BalancedListener[TcpSettings]):
    """Relays the connections that come in on one listening socket."""

    has_lasting_clients = False  # setting and deleting the keepalive timer costs 2% of a short connection

    _certificates: Certificates | None = None

    def set_options(self, settings: TcpSettings) -> None:
        """Use `settings` from now on; open connections go on."""
        if settings.tls is None:
            self._certificates = None
        else:
            from kubevip_dataplane.certificates import Certificates

            self._certificates = Certificates(settings.tls, settings.pem, self._certificates, is_http=False)
        super().set_options(settings)

    def edit(self, options: Message) -> None:
        """Use `options` for new connections; the open ones go on."""
        self.set_options(TcpSettings(options))

    def new_connection(self, client: Socket, host: str) -> Connection:
        """Return the connection of a client that was accepted."""
        if self._certificates is not None:
            from kubevip_dataplane._tcp.encrypted import EncryptedConnection

            return EncryptedConnection(self, client, host, self._certificates.context)
        if self.options.routes is None:
            return Connection(self, client, host)
        return RoutedConnection(self, client, host)

    def set_origin(self, connection: Relayed, origin: Origin) -> None:
        """Keep the client's PROXY header, to pass it on to the backend."""
        assert isinstance(connection, Connection)
        connection.origin = origin


class TcpRelay:
    """Opens TCP listeners that share the worker's resources. A `kubevip_dataplane.worker.Relay`."""

    def __init__(self, loop: Loop) -> None:
        self._resources = WorkerResources(loop)

    def open_listener(
        self, listening: socket.socket, targets: Sequence[Target], options: Message, notices: Notices
    ) -> TcpListener:
        """Relay the connections that come in on `listening`."""
        return TcpListener(self._resources, listening, targets, TcpSettings(options), notices)


if __name__ == "__main__":
    run(TcpRelay)
