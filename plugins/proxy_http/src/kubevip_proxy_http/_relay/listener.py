"""One listening socket of the HTTP proxy in a worker process: makes a `Client` for each accepted connection.

`Frontend` has all that the clients share. This subclass adds what needs the class `Client` itself.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, cast

from kubevip_proxy_http._relay.client import Client
from kubevip_proxy_http._relay.frontend import Frontend
from kubevip_proxy_http._relay.settings import HttpSettings

if TYPE_CHECKING:
    from kubevip_dataplane.worker import Message, Socket


class HttpListener(Frontend):
    """Relays the requests that come in on one listening socket."""

    def edit(self, options: Message) -> None:
        """Use `options` for the next request, also on open connections."""
        self._forward_new_requests()  # the edit may remove the backends of the routes that they have taken
        self.set_options(HttpSettings(options))

    def set_options(self, settings: HttpSettings) -> None:
        """Use `settings` from now on. An open request gets the new options of its route, which is found by name."""
        super().set_options(settings)
        by_name = {service.name: service for service in settings.services.values()}
        for client in cast("set[Client]", self._connections):
            client.follow_options(by_name.get(client.service.name, settings.service))

    def new_connection(self, client: Socket, host: str) -> Client:
        """Return the connection of a client that was accepted."""
        return Client(self, client, host)

    def _shortest_timeout(self) -> float:
        options = self.options
        services = (options.service, *options.services.values())
        of_services = (span for it in services for span in (it.idle_seconds, it.response_seconds))
        return min(options.header_seconds, options.request_seconds, options.keep_alive_seconds, *of_services)
