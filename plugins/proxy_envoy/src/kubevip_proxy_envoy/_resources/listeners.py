"""How requests come in: from kubevip's workers on loopback, each connection with the address of its client.

HTTP/3 comes by UDP, which those workers do not pass on: for that Envoy itself listens at the virtual IP.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from kubevip_proxy_envoy._resources.names import Resource, extension, inline, span, typed

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

    from kubevip_dataplane.options import FrontTls
    from kubevip_proxy_envoy._config import EnvoyOptions

#: Protocols that a client may change to: those that browsers and kubectl ask for.
_UPGRADES = ("websocket", "SPDY/3.1")

#: How long clients may remember that there is HTTP/3.
_KNOWN_SECONDS = 86_400

#: Requests that are tried elsewhere: no backend has seen them.
_RETRY_ON = "connect-failure,refused-stream"


def listener(name: str, port: int, options: EnvoyOptions, files: Mapping[Path, bytes]) -> Resource:
    """Return the listener `name`, whose requests go to the cluster of the same name. Envoy chooses its port.

    :param port: where clients find it.
    :param files: the content of the files that `options.tls` names.
    """
    manager = _connection_manager(name, options, codec_type="AUTO")
    chain: Resource = {"filters": [manager]}
    if options.tls is not None:
        context = _context(options.tls, files, "h2", "http/1.1")
        chain["transport_socket"] = {"name": "tls", "typed_config": context}
    if options.http3:
        tells = {"header": {"key": "alt-svc", "value": f'h3=":{port}"; ma={_KNOWN_SECONDS}'}}
        manager["typed_config"]["route_config"]["response_headers_to_add"] = [tells]
    return typed(
        "config.listener.v3.Listener",
        name=name,
        address={"socket_address": {"address": "127.0.0.1", "port_value": 0}},
        listener_filters=[extension("proxy", "filters.listener.proxy_protocol.v3.ProxyProtocol")],
        filter_chains=[chain],
    )


def quic_listener(
    name: str, cluster: str, address: str, port: int, options: EnvoyOptions, files: Mapping[Path, bytes]
) -> Resource:
    """Return the listener `name` for HTTP/3, whose requests go to `cluster`.

    It is there before its address: until then nothing reaches it.
    """
    assert options.tls is not None  # the options see to it
    place = {"protocol": "UDP", "address": address, "port_value": port, "ipv4_compat": address == "::"}
    encryption = extension(
        "quic",
        "transport_sockets.quic.v3.QuicDownstreamTransport",
        downstream_tls_context=_context(options.tls, files, "h3"),
    )
    manager = _connection_manager(cluster, options, codec_type="HTTP3", http3_protocol_options={})
    return typed(
        "config.listener.v3.Listener",
        name=name,
        address={"socket_address": place},
        freebind=True,
        udp_listener_config={"quic_options": {}},
        filter_chains=[{"filters": [manager], "transport_socket": encryption}],
    )


def _connection_manager(name: str, options: EnvoyOptions, **fields: Any) -> Resource:
    idle = span(options.idle_timeout)
    retries = {
        "retry_on": _RETRY_ON,
        "num_retries": options.tries - 1,
        "retry_host_predicate": [
            extension("previous", "retry.host.previous_hosts.v3.PreviousHostsPredicate"),
        ],
        "host_selection_retry_max_attempts": 16,
    }
    route = {"cluster": name, "timeout": "0s", "idle_timeout": idle}  # no limit for a stream that goes on
    if options.tries > 1:
        route["retry_policy"] = retries  # type: ignore[assignment]
    return extension(
        "http",
        "filters.network.http_connection_manager.v3.HttpConnectionManager",
        stat_prefix=name,
        use_remote_address=True,
        normalize_path=False,
        stream_idle_timeout=idle,
        request_headers_timeout="10s",
        common_http_protocol_options={"idle_timeout": "60s", "headers_with_underscores_action": "REJECT_REQUEST"},
        upgrade_configs=[{"upgrade_type": protocol} for protocol in _UPGRADES],
        route_config={
            "name": name,
            "validate_clusters": False,  # Envoy may read the listener before its cluster, and would refuse it for good
            "virtual_hosts": [{"name": name, "domains": ["*"], "routes": [{"match": {"prefix": "/"}, "route": route}]}],
        },
        http_filters=[extension("router", "filters.http.router.v3.Router")],
        **fields,
    )


def _context(tls: FrontTls, files: Mapping[Path, bytes], *protocols: str) -> Resource:
    """Return how clients are met that speak one of `protocols`."""
    common: Resource = {
        "alpn_protocols": protocols,
        "tls_certificates": [
            {
                "certificate_chain": inline(files[one.cert_file]),
                "private_key": inline(files[one.key_file or one.cert_file]),
            }
            for one in tls.certificates
        ],
    }
    if tls.client_ca_file is not None:
        common["validation_context"] = {"trusted_ca": inline(files[tls.client_ca_file])}
    return typed(
        "extensions.transport_sockets.tls.v3.DownstreamTlsContext",
        common_tls_context=common,
        require_client_certificate=tls.client_ca_file is not None and tls.client_certificate == "required",
    )
