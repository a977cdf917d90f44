"""Reports a listener's health to the core and to the log: whenever it changes."""

from __future__ import annotations

import logging
from time import time  # noqa: TID251 -- since when a backend is down is for people and decides nothing
from typing import TYPE_CHECKING

from attrs import frozen

from kubevip import BackendHealth, ListenerHealth, RequestCounts, RouteHealth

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
_UNUSED = Traffic()
_NO_REQUESTS = RequestCounts()


def add_traffic(backends: Sequence[Backend], reports: Sequence[Mapping[str, Sequence[int]]]) -> dict[str, Traffic]:
    """Return the sums of the workers' counts, by `str(backend)`."""
    sums = dict.fromkeys(map(str, backends), _UNUSED)
    for key in {key for report in reports for key in report}:
        connections, accepted, transferred = map(sum, zip(*(it[key] for it in reports if key in it), strict=True))
        sums[key] = Traffic(connections=connections, accepted=accepted, transferred_bytes=transferred)
    return sums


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


class HealthTeller:
    """Reports the health of the listener `name`, and remembers since when each backend has been down.

    :param needs_backends: False for a listener that answers by itself, so that having no backend is no problem.
    """

    def __init__(self, name: str, report: Callable[[ListenerHealth], None], *, needs_backends: bool = True) -> None:
        self.name, self._report, self.needs_backends = name, report, needs_backends
        self._reported: ListenerHealth | None = None
        self._down_since: dict[str, float] = {}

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
        requests: Mapping[str, RequestCounts] | None = None,
        is_broken: bool = False,
        is_unusable: bool = False,
        shortfall: float = 0.0,
        warning: str = "",
        routes: Mapping[str, Collection[str]] | None = None,
        route_requests: Mapping[str, RequestCounts] | None = None,
    ) -> ListenerHealth | None:
        """Report on `backends`; return the report, or None if nothing changed.

        Backends of weight 0 are not checked, so they are never down; they show how many connections they still have.

        :param down: why backends are down, by `str(backend)`.
        :param traffic: each backend's share of the connections, likewise, if that is counted.
        :param requests: the requests that each backend answered, likewise; requests under other keys count for the
            listener alone. None: requests are not counted.
        :param problem: why the listener cannot serve, if that is known better than from `backends`.
        :param warning: a fault that no client notices yet.
        :param routes: the backends of each route, by its name; `route_requests` has its requests, if they are counted.
        """
        now = time()
        used = {str(backend) for backend in backends if backend.weight}
        down = {key: reason for key, reason in down.items() if key in used}
        self._down_since = {key: self._down_since.get(key, now) for key in down}
        known = tuple(self._backend(backend, down, traffic, requests) for backend in backends)
        if used and len(down) == len(used):
            problem = problem or f"none of its {len(used)} backends answers"
        elif not used and self.needs_backends:
            lack = f"all of its {len(known)} backends are drained" if known else "it has no backends"
            problem = problem or f"{lack}: clients are turned away"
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
                    backends_up=sum(key in used and key not in down for key in keys),
                    requests=None if requests is None else (route_requests or {}).get(name, _NO_REQUESTS),
                )
                for name, keys in (routes or {}).items()
            ),
            accepted=accepted,
            connect_errors=connect_errors,
            is_broken=is_broken,
            is_unusable=is_unusable,
            shortfall=shortfall,
            requests=None if requests is None else add_requests(requests.values()),
        )
        if health == self._reported:
            return None
        self._log(health)
        self._reported = health
        self._report(health)
        return health

    def _backend(
        self,
        backend: Backend,
        down: Mapping[str, str],
        traffic: Mapping[str, Traffic],
        requests: Mapping[str, RequestCounts] | None,
    ) -> BackendHealth:
        key = str(backend)
        counted = traffic.get(key)
        return BackendHealth(
            backend=backend,
            is_up=key not in down,
            reason=down.get(key, ""),
            since=self._down_since.get(key),
            connections=None if counted is None else counted.connections,
            accepted=None if counted is None else counted.accepted,
            transferred_bytes=None if counted is None else counted.transferred_bytes,
            requests=None if requests is None else requests.get(key, _NO_REQUESTS),
        )

    def _log(self, health: ListenerHealth) -> None:
        if health.warning and (self._reported is None or self._reported.warning != health.warning):
            logger.warning("listener %s: %s", self.name, health.warning)
        before = {one.backend: one for one in self._reported.backends} if self._reported is not None else {}
        for one in health.backends:
            was_up = one.backend not in before or before[one.backend].is_up
            if was_up and not one.is_up:
                logger.warning("backend down listener=%r backend=%s reason=%r", self.name, one.backend, one.reason)
            elif one.is_up and not was_up and one.backend.weight:
                logger.info("backend up listener=%r backend=%s", self.name, one.backend)
