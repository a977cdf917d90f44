"""User settings: for the provider, and for each load balancer under `http:`."""

from __future__ import annotations

from ipaddress import IPv4Network, IPv6Network, ip_network
from pathlib import Path
from typing import TYPE_CHECKING, Literal

from attrs import asdict, field, frozen

from kubevip import Duration, OutputFile, RequestCounts
from kubevip_dataplane.options import (
    BackendTls,
    Certificate,
    RelayOptions,
    check_workers,
    find_bad_numbers,
    find_bad_timeouts,
    find_disagreements,
    find_pem_files,
    name_routes,
    wire_check,
)
from kubevip_dataplane.options import WorkerTls as FrontTls
from kubevip_proxy_http._route_config import Headers, RequestHeaders, Route, check_content, find_bad_cookie

if TYPE_CHECKING:
    from collections.abc import Iterator

    from kubevip_dataplane.pem import PemFiles
    from kubevip_dataplane.pool import Message
    from kubevip_proxy_http._route_config import Condition

__all__ = ["AccessLog", "BackendTls", "Certificate", "FrontTls", "Headers", "HttpConfig", "HttpOptions", "Route"]

#: The statuses of the errors that the proxy answers by itself.
_OWN_ERRORS = (400, 403, 404, 408, 414, 431, 501, 502, 503, 504, 505)


@frozen(kw_only=True)
class HttpConfig:
    """An instance of the HTTP proxy."""

    workers: int | Literal["auto"] = 1
    """Processes that relay; `auto` is one per CPU. Each takes about 15 MB of memory."""

    def __attrs_post_init__(self) -> None:
        check_workers(self.workers)


@frozen(kw_only=True)
class ErrorPage:
    """The body of one of the proxy's own errors."""

    status: int
    """The status of that error."""
    file: Path | None = None
    """The file that has the body; it is read again when it changes."""
    text: str | None = None
    """The body itself."""
    content_type: str = "text/html; charset=utf-8"
    """The body's type."""

    def __attrs_post_init__(self) -> None:
        if (self.file is None) == (self.text is None):
            raise ValueError("expected either file or text")
        if self.status not in _OWN_ERRORS:
            raise ValueError(f"status: expected one of {', '.join(map(str, _OWN_ERRORS))}, got {self.status}")
        check_content(self.text or "", self.content_type)


@frozen(kw_only=True)
class AccessLog:
    """The access log: a line for each request."""

    file: OutputFile
    """The file that lines are appended to. It may be moved away at any time; a new one is made within a second.
    `/dev/stdout` and `/dev/stderr` are those of the daemon."""
    format: Literal["combined", "json"] = "combined"
    """The format of Apache and nginx, or a JSON object a line."""


@frozen(kw_only=True)
class HttpOptions(RelayOptions):
    """One load balancer's options for relaying its requests."""

    tries: int = 3
    """The number of backends that are tried for one request, each at most once, before the client gets a 502. A request
    that a backend may have started to process is retried only if that is safe: GET, HEAD, OPTIONS, PUT and DELETE
    without a body."""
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
    """The most bytes in the first line and the headers of a request, or of a response. Responses may always have
    32 KiB."""
    keep_alive_timeout: Duration | None = None
    """How long a client may be silent between two requests; 0: its connection ends with each response. Default:
    `requestTimeout`."""
    reuse_connections: bool = True
    """Whether a connection to a backend is kept for further requests. With `false` it ends with its response."""
    cookie_affinity: str | None = None
    """The name of a cookie for sticky sessions, which also works behind NAT. Its value reveals nothing about the
    backend."""
    routes: tuple[Route, ...] = ()
    """Which backends serve a host, or a path and the paths below it: one of the routes that fit. Other requests go
    to the backends that no route names."""
    route_order: Literal["specific", "written"] = "specific"
    """Which route serves a request that matches several: the most specific route, or the first."""
    error_pages: tuple[ErrorPage, ...] = ()
    """Bodies for the proxy's own errors."""
    source_ranges: tuple[IPv4Network | IPv6Network, ...] = ()
    """Networks whose clients are served; others get a 403. Default: all clients. Behind a proxy of `trustedProxies` or
    `proxyProtocolFrom` the client is the one that this proxy names."""
    redirect_to_https: bool = False
    """Whether requests that did not come by HTTPS are redirected to it: GET and HEAD by a 301, others by a 308."""
    https_port: int = 443
    """The port that requests are redirected to."""
    request_headers: RequestHeaders = field(factory=RequestHeaders)
    """Headers to set and remove in each request, after the proxy has added its own."""
    response_headers: Headers = field(factory=Headers)
    """Headers to set and remove in each response, including the proxy's own responses."""
    trusted_proxies: tuple[IPv4Network | IPv6Network, ...] = ()
    """Networks of proxies whose `X-Forwarded-*` and `Forwarded` headers are trusted and appended to. For other clients
    these headers are replaced."""
    request_id: bool = False
    """Whether each request gets an `X-Request-Id`, for the backend, the client and the access log. One that a trusted
    proxy gave is kept."""
    access_log: AccessLog | None = None
    """The access log; default: none is written."""
    tls: FrontTls | None = None
    """The TLS settings for clients; default: without TLS."""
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
        problems += find_bad_cookie(self.cookie_affinity)
        problems += find_disagreements("healthCheck", ((it.backends, it.health_check) for it in self.routes))
        problems += find_disagreements("backendTls", ((it.backends, it.backend_tls) for it in self.routes))
        if self.keep_alive_timeout is not None and self.keep_alive_timeout < 0:
            problems.append("keepAliveTimeout: expected 0 s or more")
        if self.route_order != "written" and any(route.when for route in self.routes):
            problems.append(
                "routes: when needs `routeOrder: written`, because no condition is more specific than another"
            )
        if len({page.status for page in self.error_pages}) < len(self.error_pages):
            problems.append("errorPages: two have the same status; keep one")
        return problems

    def find_files(self) -> Iterator[tuple[tuple[str | int, ...], PemFiles]]:
        """Yield the files that the workers need, each with its path in the configuration."""
        from kubevip_dataplane.pem import PLAIN

        yield from find_pem_files(self.tls, self.backend_tls)
        for index, route in enumerate(self.routes):
            for path, files in find_pem_files(None, route.backend_tls or BackendTls()):
                yield ("routes", index, *path), files
        for index, page in enumerate(self.error_pages):
            if page.file is not None:
                yield ("errorPages", index, "file"), (PLAIN, str(page.file))


def wire_options(options: HttpOptions, workers: int) -> Message:
    """Return the options for each of `workers` processes; they share the connections evenly."""
    names = name_routes([(route.name, route.host + route.path) for route in options.routes])
    return options.wire(workers) | {
        "headerSeconds": options.header_timeout,
        "requestSeconds": options.request_timeout,
        "responseSeconds": options.response_timeout,
        "keepAliveSeconds": options.keep_alive_timeout,
        "reuseConnections": options.reuse_connections,
        "mostHeaderBytes": options.max_header_bytes,
        "cookieAffinity": options.cookie_affinity,
        "routes": [_route(name, route, options) for name, route in zip(names, options.routes, strict=True)],
        "isInWrittenOrder": options.route_order == "written",
        "usesDrained": any(it.cookie_affinity for it in options.routes) or bool(options.cookie_affinity),
        "errorPages": [
            {
                "status": page.status,
                "file": page.file and str(page.file),
                "text": page.text,
                "contentType": page.content_type,
            }
            for page in options.error_pages
        ],
        "requestSourceRanges": [str(network) for network in options.source_ranges],
        "redirectToHttps": options.redirect_to_https,
        "needsBackends": not options.redirect_to_https and not any(route.answer for route in options.routes),
        "httpsPort": options.https_port,
        "requestHeaders": _headers(options.request_headers),
        "responseHeaders": _headers(options.response_headers),
        "latencyBounds": RequestCounts.BOUNDS_SECONDS,
        "trustedProxies": [str(network) for network in options.trusted_proxies],
        "requestId": options.request_id,
        "accessLog": None if options.access_log is None else (str(options.access_log.file), options.access_log.format),
        "tls": None if options.tls is None else options.tls.wire(),
        "backendTls": _back(options.backend_tls),
        "pemFiles": [files for _, files in options.find_files()],
    }


def _route(name: str, route: Route, options: HttpOptions) -> Message:
    """Encode a route. `own` holds the options that the route overrides, under the load balancer's keys."""
    redirects = options.redirect_to_https if route.redirect_to_https is None else route.redirect_to_https
    own = {
        "cookieAffinity": route.cookie_affinity,
        "clientAffinity": route.client_affinity,
        "balance": route.balance,
        "reuseConnections": route.reuse_connections,
        "connectSeconds": route.connect_timeout,
        "responseSeconds": route.response_timeout,
        "idleSeconds": route.idle_timeout,
    }
    wire = {
        "name": name,
        "host": route.host,
        "path": route.path,
        "when": [_condition(it) for it in route.when],
        "backends": route.backends,
        "answer": None if route.answer is None else asdict(route.answer),
        "isGuard": not route.takes_requests,
        "needsBackends": route.answer is None
        and (bool(route.backends) or not redirects)
        and (route.takes_requests or options.route_order != "written"),
        "replacePrefix": route.replace_prefix,
        "rewritePath": [(it.pattern, it.to) for it in route.rewrite_path],
        "sourceRanges": [str(network) for network in route.source_ranges],
        "redirectToHttps": redirects,
        "requestHeaders": _headers(route.request_headers or Headers()),
        "responseHeaders": _headers(route.response_headers or Headers()),
        "healthCheck": None if route.health_check is None else wire_check(route.health_check),
        "own": {key: value for key, value in own.items() if value is not None},
    }
    return wire if route.backend_tls is None else {**wire, "backendTls": _back(route.backend_tls)}


def _condition(condition: Condition) -> Message:
    ((test, texts),) = condition.tests.items()
    return {
        "part": condition.of,
        "test": test,
        "texts": [str(ip_network(it)) for it in texts] if condition.of == "source" else texts,
        "field": condition.field_name,
        "ignores_case": condition.ignore_case,
        "is_negated": condition.negate,
    }


def _headers(headers: Headers) -> Message:
    replaced, added = ({name: str(value).strip() for name, value in it.items()} for it in (headers.set, headers.add))
    of_client = headers.client_address if isinstance(headers, RequestHeaders) else ()
    return {"set": replaced, "remove": headers.remove, "add": added, "clientAddress": of_client}


def _back(tls: BackendTls) -> Message:
    return {
        "caFile": None if tls.ca_file is None else str(tls.ca_file),
        "verify": tls.verify,
        "serverName": tls.server_name,
        "certificate": None if tls.cert_file is None else (str(tls.cert_file), str(tls.key_file or tls.cert_file)),
    }
