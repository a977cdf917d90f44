"""The options of a TCP load balancer, as a worker process uses them.

The plugin proxy_tcp encodes the user's options as JSON (`wire`), and the worker decodes them here when it opens or
edits a listener.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Literal

from kubevip_dataplane.worker import Settings

if TYPE_CHECKING:
    from collections.abc import Iterable

    from kubevip_dataplane.pem import Contents
    from kubevip_dataplane.worker import Message


class ServerNames:
    """The SNI routes of a load balancer. An exact name wins; otherwise the longest matching `*suffix` wins."""

    def __init__(self, routes: Iterable[Message]) -> None:
        self._backends = {str(route["serverName"]).lower(): frozenset[str](route["backends"]) for route in routes}
        self._suffix_lengths = sorted({len(it) - 1 for it in self._backends if it.startswith("*")}, reverse=True)

    def find_backends(self, name: str) -> frozenset[str]:
        """Return the backends of the route for `name`; empty when no route has it."""
        patterns = (name, *("*" + name[-size:] for size in self._suffix_lengths))
        return next((self._backends[it] for it in patterns if it in self._backends), frozenset[str]())


class TcpSettings(Settings):
    """The options of one load balancer."""

    __slots__ = ("pem", "proxy_protocol", "routes", "tls")

    def __init__(self, wire: Message) -> None:
        super().__init__(wire)
        self.proxy_protocol: Literal["v1", "v2"] | None = wire["proxyProtocol"]
        """The version of the PROXY header for backends; None: they get none."""
        self.tls: Message | None = wire.get("tls")
        """The TLS settings for clients; None: their bytes are passed on as they come."""
        self.pem: Contents = wire.get("pem", {})
        """The content of the files that `tls` names."""
        self.routes = ServerNames(wire["routes"]) if wire.get("routes") else None
        self.routed = frozenset[str](name for route in wire.get("routes", ()) for name in route["backends"])
