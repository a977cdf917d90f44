"""Reports the health of a listener's backends to the core, and logs when a backend goes down or comes up.

A proxy keeps one `HealthReporter` for each listener (a load balancer on one address and port), and calls `tell` with
all that it currently knows. The core gets a report only if something has changed, and shows it in `kubevip status` and
in metrics.
"""

from __future__ import annotations

import logging
from time import time  # noqa: TID251 -- the time at which a backend went down is only displayed
from typing import TYPE_CHECKING, Any

from attrs import frozen

from kubevip import BackendHealth, ListenerHealth, RequestCounts, RouteHealth
from kubevip_dataplane._backends.differences import find_changed

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping, Sequence

    from kubevip import Backend

logger = logging.getLogger("kubevip.dataplane")


@frozen(kw_only=True)
class Traffic:
    """A backend's share of a listener's connections; see `kubevip.BackendHealth`."""

    connections: int = 0
    accepted: int = 0
    transferred_bytes: int | None = 0


_NOT_COUNTED: Mapping[str, Traffic] = {}
_NO_REQUESTS = RequestCounts()

#: If more backends than this go down or come up in one report, the rest are only counted in the log.
MAX_LOGGED = 10


def add_traffic(counts: Iterable[Sequence[int]]) -> Traffic:
    """Return the sum of the workers' counts for one backend."""
    connections, accepted, transferred = map(sum, zip(*counts, strict=True))
    return Traffic(connections=connections, accepted=accepted, transferred_bytes=transferred)


def read_requests(by_class: Sequence[int], by_latency: Sequence[int], sum_seconds: float) -> RequestCounts:
    """Return the counts that `Tally.wire` has encoded."""
    return RequestCounts(by_class=tuple(by_class), by_latency=tuple(by_latency), sum_seconds=sum_seconds)


def add_requests(counts: Iterable[RequestCounts]) -> RequestCounts:
    """Return the sum of `counts`."""
    parts = [RequestCounts(), *counts]
    return RequestCounts(
        by_class=tuple(map(sum, zip(*(part.by_class for part in parts), strict=True))),
        by_latency=tuple(map(sum, zip(*(part.by_latency for part in parts), strict=True))),
        sum_seconds=sum(part.sum_seconds for part in parts),
    )


def add_encoded_requests(counts: Iterable[Sequence[Any]]) -> RequestCounts:  # Any: JSON
    """Return the sum of counts that `Tally.wire` has encoded."""
    parts = [read_requests(*one) for one in counts]
    return parts[0] if len(parts) == 1 else add_requests(parts)


class HealthReporter:
    """Builds the health report of the listener `name`, and passes it to `report` when it has changed.

    It caches the status row of each backend, and rebuilds a row only when that backend's state has changed.

    :param needs_backends: False if the listener can respond by itself, so that having no backends is no problem.
    """

    def __init__(self, name: str, report: Callable[[ListenerHealth], None], *, needs_backends: bool = True) -> None:
        self.name = name
        self._report = report
        self.needs_backends = needs_backends
        self._reported: ListenerHealth | None = None
        self._listed: Sequence[Backend] = ()
        self._backends: dict[str, Backend] = {}  # all these mappings are by `str(backend)`
        self._used: set[str] = set()  # the backends with a weight
        self._down: dict[str, str] = {}
        self._without_check: frozenset[str] = frozenset()
        self._traffic: dict[str, Traffic] = {}
        self._requests: dict[str, RequestCounts] | None = None
        self._all_requests: RequestCounts | None = None
        self._rows: dict[str, BackendHealth] = {}

    def tell(
        self,
        backends: Sequence[Backend],
        down: Mapping[str, str],
        *,
        connections: int = 0,
        waiting: int = 0,
        problem: str = "",
        accepted: int = 0,
        connect_errors: int = 0,
        traffic: Mapping[str, Traffic] = _NOT_COUNTED,
        default_traffic: Traffic | None = None,
        requests: Mapping[str, RequestCounts] | None = None,
        is_broken: bool = False,
        is_unusable: bool = False,
        shortfall: float = 0.0,
        warning: str = "",
        routes: Mapping[str, Collection[str]] | None = None,
        route_requests: Mapping[str, RequestCounts] | None = None,
        without_check: Collection[str] = (),
    ) -> ListenerHealth | None:
        """Report on `backends`; return the report, or None if nothing changed.

        Backends of weight 0 are not checked, so they are never down; they show how many connections they still have.

        :param down: why backends are down, by `str(backend)`.
        :param traffic: the connections and bytes of each backend, by the same keys, if they are counted.
        :param default_traffic: the value for a backend that is missing in `traffic`; must be the same in each call.
        :param requests: the request counts of each backend, by the same keys. Counts under other keys are added only to
            the listener's total. None means that requests are not counted.
        :param problem: why the listener cannot serve, if the caller knows a better reason than the backends' states.
        :param is_broken: as in `kubevip.ListenerHealth`; so are `is_unusable` and `shortfall`.
        :param warning: a fault that no client notices yet.
        :param routes: the backends of each route, by its name; `route_requests` has its requests, if they are counted.
        :param without_check: the backends for which no health check runs. Those with `check: false` need not be listed.
        """
        changed = self._set_backends(backends) | self._set_down(down) | self._set_counts(traffic, requests)
        changed |= self._set_without_check(without_check)
        self._update_rows(changed, default_traffic)

        used = self._used
        down = self._down
        known = tuple(self._rows.values())
        up = used - down.keys() if routes else used
        if used and len(down) == len(used):
            problem = problem or describe_all_down(len(used))
        elif not used and self.needs_backends:
            lack = "all its backends are drained" if known else "it has no backends"
            problem = problem or f"{lack}: clients are refused"

        health = ListenerHealth(
            connections=connections,
            waiting=waiting,
            backends=known,
            problem=problem,
            warning=warning,
            routes=tuple(
                RouteHealth(
                    name=name,
                    backends=len(keys),
                    backends_up=len(up.intersection(keys)),
                    backend_names=tuple(keys),
                    requests=None if requests is None else (route_requests or {}).get(name, _NO_REQUESTS),
                )
                for name, keys in (routes or {}).items()
            ),
            accepted=accepted,
            connect_errors=connect_errors,
            is_broken=is_broken,
            is_unusable=is_unusable,
            shortfall=shortfall,
            requests=self._all_requests,
        )

        if health == self._reported:
            return None
        if health.warning and (self._reported is None or self._reported.warning != health.warning):
            logger.warning("listener %s: %s", self.name, health.warning)
        self._reported = health
        self._report(health)
        return health

    def repeat(self) -> None:
        """Pass the last report on again, although it has not changed."""
        if self._reported is not None:
            self._report(self._reported)

    # Each of the next four methods returns the keys of the backends whose rows are out of date.

    def _set_backends(self, backends: Sequence[Backend]) -> set[str]:
        listed = tuple(backends)
        if listed == self._listed:
            return set()
        before = self._backends
        self._listed = listed
        self._backends = {str(backend): backend for backend in listed}
        self._used = {key for key, backend in self._backends.items() if backend.weight}
        rows = self._rows
        self._rows = {key: rows.get(key) or BackendHealth(backend=it) for key, it in self._backends.items()}
        return find_changed(before, self._backends)

    def _set_down(self, down: Mapping[str, str]) -> set[str]:
        before = self._down
        self._down = dict(down)
        for key in down.keys() - self._used:
            del self._down[key]
        return find_changed(before, self._down)

    def _set_without_check(self, keys: Collection[str]) -> frozenset[str]:
        before = self._without_check
        self._without_check = frozenset(keys)
        return frozenset() if self._without_check is before else before ^ self._without_check

    def _set_counts(self, traffic: Mapping[str, Traffic], requests: Mapping[str, RequestCounts] | None) -> set[str]:
        changed = find_changed(self._traffic, traffic)
        self._traffic = dict(traffic)
        if requests != self._requests:
            is_switched = requests is None or self._requests is None
            changed.update(self._backends if is_switched else find_changed(self._requests or {}, requests or {}))
            self._requests = None if requests is None else dict(requests)
            self._all_requests = None if requests is None else add_requests(requests.values())
        return changed

    def _update_rows(self, changed: set[str], default_traffic: Traffic | None) -> None:
        """Rebuild the status rows of the backends in `changed`, and log the backends that went down or came up."""
        now = time()
        went_down: list[BackendHealth] = []
        came_up: list[BackendHealth] = []
        for key in sorted(self._rows.keys() & changed):
            before = self._rows[key]
            counted = self._traffic.get(key, default_traffic)
            is_up = key not in self._down
            row = self._rows[key] = BackendHealth(
                backend=self._backends[key],
                is_up=is_up,
                reason=self._down.get(key, ""),
                since=None if is_up else before.since or now,
                connections=None if counted is None else counted.connections,
                accepted=None if counted is None else counted.accepted,
                transferred_bytes=None if counted is None else counted.transferred_bytes,
                requests=None if self._requests is None else self._requests.get(key, _NO_REQUESTS),
                is_checked=self._backends[key].is_checked and key not in self._without_check,
            )
            if is_up != before.is_up and row.backend.weight:
                if is_up:
                    came_up.append(row)
                else:
                    went_down.append(row)
        self._log(went_down, came_up)

    def _log(self, went_down: Sequence[BackendHealth], came_up: Sequence[BackendHealth]) -> None:
        for one in went_down[:MAX_LOGGED]:
            logger.warning("backend down listener=%r backend=%s reason=%r", self.name, one.backend, one.reason)
        if len(went_down) > MAX_LOGGED:
            logger.warning("listener %s: %d more backends are down", self.name, len(went_down) - MAX_LOGGED)
        for one in came_up[:MAX_LOGGED]:
            logger.info("backend up listener=%r backend=%s", self.name, one.backend)
        if len(came_up) > MAX_LOGGED:
            logger.info("listener %s: %d more backends are up", self.name, len(came_up) - MAX_LOGGED)


def describe_all_down(count: int) -> str:
    """Return the problem of a listener whose `count` backends are all down."""
    return "its only backend is down" if count == 1 else f"all its {count:,} backends are down"
