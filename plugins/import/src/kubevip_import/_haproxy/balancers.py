"""Builds the kubevip load balancer for one port of an HAProxy frontend, for `kubevip import`.

The frontend's rules become routes, and the servers of each backend become a `Pool`. Settings that all pools share go to
the load balancer, and the others go to the routes. A `Proxy` is a frontend or backend section, a `Statement` is one
line, and a `Section` is a mapping of the YAML output. The `Draft` collects a remark for each line that is changed or
lost.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip_import._draft import RemarkKind, make_name, without_empty, write_duration
from kubevip_import._haproxy.answers import LocalResponses
from kubevip_import._haproxy.backends import SWITCHING_KEYS, Pool, read_connection_mode, read_idle_seconds, read_pool
from kubevip_import._haproxy.conditions import ALWAYS
from kubevip_import._haproxy.rules import Route, Rules
from kubevip_import._haproxy.sources import list_allowed
from kubevip_import._haproxy.syntax import read_timeout
from kubevip_import._haproxy.tcp_routes import Clients, choose_tcp_backends, write_tcp_keys

if TYPE_CHECKING:
    from collections.abc import Mapping

    from kubevip_import._draft import Draft, Section
    from kubevip_import._haproxy.binds import Bind
    from kubevip_import._haproxy.conditions import Condition
    from kubevip_import._haproxy.proxies import Proxy
    from kubevip_import._statement import Statement

#: The keys that a route may have for itself, by the type of its load balancer.
_ROUTE_KEYS = {
    "http": {
        *("healthCheck", "backendTls", "cookieAffinity", "connectTimeout", "responseTimeout", "idleTimeout"),
        *("balance", "clientAffinity", "reuseConnections", "requestHeaders", "responseHeaders"),
    },
    "tcp": {"healthCheck"},
}
_FORWARD_PROXY_PORTS = (3128, 8118)  # of Squid and Privoxy
#: For `option abortonclose`. HAProxy passes the client's FIN on, and a quick response still reaches the client.
_ABORT_SECONDS = 1


class Balancer:
    """One port of a frontend. `settings` has the lines of `global`."""

    def __init__(self, frontend: Proxy, bind: Bind, settings: Statement, draft: Draft, *, is_http: bool) -> None:
        self._frontend = frontend
        self._bind = bind
        self._settings = settings
        self._draft = draft
        self._type = "http" if is_http else "tcp"
        self._rules = Rules(frontend, bind, draft, is_http=is_http)
        self._needs_client_headers = False

    def write(self, targets: Mapping[Statement, Proxy]) -> Section | None:
        """Return the load balancer, or None if the port rejects all clients. `targets` has each rule's backend."""
        routes = self._rules.list_routes(targets)
        pools = {backend: self._read_pool(backend) for backend in dict.fromkeys(targets.values())}
        routes = self._choose_reachable(routes, pools)
        chosen: dict[Clients, Proxy | None] = {}
        if self._type == "tcp":
            chosen, pools = choose_tcp_backends(routes, pools, self._rules, self._bind, self._draft)
        else:
            pools = {it.backend: pools[it.backend] for it in routes if it.backend}

        rejected = self._read_rejected(routes, [*pools])
        allowed = list_allowed(rejected) if rejected else []
        if rejected and not allowed:
            self._draft.remark(RemarkKind.CHANGED, self._bind.line, "this port lets nobody in, so it is left out")
            return None

        shared, own = self._share_keys(pools)
        keys = {
            "sourceRanges": allowed,
            "maxConnections": self._read_max_connections(),
            **shared,
            "tls": self._bind.tls,
        }
        if self._type == "tcp" and not pools:
            self._draft.remark(
                RemarkKind.CHANGED, self._bind.line, "no server gets its clients; kubevip answers with a 503"
            )
            self._type = "http"
            keys["tls"] = {key: value for key, value in self._bind.tls.items() if key != "alpn"}
            keys["routes"] = [{"answer": {"status": 503}}]
        elif self._type == "tcp":
            keys |= write_tcp_keys(routes, chosen, pools, own, self._bind, self._draft)
        else:
            keys |= self._write_http(routes, pools, own, uses_client_address=bool(rejected))
        has_routed_backends = any(route.get("backends") for route in keys.get("routes", ()))
        for key in SWITCHING_KEYS:
            if has_routed_backends and keys.pop(key, None):
                self._draft.remark(RemarkKind.LOST, self._bind.line, f"kubevip lacks `{key}` on a port with routes")
        balancer = {"type": self._type, "port": self._bind.port, "bindTo": self._bind.bind_to}
        balancer |= {"backends": self._list_servers(pools), "healthCheck": keys.pop("healthCheck", None)}
        return without_empty(balancer | {self._type: _write_keys(keys)})

    def _choose_reachable(self, routes: list[Route], pools: Mapping[Proxy, Pool]) -> list[Route]:
        """Return the routes except those to a backend whose servers are all lost."""
        chosen = list[Route]()
        for route in routes:
            if not route.backend or pools[route.backend].servers or not route.backend.forwards:
                chosen.append(route)
            elif route.tests:
                reason = "this backend has no server, so its clients go elsewhere"
                self._draft.remark(RemarkKind.LOST, route.line, reason)
        return chosen

    def _read_pool(self, backend: Proxy) -> Pool:
        """Return a backend's servers and settings; for HTTP, also its changes to headers."""
        pool = read_pool(backend, self._frontend, self._bind, self._settings, self._draft)
        if self._type == "tcp":
            return pool
        if not backend.is_http and not self._frontend.is_http:
            self._draft.remark(RemarkKind.LOST, backend.section, "one port is of TCP or of HTTP, for all its backends")
        requests, responses = self._rules.read_header_changes(backend)
        self._needs_client_headers |= requests.needs_client_headers
        headers = without_empty({"requestHeaders": requests.write(), "responseHeaders": responses.write()})
        return Pool(servers=pool.servers, keys=pool.keys | headers)

    def _read_rejected(self, routes: list[Route], backends: list[Proxy]) -> Condition:
        """Return the sources that the whole port rejects. Remove from `routes` the routes that this makes redundant."""
        rejected = self._rules.find_rejected(self._frontend)
        if self._type == "http":
            while len(routes) > 1 and _denies_by_source(routes[0]):
                rejected.append(routes.pop(0).tests)
            return rejected
        has_only_refusals = not backends and not self._frontend.rules.take("use_backend")
        if has_only_refusals and any(not it.backend and not it.tests for it in routes):
            return ALWAYS
        own = [self._rules.find_rejected(it) for it in backends]
        if any(it != own[0] for it in own):
            self._draft.remark(
                RemarkKind.LOST, self._bind.line, "one port of TCP lets in the same sources for all backends"
            )
        return rejected + [tests for it in own for tests in it]

    def _read_max_connections(self) -> int | None:
        """Return the smaller `maxconn` of the frontend and of `global`; None if neither has one."""
        lines = [it.last("maxconn") for it in (self._frontend.settings, self._settings)]
        limits = [limit for it in lines if (limit := self._draft.read_integer(it, 0, 10**9))]
        return min(*limits, 10**6) if limits else None

    def _share_keys(self, pools: Mapping[Proxy, Pool]) -> tuple[Section, dict[Proxy, Section]]:
        """Return the keys that all backends share, and for each backend the keys in which it differs.

        For example, two HTTP backends with different `balance` lines each keep their own on their routes. A route
        cannot have its own `tries`, so the last backend's value applies to all, with a remark.
        """
        shared: Section = {}
        own: dict[Proxy, Section] = {backend: {} for backend in pools}
        for key in dict.fromkeys(key for pool in pools.values() for key in pool.keys):
            values = {backend: pool.keys.get(key) for backend, pool in pools.items()}
            if key == "backups":  # irrelevant for a backend with fewer than two backups
                values = {backend: it for backend, it in values.items() if it}
            last = next(reversed(values.values()))
            if key in _ROUTE_KEYS[self._type] and any(it != last for it in values.values()):
                for backend, value in values.items():
                    own[backend][key] = value
                continue
            kind = RemarkKind.CHANGED if key in ("tries", "slowStart", "connectTimeout") else RemarkKind.LOST
            choice = "that of its last backend"
            shared[key] = last
            if key == "idleTimeout" and self._type == "tcp":
                kind = RemarkKind.CHANGED
                choice = "the longest"
                shared[key] = write_duration(max(read_idle_seconds(self._frontend, it, self._draft) for it in pools))
            for backend in (backend for backend, value in values.items() if value != shared[key]):
                self._draft.remark(kind, backend.section, f"one port has one `{key}`: {choice}")
        return shared, own

    def _list_servers(self, pools: Mapping[Proxy, Pool]) -> list[Section]:
        """Return the servers of all pools, each once."""
        servers: dict[str, tuple[Section, object, object]] = {}
        for backend, pool in pools.items():
            for name, server in pool.servers.items():
                found = server, pool.keys.get("healthCheck"), pool.keys.get("backendTls")
                if servers.setdefault(name, found) != found:
                    reason = "another backend of this port has one of its servers, with other options or another check"
                    self._draft.remark(RemarkKind.LOST, backend.section, reason)
        return [server for server, _, _ in servers.values()]

    def _write_http(
        self,
        routes: list[Route],
        pools: Mapping[Proxy, Pool],
        own: Mapping[Proxy, Section],
        *,
        uses_client_address: bool,
    ) -> Section:
        """Return the options of the proxy `http`. `uses_client_address` is true if the port filters by source."""
        frontend = self._frontend
        draft = self._draft
        written = [
            {"name": _name_of(route), "when": [it.write() for it in route.tests], "answer": route.answer}
            | ({"backends": [*pools[route.backend].servers], **own[route.backend]} if route.backend else {})
            | {"rewritePath": [*route.rewrites]}
            for route in routes
        ]
        answers = LocalResponses([frontend, *[*pools][-1:]], draft)
        if not routes or routes[-1].tests:
            written.append({"name": "no backend", "answer": LocalResponses([frontend], draft).read_error(503)})
        elif routes[-1].backend and not routes[-1].rewrites and all(it.answer for it in routes[:-1]):
            written.pop()  # requests that take no route go to the backends that no route names
        uses_client_address |= any(it.keys.get("clientAffinity") for it in pools.values())
        uses_client_address |= any(it.of == "source" for route in routes for it in route.tests)
        if self._bind.port in _FORWARD_PROXY_PORTS:
            reason = "forward proxies use this port, and kubevip lacks their method CONNECT; use `mode tcp` for them"
            draft.remark(RemarkKind.LOST, self._bind.line, reason)
        buffer_bytes = draft.read_integer(self._settings.last("tune.bufsize"), 0, 10**9) or 0
        return {
            "headerTimeout": write_duration(read_timeout(frontend.settings, ("http-request", "client"), draft)),
            "requestTimeout": write_duration(read_timeout(frontend.settings, ("client",), draft)),
            "keepAliveTimeout": self._read_keep_alive(),
            "halfClosedTimeout": self._read_half_closed([*pools]),
            "keepAbsoluteUrls": bool(pools),
            "maxHeaderBytes": min(buffer_bytes, 1 << 20) if buffer_bytes > 32768 else None,
            "trustedProxies": self._read_trusted([frontend, *pools], uses_client_address=uses_client_address),
            "errorPages": answers.read_pages(),
            "routeOrder": written and "written",
            "routes": [_write_keys(it) for it in written],
        }

    def _read_half_closed(self, backends: list[Proxy]) -> str | None:
        """Return `halfClosedTimeout`. Without `option abortonclose`, HAProxy waits for the server as usual."""
        switches = [it.settings.last("option abortonclose", "no option abortonclose") for it in backends]
        aborting = [line for line in switches if line and line.begins("option")]
        if aborting and len(aborting) < len(backends):
            self._draft.remark(RemarkKind.CHANGED, aborting[0], "it applies to all backends of this port")
        if aborting:
            return write_duration(_ABORT_SECONDS)
        timeouts = [read_timeout(it.settings, ("server",), self._draft) for it in backends]
        return write_duration(max(timeouts)) if timeouts else None

    def _read_keep_alive(self) -> str | None:
        """Return `keepAliveTimeout`, from `timeout http-keep-alive 10s` or `option httpclose`."""
        settings = self._frontend.settings
        draft = self._draft
        client = read_timeout(settings, ("client",), draft)
        seconds = read_timeout(settings, ("http-keep-alive", "http-request"), draft)
        if read_connection_mode(settings) == "httpclose":
            return "0s"
        return write_duration(seconds) if seconds < client else None

    def _read_trusted(self, proxies: list[Proxy], *, uses_client_address: bool) -> list[str]:
        """Return `trustedProxies`. HAProxy forwards any client's X-Forwarded headers, but never acts on them."""
        has_backends = len(proxies) > 1  # the first is the frontend
        if has_backends and (uses_client_address or self._needs_client_headers):
            reason = "kubevip drops the Forwarded, X-Forwarded and X-Real-IP headers of clients not in `trustedProxies`"
            self._draft.remark(RemarkKind.CHANGED, self._bind.line, reason)
            return []
        return ["0.0.0.0/0", "::/0"] if has_backends else []


def _denies_by_source(route: Route) -> bool:
    """Return whether a route comes from a rule such as `http-request deny if { src 10.0.0.0/8 }`."""
    return route.answer == {"status": 403} and {test.of for test in route.tests} == {"source"}


def _write_keys(keys: Section) -> Section:
    """Return the keys that have a value. Keep `reuseConnections: false`, which differs from the default."""
    return without_empty(keys) | ({"reuseConnections": False} if keys.get("reuseConnections") is False else {})


def _name_of(route: Route) -> str:
    """Return a route's name for the status: that of its backend, or the place of its rule."""
    return make_name(route.backend.name) if route.backend else f"line {route.line.line}"
