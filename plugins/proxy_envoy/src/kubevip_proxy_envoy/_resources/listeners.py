"""Builds the Envoy listeners of one load balancer, as JSON.

Clients connect to kubevip's worker processes, which relay each connection to an Envoy listener on loopback, and pass
the client's address by the PROXY protocol. The workers do not relay UDP, so for HTTP/3 Envoy has a second listener
directly on the virtual IP.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any

from kubevip_dataplane.server_names import assign_names, read_identity
from kubevip_proxy_envoy._resources.compression import compressors
from kubevip_proxy_envoy._resources.names import MAX_HEADERS, Resource, extension, inline, tls_certificate, typed
from kubevip_proxy_envoy._resources.routes import OWN_CONNECTIONS, find_routes, mark_requests

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping, Sequence
    from pathlib import Path

    from kubevip_dataplane.options import FrontTls
    from kubevip_proxy_envoy._config import EnvoyOptions

#: The protocols to which a client may upgrade a connection. Browsers and kubectl use these.
_UPGRADES = ("websocket", "SPDY/3.1")

#: The names that Envoy accepts in a match.
_SERVER_NAME = re.compile(r"(\*\.)?[^*.]+(\.[^*.]+)*")

#: A line for each response, which `RequestLog` counts. Durations are in whole milliseconds.
_LOG_LINE = "%UPSTREAM_HOST% %RESPONSE_CODE% %RESPONSE_DURATION% %DURATION%"


def listener(name: str, options: EnvoyOptions, tls: Resource | None, log: Path) -> Resource:
    """Return the listener `name`, whose requests go to the cluster of the same name. Envoy chooses its port.

    :param tls: the result of `tls_context`. If `options` has `tls` but this is None, Envoy closes every connection.
    :param log: gets a line for each response; the file with the routes is beside it.
    """
    version = {
        "accept_http_10": True,
        "default_host_for_http_10": "localhost",
        "allow_absolute_url": True,
        "allow_custom_methods": True,
        "enable_trailers": True,
        "ignore_http_11_upgrade": [_match_all_but(_UPGRADES)],  # else Envoy answers 403 (RFC 9110 7.8)
    }
    direct = _connection_manager(name, options, log, False, codec_type="AUTO", http_protocol_options=version)
    trusted = _connection_manager(name, options, log, True, codec_type="AUTO", http_protocol_options=version)
    networks = dict.fromkeys(options.trusted_proxies)
    ranges = [{"address_prefix": str(it.network_address), "prefix_len": it.prefixlen} for it in networks]
    chains: list[Resource] = []
    for context, match in [(None, {})] if tls is None else _split_by_name(tls):
        chains.append(_chain(direct, context, match))
        if ranges:
            chains.append(_chain(trusted, context, {**match, "source_prefix_ranges": ranges}))
    filters = [extension("proxy", "filters.listener.proxy_protocol.v3.ProxyProtocol")]
    if options.tls is not None:
        filters.append(extension("names", "filters.listener.tls_inspector.v3.TlsInspector"))
    if options.tls is not None and tls is None:
        chains = [{"filters": []}]  # Envoy refuses a TLS context without a certificate
    return typed(
        "config.listener.v3.Listener",
        name=name,
        address={"socket_address": {"address": "127.0.0.1", "port_value": 0}},
        listener_filters=filters,
        filter_chains=chains,
    )


def _chain(manager: Resource, tls: Resource | None, match: Resource) -> Resource:
    chain: Resource = {"filters": [manager]}
    if match:
        chain["filter_chain_match"] = match
    if tls is not None:
        chain["transport_socket"] = {"name": "tls", "typed_config": _with_alpn(tls, "h2", "http/1.1")}
    return chain


def _split_by_name(tls: Resource) -> Iterator[tuple[Resource, Resource]]:
    """Yield the TLS settings for all other names, and then those of each site, each with the match for its clients.

    Within one chain, Envoy compares a server name with those in the certificates literally. A match ignores the case,
    and can list the name with a final dot. Envoy's selector `on_demand_secret` knows no wildcards or resumption.
    """
    common = tls["common_tls_context"]
    certificates = common["tls_certificates"]

    def select(indexes: Iterable[int]) -> Resource:
        return {**tls, "common_tls_context": {**common, "tls_certificates": [certificates[it] for it in indexes]}}

    if len(certificates) == 1:
        yield tls, {}
        return
    identities = [read_identity(it["certificate_chain"]["inline_string"]) for it in certificates]
    assigned = assign_names(identities)
    nameless = (index for index, it in enumerate(identities) if not it.names)  # Envoy selects them by the common name
    yield select(sorted({*assigned[""], *nameless})), {}

    names_by_indexes: dict[tuple[int, ...], list[str]] = {}
    for name, indexes in assigned.items():
        if _SERVER_NAME.fullmatch(name):
            names_by_indexes.setdefault(indexes, []).extend((name, f"{name}."))
    for indexes, names in names_by_indexes.items():
        yield {**select(indexes), "full_scan_certs_on_sni_mismatch": True}, {"server_names": names}


def quic_listener(
    name: str, cluster: str, address: str, port: int, options: EnvoyOptions, tls: Resource, log: Path
) -> Resource:
    """Return the listener `name` for HTTP/3, whose requests go to `cluster`.

    An empty `address` means every address of both families.
    The listener is bound before its address is on this machine; until then no packet reaches it.
    """
    endpoint = {"protocol": "UDP", "address": address or "::", "port_value": port, "ipv4_compat": not address}
    context = _with_alpn(tls, "h3")
    del context["@type"]  # this field has a fixed type
    encryption = extension("quic", "transport_sockets.quic.v3.QuicDownstreamTransport", downstream_tls_context=context)
    manager = _connection_manager(cluster, options, log, False, codec_type="HTTP3", http3_protocol_options={})
    return typed(
        "config.listener.v3.Listener",
        name=name,
        address={"socket_address": endpoint},
        freebind=True,
        udp_listener_config={"quic_options": {}},
        filter_chains=[{"filters": [manager], "transport_socket": encryption}],
    )


def _match_all_but(words: Sequence[str]) -> Resource:
    """Return a matcher for every text that is none of `words`, in any case.

    Envoy's regular expressions have no negation, so this one describes how a text can differ at each character.
    """

    def differ(rests: set[str]) -> str:
        firsts = sorted({it[0] for it in rests if it})
        other = f"[^{re.escape(''.join(firsts))}].*" if firsts else ".+"
        same = (re.escape(first) + differ({it[1:] for it in rests if it.startswith(first)}) for first in firsts)
        return f"(?:{'|'.join((other, *same))}){'' if '' in rests else '?'}"

    return {"safe_regex": {"regex": "(?i)" + differ({it.lower() for it in words})}}


def _connection_manager(name: str, options: EnvoyOptions, log: Path, is_trusted: bool, **fields: Any) -> Resource:
    """Return the filter that parses HTTP, routes the requests to the cluster `name`, and logs the responses."""
    line = {"text_format_source": {"inline_string": f"{name} {_LOG_LINE}\n"}}
    compression = compressors() if options.compression else []
    return extension(
        "http",
        "filters.network.http_connection_manager.v3.HttpConnectionManager",
        stat_prefix=name,
        use_remote_address=True,
        xff_num_trusted_hops=int(is_trusted),  # with 1 it keeps the proxy's X-Forwarded-Proto
        normalize_path=False,
        max_request_headers_kb=options.max_header_kib,
        request_headers_timeout="10s",
        common_http_protocol_options={"idle_timeout": "60s", "max_headers_count": MAX_HEADERS},
        upgrade_configs=[{"upgrade_type": protocol} for protocol in _UPGRADES],
        early_header_mutation_extensions=[mark_requests(name, is_trusted=is_trusted)],
        rds=find_routes(log.parent),
        http_filters=[_own_connections(), *compression, extension("router", "filters.http.router.v3.Router")],
        access_log=[extension("log", "access_loggers.file.v3.FileAccessLog", path=str(log), log_format=line)],
        **fields,
    )


def _own_connections() -> Resource:
    """Return a filter that gives a request backend connections that only its client uses; a route has to enable it.

    Envoy keeps a pool for each list of ALPN names, also without TLS, and a backend ignores names that it does not know.
    """
    protocols = {
        "object_key": "envoy.network.application_protocols",
        "format_string": {"text_format_source": {"inline_string": "http/1.1,client-%CONNECTION_ID%"}},
    }
    resource = extension(OWN_CONNECTIONS, "filters.http.set_filter_state.v3.Config", on_request_headers=[protocols])
    return {**resource, "disabled": True}


def tls_context(tls: FrontTls, files: Mapping[Path, bytes], automatic: Sequence[Sequence[str]]) -> Resource:
    """Return the TLS settings for clients. Of two certificates for the same name, Envoy serves the first.

    :param files: the content of the files that `tls` names.
    :param automatic: each automatic certificate with its key.
    """
    certificates = [tls_certificate(files[it.cert_file], files[it.key_file or it.cert_file]) for it in tls.certificates]
    certificates += [tls_certificate(chain.encode(), key.encode()) for chain, key in automatic]
    common: Resource = {"tls_certificates": certificates}
    if tls.least_version == "1.3":
        common["tls_params"] = {"tls_minimum_protocol_version": "TLSv1_3"}
    if tls.client_ca_file is not None:
        common["validation_context"] = {"trusted_ca": inline(files[tls.client_ca_file])}
    return typed(
        "extensions.transport_sockets.tls.v3.DownstreamTlsContext",
        common_tls_context=common,
        require_client_certificate=tls.client_ca_file is not None and tls.client_certificate == "required",
    )


def _with_alpn(tls: Resource, *protocols: str) -> Resource:
    """Return a copy of the TLS settings for clients that speak one of `protocols`."""
    return {**tls, "common_tls_context": {**tls["common_tls_context"], "alpn_protocols": protocols}}
