"""Builds Envoy's routes, which have the settings that apply per request. New routes also apply to open connections.

All listeners share one route table, because Envoy uses an inotify instance for each watched file, and a user has only
128. Each listener therefore marks its requests with a header that names its load balancer, and the routes of that load
balancer match the header.
"""

from __future__ import annotations

from itertools import product
from typing import TYPE_CHECKING

from kubevip_proxy_envoy._resources.names import Resource, extension, span, typed

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path

    from kubevip_proxy_envoy._config import EnvoyOptions

ROUTES_FILE = "routes.json"

#: The name of the filter that gives a client backend connections of its own.
OWN_CONNECTIONS = "own-connections"

_TABLE = "kubevip"
_MARK_HEADER = "x-kubevip-listener"

#: How long clients may remember that there is HTTP/3.
_ALT_SVC_SECONDS = 86_400

#: The failures after which a request is retried on another backend, because no backend has seen the request.
_RETRY_ON = "connect-failure,refused-stream,reset-before-request"

#: The headers that tell backends the client's address and host. They replace the client's own headers, unless it is a
#: trusted proxy.
_FORWARDED_HEADERS = {
    "x-forwarded-for": "%DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT%",
    "x-forwarded-host": "%REQ(:AUTHORITY)%",
}

#: Envoy sets a missing X-Forwarded-Proto from its own connection, which would contradict a trusted proxy that states
#: the scheme in one of these headers. Each has a pattern, in which {} stands for the words for that scheme.
_SCHEME_HEADERS = {
    "forwarded": '^([^"]|"[^"]*")*proto="?({})([^s]|$)',  # outside quotes, because the client chooses the host
    **dict.fromkeys(("x-forwarded-protocol", "x-forwarded-scheme", "x-forwarded-ssl", "front-end-https"), "^({})$"),
}
_SCHEME_WORDS = {"https": "https|ssl|on", "http": "http|off"}


def _spell(name: str) -> list[str]:
    """Return `name` with every mix of "-" and "_", which CGI and WSGI read as one header."""
    return ["".join(it) for it in product(*("-_" if char == "-" else char for char in name))]


#: The headers that are removed unless the client is a trusted proxy, because the client could forge them. Envoy
#: overwrites the usual spelling of those in `_REPLACED`.
_REPLACED = (*_FORWARDED_HEADERS, "x-forwarded-proto")
_UNTRUSTED_HEADERS = [
    spelling
    for name in (*_REPLACED, *_SCHEME_HEADERS, "x-forwarded-port", "x-real-ip")
    for spelling in _spell(name)
    if spelling not in _REPLACED
]

#: Credentials that authenticate a whole connection: NTLM and Negotiate (RFC 4559 6).
_CONNECTION_AUTH = {"name": "authorization", "string_match": {"safe_regex": {"regex": "(?i)(ntlm|nego|kerberos).*"}}}


def find_routes(directory: Path) -> Resource:
    """Return the listener setting that makes Envoy watch the route table in `directory`."""
    source = {"path_config_source": {"path": str(directory / ROUTES_FILE)}, "resource_api_version": "V3"}
    return {"route_config_name": _TABLE, "config_source": source}


def mark_requests(name: str, *, is_trusted: bool) -> Resource:
    """Return the extension that marks the requests of the load balancer `name`; it replaces a client's own mark."""
    headers = [_overwrite(_MARK_HEADER, _mark_of(name, is_trusted))]
    if is_trusted:
        headers += map(_copy_scheme, _SCHEME_WORDS)
    mutations = [{"append": it} for it in headers]
    return extension("mark", "http.early_header_mutation.header_mutation.v3.HeaderMutation", mutations=mutations)


def _copy_scheme(scheme: str) -> Resource:
    """Return the change that sets a missing X-Forwarded-Proto to `scheme`, if another header states that scheme."""
    tests = [
        f"'{name}' in request.headers && request.headers['{name}'].matches('(?i){it.format(_SCHEME_WORDS[scheme])}')"
        for name, it in _SCHEME_HEADERS.items()
    ]
    value = f"%CEL({' || '.join(tests)} ? '{scheme}' : '')%"  # Envoy adds no header for an empty value
    return {"header": {"key": "x-forwarded-proto", "value": value}, "append_action": "ADD_IF_ABSENT"}


def route_table(all_routes: Iterable[Resource]) -> Resource:
    """Return the table with the routes of all load balancers."""
    host = {"name": _TABLE, "domains": ["*"], "routes": [*all_routes], "request_headers_to_remove": [_MARK_HEADER]}
    return typed("config.route.v3.RouteConfiguration", name=_TABLE, virtual_hosts=[host])


def routes(name: str, port: int, options: EnvoyOptions) -> list[Resource]:
    """Return the routes of the load balancer `name` to its cluster; `port` is the one that clients connect to."""
    result: list[Resource] = []
    for is_trusted in (False, True):  # both: a connection keeps its mark when `trustedProxies` is removed
        route: Resource = {"route": _action(name, options)}
        if not (is_trusted and options.trusted_proxies):
            route["request_headers_to_remove"] = _UNTRUSTED_HEADERS
            route["request_headers_to_add"] = [_overwrite(key, value) for key, value in _FORWARDED_HEADERS.items()]
        if options.http3:
            alt_svc = {"header": {"key": "alt-svc", "value": f'h3=":{port}"; ma={_ALT_SVC_SECONDS}'}}
            route["response_headers_to_add"] = [alt_svc]
        is_marked = {"name": _MARK_HEADER, "string_match": {"exact": _mark_of(name, is_trusted)}}
        if not options.http2:
            enabled = {OWN_CONNECTIONS: typed("config.route.v3.FilterConfig", config={})}
            match = {"prefix": "/", "headers": [is_marked, _CONNECTION_AUTH]}
            result.append({**route, "match": match, "typed_per_filter_config": enabled})
        result.append({**route, "match": {"prefix": "/", "headers": [is_marked]}})
    return result


def _action(cluster: str, options: EnvoyOptions) -> Resource:
    """Return the action that forwards a request to `cluster`, with its timeouts and retries."""
    action: Resource = {
        "cluster": cluster,
        "timeout": "0s",  # no limit for a stream that goes on
        "idle_timeout": span(options.idle_timeout),
    }
    if options.tries > 1:
        backups = "retry.priority.previous_priorities.v3.PreviousPrioritiesConfig"
        action["retry_policy"] = {
            "retry_on": _RETRY_ON,
            "num_retries": options.tries - 1,
            "retry_host_predicate": [extension("previous", "retry.host.previous_hosts.v3.PreviousHostsPredicate")],
            "host_selection_retry_max_attempts": 16,
            "retry_priority": extension("backups", backups, update_frequency=options.tries - 1),  # for the last try
        }
    return action


def _mark_of(name: str, is_trusted: bool) -> str:
    return f"{name}-trusted" if is_trusted else name


def _overwrite(key: str, value: str) -> Resource:
    return {"header": {"key": key, "value": value}, "append_action": "OVERWRITE_IF_EXISTS_OR_ADD"}
