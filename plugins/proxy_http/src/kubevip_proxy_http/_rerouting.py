"""Tells which routes may call their own load balancer, because the request can take another route the second time.

For all other routes such a backend is a loop, and counts as down. `list_flows` describes the routes for the
test for loops through other load balancers.
"""

from __future__ import annotations

import re
from collections import defaultdict
from typing import TYPE_CHECKING

from kubevip_dataplane.paths import Flow, list_host_patterns
from kubevip_keeper.host_names import normalize_host_name
from kubevip_proxy_http._route_config import RequestHeaders

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from kubevip_dataplane.options import BackendTls
    from kubevip_proxy_http._config import HttpOptions
    from kubevip_proxy_http._route_config import Headers, Route

#: Stands for a condition on the client's address among the names of headers. No header has this name.
_SOURCE = ":source"
#: Every request that returns to the proxy has another source address, and the headers that the proxy has written.
_ALWAYS_CHANGED = (_SOURCE, "forwarded", "x-forwarded-for", "x-forwarded-host", "x-forwarded-proto", "x-request-id")


class Rerouting:
    """Compares what a load balancer changes in requests with what its `routes` for the same hosts test.

    :param headers: the changes to all requests.
    """

    def __init__(self, routes: Iterable[Route], headers: Headers) -> None:
        self._headers = headers
        # By `host`: what the routes with exactly that `host` test, and what all routes within it test.
        self._tested_at = defaultdict[str, set[str]](set)
        self._tested_within = defaultdict[str, set[str]](set)
        for route in routes:
            if route.answer is None:
                tested = _find_tested(route)
                host = _normalize(route.host)
                self._tested_at[host] |= tested
                for pattern in list_host_patterns(host):
                    self._tested_within[pattern] |= tested

    def applies_to_default(self) -> bool:
        """Return whether the requests that match no route can take another route the second time."""
        return self._changes_tested("", self._headers)

    def applies_to(self, route: Route) -> bool:
        """Return whether the requests of `route` can take another route the second time."""
        if route.replace_prefix is not None or route.rewrite_path:
            return True
        changes = (it for it in (self._headers, route.request_headers) if it is not None)
        return any(self._changes_tested(_normalize(route.host), it) for it in changes)

    def _changes_tested(self, host: str, headers: Headers) -> bool:
        """Return whether a request for `host` gets another host, or differs in something that a route tests."""
        if _changes_host(host, headers):
            return True
        tested = self._tested_within[host].union(*(self._tested_at[it] for it in list_host_patterns(host)))
        return not tested.isdisjoint(_list_changed(headers))


def list_flows(options: HttpOptions) -> tuple[Flow, ...]:
    """Return the routes in the order in which the proxy tries them, and last the default route."""
    is_written = options.route_order == "written"
    flows = [_describe_route(it, options) for it in options.routes if it.takes_requests or not is_written]
    if not is_written:
        flows.sort(key=lambda it: (not it.host, it.host.startswith("*"), -len(it.host), -len(it.path)))
    backends = () if options.redirect_to_https and _is_plain(options) else None
    default = Flow(backends=backends, changes=_find_changed("", options.request_headers))
    return (*flows, _add_tls(default, options.backend_tls))


def _describe_route(route: Route, options: HttpOptions) -> Flow:
    host = _normalize(route.host)
    path = route.path.rstrip("/")
    redirects = options.redirect_to_https if route.redirect_to_https is None else route.redirect_to_https
    backends = route.backends or None
    if route.answer is not None or (redirects and _is_plain(options)):
        backends = ()
    tests = _find_tested(route) | {part for part, value in (("host", host), ("path", path)) if value}
    changes = _find_changed(host, options.request_headers, route.request_headers)
    if route.replace_prefix is not None or route.rewrite_path:
        changes.append("path")
    # A route that only answers matters if a rewrite leads to it. A refusal by source must not hide a loop.
    tested = sorted(tests - {*_ALWAYS_CHANGED} if route.answer else tests)
    flow = Flow(host, path, [hash(it) for it in route.when], backends, tested, changes)
    return _add_tls(flow, route.backend_tls or options.backend_tls)


def _add_tls(flow: Flow, tls: BackendTls) -> Flow:
    return flow._replace(backend_name=tls.server_name or "", sends_host_as_name=tls.server_name_from_host)


def _is_plain(options: HttpOptions) -> bool:
    """Return whether no request of a load balancer counts as HTTPS."""
    return options.tls is None and not options.trusted_proxies


def _find_tested(route: Route) -> set[str]:
    """Return the parts of a request that the conditions of a route test."""
    return {_SOURCE if it.of == "source" else it.field_name.lower() or it.of for it in route.when}


def _find_changed(host: str, *edits: Headers | None) -> list[str]:
    """Return the headers of a request for `host` that differ after the proxy has applied `edits`."""
    given = [it for it in edits if it is not None]
    changed = {name for it in given for name in _list_changed(it)}
    if not any(_changes_host(host, it) for it in given):
        changed.discard("host")
    return sorted(changed)


def _changes_host(host: str, headers: Headers) -> bool:
    return any(name.lower() == "host" and _normalize(str(value)) != host for name, value in headers.set.items())


def _list_changed(headers: Headers) -> Iterator[str]:
    of_client = headers.client_address if isinstance(headers, RequestHeaders) else ()
    return map(str.lower, (*_ALWAYS_CHANGED, *headers.set, *headers.remove, *headers.add, *of_client))


def _normalize(host: str) -> str:
    """Return a host as routes compare it: without its port, case and final dot."""
    return normalize_host_name(re.sub(r":\d+$", "", host))
