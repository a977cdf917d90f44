"""User settings: for the provider, and for each load balancer under `http:`."""

from __future__ import annotations

import re
from collections.abc import Mapping
from ipaddress import IPv4Network, IPv6Network
from pathlib import Path
from typing import Literal

from attrs import field, frozen

from kubevip import Duration
from kubevip_dataplane.options import (
    BackendLimit,
    BackendTls,
    Certificate,
    FrontTls,
    check_workers,
    find_bad_numbers,
    find_bad_timeouts,
)
from kubevip_proxy_http._message.grammar import TOKEN

__all__ = ["AccessLog", "BackendTls", "Certificate", "FrontTls", "Headers", "HttpConfig", "HttpOptions", "Route"]

#: The proxy writes these fields itself: they say where a message ends, or are about one connection.
_FRAMING = ("connection", "content-length", "keep-alive", "te", "transfer-encoding", "upgrade")


@frozen(kw_only=True)
class HttpConfig:
    """An instance of the HTTP proxy."""

    workers: int | Literal["auto"] = 1
    """Processes that relay; `auto` is one per CPU. Each takes about 15 MB of memory."""

    def __attrs_post_init__(self) -> None:
        check_workers(self.workers)


@frozen(kw_only=True)
class Route:
    """Requests that go to some of the backends only, or are treated in a way of their own."""

    host: str = ""
    """The host that they are for, or `*.example.org` for all below it; left out: any."""
    path: str = "/"
    """The path that they ask for, with what is below it."""
    backends: tuple[str, ...] = ()
    """The backends of this load balancer that serve these requests, as `HOST:PORT`; left out: those that no route
    names."""
    replace_prefix: str | None = None
    """The path that backends get in place of `path`; `/` strips it."""
    source_ranges: tuple[IPv4Network | IPv6Network, ...] = ()
    """Networks whose clients may send these requests; others get a 403. The load balancer's own list applies, too."""
    redirect_to_https: bool | None = None
    """Whether these requests are redirected to HTTPS; left out: as the load balancer says."""

    def __attrs_post_init__(self) -> None:
        if not self.path.startswith("/"):
            raise ValueError(f"expected a path like /shop, got {self.path!r}")
        if self.replace_prefix is not None and not re.fullmatch(r"/[^?#]*", self.replace_prefix):
            raise ValueError(f"replacePrefix: expected a path like / or /v2, got {self.replace_prefix[:80]!r}")
        if not (self.backends or self.source_ranges or self.replace_prefix or self.redirect_to_https is not None):
            raise ValueError("backends lists nothing, and no other key says what these requests get")


@frozen(kw_only=True)
class Headers:
    """Changes to the header fields of each request, or of each response."""

    set: Mapping[str, str | int] = field(factory=dict[str, str | int])
    """Fields by name; each takes the place of all fields of that name."""
    remove: tuple[str, ...] = ()
    """Names of fields that are left out."""

    def __attrs_post_init__(self) -> None:
        problems: list[str] = []
        for name in (*self.set, *self.remove):
            if not re.fullmatch(TOKEN.decode(), name):
                problems.append(f"expected the name of a field, like X-Frame-Options, got {name[:80]!r}")
            elif name.lower().replace("_", "-") in _FRAMING:
                problems.append(f"{name} cannot be changed: the proxy writes it for each connection")
        if any(name.lower() == "host" for name in self.remove):
            problems.append("Host cannot be removed; set it instead")
        if len({name.lower() for name in self.set}) < len(self.set):
            problems.append("set names a field twice; upper and lower case are the same there")
        for name, value in self.set.items():
            if not str(value).replace("\t", " ").isprintable():
                problems.append(f"the value of {name[:80]!r} has a line break or another control character")
        if problems:
            raise ValueError("; ".join(problems))


@frozen(kw_only=True)
class AccessLog:
    """Where requests are written down."""

    file: Path
    """The file that lines are appended to. It may be moved away at any time; a new one is made within a second."""
    format: Literal["combined", "json"] = "combined"
    """That of Apache and nginx, or a JSON object a line."""


@frozen(kw_only=True)
class HttpOptions:
    """One load balancer's options for relaying its requests."""

    connect_timeout: Duration = field(default=Duration(1.0))
    """How long a backend may take to accept before the next one is tried. A lost first packet costs a second."""
    tries: int = 3
    """Backends that are tried for one request, each at most once, before the client gets a 502. A request that a
    backend may have begun to deal with is sent again only if that is safe: GET, HEAD, OPTIONS, PUT and DELETE without a
    body."""
    header_timeout: Duration = field(default=Duration(10.0))
    """How long the header of a request may take from its first byte to its last; then the client gets a 408."""
    request_timeout: Duration = field(default=Duration(60.0))
    """How long a client may be silent: between two requests, after which the connection is closed, and within the body
    of one, after which it gets a 408."""
    response_timeout: Duration = field(default=Duration(60.0))
    """How long a backend may take to begin its response; then the client gets a 504."""
    idle_timeout: Duration = field(default=Duration(3600.0))
    """How long a response, or a connection that changed to another protocol (WebSocket, `kubectl exec`), may be silent
    before it is reset."""
    keepalive: Duration = field(default=Duration(30.0))
    """Silence after which the kernel asks whether a peer is still there, in whole seconds; it is given up after as
    long again."""
    max_connections: int = 10_000
    """Clients that a listener has at a time; further ones wait in its queue until one leaves."""
    max_header_bytes: int = 32_768
    """Longest header of a request; the client of a longer one gets a 431."""
    balance: Literal["roundRobin", "leastConnections"] = "roundRobin"
    """How a backend is chosen: in turn, as often as its weight says, or by the fewest clients for its weight.

    The latter suits connections of very different length. Each worker counts its own clients.
    """
    backend_limit: BackendLimit | None = None
    """How many requests one backend gets at a time, and how long others wait; left out: as many as come."""
    slow_start: Duration = field(default=Duration(0.0))
    """How long the share of a backend that came up again, or was added, grows from a tenth to the whole: for those that
    have to warm up. Clients that have a backend of their own keep it."""
    client_affinity: bool = False
    """Whether all requests of one client address go to one backend for as long as it is up. All workers and nodes
    choose the same. Clients behind one translated address share a backend."""
    cookie_affinity: str | None = None
    """The name of a cookie that keeps a client at its backend, also behind a translated address. It names the backend
    in a way that tells nothing of it."""
    routes: tuple[Route, ...] = ()
    """Which backends serve a host, or a path and what is below it: the most special route that fits. Other requests go
    to the backends that no route names."""
    source_ranges: tuple[IPv4Network | IPv6Network, ...] = ()
    """Networks whose clients are served; others get a 403. Default: everybody. Behind a proxy of `trustedProxies` or
    `proxyProtocolFrom` the client is the one that this proxy names."""
    redirect_to_https: bool = False
    """Whether requests that did not come by HTTPS are redirected to it: GET and HEAD by a 301, others by a 308."""
    https_port: int = 443
    """The port that they are redirected to."""
    request_headers: Headers = field(factory=Headers)
    """Fields that are set and removed in each request, after the proxy has added its own."""
    response_headers: Headers = field(factory=Headers)
    """Fields that are set and removed in each response, the proxy's own included."""
    trusted_proxies: tuple[IPv4Network | IPv6Network, ...] = ()
    """Networks of proxies whose `X-Forwarded-*` and `Forwarded` are believed and continued; others' are replaced."""
    proxy_protocol_from: tuple[IPv4Network | IPv6Network, ...] = ()
    """Networks of proxies whose connections begin with the address of their client (PROXY protocol, version 1 or 2).
    One from there without it is ended."""
    request_id: bool = False
    """Whether each request gets an `X-Request-Id`, for the backend, the client and the access log. One that a trusted
    proxy gave is kept."""
    access_log: AccessLog | None = None
    """Where requests are written down; left out: nowhere."""
    tls: FrontTls | None = None
    """The certificates with which clients are met; left out: without TLS."""
    backend_tls: BackendTls = field(factory=BackendTls)
    """How backends of `https://` are met."""

    def __attrs_post_init__(self) -> None:
        problems = find_bad_timeouts(
            connectTimeout=self.connect_timeout,
            headerTimeout=self.header_timeout,
            requestTimeout=self.request_timeout,
            responseTimeout=self.response_timeout,
            idleTimeout=self.idle_timeout,
            keepalive=self.keepalive,
        )
        if self.slow_start < 0:
            problems.append("slowStart: expected 0 s or more")
        problems += find_bad_numbers(
            tries=(self.tries, 1, 16),
            maxConnections=(self.max_connections, 1, 1_000_000),
            httpsPort=(self.https_port, 1, 65535),
            maxHeaderBytes=(self.max_header_bytes, 1024, 1 << 20),
        )
        if self.cookie_affinity is not None and not re.fullmatch(r"[0-9A-Za-z_-]{1,64}", self.cookie_affinity):
            problems.append(f"cookieAffinity: expected 1-64 letters, digits, _ or -, got {self.cookie_affinity[:80]!r}")
        if problems:
            raise ValueError("; ".join(problems))
