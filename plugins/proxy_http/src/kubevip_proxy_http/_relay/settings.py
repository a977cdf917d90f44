"""The options of a load balancer, as a worker uses them."""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip_dataplane.worker import Settings, SourceRanges
from kubevip_proxy_http._message.routing import Route, Routes

if TYPE_CHECKING:
    from kubevip_dataplane.worker import Message


class HttpSettings(Settings):
    """The options of one load balancer; spans in seconds."""

    __slots__ = (
        "access_log",
        "backend_tls",
        "cookie",
        "has_ids",
        "header_seconds",
        "most_header_bytes",
        "request_seconds",
        "response_seconds",
        "routes",
        "tls",
        "trusts",
    )

    def __init__(self, wire: Message) -> None:
        super().__init__(wire)
        self.header_seconds = float(wire["headerSeconds"])
        self.request_seconds = float(wire["requestSeconds"])
        self.response_seconds = float(wire["responseSeconds"])
        self.most_header_bytes = int(wire["mostHeaderBytes"])
        self.has_ids = bool(wire["requestId"])
        self.access_log: tuple[str, str] | None = wire["accessLog"]
        """File and format."""
        self.cookie = str(wire["cookieAffinity"] or "").encode()
        """The cookie that keeps a client at its backend; empty: there is none."""
        routes = [Route(**route) for route in wire["routes"]]
        self.routes = Routes(routes) if routes else None
        self.trusts = SourceRanges(wire["trustedProxies"]).has if wire["trustedProxies"] else None
        """Says of an address whether a proxy is there that is believed."""
        self.tls: Message | None = wire["tls"]
        """How clients are met; None: without TLS."""
        self.backend_tls: Message = wire["backendTls"]
        """How backends of `https://` are met."""
