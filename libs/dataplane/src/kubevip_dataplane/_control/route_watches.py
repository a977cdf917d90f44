"""Resolves and checks the backends of a listener whose routes may have health checks of their own.

A *route* is a rule that sends some clients to particular backends. A *watch* (`BackendWatch`) resolves the names of a
set of backends, and runs one health check on them. `RouteWatches` divides a listener's backends among watches, and
merges their results for the listener. A *key* is the text that identifies a backend, as "ADDRESS:PORT".
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from kubevip_dataplane._backends.health import describe_all_down
from kubevip_dataplane._control.watching import BackendWatch, add_traffic_options
from kubevip_dataplane.options import DEFAULT_ROUTE, path_of, wire_check

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping, Sequence

    from kubevip import Backend, Listener
    from kubevip_dataplane._control.workers.pool import WorkerPool
    from kubevip_dataplane._messages import Message

#: The index of the watch that runs the listener's own check. The other watches have the index of their route.
_LISTENER = -1


class _Layout(NamedTuple):
    """Data derived from the configuration and from DNS. It is cached, because health check results do not change it."""

    sources: Sequence[Mapping[str, Backend]]
    """The `by_key` of each watch. The layout is valid as long as the watches have these same objects."""
    by_key: Mapping[str, Backend]
    backends: tuple[Backend, ...]
    used: int
    """The number of backends with a weight above 0."""
    routes: Mapping[str, set[str]]
    """The keys of each route's backends, by the route's name."""
    exempt: frozenset[str]
    """The keys of the backends that have `check: false`."""
    without_check: frozenset[str]
    """The keys of the backends for which neither their route nor the listener has a health check."""


class RouteWatches:
    """One `BackendWatch` for each route that checks its backends in its own way, and one for all other backends.

    Each entry of the option `routes` has `name` and `backends`, and may have `healthCheck`, `backendTls`,
    `needsBackends` and `reroutes`. Routes that share a backend must have the same check, so only the first of them
    watches it. With `reroutes`, a route may call its own listener; the option of that name is for the default route.
    The option `flows` describes the routes for the test for loops through other load balancers.
    """

    def __init__(self, pool: WorkerPool, changed: Callable[[], None]) -> None:
        self._pool = pool
        self._changed = changed
        self._watches: dict[int, BackendWatch] = {}  # by the index of the route, or `_LISTENER`
        self._order: dict[str, int] = {}  # the position of each backend in the configuration
        self._routes: Sequence[Message] = ()
        self._known_layout: _Layout | None = None
        self._has_source_address = False  # then standby nodes check nothing, so a failover would not help clients

    def configure(self, listener: Listener, options: Message, *, is_serving: bool = True) -> None:
        """Watch the backends of `listener` from now on; those that keep their check keep their state.

        :param is_serving: False on a standby node, which may lack the source address of the checks.
        """
        self._has_source_address = bool(options.get("sourceAddress"))
        can_check = is_serving or not self._has_source_address
        self._routes = options.get("routes", ())
        self._known_layout = None
        self._order = {str(backend): index for index, backend in enumerate(listener.backends)}

        own = None if listener.health_check is None else wire_check(listener.health_check)
        checks = {_LISTENER: add_traffic_options(own, options)}
        owners = dict[str, int]()  # by backend: the first route that has its own check for it
        for index, route in enumerate(self._routes):
            check = add_traffic_options(route.get("healthCheck") or own, options | route)
            if check != checks[_LISTENER]:
                checks[index] = check
                owners = dict.fromkeys(route["backends"], index) | owners
        backends_by_watch: dict[int, list[Backend]] = {}
        for backend in listener.backends:
            backends_by_watch.setdefault(owners.get(str(backend), _LISTENER), []).append(backend)

        may_loop = _find_rerouted(listener, options)
        before = self._watches
        self._watches = {}
        watched_by = {str(backend): index for index, watch in before.items() for backend in watch.written}
        for index, backends in backends_by_watch.items():
            # An edit may reorder the routes, so reuse the watch that had one of these backends before.
            former = next((watched_by[key] for key in map(str, backends) if watched_by.get(key) in before), _LISTENER)
            watch = before.pop(former, None)
            if watch is None:
                watch = BackendWatch(self._pool, (), None, self._changed)
                watch.enter()
            self._watches[index] = watch
            watch.uses_drained = bool(options.get("usesDrained"))
            watch.set_wired_check(checks[index] if can_check else None)
            watch.exclude_loops(listener, may_loop, options.get("flows", ()))
            watch.set_backends(backends)
        for watch in before.values():
            watch.leave()

    def leave(self) -> None:
        """End all lookups and checks."""
        while self._watches:
            _, watch = self._watches.popitem()
            watch.leave()

    def backends(self) -> tuple[Backend, ...]:
        """Return the backends, one for each address, in the order of the configuration."""
        return self._layout().backends

    def backends_of_routes(self) -> Mapping[str, set[str]]:
        """Return the keys of each route's backends, by the route's name; nothing for a listener without routes."""
        return self._layout().routes

    def exempt_backends(self) -> frozenset[str]:
        """Return the keys of the backends that have `check: false`."""
        return self._layout().exempt

    def without_check(self) -> frozenset[str]:
        """Return the keys of the backends for which neither their route nor the listener has a health check."""
        return self._layout().without_check

    def wire_backends(self) -> dict[str, Message]:
        """Encode the backends for a listener in a worker, by key and in that order."""
        wired: dict[str, Message] = {}
        for watch in self._watches.values():
            wired |= watch.wire_backends()
        return {key: wired[key] for key in self._layout().by_key} if len(self._watches) > 1 else wired

    def down(self) -> dict[str, str]:
        """Return why backends are down, by `str(backend)`."""
        down: dict[str, str] = {}
        for watch in self._watches.values():
            down |= watch.down()
        return down

    def failed(self) -> set[str]:
        """Return the backends that have failed their check or have no address."""
        return {key for watch in self._watches.values() for key in watch.failed()}

    def unchecked(self) -> set[str]:
        """Return the backends whose first check or lookup is under way."""
        return {key for watch in self._watches.values() for key in watch.unchecked()}

    def unconfirmed(self) -> set[str]:
        """Return the backends that may be about to fail their check; see `BackendWatch.unconfirmed`."""
        return {key for watch in self._watches.values() for key in watch.unconfirmed}

    def has_unchecked(self) -> bool:
        """Return whether the first check or lookup of a backend is under way."""
        return any(watch.unchecked() for watch in self._watches.values())

    def find_outage(self) -> str:
        """Return a message if health checks have found every backend down; otherwise return ""."""
        if self._has_source_address or not all(watch.is_all_down() for watch in self._watches.values()):
            return ""
        used = self._layout().used
        return describe_all_down(used) if used else ""

    def find_failed_route_share(self) -> float:
        """Return the share of the routes whose backends have all failed their checks."""
        if not self._routes or self._has_source_address:
            return 0.0
        failed = self.failed().difference(*(watch.loops for watch in self._watches.values()))
        if not failed:
            return 0.0
        routes = [keys for keys in self.backends_of_routes().values() if keys]
        return sum(keys <= failed for keys in routes) / max(len(routes), 1)

    def find_problem(self) -> str:
        """Return why the backends of a check cannot be checked; "" if all checks run."""
        return next((watch.problem for watch in self._watches.values() if watch.problem), "")

    def find_warning(self) -> str:
        """Return a mistake that the user has to fix, such as a name that no longer exists; "" if there is none."""
        return next(filter(None, (watch.find_warning() for watch in self._watches.values())), "")

    def _layout(self) -> _Layout:
        """Return the cached layout, or rebuild it if the backends of a watch have changed."""
        sources = [watch.by_key for watch in self._watches.values()]
        known = self._known_layout
        if known is None or [*map(id, sources)] != [*map(id, known.sources)]:
            by_key = {key: it for source in sources for key, it in source.items()}
            if len(sources) > 1:
                by_key = {str(it): it for it in sorted(by_key.values(), key=self._position_of)}
            backends = tuple(by_key.values())
            used = sum(1 for it in backends if it.weight)
            exempt = frozenset(key for key, it in by_key.items() if not it.is_checked)
            without_check = frozenset(key for watch in self._watches.values() for key in watch.without_check())
            known = _Layout(sources, by_key, backends, used, dict(self._find_routes()), exempt, without_check)
            self._known_layout = known
        return known

    def _position_of(self, backend: Backend) -> int:
        return self._order.get(f"{backend.host}:{backend.port}" if backend.host else str(backend), 0)

    def _find_routes(self) -> Iterator[tuple[str, set[str]]]:
        """Yield the name of each route with the keys of its backends. The default route is left out if it is empty."""
        if not self._routes:
            return
        keys: dict[str, list[str]] = {}  # by the backends as they are written
        for watch in self._watches.values():
            for backend in watch.backends:
                for written in watch.aliases_of(backend):
                    keys.setdefault(written, []).append(str(backend))
        others = keys.keys() - {name for route in self._routes for name in route["backends"]}
        by_name: dict[str, set[str]] = {}
        default: Message = {"name": DEFAULT_ROUTE, "backends": ()}
        for route in (*self._routes, default):
            names = (route["backends"] or others) if route.get("needsBackends", True) else ()
            by_name.setdefault(route["name"], set()).update(key for name in names for key in keys.get(name, ()))
        yield from ((name, found) for name, found in by_name.items() if found or name != DEFAULT_ROUTE)


def _find_rerouted(listener: Listener, options: Message) -> set[str]:
    """Return the configured backends whose requests would take another route if they came back to the listener."""
    if "reroutes" not in options:  # this proxy changes no request
        return set()
    routes = options["routes"]
    may_loop = {str(it) for it in listener.backends if path_of(it)}
    may_loop.update(name for route in routes if route["reroutes"] for name in route["backends"])
    if options["reroutes"] or any(route["reroutes"] and not route["backends"] for route in routes):
        routed = {name for route in routes for name in route["backends"]}
        may_loop.update({str(it) for it in listener.backends} - routed)
    return may_loop
