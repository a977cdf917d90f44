"""Tracks the backends of one Envoy load balancer: which connections must be reset, and how many responses came.

Envoy lets a request to a removed backend run for ever, so kubevip resets such connections itself when the drain time is
over. `BackendConnections` keeps those deadlines. An `End` is a backend's IP address and port.
"""

from __future__ import annotations

from functools import lru_cache
from ipaddress import ip_address
from typing import TYPE_CHECKING

from anyio import current_time

from kubevip import RequestCounts
from kubevip_dataplane.pool import read_requests
from kubevip_dataplane.worker import Tally

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping, Sequence

    from kubevip import Backend
    from kubevip_netfilter.sock_diag import End

#: The parser is cached, because every change of the backends parses all their addresses again.
_read_address = lru_cache(maxsize=20_000)(ip_address)


class BackendConnections:
    """Decides which of Envoy's connections to backends stay open, and when the others are reset."""

    def __init__(self) -> None:
        self._backends: Sequence[Backend] = ()  # the backends whose addresses are known
        self._former: dict[End, Backend] = {}  # addresses that DNS no longer returns; their connections stay open
        self._reset_at: dict[End, float] = {}  # when the connections to some backends are reset

    def replace(
        self, backends: Sequence[Backend], is_still_named: Callable[[Backend], bool], drain_seconds: float
    ) -> Collection[Backend]:
        """Use `backends` from now on, and return the backends that are gone.

        :param is_still_named: returns whether the name of a backend is still configured. Then its connections stay.
        :param drain_seconds: how long the connections to the other removed backends stay.
        """
        before = self._former | {_endpoint_of(it): it for it in self._backends}
        self._backends = backends
        endpoints = set(map(_endpoint_of, backends))
        self._reset_at = {endpoint: when for endpoint, when in self._reset_at.items() if endpoint not in endpoints}
        gone = {endpoint: it for endpoint, it in before.items() if endpoint not in endpoints}
        self._former = {endpoint: it for endpoint, it in gone.items() if is_still_named(it)}
        for endpoint in gone:
            if endpoint not in self._former:
                self._reset_at[endpoint] = current_time() + drain_seconds
        return gone.values()

    def finish_now(self, keys: Collection[str]) -> None:
        """Schedule an immediate reset of the connections to some backends. Each of `keys` is a `str(backend)`."""
        self._reset_at |= {_endpoint_of(it): current_time() for it in self._backends if str(it) in keys}

    def take_finished(self) -> list[End]:
        """Return and forget the backends whose connections are due to be reset."""
        now = current_time()
        finished = [endpoint for endpoint, when in self._reset_at.items() if when <= now]
        for endpoint in finished:
            del self._reset_at[endpoint]
        return finished

    def find_in_use(self, closed: Collection[str]) -> set[End]:
        """Return the backends whose connections must stay open, which excludes the failed backends in `closed`."""
        current = {_endpoint_of(it) for it in self._backends if str(it) not in closed}
        return current | self._reset_at.keys() | self._former.keys()


class ResponseCounts:
    """Counts responses by `str(backend)`. The key "" is for Envoy itself, and for backends that are gone."""

    def __init__(self) -> None:
        self._counters = {"": Tally(RequestCounts.BOUNDS_SECONDS)}
        self._readings: dict[str, RequestCounts] = {}  # a cache; an entry is dropped when its counter changes

    def replace(self, backends: Iterable[Backend], gone: Iterable[Backend]) -> None:
        """Count for `backends` from now on, and move the counts of `gone` to the empty key."""
        for backend in gone:
            counter = self._counters.pop(str(backend), None)
            if counter is not None:
                self._counters[""].absorb(counter)
                self._readings.pop("", None)
                self._readings.pop(str(backend), None)
        for backend in backends:
            self._counters.setdefault(str(backend), Tally(RequestCounts.BOUNDS_SECONDS))

    def count(self, backend: str, status: int, seconds: float, times: int) -> None:
        """Count `times` responses of `backend`, each of which took `seconds`."""
        key = backend if backend in self._counters else ""
        self._counters[key].count_many(status, seconds, times)
        self._readings.pop(key, None)

    def read(self) -> Mapping[str, RequestCounts]:
        """Return the counts. The mapping is valid until the next change."""
        for key in self._counters.keys() - self._readings.keys():
            self._readings[key] = read_requests(*self._counters[key].wire())
        return self._readings


def _endpoint_of(backend: Backend) -> End:
    return _read_address(backend.address), backend.port
