"""The options of a TCP load balancer, as a worker process uses them.

The plugin proxy_tcp encodes the user's options as JSON (`wire`), and the worker decodes them here when it opens or
edits a listener.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Literal

from kubevip_dataplane.worker import Settings
from kubevip_keeper.host_names import normalize_host_name

if TYPE_CHECKING:
    from collections.abc import Iterable

    from kubevip_dataplane.pem import Contents
    from kubevip_dataplane.worker import Message


class ServerNames:
    """The SNI routes of a load balancer. An exact name wins, then the longest `*suffix`, `*`, and the default route."""

    def __init__(self, routes: Iterable[Message]) -> None:
        self._backends: dict[str, frozenset[str] | None] = {}
        self._default: frozenset[str] | None = frozenset()
        for route in routes:
            backends = frozenset[str](route["backends"]) or None
            if route["serverName"] is None:
                self._default = backends
            else:
                self._backends[normalize_host_name(route["serverName"])] = backends
        lengths = {len(it) - 1 for it in self._backends if it.startswith("*") and it != "*"}
        self._suffix_lengths = sorted(lengths, reverse=True)

    def find_backends(self, name: str | None) -> frozenset[str] | None:
        """Return the backends of the route for `name`; empty when no route has it, and None when its route rejects it.

        :param name: "" for a TLS client without a server name, and None for a client without TLS.
        """
        if name is None:
            return self._default
        patterns = (name, *("*" + name[-size:] for size in self._suffix_lengths), "*")
        return next((self._backends[it] for it in patterns if it in self._backends), self._default)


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
