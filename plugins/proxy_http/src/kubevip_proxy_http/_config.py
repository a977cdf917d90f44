"""The configuration classes of the proxy `http`.

`HttpConfig` configures the proxy as a whole, and `HttpOptions` configures one load balancer, under its key `http`. The
docstrings of their fields become the configuration reference. `wire_options` encodes the options as JSON for the worker
processes that relay the traffic.
"""

from __future__ import annotations

from ipaddress import IPv4Network, IPv6Network, ip_network
from pathlib import Path
from typing import TYPE_CHECKING, ClassVar, Literal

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
    tries_field,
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

_USE_ENVOY = 'only `proxy: envoy` has HTTP/2 and compression; put it in front, as in the guide "Serve HTTP/2"'


@frozen(kw_only=True)
class HttpConfig:
    """The proxy `http` balances HTTP/1.1 requests, and can terminate TLS and route by host and path.

    This proxy serves the load balancers of `type: http`, unless they name another `proxy`.
    """

    workers: int | Literal["auto"] = 1
    """The number of worker processes that carry the traffic, from 1 to 256. `auto` starts one for each CPU. Each worker
    uses about 15 MB of memory.
    """

    def __attrs_post_init__(self) -> None:
        check_workers(self.workers)


@frozen(kw_only=True)
class ErrorPage:
    """An error page replaces the line of text with which the proxy reports one of its own errors.

    Set either `file` or `text`. Error responses that come from a backend are not changed.
    """

    status: int
    """The status of the error that gets this page: 400, 403, 404, 408, 414, 431, 501, 502, 503, 504 or 505. Each status
    can have only one page.
    """
    file: Path | None = None
    """A file that contains the body of the page. kubevip reads the file again when it changes."""
    text: str | None = None
    """The body of the page, at most 64 KiB. Use this key instead of `file`."""
    content_type: str = "text/html; charset=utf-8"
    """The `Content-Type` header of the page."""

    def __attrs_post_init__(self) -> None:
        if (self.file is None) == (self.text is None):
            raise ValueError("expected either file or text")
        if self.status not in _OWN_ERRORS:
            raise ValueError(f"status: expected one of {', '.join(map(str, _OWN_ERRORS))}, got {self.status}")
        check_content(self.text or "", self.content_type)


@frozen(kw_only=True)
class AccessLog:
    """The access log gets one line for each request, including the requests that the proxy refuses."""

    file: OutputFile
    """The file to which the proxy appends the lines. You can move the file away at any time to rotate it, because the
    proxy creates a new one within a second. `/dev/stdout` and `/dev/stderr` stand for the output of the daemon. Under
    the systemd unit, use a file in `/var/log/kubevip`.
    """
    format: Literal["combined", "json"] = "combined"
    """The format of the lines. `combined` is the format that Apache and nginx use. `json` writes one JSON object on
    each line.
    """


@frozen(kw_only=True)
class HttpOptions(RelayOptions):
    """These options apply to one load balancer that uses the proxy `http`."""

    advice_for_unknown_keys: ClassVar[dict[str, str]] = {"http2": _USE_ENVOY, "compression": _USE_ENVOY}

    tries: int = tries_field()
    """How many backends the proxy tries for one request, from 1 to 16. The proxy tries each backend at most once. If
    all tries fail, the client gets the status 502. If a backend may already have received the request, the proxy
    retries only reads such as GET, and a PUT or DELETE whose connection the backend has closed. The client must have
    sent the whole body together with the headers. Unless you set this key, the proxy also hides a quick restart: for 3
    seconds after a backend begins to refuse connections, a request that no backend accepts waits, and the proxy tries
    again every second.
    """
    header_timeout: Duration = field(default=Duration(10.0))
    """How long a client may take to send the headers of a request, counted from their first byte. A slower client gets
    the status 408.
    """
    request_timeout: Duration = field(default=Duration(60.0))
    """How long a client may pause while it sends the body of a request. After a longer pause the client gets the status
    408. This is also the default for `keepAliveTimeout`.
    """
    response_timeout: Duration = field(default=Duration(60.0))
    """How long a backend may take to begin its response. If the backend takes longer, the client gets the status 504.
    """
    idle_timeout: Duration = field(default=Duration(3600.0))
    """How long a response may carry no data before the proxy resets the connection. The same limit applies to a
    connection that has switched to another protocol, such as a WebSocket or `kubectl exec`.
    """
    half_closed_timeout: Duration = field(default=Duration(5.0))
    """How long a request waits for its response after the client has closed its side of the connection. The proxy then
    tests whether the client is gone, and if so ends the request at the backend. A script that closes only its sending
    side still gets its response. But once a response without a `Content-Length` has begun, the proxy resets such a
    client after 15 seconds without data, or after this timeout if it is longer.
    """
    keep_absolute_urls: bool = False
    """If true, a request such as `GET http://example.org/a` reaches the backend with its whole URL, which a backend
    that is a forward proxy needs. By default the backend gets `GET /a`, with the host in the header `Host`.
    """
    max_header_bytes: int = 32_768
    """The maximum size of the URL and the headers of a request together, from 1024 to 1048576 bytes. A larger request
    gets the status 414 or 431. A request may also have at most 128 headers. The same limit applies to the headers of a
    response, but is never less than 32 KiB there. If a backend sends larger headers, the client gets the status 502.
    """
    keep_alive_timeout: Duration | None = None
    """How long the proxy keeps a client's connection open between two requests. With `0s`, the proxy closes the
    connection after each response. The default is `requestTimeout`.
    """
    reuse_connections: bool | None = None
    """By default the proxy keeps a connection to a backend open for further requests, but a client's first request gets
    a new connection if it is a write, such as a POST, PUT or DELETE. If true, that request reuses a connection too,
    which is faster, but can fail when the backend reloads or dies. If false, the proxy sends each request with
    `Connection: close`, and closes the connection after the response.
    """
    cookie_affinity: str | None = None
    """Turns on sticky sessions by cookie, and gives the cookie's name: 1 to 64 letters, digits, `_` or `-`. The cookie
    keeps a client on its backend, even after that backend has been drained. Unlike `clientAffinity`, the cookie tells
    apart clients behind one NAT address. The cookie's value reveals nothing about the backend. By default the proxy
    sets no cookie.
    """
    routes: tuple[Route, ...] = ()
    """Rules that send requests to different backends, or treat them differently, according to their host, path or other
    properties. A request that matches no route goes to the default backends: those of the load balancer's `backends`
    that are not listed in any route.
    """
    route_order: Literal["specific", "written"] = "specific"
    """Which route serves a request that matches several routes. With `specific`, the route with the most specific host
    wins, and among those the route with the longest path. With `written`, the first matching route in the list wins.
    """
    error_pages: tuple[ErrorPage, ...] = ()
    """Pages of your own for the errors that the proxy itself reports, such as 503. Each page needs either `file` or
    `text`. Error responses that come from a backend are not changed.
    """
    source_ranges: tuple[IPv4Network | IPv6Network, ...] = ()
    """The networks whose clients may send requests, such as `[192.168.0.0/24]`. All other clients get the status 403.
    By default every client is served. Behind a proxy in `trustedProxies` or `proxyProtocolFrom`, kubevip tests the
    client address that this proxy reports.
    """
    redirect_to_https: bool = False
    """If true, the proxy redirects every request that did not arrive by HTTPS to the same URL with `https://`. GET and
    HEAD requests get the status 301, and other requests get 308. A load balancer that only redirects needs no backends.
    """
    https_port: int = 443
    """The port in the URLs to which `redirectToHttps` redirects."""
    acme_challenges: bool = False
    """If true, the proxy answers the CA's HTTP-01 challenges for the agent `acme`. Set this key on port 80. With
    `tls.automaticCertificates`, the proxy answers them without this key. Neither routes nor `redirectToHttps` or
    `sourceRanges` apply to the request of such a challenge. Other requests below `/.well-known/acme-challenge/` are
    served as usual.
    """
    request_headers: RequestHeaders = field(factory=RequestHeaders)
    """Changes to the headers of every request. The changes are applied after the proxy has added its own headers, such
    as `X-Forwarded-For`. Values are plain text, without variables. You can set `Host`, but not add or remove it. You
    cannot change `Connection`, `Content-Length`, `Keep-Alive`, `TE`, `Transfer-Encoding` or `Upgrade`, because the
    proxy writes these headers for each connection.
    """
    response_headers: Headers = field(factory=Headers)
    """Changes to the headers of every response, including the responses that the proxy makes itself. Values are plain
    text, without variables. You cannot change `Connection`, `Content-Length`, `Keep-Alive`, `TE`, `Transfer-Encoding`
    or `Upgrade`, because the proxy writes these headers for each connection.
    """
    trusted_proxies: tuple[IPv4Network | IPv6Network, ...] = ()
    """The networks of trusted proxies in front of kubevip. If a request comes from one of these networks, kubevip keeps
    its forwarding headers and appends to them. In all other requests, kubevip replaces these headers. The forwarding
    headers are `Forwarded`, `X-Forwarded-For`, `X-Forwarded-Host`, `X-Forwarded-Port` and `X-Forwarded-Proto`. It also
    removes `X-Real-IP`, `X-Forwarded-Protocol`, `X-Forwarded-Scheme`, `X-Forwarded-Ssl` and `Front-End-Https` from
    these other requests. As the client's address, kubevip uses the last address in `X-Forwarded-For` that is not a
    trusted proxy. Networks that contain every address, such as `0.0.0.0/0`, cannot be combined with `sourceRanges` or
    with a condition on the source, because any client could then choose its address.
    """
    request_id: bool = False
    """If true, each request gets a header `X-Request-Id`. The same ID goes to the backend, to the client and into the
    access log. An ID that a proxy in `trustedProxies` has set is kept.
    """
    access_log: AccessLog | None = None
    """Turns on the access log, which has one line for each request, including the requests that the proxy refuses. By
    default no access log is written.
    """
    tls: FrontTls | None = None
    """Makes the load balancer terminate TLS, so that clients use HTTPS. By default clients use plain HTTP."""
    backend_tls: BackendTls = field(factory=BackendTls)
    """The TLS settings for connections to backends whose URL begins with `https://`. If a backend's certificate cannot
    be verified, clients get the status 502, and `kubevip status` shows the reason.
    """

    def find_problems(self) -> list[str]:
        """Return a problem for each invalid option."""
        problems = find_bad_timeouts(
            headerTimeout=self.header_timeout,
            requestTimeout=self.request_timeout,
            responseTimeout=self.response_timeout,
            halfClosedTimeout=self.half_closed_timeout,
        )
        problems += super().find_problems()
        problems += find_bad_numbers(
            httpsPort=(self.https_port, 1, 65535), maxHeaderBytes=(self.max_header_bytes, 1024, 1 << 20)
        )
        problems += self.find_route_conflicts(route.backends for route in self.routes)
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

    def find_forgeable_keys(self) -> dict[str, str]:
        """Return a message for each key with which any client could choose the address that a rule tests."""
        has_rules = self.source_ranges or any(it.source_ranges or it.tests_source for it in self.routes)
        return self._find_forgeable(trustedProxies=self.trusted_proxies) if has_rules else {}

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


def wire_options(options: HttpOptions, workers: int, challenge_file: str = "") -> Message:
    """Return the options for each of `workers` processes; they share the connections evenly."""
    # The entry module imports this one, and must stay light.
    from kubevip_proxy_http._rerouting import Rerouting, list_flows

    answers_itself = options.redirect_to_https or options.acme_challenges or any(it.answer for it in options.routes)
    # A proxy in front may redirect the CA to HTTPS.
    answers_challenges = options.acme_challenges or (options.tls is not None and options.tls.automatic_certificates)
    names = name_routes([(route.name, route.host + route.path) for route in options.routes])
    rerouting = Rerouting(options.routes, options.request_headers)
    routes = [
        _wire_route(name, route, options) | {"reroutes": rerouting.applies_to(route)}
        for name, route in zip(names, options.routes, strict=True)
    ]
    forgeable = "; ".join(options.find_forgeable_keys().values())
    return options.wire(workers) | {
        "warning": forgeable,
        "isSourceForgeable": bool(forgeable),
        "headerSeconds": options.header_timeout,
        "requestSeconds": options.request_timeout,
        "responseSeconds": options.response_timeout,
        "halfClosedSeconds": options.half_closed_timeout,
        "keepAbsoluteUrls": options.keep_absolute_urls,
        "keepAliveSeconds": options.keep_alive_timeout,
        "reuseConnections": options.reuse_connections,
        "mostHeaderBytes": options.max_header_bytes,
        "cookieAffinity": options.cookie_affinity,
        "routes": routes,
        "reroutes": rerouting.applies_to_default(),
        "flows": list_flows(options),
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
        "needsBackends": not answers_itself,
        "challengeFile": challenge_file if answers_challenges else "",
        "httpsPort": options.https_port,
        "requestHeaders": _wire_headers(options.request_headers),
        "responseHeaders": _wire_headers(options.response_headers),
        "latencyBounds": RequestCounts.BOUNDS_SECONDS,
        "trustedProxies": [str(network) for network in options.trusted_proxies],
        "requestId": options.request_id,
        "accessLog": None if options.access_log is None else (str(options.access_log.file), options.access_log.format),
        "tls": None if options.tls is None else options.tls.wire(),
        "backendTls": _wire_backend_tls(options.backend_tls),
        "pemFiles": [files for _, files in options.find_files()],
    }


def _wire_route(name: str, route: Route, options: HttpOptions) -> Message:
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
    only_redirects = redirects and not route.backends
    only_restricts = not route.takes_requests and options.route_order == "written"
    wire = {
        "name": name,
        "host": route.host,
        "path": route.path,
        "when": [_wire_condition(it) for it in route.when],
        "backends": route.backends,
        "answer": None if route.answer is None else asdict(route.answer),
        "isGuard": not route.takes_requests,
        "needsBackends": route.answer is None and not only_redirects and not only_restricts,
        "replacePrefix": route.replace_prefix,
        "rewritePath": [(it.pattern, it.to) for it in route.rewrite_path],
        "sourceRanges": [str(network) for network in route.source_ranges],
        "redirectToHttps": redirects,
        "requestHeaders": _wire_headers(route.request_headers or Headers()),
        "responseHeaders": _wire_headers(route.response_headers or Headers()),
        "healthCheck": None if route.health_check is None else wire_check(route.health_check),
        "own": {key: value for key, value in own.items() if value is not None},
    }
    return wire if route.backend_tls is None else {**wire, "backendTls": _wire_backend_tls(route.backend_tls)}


def _wire_condition(condition: Condition) -> Message:
    ((test, texts),) = condition.tests.items()
    return {
        "part": condition.of,
        "test": test,
        "texts": [str(ip_network(it)) for it in texts] if condition.of == "source" else texts,
        "field": condition.field_name,
        "ignores_case": condition.ignore_case,
        "is_negated": condition.negate,
    }


def _wire_headers(headers: Headers) -> Message:
    replaced = {name: str(value).strip() for name, value in headers.set.items()}
    added = {name: str(value).strip() for name, value in headers.add.items()}
    of_client = headers.client_address if isinstance(headers, RequestHeaders) else ()
    return {"set": replaced, "remove": headers.remove, "add": added, "clientAddress": of_client}


def _wire_backend_tls(tls: BackendTls) -> Message:
    # Unused keys are left out, because an upgrade keeps the results of a check only if its encoding stays the same.
    optional = {"serverNameFromHost": tls.server_name_from_host, "ciphers": tls.ciphers}
    return {
        **{key: value for key, value in optional.items() if value},
        "caFile": None if tls.ca_file is None else str(tls.ca_file),
        "verify": tls.verify,
        "serverName": tls.server_name,
        "certificate": None if tls.cert_file is None else (str(tls.cert_file), str(tls.key_file or tls.cert_file)),
    }
