"""Follows a request from one load balancer through the others on this node, to find out whether it comes back.

A backend is a loop if a typical request of its route comes back, and has no other way to go. A typical request has the
route's host and path, and meets only the route's own conditions. On each connection it also has a TLS server name,
which is "" for TLS without a name, None without TLS, and begins with "*" if it is not known.

Only one backend of a loop may count as down. If `front` passes everything to `sites`, and one route of `sites` leads to
`front`, then the other routes need the backend of `front`. So the backend of the narrowest route is the loop. If two
routes are equally narrow, a backend is no loop as long as some requests of its route get out.

Wherever the outcome is uncertain, the request counts as getting out, because a working backend must not be down.
"""

from __future__ import annotations

from collections import defaultdict
from functools import cached_property
from typing import TYPE_CHECKING, NamedTuple

from kubevip_keeper.host_names import is_ip_address, normalize_host_name

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence

_ANY_NAME = "*"


class Flow(NamedTuple):
    """A route, as far as it decides where a request goes. The default values stand for a listener without routes."""

    host: str = ""
    """In lower case: a name, "*.example.org", or "" for any host."""
    path: str = ""
    """Without a final slash."""
    conditions: Sequence[int] = ()
    """The hash of each further condition."""
    backends: Sequence[str] | None = None
    """The configured backends, as "HOST:PORT"; None: those that no route names."""
    tests: Sequence[str] = ()
    """The parts of a request that choose this route: "host", "path", or any other name."""
    changes: Sequence[str] = ()
    """The parts of a request that differ after this route."""
    server_name: str | None = None
    """In lower case: the `serverName` of a TCP route; None for all other routes."""
    backend_name: str | None = None
    """The server name for backends with TLS; "": the host in their URL; None: the client's handshake is passed on."""
    sends_host_as_name: bool = False
    """Whether backends with TLS get the request's host as the server name instead."""


class Destination(NamedTuple):
    """An address to which a listener sends clients."""

    written: str
    """The configured backend, as "HOST:PORT"."""
    key: str
    """The address and the port, as `str(backend)`."""
    address: str
    port: int
    is_spare: bool = False
    """Whether the backend is a backup, or is drained."""
    changes_path: bool = False
    tls_host: str | None = None
    """The host in the backend's URL, if that begins with `https://`."""


class Hop:
    """A listener of the load balancer `name`. Its `flows` are in the order in which it tries them."""

    def __init__(self, name: str, flows: Sequence[Flow]) -> None:
        self.name = name
        self.flows = flows
        self.parts: list[Sequence[Destination]] = []
        """The listener's destinations. Each of its health checks has one part."""

    def list_flows_to(self, written: str) -> Sequence[Flow]:
        """Return the routes that use a configured backend."""
        return self._by_backend.get(written) or self._by_backend.get(None, ())

    def list_destinations(self, flow: Flow) -> list[Destination]:
        """Return where a route sends its clients while all backends work."""
        names = self._by_written.keys() - self._by_backend.keys() if flow.backends is None else flow.backends
        found = [it for name in names for it in self._by_written.get(name, ())]
        return [it for it in found if not it.is_spare] or found

    @property
    def routes_by_name(self) -> bool:
        """Whether the server name chooses the route."""
        return any(it is not None for it in self._by_server_name)

    def choose_flows(self, origin: Flow, name: str | None) -> list[Flow]:
        """Return the route that a typical request of `origin` takes; if that is no wider, also the narrower ones.

        :param name: the server name with which the request arrives.
        """
        if self.routes_by_name:
            return self._choose_by_name(name)
        first = next((it for it in self._list_covering(origin.host) if _covers(it, origin)), None)
        if first is None:
            return []
        if not _covers(origin, first):
            return [first]
        return [it for it in self.flows if _covers(origin, it)]

    def _choose_by_name(self, name: str | None) -> list[Flow]:
        """Return the route for a server name, as the proxy `tcp` does; for an unknown name, all with backends."""
        if name is not None and name.startswith("*"):
            return [it for it in self.flows if self.list_destinations(it)]
        patterns = () if name is None else (name, *(f"*{name[start:]}" for start in range(len(name) + 1)))
        return [self._by_server_name[it] for it in (*patterns, None) if it in self._by_server_name][:1]

    def find_sent_name(self, flow: Flow, destination: Destination, host: str, name: str | None) -> str | None:
        """Return the server name that `destination` gets, if a request for `host` has arrived with `name`."""
        if flow.backend_name is None:
            return name
        if destination.key in self._ambiguous:
            return _ANY_NAME
        if destination.tls_host is None:
            return None
        sent = (host or _ANY_NAME) if flow.sends_host_as_name else (flow.backend_name or destination.tls_host)
        return "" if is_ip_address(sent) else normalize_host_name(sent)

    def find_tested(self, host: str) -> set[str]:
        """Return the parts of a request for `host` that the routes test."""
        is_one_host = host and not host.startswith("*")
        return {part for flow in (self._list_covering(host) if is_one_host else self.flows) for part in flow.tests}

    def _list_covering(self, host: str) -> list[Flow]:
        """Return the routes whose host includes `host`, in order."""
        indexes = {index for pattern in list_host_patterns(host) for index in self._by_host.get(pattern, ())}
        return [self.flows[index] for index in sorted(indexes)]

    @cached_property
    def _by_server_name(self) -> dict[str | None, Flow]:
        return {it.server_name: it for it in self.flows}

    @cached_property
    def _ambiguous(self) -> set[str]:
        """The keys of the addresses whose backends differ in their server name. A proxy sends only one of the names."""
        found = defaultdict[str, set[object]](set)
        for it in (it for part in self.parts for it in part):
            flows = self.list_flows_to(it.written)
            found[it.key].update((it.tls_host, flow.backend_name, flow.sends_host_as_name) for flow in flows)
        return {key for key, names in found.items() if len(names) > 1}

    @cached_property
    def _by_host(self) -> dict[str, list[int]]:
        found = defaultdict[str, list[int]](list)
        for index, flow in enumerate(self.flows):
            found[flow.host].append(index)
        return found

    @cached_property
    def _by_backend(self) -> dict[str | None, list[Flow]]:
        found = defaultdict[str | None, list[Flow]](list)
        for flow in self.flows:
            for name in (None,) if flow.backends is None else flow.backends:
                found[name].append(flow)
        return found

    @cached_property
    def _by_written(self) -> dict[str, list[Destination]]:
        found = defaultdict[str, list[Destination]](list)
        for part in self.parts:
            for destination in part:
                found[destination.written].append(destination)
        return found


def find_way_back(origin: Hop, backend: Destination, find_hop: Callable[[Destination], Hop | None]) -> str:
    """Return the load balancer through which all routes to `backend` get their requests back; "" if there is none.

    :param find_hop: returns the listener on this node that gets the connections to a destination.
    """
    first = find_hop(backend)
    if first is None or first.name == origin.name:
        return ""
    flows = origin.list_flows_to(backend.written)
    return first.name if flows and all(_comes_back(origin, it, backend, find_hop) for it in flows) else ""


def _comes_back(origin: Hop, flow: Flow, backend: Destination, find_hop: Callable[[Destination], Hop | None]) -> bool:
    """Return whether the requests that `flow` sends to `backend` return to `origin`, and can go nowhere else."""
    host = "" if "host" in flow.changes else flow.host
    name: str | None = _ANY_NAME if flow.server_name is None else flow.server_name
    pending = [(backend, host, origin.find_sent_name(flow, backend, host, name))]
    visited: set[tuple[Hop, str, str | None]] = set()
    changed = set(flow.changes)
    while pending:
        destination, host, name = pending.pop()
        hop = find_hop(destination)
        if hop is None:
            return False
        if destination.changes_path:
            changed.add("path")
        if (hop, host, name) in visited:
            continue
        visited.add((hop, host, name))
        if hop.name == origin.name:
            continue
        taken = hop.choose_flows(flow, name)
        if not taken:
            return False
        for route in taken:
            further = hop.list_destinations(route)
            if not further:  # the proxy answers by itself
                return False
            if origin.routes_by_name and route.backend_name is not None:
                return False  # `route` chooses the next server name, so its own backend is the loop, if any is
            changed.update(route.changes)
            sent_host = "" if "host" in route.changes else host
            pending += [(it, sent_host, hop.find_sent_name(route, it, sent_host, name)) for it in further]
    hops = {hop for hop, _, _ in visited}
    has_returned = any(hop.name == origin.name for hop in hops)
    return has_returned and not _changes_route(changed, flow.host, hops)


def _changes_route(changed: set[str], host: str, hops: Iterable[Hop]) -> bool:
    """Return whether a request for `host` can take other routes after these changes."""
    return any(changed & hop.find_tested("" if "host" in changed else host) for hop in hops)


def _covers(wide: Flow, narrow: Flow) -> bool:
    """Return whether every request that matches `narrow` also matches `wide`."""
    return (
        wide.host in list_host_patterns(narrow.host)
        and f"{narrow.path}/".startswith(f"{wide.path}/")
        and all(it in narrow.conditions for it in wide.conditions)
    )


def list_host_patterns(host: str) -> Iterator[str]:
    """Yield each `host` of a route that includes `host`: "a.b.org", "*.b.org", "*.org" and ""."""
    yield host
    labels = host.split(".")
    for start in range(1, len(labels)):
        yield ".".join(("*", *labels[start:]))
    yield ""
