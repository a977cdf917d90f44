"""The options of an HTTP load balancer and of its routes, as a worker process uses them.

`_config.wire_options` encodes the user's options as JSON (`wire`), and the worker decodes them here when it opens or
edits a listener. Each route becomes a `Route`, which decides where a request goes, and a `Service`, which has the
timeouts, header changes and sticky sessions for those requests.
"""

from __future__ import annotations

import re
from functools import lru_cache, partial
from hashlib import blake2b
from typing import TYPE_CHECKING

from kubevip_dataplane.pem import PLAIN, key_of, read_text
from kubevip_dataplane.worker import Settings, SourceRanges
from kubevip_proxy_http._message.conditions import Condition, Matcher
from kubevip_proxy_http._message.fields import FieldEdits
from kubevip_proxy_http._message.heads import MAX_HEAD_BYTES
from kubevip_proxy_http._message.routing import Rewrite, Route, Routes, StaticResponse

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from kubevip_dataplane.pem import Contents
    from kubevip_dataplane.worker import Message, Tally
    from kubevip_proxy_http._message.messages import Request

_MAX_ACK_DELAY_SECONDS = 0.5  # RFC 9293 3.8.6.3
#: A client loses its sticky session when it moves, so it waits for more retransmissions first.
_STICKY_ACK_FACTOR = 4
_NO_EDITS: Message = {"set": {}, "remove": (), "add": {}, "clientAddress": ()}


class AffinityCookie:
    """The cookie `name` for sticky sessions. Its value is a hash that identifies a backend without revealing it.

    :param fallback: another cookie that applies while the client lacks this one.
    """

    def __init__(self, name: bytes, fallback: AffinityCookie | None = None) -> None:
        self._name = name
        self._fallback = fallback
        self._find = re.compile(rb"(?i:\r\ncookie:)[^\r\n]*?(?<=[ ;\t:])" + name + rb"=([0-9a-f]+)").search

    def read_backend(self, request: Request) -> Callable[[str], bool] | None:
        """Return a test for the key of the backend that the request's cookie stands for; None: it has no cookie."""
        found = self._find(request.fields.text)
        if found is None:
            return None if self._fallback is None else self._fallback.read_backend(request)
        return lambda key: _token_of(key) == found[1]

    def field_for(self, request: Request, key: str) -> bytes:
        """Return the header that keeps a client at the backend `key`; empty if its request has that cookie already."""
        found = self._find(request.fields.text)
        if found is not None and found[1] == _token_of(key):
            return b""
        return b"\r\nSet-Cookie: %b=%b; Path=/; HttpOnly; SameSite=Lax" % (self._name, _token_of(key))


@lru_cache(maxsize=20_000)
def _token_of(key: str) -> bytes:
    """Return the cookie value for the backend `key`."""
    return blake2b(key.encode(), digest_size=8).hexdigest().encode()


class Service:
    """The effective options for the requests of one route. Durations are in seconds.

    :param wire: the load balancer's options.
    :param own: the route's options; None: this service is for the requests that take no route.
    """

    __slots__ = (
        "ack_seconds",
        "always_reuses",
        "connect_seconds",
        "cookie",
        "has_affinity",
        "idle_seconds",
        "is_least_first",
        "name",
        "request_edits",
        "response_counts",
        "response_edits",
        "response_seconds",
        "reuses_connections",
        "rewriting",
    )

    def __init__(self, wire: Message, own: Message | None = None) -> None:
        own = own or {"name": "default", "own": {}, "requestHeaders": _NO_EDITS, "responseHeaders": _NO_EDITS}
        merged = wire | own["own"]
        self.name = str(own["name"])
        self.connect_seconds = float(merged["connectSeconds"])
        self.idle_seconds = float(merged["idleSeconds"])
        self.response_seconds = float(merged["responseSeconds"])
        self.has_affinity = bool(merged["clientAffinity"])
        self.is_least_first = merged["balance"] == "leastConnections"
        self.cookie = AffinityCookie(merged["cookieAffinity"].encode()) if merged["cookieAffinity"] else None
        self.ack_seconds = max(self.connect_seconds, _MAX_ACK_DELAY_SECONDS)
        """How long a backend may take to acknowledge a request on a reused connection."""
        if self.has_affinity or self.cookie is not None:
            self.ack_seconds *= _STICKY_ACK_FACTOR
        self.request_edits = _read_edits(wire["requestHeaders"], then=_read_edits(own["requestHeaders"]))
        self.reuses_connections = merged["reuseConnections"] is not False
        self.always_reuses = merged["reuseConnections"] is True
        if not self.reuses_connections:
            self.request_edits = FieldEdits({}, (), then=self.request_edits, ends_connection=True)
        self.response_edits = _read_edits(own["responseHeaders"], then=_read_edits(wire["responseHeaders"]))
        self.rewriting: Route | None = None
        """The route, if it replaces a prefix."""
        self.response_counts: Tally | None = None
        """Counts the route's responses; None: the listener has no routes."""


class HttpSettings(Settings):
    """The options of one load balancer. Durations are in seconds."""

    __slots__ = (
        "access_log",
        "backend_tls",
        "error_pages",
        "half_closed_seconds",
        "has_ids",
        "header_seconds",
        "keep_alive_seconds",
        "keeps_absolute_urls",
        "keeps_clients",
        "latency_bounds",
        "max_header_bytes",
        "max_response_header_bytes",
        "pem",
        "request_seconds",
        "route_tls",
        "routes",
        "service",
        "services",
        "tls",
        "trusts",
    )

    def __init__(self, wire: Message) -> None:
        super().__init__(wire)
        self.header_seconds = float(wire["headerSeconds"])
        self.request_seconds = float(wire["requestSeconds"])
        self.half_closed_seconds = float(wire["halfClosedSeconds"])
        self.keeps_absolute_urls = bool(wire["keepAbsoluteUrls"])
        self.keeps_clients = wire["keepAliveSeconds"] != 0
        """Whether a client may send more than one request on a connection."""
        self.keep_alive_seconds = float(wire["keepAliveSeconds"] or self.request_seconds)
        self.max_header_bytes = int(wire["mostHeaderBytes"])
        self.max_response_header_bytes = max(self.max_header_bytes, MAX_HEAD_BYTES)
        self.has_ids = bool(wire["requestId"])
        """Whether requests get an `X-Request-Id`."""
        self.access_log: tuple[str, str] | None = wire["accessLog"]
        """The file and the format of the access log; None: there is no log."""
        self.service = Service(wire)
        """Serves the requests that take no route."""
        self.services = dict(_read_routes(wire, self.service))
        """The service of each route."""
        self.routes = _make_routes(wire, [*self.services])
        """Decides where each request goes; None: to any backend."""
        if self.routes is not None:
            self.services[self.routes.default] = self.service
        self.routed = frozenset[str](name for route in wire["routes"] for name in route["backends"])
        self.latency_bounds = tuple(map(float, wire["latencyBounds"]))
        self.trusts = _make_address_test(wire["trustedProxies"])
        """Returns whether an address is that of a trusted proxy; None: no proxy is trusted."""
        self.tls: Message | None = wire["tls"]
        """The TLS settings for clients; None: without TLS."""
        self.backend_tls: Message = wire["backendTls"]
        """The TLS settings for backends of `https://`."""
        self.route_tls: dict[str, Message] = {
            name: route["backendTls"] for route in wire["routes"] if "backendTls" in route for name in route["backends"]
        }
        """The same for the backends of routes that have their own, by "HOST:PORT"."""
        self.pem: Contents = wire.get("pem", {})
        """The content of the files that the options name."""
        self.error_pages = dict(_read_pages(wire["errorPages"], self.pem))
        """The type and the body of the proxy's own errors, by status."""


def _make_address_test(networks: Sequence[str]) -> Callable[[str], bool] | None:
    """Return a function that tests whether an address is in `networks`; None if there are no networks."""
    return SourceRanges(networks).has if networks else None


def _make_admission(networks: Sequence[str], wire: Message) -> Callable[[str], bool] | None:
    """Return the test for `sourceRanges`. It admits nobody if any client can claim an address in `networks`."""
    if networks and wire["isSourceForgeable"]:
        return lambda address: False
    return _make_address_test(networks)


def _without_source_test(route: Message) -> Message:
    """Return a route that refuses the requests for which a condition on the source would decide."""
    others = [it for it in route["when"] if it["part"] != "source"]
    if len(others) == len(route["when"]):
        return route
    return route | {"when": others, "answer": {"status": 403}}


def _read_edits(wire: Message, then: FieldEdits | None = None) -> FieldEdits | None:
    """Return the header changes in `wire`, followed by those of `then`; None if there are no changes."""
    if not any(wire.values()):
        return then
    return FieldEdits(wire["set"], wire["remove"], wire["add"], then, of_client=wire["clientAddress"])


def _read_condition(wire: Message) -> Condition:
    return Condition(**wire, has_source=_make_address_test(wire["texts"]) if wire["part"] == "source" else None)


def _read_routes(wire: Message, default: Service) -> Iterator[tuple[Route, Service]]:
    cookies: dict[frozenset[str], AffinityCookie] = {}
    routes: Sequence[Message] = wire["routes"]
    if wire["isSourceForgeable"]:
        routes = [_without_source_test(it) for it in routes]
    for own in routes:
        route = Route(
            Matcher(own["host"], own["path"], [_read_condition(it) for it in own["when"]]),
            own["backends"],
            prefix=own["replacePrefix"],
            rewrites=[Rewrite(*it) for it in own["rewritePath"]],
            admits=_make_admission(own["sourceRanges"], wire),
            redirects=own["redirectToHttps"],
            answer=None if own["answer"] is None else StaticResponse(**own["answer"]),
            is_guard=own["isGuard"] and wire["isInWrittenOrder"],
        )
        service = Service(wire, own)
        service.rewriting = None if route.prefix is None else route
        if default.cookie is not None and route.backends and "cookieAffinity" not in own["own"]:
            # Each set of backends needs its own cookie. Otherwise requests to two routes would overwrite each other's
            # cookie.
            name = b"%b-%b" % (wire["cookieAffinity"].encode(), _token_of(service.name)[:6])
            service.cookie = cookies.setdefault(route.backends, AffinityCookie(name, default.cookie))
        yield route, service


def _make_routes(wire: Message, routes: Sequence[Route]) -> Routes | None:
    """Return the router of a listener; None if every request may simply go to any backend."""
    admits = _make_admission(wire["requestSourceRanges"], wire)
    redirects = wire["redirectToHttps"]
    challenge_file = wire["challengeFile"]
    if not routes and admits is None and not redirects and not challenge_file:
        return None
    return Routes(
        routes,
        admits=admits,
        redirects=redirects,
        https_port=wire["httpsPort"],
        is_in_order=wire["isInWrittenOrder"],
        read_challenge=partial(_read_challenge, challenge_file) if challenge_file else None,
    )


def _read_challenge(file: str) -> bytes:
    """Return the answer to the current HTTP-01 challenge; empty if there is none.

    The worker reads the file for each such request, so that the agent need not wait until all workers have the answer.
    """
    try:
        return read_text(file).encode("latin-1")
    except OSError:
        return b""


def _read_pages(pages: Sequence[Message], contents: Contents) -> Iterator[tuple[int, tuple[bytes, bytes]]]:
    """Yield the status, content type and body of each error page whose content is available."""
    for page in pages:
        if page["file"] is None:
            yield page["status"], (page["contentType"].encode(), page["text"].encode(errors="replace"))
        elif texts := contents.get(key_of((PLAIN, page["file"]))):
            yield page["status"], (page["contentType"].encode(), texts[0].encode("latin-1"))
