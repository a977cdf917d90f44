"""Converts the rules of an HAProxy frontend in `mode tcp` into kubevip's TCP routes, for `kubevip import`.

HAProxy applies the first rule that matches, but kubevip takes the most specific route. So this module divides the
clients into classes that no rule tells apart, and finds HAProxy's backend for each class. A class needs a route if
kubevip would otherwise send it to another backend.
"""

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING

from attrs import evolve

from kubevip_import._draft import RemarkKind, without_empty
from kubevip_import._haproxy.backends import SWITCHING_KEYS
from kubevip_import._haproxy.conditions import list_server_names

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from kubevip_import._draft import Draft, Section
    from kubevip_import._haproxy.backends import Pool
    from kubevip_import._haproxy.binds import Bind
    from kubevip_import._haproxy.conditions import Test
    from kubevip_import._haproxy.proxies import Proxy
    from kubevip_import._haproxy.rules import Route, Rules

#: A class of clients, written as the `serverName` of its route: a name, `*` and an ending, "*" for all other names, ""
#: for TLS without a name, or None for clients without TLS.
Clients = str | None


def choose_tcp_backends(
    routes: Sequence[Route], pools: Mapping[Proxy, Pool], rules: Rules, bind: Bind, draft: Draft
) -> tuple[dict[Clients, Proxy | None], dict[Proxy, Pool]]:
    """Return the backend for each class of clients, and the pools of those backends with the default one last."""
    # HAProxy closes a connection whose backend has no server.
    routes = [it if it.backend and pools[it.backend].servers else evolve(it, backend=None) for it in routes]
    routes = _without_private(routes, rules, draft)
    chosen = _match_clients(routes, terminates_tls=bool(bind.tls))
    # The last pool decides the port's settings. Without a default, prefer one that is chosen by name.
    used = set(chosen.values())
    ranked = [it.backend for it in sorted(routes, key=lambda it: it.needs_server_name) if it.backend in used]
    ranked.sort(key=lambda it: it is _find_default(routes))
    return chosen, _exempt_unchecked({it: pools[it] for it in ranked if it})


def write_tcp_keys(
    routes: Sequence[Route],
    chosen: Mapping[Clients, Proxy | None],
    pools: Mapping[Proxy, Pool],
    own: Mapping[Proxy, Section],
    bind: Bind,
    draft: Draft,
) -> Section:
    """Return the TCP routes, and the health check for the servers that no route names."""
    written = _write_routes(chosen, pools, own)
    pool = pools[chosen[None] or [*pools][-1]]
    key = next((it for it in SWITCHING_KEYS if it in pool.keys), None)
    # Two servers that are active at once do more harm than clients that the server has to reject.
    if key and [*pools] == [_find_default(routes)] and any("backends" in it for it in written):
        reason = f"no client is rejected for its TLS hello, because kubevip lacks `{key}` on a port with routes"
        draft.remark(RemarkKind.LOST, bind.line, reason, opens_access=True)
        written.clear()
    return {"routes": written, "healthCheck": pool.keys.get("healthCheck")}


def _without_private(routes: Sequence[Route], rules: Rules, draft: Draft) -> list[Route]:
    """Drop the routes by protocol, as for SSH, whose backend would impose its source limits on the others."""
    limits = {it.backend: rules.find_rejected(it.backend) for it in routes if it.backend}
    kept: list[Route] = []
    for route in routes:
        is_by_protocol = not route.needs_server_name and route.backend is not _find_default(routes)
        own = limits[route.backend] if route.backend else []
        if is_by_protocol and own and any(it != own for it in limits.values()):
            reason = "this backend's limits on the source would apply to the whole port; give it a port of its own"
            draft.remark(RemarkKind.LOST, route.line, reason)
        else:
            kept.append(route)
    return kept


def _match_clients(routes: Sequence[Route], *, terminates_tls: bool) -> dict[Clients, Proxy | None]:
    """Return the backend of the first route that matches each class of clients; None if the class is rejected."""
    names = (name for route in routes for test in route.tests for name in list_server_names(test))
    chosen: dict[Clients, Proxy | None] = dict.fromkeys([*names, "", "*", None])
    named = _index_by_pattern(filter(None, chosen))
    # Behind `ssl`, HAProxy looks for the hello in the decrypted data.
    with_hello: set[Clients] = set() if terminates_tls else {*named["*"], ""}

    def find_matching(test: Test) -> set[Clients]:
        if test.of == "hello":
            return with_hello
        return {clients for name in list_server_names(test) for clients in named[name]}

    undecided = set(chosen)
    for route in routes:
        matching = undecided
        for test in route.tests:
            matching = matching - find_matching(test) if test.is_negated else matching & find_matching(test)
        chosen.update(dict.fromkeys(matching, route.backend))
        undecided -= matching
    if terminates_tls:  # all clients have TLS, so the default backends can serve the other names
        chosen[None] = chosen["*"]
    return chosen


def _write_routes(
    chosen: Mapping[Clients, Proxy | None], pools: Mapping[Proxy, Pool], own: Mapping[Proxy, Section]
) -> list[Section]:
    """Return the routes that send each class of clients to its backend. `own` has each backend's keys for a route."""
    needed: dict[Clients, Proxy | None] = {}
    for clients, backend in chosen.items():
        if clients is not None:
            fallback = next((it for it in _list_covering(clients) if it != clients and it in chosen), None)
            if chosen[fallback] is not backend:
                needed[clients] = backend

    # Without a default route, the other clients get only the servers that no route names.
    routed = {server for backend in needed.values() if backend for server in pools[backend].servers}
    default = chosen[None]
    if default and not routed.isdisjoint(pools[default].servers):
        needed[None] = default

    own = _unify_checks({it: pools[it] for it in needed.values() if it}, own)
    written: list[Section] = []
    for clients, backend in needed.items():
        match: Section = {} if clients is None else {"serverName": clients}
        action: Section = {"backends": [*pools[backend].servers], **own[backend]} if backend else {"reject": True}
        written.append(match | without_empty(action))
    return written


def _find_default(routes: Sequence[Route]) -> Proxy | None:
    """Return the backend for the clients that match no condition."""
    return None if routes[-1].tests else routes[-1].backend


def _exempt_unchecked(pools: Mapping[Proxy, Pool]) -> dict[Proxy, Pool]:
    """Return the pools with `check: false` for the servers of those that have no check, if another pool has one."""
    has_checks = any("healthCheck" in it.keys for it in pools.values())
    result = dict(pools)
    for backend, pool in pools.items():
        if has_checks and "healthCheck" not in pool.keys:
            result[backend] = evolve(pool, servers={name: it | {"check": False} for name, it in pool.servers.items()})
    return result


def _unify_checks(pools: Mapping[Proxy, Pool], own: Mapping[Proxy, Section]) -> dict[Proxy, Section]:
    """Return each backend's keys for a route. Routes that share a server must have one check, so the first applies."""
    users = defaultdict[str, list["Proxy"]](list)
    for backend, pool in pools.items():
        for server in pool.servers:
            users[server].append(backend)
    unified: dict[Proxy, Section] = {}
    for first in sorted(pools, key=lambda it: "healthCheck" not in pools[it].keys):
        linked = [first]
        while linked:
            backend = linked.pop()
            unified.setdefault(backend, own[first])
            linked += [it for server in pools[backend].servers for it in users.pop(server, ())]
    return unified


def _index_by_pattern(names: Iterable[str]) -> Mapping[str, set[str]]:
    """Return the names that each pattern matches, so that thousands of rules need not each test every name."""
    index = defaultdict[str, set[str]](set)
    for name in names:
        for pattern in _list_covering(name):
            index[pattern].add(name)
    return index


def _list_covering(name: str) -> list[str]:
    """Return a server name and every wildcard pattern that matches it, the most specific first."""
    return [name, *(f"*{name[at:]}" for at in range(len(name) + 1))]
