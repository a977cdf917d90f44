"""The options of a load balancer, as a worker uses them."""

from __future__ import annotations

import re
from functools import lru_cache
from hashlib import blake2b
from typing import TYPE_CHECKING

from kubevip_dataplane.worker import Settings, SourceRanges
from kubevip_proxy_http._message.fields import FieldEdits
from kubevip_proxy_http._message.routing import Route, Routes

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from kubevip_dataplane.pem import Contents
    from kubevip_dataplane.worker import Message
    from kubevip_proxy_http._message.heads import Request


class AffinityCookie:
    """A cookie called `name`, whose value stands for a backend and reveals nothing of it."""

    def __init__(self, name: bytes) -> None:
        self._name = name
        self._find = re.compile(rb"(?i:\r\ncookie:)[^\r\n]*?(?<=[ ;\t:])" + name + rb"=([0-9a-f]+)").search

    def read_backend(self, request: Request) -> Callable[[str], bool] | None:
        """Return a test for the key of the backend that the request's cookie stands for; None: it has no cookie."""
        found = self._find(request.fields.text)
        return None if found is None else lambda key: _token_of(key) == found[1]

    def field_for(self, request: Request, key: str) -> bytes:
        """Return the field that keeps a client at the backend `key`; empty if its request has that cookie already."""
        is_named = self.read_backend(request)
        if is_named is not None and is_named(key):
            return b""
        return b"\r\nSet-Cookie: %b=%b; Path=/; HttpOnly; SameSite=Lax" % (self._name, _token_of(key))


@lru_cache(maxsize=20_000)
def _token_of(key: str) -> bytes:
    return blake2b(key.encode(), digest_size=8).hexdigest().encode()


class HttpSettings(Settings):
    """The options of one load balancer; spans in seconds."""

    __slots__ = (
        "access_log",
        "backend_tls",
        "cookie",
        "has_ids",
        "header_seconds",
        "latency_bounds",
        "most_header_bytes",
        "pem",
        "request_edits",
        "request_seconds",
        "response_edits",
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
        self.cookie = AffinityCookie(wire["cookieAffinity"].encode()) if wire["cookieAffinity"] else None
        self.routes = _routes(wire)
        """Decides where each request goes; None: to any backend."""
        self.routed = frozenset[str](name for route in wire["routes"] for name in route["backends"])
        self.request_edits, self.response_edits = _edits(wire["requestHeaders"]), _edits(wire["responseHeaders"])
        self.latency_bounds = tuple(map(float, wire["latencyBounds"]))
        self.trusts = _members_of(wire["trustedProxies"])
        """Returns whether an address is that of a trusted proxy; None: no proxy is trusted."""
        self.tls: Message | None = wire["tls"]
        """The TLS settings for clients; None: without TLS."""
        self.backend_tls: Message = wire["backendTls"]
        """The TLS settings for backends of `https://`."""
        self.pem: Contents = wire.get("pem", {})
        """The content of the files that `tls` and `backend_tls` name."""


def _members_of(networks: Sequence[str]) -> Callable[[str], bool] | None:
    return SourceRanges(networks).has if networks else None


def _edits(wire: Message) -> FieldEdits | None:
    return FieldEdits(wire["set"], wire["remove"]) if wire["set"] or wire["remove"] else None


def _routes(wire: Message) -> Routes | None:
    routes = [
        Route(
            route["host"],
            route["path"],
            route["backends"],
            prefix=route["replacePrefix"],
            admits=_members_of(route["sourceRanges"]),
            redirects=route["redirectToHttps"],
        )
        for route in wire["routes"]
    ]
    admits, redirects = _members_of(wire["requestSourceRanges"]), wire["redirectToHttps"]
    if not routes and admits is None and not redirects:
        return None
    return Routes(routes, admits=admits, redirects=redirects, https_port=wire["httpsPort"])
