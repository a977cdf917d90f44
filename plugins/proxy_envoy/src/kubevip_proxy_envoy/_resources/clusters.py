"""Builds an Envoy cluster, as JSON: the backends of one load balancer, their TLS settings and their health check.

Backends may need different TLS settings. The cluster therefore lists named transports ("plain", "tls NAME" and
"check"), and each backend, and the health check, selects a transport by its name.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip_keeper.host_names import is_ip_address
from kubevip_proxy_envoy._resources.names import MAX_HEADERS, Resource, extension, inline, span, tls_certificate, typed

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from pathlib import Path

    from kubevip import Backend, BackendCheck
    from kubevip_proxy_envoy._config import EnvoyOptions

_POLICIES = {"roundRobin": "ROUND_ROBIN", "leastConnections": "LEAST_REQUEST"}

#: Envoy's circuit breakers would stop at 1,024 requests and 3 retries; `maxConnections` is the only limit.
_UNLIMITED = dict.fromkeys(("max_connections", "max_pending_requests", "max_requests", "max_retries"), 2**31 - 1)

#: Backups get requests while the share of healthy backends, times this percentage, is below 100 (default: 140).
_OVERPROVISIONING = 1_000_000

#: How much of a body is searched for the expected text, and how long an unused connection stays: as in `proxy: http`.
_ANSWER_BYTES = 64 << 10
_IDLE_SECONDS = 60.0

#: Envoy's own limit for the headers of a response over HTTP/2; over HTTP/1.1 it is 80.
_RESPONSE_HEADER_KIB = 60


def cluster(
    name: str,
    backends: Sequence[Backend],
    options: EnvoyOptions,
    check: BackendCheck,
    files: Mapping[Path, bytes],
    ca_bundle: str,
) -> Resource:
    """Return the cluster `name` with `backends`, which have addresses; backends of weight 0 are left out.

    Outlier detection is off, because it counts requests that a backend drops, so a client could take a backend out of
    service.

    :param files: the content of the files that `options.backend_tls` and `check` name.
    :param ca_bundle: the file of the CAs that this machine trusts.
    """
    used = [backend for backend in backends if backend.weight]
    endpoints = [
        {"priority": priority, "lb_endpoints": [_endpoint(backend, options, check) for backend in group]}
        for priority, group in enumerate(_by_priority(used))
    ]
    # Whether the health check uses the same port as the requests.
    is_traffic_port = all(check.port in (None, backend.port) for backend in used)
    transports = {"plain": extension("plain", "transport_sockets.raw_buffer.v3.RawBuffer")}
    tls = options.backend_tls
    names = {_server_name(backend, options, check) for backend in used if _is_encrypted(backend)}
    for server_name in sorted(names):
        transports[f"tls {server_name}"] = _tls_for_requests(
            server_name, options, files, ca_bundle, is_h2=options.http2
        )

    health_check = _health_check(check, is_h2=options.http2 and is_traffic_port)
    if check.type not in ("tls", "https"):
        if not is_traffic_port:
            health_check["transport_socket_match_criteria"] = {"transport": "plain"}
    elif check.ca_file or (check.host and not tls.verify) or not is_traffic_port or not all(map(_is_encrypted, used)):
        server_name = tls.server_name or (check.host or "").partition(":")[0] or (min(names) if len(names) == 1 else "")
        transports["check"] = _tls_for_checks(
            server_name, options, files, check, is_h2=options.http2 and is_traffic_port
        )
        health_check["transport_socket_match_criteria"] = {"transport": "check"}

    return typed(
        "config.cluster.v3.Cluster",
        name=name,
        type="STATIC",
        connect_timeout=span(options.connect_timeout),
        lb_policy=_POLICIES[options.balance],
        common_lb_config={"healthy_panic_threshold": {"value": 0}},  # never send to backends that are down
        load_assignment={
            "cluster_name": name,
            "endpoints": endpoints,
            "policy": {"overprovisioning_factor": _OVERPROVISIONING},
        },
        transport_socket_matches=[
            {"name": title, "match": {"transport": title}, "transport_socket": transport}
            for title, transport in transports.items()
        ],
        circuit_breakers={"thresholds": [_UNLIMITED]},
        typed_extension_protocol_options=_protocol(options),
        health_checks=[health_check],
    )


def _by_priority(backends: Sequence[Backend]) -> list[list[Backend]]:
    """Return the main backends, and then the backups, which Envoy uses only while all main backends are down."""
    groups = [[backend for backend in backends if backend.is_backup is is_backup] for is_backup in (False, True)]
    return [group for group in groups if group]


def _is_encrypted(backend: Backend) -> bool:
    return backend.url is not None and backend.url.lower().startswith("https://")


def _server_name(backend: Backend, options: EnvoyOptions, check: BackendCheck) -> str:
    """Return the server name for checks, and for requests that do not choose their own."""
    tls = options.backend_tls
    of_check = (check.host or "").partition(":")[0] if tls.server_name_from_host else ""
    return (_is_encrypted(backend) and (tls.server_name or of_check)) or backend.host or backend.address


def _endpoint(backend: Backend, options: EnvoyOptions, check: BackendCheck) -> Resource:
    name = _server_name(backend, options, check)
    transport = f"tls {name}" if _is_encrypted(backend) else "plain"
    return {
        "endpoint": {
            "address": {"socket_address": {"address": backend.address, "port_value": backend.port}},
            "health_check_config": {
                "hostname": check.host or (f"[{name}]" if ":" in name else name),
                "port_value": check.port or 0,
                "disable_active_health_check": not backend.is_checked,
            },
        },
        "load_balancing_weight": backend.weight,
        "metadata": {"filter_metadata": {"envoy.transport_socket_match": {"transport": transport}}},
    }


def _protocol(options: EnvoyOptions) -> Resource:
    """Return the HTTP version and the limits for connections to the backends."""
    kind = "extensions.upstreams.http.v3.HttpProtocolOptions"
    version: Resource = {"http_protocol_options": {"enable_trailers": True}}
    if options.http2:
        version = {"http2_protocol_options": {}}
    common: Resource = {"idle_timeout": span(_IDLE_SECONDS), "max_headers_count": MAX_HEADERS}
    if options.max_header_kib > _RESPONSE_HEADER_KIB:
        common["max_response_headers_kb"] = options.max_header_kib
    if not options.reuse_connections:
        common["max_requests_per_connection"] = 1
    settings = typed(kind, explicit_http_config=version, common_http_protocol_options=common)
    tls = options.backend_tls
    if tls.server_name_from_host:
        settings["upstream_http_protocol_options"] = {"auto_sni": True, "auto_san_validation": tls.verify}
    return {f"envoy.{kind}": settings}


def _health_check(check: BackendCheck, *, is_h2: bool) -> Resource:
    """Return Envoy's health check. By default it uses the same transport as the requests to each backend."""
    common: Resource = {
        "interval": span(check.interval),
        "no_traffic_interval": span(check.interval),
        "timeout": span(check.timeout),
        "healthy_threshold": check.rise,
        "unhealthy_threshold": check.fall,
        "reuse_connection": False,
    }
    expected = [{"text": check.expected_bytes.hex()}] if check.expected_bytes else []
    if check.type in ("tcp", "tls"):
        sent = {"send": {"text": check.sent_bytes.hex()}} if check.sent_bytes else {}
        return {**common, "tcp_health_check": {**sent, "receive": expected}}
    first, last = check.statuses
    request = {
        "path": check.path,
        "method": check.method,
        "expected_statuses": [{"start": first, "end": last + 1}],
        "retriable_statuses": [{"start": 100, "end": 600}],  # otherwise one bad status marks the backend down
        "receive": expected,
        "response_buffer_size": _ANSWER_BYTES,
        "codec_client_type": "HTTP2" if is_h2 else "HTTP1",
    }
    return {**common, "http_health_check": request}


def _tls_for_requests(
    name: str, options: EnvoyOptions, files: Mapping[Path, bytes], ca_bundle: str, *, is_h2: bool
) -> Resource:
    """Return the transport to a backend whose certificate has to contain `name`.

    :param ca_bundle: the file of the CAs that this machine trusts.
    """
    tls = options.backend_tls
    validation: Resource = {}
    if tls.verify:
        validation["trusted_ca"] = {"filename": ca_bundle} if tls.ca_file is None else inline(files[tls.ca_file])
    if tls.verify and not tls.server_name_from_host:  # Envoy would demand `name` in addition to the request's host
        matcher = {"san_type": "IP_ADDRESS" if is_ip_address(name) else "DNS", "matcher": {"exact": name}}
        validation["match_typed_subject_alt_names"] = [matcher]
    return _transport(name, options, files, validation, is_h2=is_h2)


def _tls_for_checks(
    name: str, options: EnvoyOptions, files: Mapping[Path, bytes], check: BackendCheck, *, is_h2: bool
) -> Resource:
    """Return the TLS transport of a health check, which has its own CA. `name` is the SNI name, or "" for none."""
    validation = {} if check.ca_file is None else {"trusted_ca": inline(files[check.ca_file])}
    return _transport(name, options, files, validation, is_h2=is_h2)


def _transport(
    name: str, options: EnvoyOptions, files: Mapping[Path, bytes], validation: Resource, *, is_h2: bool
) -> Resource:
    tls = options.backend_tls
    common: Resource = {"tls_params": {"tls_maximum_protocol_version": "TLSv1_3"}}  # as a client it stops at 1.2
    if tls.ciphers is not None:
        common["tls_params"]["cipher_suites"] = options.backend_ciphers
    if is_h2:
        common["alpn_protocols"] = ["h2"]
    if validation:
        common["validation_context"] = validation
    if tls.cert_file is not None:
        key = files[tls.key_file or tls.cert_file]
        common["tls_certificates"] = [tls_certificate(files[tls.cert_file], key)]
    sni = {"sni": name} if name and not is_ip_address(name) else {}
    # A resumed handshake carries no certificates. Envoy would resume the session of one site for another without
    # verifying that site, and the backend's rules would miss the client certificate.
    sessions = {"max_session_keys": 0} if tls.server_name_from_host or tls.cert_file is not None else {}
    kind = "transport_sockets.tls.v3.UpstreamTlsContext"
    return extension("tls", kind, common_tls_context=common, **sni, **sessions)
