"""Follows a request from one load balancer through the others on this node, to find out whether it comes back.

A backend is a loop if a typical request of its route comes back, and has no other way to go. A typical request has the
route's host and path, and meets only the route's own conditions.

Only one backend of a loop may count as down. If `front` passes everything to `sites`, and one route of `sites` leads to
`front`, then the other routes need the backend of `front`. So the backend of the narrowest route is the loop. If two
routes are equally narrow, a backend is no loop as long as some requests of its route get out.

Wherever the outcome is uncertain, the request counts as getting out, because a working backend must not be down.
"""

from __future__ import annotations

from collections import defaultdict
from functools import cached_property
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence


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
    repeats: bool = True
    """Whether an unchanged request that comes back goes to the same backends again."""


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

    def choose_flows(self, origin: Flow) -> list[Flow]:
        """Return the route that a typical request of `origin` takes; if that is no wider, also the narrower ones."""
        first = next((it for it in self._list_covering(origin.host) if _covers(it, origin)), None)
        if first is None:
            return []
        if not _covers(origin, first):
            return [first]
        return [it for it in self.flows if _covers(origin, it)]

    def find_tested(self, host: str) -> set[str]:
        """Return the parts of a request for `host` that the routes test."""
        is_one_host = host and not host.startswith("*")
        return {part for flow in (self._list_covering(host) if is_one_host else self.flows) for part in flow.tests}

    def _list_covering(self, host: str) -> list[Flow]:
        """Return the routes whose host includes `host`, in order."""
        indexes = {index for pattern in list_host_patterns(host) for index in self._by_host.get(pattern, ())}
        return [self.flows[index] for index in sorted(indexes)]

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
    pending = [backend]
    visited: set[Hop] = set()
    changed = set(flow.changes)
    while pending:
        destination = pending.pop()
        hop = find_hop(destination)
        if hop is None:
            return False
        if destination.changes_path:
            changed.add("path")
        if hop in visited:
            continue
        visited.add(hop)
        if hop.name == origin.name and flow.repeats:
            continue
        taken = hop.choose_flows(flow)
        if not taken:
            return False
        for route in taken:
            further = hop.list_destinations(route)
            if not further:  # the proxy answers by itself
                return False
            changed.update(route.changes)
            pending += further
    has_returned = any(hop.name == origin.name for hop in visited)
    return has_returned and not _changes_route(changed, flow.host, visited)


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
