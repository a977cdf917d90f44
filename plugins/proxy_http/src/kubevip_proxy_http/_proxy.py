"""Encodes a listener's options for the workers."""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip import RequestCounts

if TYPE_CHECKING:
    from kubevip_dataplane.pool import Message
    from kubevip_proxy_http._config import BackendTls, FrontTls, Headers, HttpOptions, Route


def wire_options(options: HttpOptions, workers: int) -> Message:
    """Return the options for each of `workers` processes; they share the connections evenly."""
    return {
        "connectSeconds": options.connect_timeout,
        "tries": options.tries,
        "headerSeconds": options.header_timeout,
        "requestSeconds": options.request_timeout,
        "responseSeconds": options.response_timeout,
        "idleSeconds": options.idle_timeout,
        "keepaliveSeconds": options.keepalive,
        "mostConnections": -(-options.max_connections // workers),
        "mostHeaderBytes": options.max_header_bytes,
        "balance": options.balance,
        "backendLimit": None if options.backend_limit is None else options.backend_limit.wire(workers),
        "slowStartSeconds": options.slow_start,
        "proxyProtocolFrom": [str(network) for network in options.proxy_protocol_from],
        "clientAffinity": options.client_affinity,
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
        "certificates": [(str(it.cert_file), str(it.key_file or it.cert_file)) for it in tls.certificates],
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
