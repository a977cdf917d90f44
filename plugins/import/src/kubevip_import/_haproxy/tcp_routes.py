"""Converts the rules of an HAProxy frontend in `mode tcp` into kubevip's TCP routes, for `kubevip import`.

HAProxy applies the first rule that matches, but kubevip takes the most specific route. So this module divides the
clients into classes that no rule tells apart, and finds HAProxy's backend for each class. A class needs a route if
kubevip would otherwise send it to another backend.
"""

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING

from kubevip_import._draft import without_empty
from kubevip_import._haproxy.conditions import list_server_names

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from kubevip_import._draft import Section
    from kubevip_import._haproxy.backends import Pool
    from kubevip_import._haproxy.conditions import Test
    from kubevip_import._haproxy.proxies import Proxy
    from kubevip_import._haproxy.rules import Route

#: A class of clients, written as the `serverName` of its route: a name, `*` and an ending, "*" for all other names, ""
#: for TLS without a name, or None for clients without TLS.
Clients = str | None


def choose_backends(routes: Sequence[Route], *, terminates_tls: bool) -> dict[Clients, Proxy | None]:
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


def write_tcp_routes(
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
