"""What a load balancer remembers about its backends: which connections may stay, and how many responses came."""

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

#: Each change of the backends asks for all their addresses, and reading one takes microseconds.
_read_address = lru_cache(maxsize=20_000)(ip_address)


class BackendConnections:
    """Decides which of Envoy's connections to backends stay open, and when the others are reset."""

    def __init__(self) -> None:
        self._backends: Sequence[Backend] = ()  # the backends whose addresses are known
        self._former: dict[End, Backend] = {}  # no longer returned by DNS; their connections stay open
        self._ends_at: dict[End, float] = {}  # when the connections to some backends are reset

    def replace(
        self, backends: Sequence[Backend], is_still_named: Callable[[Backend], bool], drain_seconds: float
    ) -> Collection[Backend]:
        """Use `backends` from now on, and return the backends that are gone.

        :param is_still_named: returns whether the name of a backend is still configured. Then its connections stay.
        :param drain_seconds: how long the connections to the other removed backends stay.
        """
        before = self._former | {_endpoint_of(it): it for it in self._backends}
        self._backends = backends
        ends = set(map(_endpoint_of, backends))
        self._ends_at = {end: when for end, when in self._ends_at.items() if end not in ends}
        gone = {end: it for end, it in before.items() if end not in ends}
        self._former = {end: it for end, it in gone.items() if is_still_named(it)}
        for end in gone:
            if end not in self._former:
                self._ends_at[end] = current_time() + drain_seconds
        return gone.values()

    def finish_now(self, keys: Collection[str]) -> None:
        """Make the connections to these backends, by `str(backend)`, due to be reset."""
        self._ends_at |= {_endpoint_of(it): current_time() for it in self._backends if str(it) in keys}

    def take_finished(self) -> list[End]:
        """Return and forget the backends whose connections are due to be reset."""
        now = current_time()
        finished = [end for end, when in self._ends_at.items() if when <= now]
        for end in finished:
            del self._ends_at[end]
        return finished

    def find_in_use(self, closed: Collection[str]) -> set[End]:
        """Return the backends whose connections have to stay. `closed` has the backends that are down and keep none."""
        current = {_endpoint_of(it) for it in self._backends if str(it) not in closed}
        return current | self._ends_at.keys() | self._former.keys()


class ResponseCounts:
    """Counts responses by `str(backend)`. The key "" is for Envoy itself, and for backends that are gone."""

    def __init__(self) -> None:
        self._counters = {"": Tally(RequestCounts.BOUNDS_SECONDS)}
        self._readings: dict[str, RequestCounts] = {}  # of the counters that have not changed since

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
