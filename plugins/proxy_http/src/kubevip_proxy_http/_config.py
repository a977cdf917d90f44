"""User settings: for the provider, and for each load balancer under `http:`."""

from __future__ import annotations

import re
from collections.abc import Mapping
from ipaddress import IPv4Network, IPv6Network
from pathlib import Path
from typing import TYPE_CHECKING, Literal

from attrs import field, frozen

from kubevip import Duration, RequestCounts
from kubevip_dataplane.options import (
    BackendTls,
    Certificate,
    FrontTls,
    RelayOptions,
    check_workers,
    find_bad_numbers,
    find_bad_timeouts,
    find_pem_files,
)
from kubevip_proxy_http._message.grammar import TOKEN

if TYPE_CHECKING:
    from kubevip_dataplane.pool import Message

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
    """The host of the requests, or `*.example.org` for all hosts below it; left out: any."""
    path: str = "/"
    """The path of the requests, including all paths below it."""
    backends: tuple[str, ...] = ()
    """The backends of this load balancer that serve these requests, as `HOST:PORT`; left out: the backends that no
    route names."""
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
    """The access log: a line for each request."""

    file: Path
    """The file that lines are appended to. It may be moved away at any time; a new one is made within a second.
    `/dev/stdout` and `/dev/stderr` are those of the daemon."""
    format: Literal["combined", "json"] = "combined"
    """The format of Apache and nginx, or a JSON object a line."""


@frozen(kw_only=True)
class HttpOptions(RelayOptions):
    """One load balancer's options for relaying its requests."""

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
    max_header_bytes: int = 32_768
    """Longest header of a request; the client of a longer one gets a 431."""
    cookie_affinity: str | None = None
    """The name of a cookie that keeps a client at its backend, also behind a translated address. Its value reveals
    nothing about the backend."""
    routes: tuple[Route, ...] = ()
    """Which backends serve a host, or a path and the paths below it: the most specific route that fits. Other requests
    go to the backends that no route names."""
    source_ranges: tuple[IPv4Network | IPv6Network, ...] = ()
    """Networks whose clients are served; others get a 403. Default: all clients. Behind a proxy of `trustedProxies` or
    `proxyProtocolFrom` the client is the one that this proxy names."""
    redirect_to_https: bool = False
    """Whether requests that did not come by HTTPS are redirected to it: GET and HEAD by a 301, others by a 308."""
    https_port: int = 443
    """The port that requests are redirected to."""
    request_headers: Headers = field(factory=Headers)
    """Fields that are set and removed in each request, after the proxy has added its own."""
    response_headers: Headers = field(factory=Headers)
    """Fields that are set and removed in each response, the proxy's own included."""
    trusted_proxies: tuple[IPv4Network | IPv6Network, ...] = ()
    """Networks of proxies whose `X-Forwarded-*` and `Forwarded` are believed and continued; others' are replaced."""
    request_id: bool = False
    """Whether each request gets an `X-Request-Id`, for the backend, the client and the access log. One that a trusted
    proxy gave is kept."""
    access_log: AccessLog | None = None
    """The access log; left out: none is written."""
    tls: FrontTls | None = None
    """The TLS settings for clients; left out: without TLS."""
    backend_tls: BackendTls = field(factory=BackendTls)
    """The TLS settings for backends of `https://`."""

    def find_problems(self) -> list[str]:
        """Return a problem for each invalid option."""
        problems = find_bad_timeouts(
            headerTimeout=self.header_timeout,
            requestTimeout=self.request_timeout,
            responseTimeout=self.response_timeout,
        )
        problems += super().find_problems()
        problems += find_bad_numbers(
            httpsPort=(self.https_port, 1, 65535), maxHeaderBytes=(self.max_header_bytes, 1024, 1 << 20)
        )
        if self.cookie_affinity is not None and not re.fullmatch(r"[0-9A-Za-z_-]{1,64}", self.cookie_affinity):
            problems.append(f"cookieAffinity: expected 1-64 letters, digits, _ or -, got {self.cookie_affinity[:80]!r}")
        return problems


def wire_options(options: HttpOptions, workers: int) -> Message:
    """Return the options for each of `workers` processes; they share the connections evenly."""
    return options.wire(workers) | {
        "headerSeconds": options.header_timeout,
        "requestSeconds": options.request_timeout,
        "responseSeconds": options.response_timeout,
        "mostHeaderBytes": options.max_header_bytes,
        "cookieAffinity": options.cookie_affinity,
        "routes": [_route(route, options) for route in options.routes],
        "requestSourceRanges": [str(network) for network in options.source_ranges],
        "redirectToHttps": options.redirect_to_https,
        "needsBackends": not options.redirect_to_https,
        "httpsPort": options.https_port,
        "requestHeaders": _headers(options.request_headers),
        "responseHeaders": _headers(options.response_headers),
        "latencyBounds": RequestCounts.BOUNDS_SECONDS,
        "trustedProxies": [str(network) for network in options.trusted_proxies],
        "requestId": options.request_id,
        "accessLog": None if options.access_log is None else (str(options.access_log.file), options.access_log.format),
        "tls": None if options.tls is None else _front(options.tls),
        "backendTls": _back(options.backend_tls),
        "pemFiles": [files for _, files in find_pem_files(options.tls, options.backend_tls)],
    }


def _route(route: Route, options: HttpOptions) -> Message:
    return {
        "host": route.host,
        "path": route.path,
        "backends": route.backends,
        "replacePrefix": route.replace_prefix,
        "sourceRanges": [str(network) for network in route.source_ranges],
        "redirectToHttps": options.redirect_to_https if route.redirect_to_https is None else route.redirect_to_https,
    }


def _headers(headers: Headers) -> Message:
    return {"set": {name: str(value).strip() for name, value in headers.set.items()}, "remove": headers.remove}


def _front(tls: FrontTls) -> Message:
    return {
        "certificates": [it.files for it in tls.certificates],
        "clientCaFile": None if tls.client_ca_file is None else str(tls.client_ca_file),
        "isClientCertificateNeeded": tls.client_certificate == "required",
    }


def _back(tls: BackendTls) -> Message:
    return {
        "caFile": None if tls.ca_file is None else str(tls.ca_file),
        "verify": tls.verify,
        "serverName": tls.server_name,
        "certificate": None if tls.cert_file is None else (str(tls.cert_file), str(tls.key_file or tls.cert_file)),
    }
