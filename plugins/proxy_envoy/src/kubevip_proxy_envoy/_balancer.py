"""One load balancer in Envoy: its configuration and its health."""

from __future__ import annotations

import socket
from ipaddress import ip_address
from typing import TYPE_CHECKING

from anyio import Event, current_time

from kubevip import Backend, BackendCheck, Duration, ListenerHealth, RequestCounts
from kubevip_dataplane.pool import BackendWatch, HealthTeller, read_requests
from kubevip_dataplane.worker import Tally
from kubevip_proxy_envoy._resources.clusters import cluster
from kubevip_proxy_envoy._resources.listeners import listener as listener_resource
from kubevip_proxy_envoy._resources.listeners import quic_listener

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
    from pathlib import Path

    from kubevip import Listener, Serving
    from kubevip_dataplane.pool import WorkerPool
    from kubevip_netfilter.sock_diag import End
    from kubevip_proxy_envoy._config import EnvoyOptions
    from kubevip_proxy_envoy._resources.names import Resource

#: For backends without a `healthCheck`: one that accepts no connection is left out, as in `proxy: http`.
DEFAULT_CHECK = BackendCheck(type="tcp", timeout=Duration(1.8), rise=1, fall=1)


class Balancer:
    """Envoy's configuration for `listener`, and the reports from Envoy and the workers in front of it.

    :param pool: looks up the names of backends, between `enter` and `leave`.
    :param changed: called when Envoy's configuration has to change.
    """

    def __init__(
        self,
        name: str,
        listener: Listener,
        options: EnvoyOptions,
        pool: WorkerPool,
        report: Callable[[ListenerHealth], None],
        changed: Callable[[], None],
    ) -> None:
        self.name, self._listener, self._options = name, listener, options
        self._check = listener.health_check or DEFAULT_CHECK
        self._watch = BackendWatch(pool, listener.backends, None, self._update)
        self._backends: Sequence[Backend] = ()  # the backends whose addresses are known
        self._ends_at: dict[End, float] = {}  # when the connections to some backends are reset
        self._tallies = {"": Tally(RequestCounts.BOUNDS_SECONDS)}  # "": Envoy itself, and backends that are gone
        self._changed = changed
        self._health = HealthTeller(listener.name, report)
        self.front: Serving | None = None
        """The workers, which pass connections on to Envoy."""
        self.version = 0
        """Grows whenever Envoy's configuration has to change."""
        self.is_ready = Event()
        """Set once Envoy serves the load balancer."""
        self._port: int | None = None
        self._problem = ""
        self._down: Collection[str] = ()
        self._front = ListenerHealth()

    def enter(self) -> None:
        """Begin to follow the names of its backends."""
        self._watch.enter()
        self._update()

    def leave(self) -> None:
        """Stop following the backends."""
        self._watch.leave()

    # Envoy's configuration

    @property
    def files(self) -> Iterator[Path]:
        """The files whose content is in the load balancer's resources."""
        options, check = self._options, self._check
        if options.tls is not None:
            for one in options.tls.certificates:
                yield from (one.cert_file, one.key_file or one.cert_file)
            if options.tls.client_ca_file is not None:
                yield options.tls.client_ca_file
        for file in (options.backend_tls.ca_file, options.backend_tls.cert_file, options.backend_tls.key_file):
            if file is not None:
                yield file
        if check.ca_file is not None:
            yield check.ca_file

    @property
    def listeners(self) -> tuple[str, ...]:
        """The names of the listeners in Envoy: one for the workers, and one for HTTP/3."""
        return (self.name, f"{self.name}-http3") if self._options.http3 else (self.name,)

    def find_refusal(self, refusals: Mapping[str, str]) -> str:
        """Return why Envoy refused the configuration of this load balancer; "" if Envoy accepted it."""
        if problem := refusals.get(self.name):
            return problem
        problem = refusals.get(self.listeners[-1], "")
        return f"http3: {problem}; clients come by HTTP/2 and HTTP/1.1" if problem else ""

    def resources(
        self, files: Mapping[Path, bytes], authorities: str, log: Path
    ) -> tuple[tuple[Resource, ...], Resource]:
        """Return its listeners and its cluster; `files` has the content of `files`, `log` is the access log."""
        listener, options = self._listener, self._options
        made = [listener_resource(self.name, listener.port, options, files, log)]
        if options.http3:
            place = str(listener.address or ("::" if has_ipv6() else "0.0.0.0"))
            made.append(quic_listener(self.listeners[1], self.name, place, listener.port, options, files, log))
        return (*made,), cluster(self.name, self._backends, options, self._check, files, authorities)

    def set_backends(self, backends: Sequence[Backend]) -> None:
        """Use `backends` for new requests; running requests to removed backends drain."""
        self._watch.set_backends(backends)
        self._update()

    def _update(self) -> None:
        before = self._backends
        self._backends = tuple(it for it in self._watch.backends if self._watch.address(it) is not None)
        ends = set(map(_end_of, self._backends))
        self._ends_at = {end: when for end, when in self._ends_at.items() if end not in ends}
        for backend in before:
            if _end_of(backend) not in ends:
                self._ends_at[_end_of(backend)] = current_time() + self._listener.drain_seconds
                if (tally := self._tallies.pop(str(backend), None)) is not None:
                    self._tallies[""].absorb(tally)
        for backend in self._backends:
            self._tallies.setdefault(str(backend), Tally(RequestCounts.BOUNDS_SECONDS))
        if self._backends != before:
            self.version += 1
        self._changed()
        self._report_health()

    # Connections to backends

    def take_finished(self) -> list[End]:
        """Return, once, the backends whose connections are to be reset now."""
        now = current_time()
        finished = [end for end, when in self._ends_at.items() if when <= now]
        for end in finished:
            del self._ends_at[end]
        return finished

    @property
    def in_use(self) -> set[End]:
        """The backends whose connections have to stay."""
        closed = self._down if self._check.close_connections else ()
        return {_end_of(it) for it in self._backends if str(it) not in closed} | self._ends_at.keys()

    # Reports

    @property
    def in_front(self) -> tuple[Backend, ...]:
        """The one backend of the workers: Envoy, if it ever was ready."""
        return () if self._port is None else (Backend(address="127.0.0.1", port=self._port),)

    def set_envoy_state(self, port: int | None, down: Collection[str], problem: str) -> None:
        """Record Envoy's report on this load balancer, or Envoy's end; `port`: where it serves, if it does."""
        if port is not None and port != self._port:
            self._port = port
            self.is_ready.set()
            if self.front is not None:
                self.front.set_backends(self.in_front)
        if self._check.close_connections:
            fallen = {*down} - {*self._down}
            self._ends_at |= {_end_of(it): current_time() for it in self._backends if str(it) in fallen}
        self._down, self._problem = frozenset(down), problem
        self._report_health()

    def set_front_health(self, health: ListenerHealth) -> None:
        """Record the workers' report: their one backend is Envoy."""
        self._front = health
        self._report_health()

    def count_responses(self, backend: str, status: int, seconds: float, times: int) -> None:
        """Count responses of `backend`, or of Envoy itself (""); the next report has them."""
        self._tallies.get(backend, self._tallies[""]).count_many(status, seconds, times)

    def _report_health(self) -> None:
        front = self._front
        is_own = front.is_broken or any(one.is_up for one in front.backends)  # else the problem is Envoy's
        reason = "it accepts no connection" if self._check is DEFAULT_CHECK else "it failed its health check"
        self._health.tell(
            self._watch.backends,
            dict.fromkeys(self._down, reason) | self._watch.down(),
            connections=front.connections,
            accepted=front.accepted,
            problem=self._problem or (front.problem if is_own else ""),
            is_broken=front.is_broken,
            requests={key: read_requests(*tally.wire()) for key, tally in self._tallies.items()},
        )


def _end_of(backend: Backend) -> End:
    return ip_address(backend.address), backend.port


def has_ipv6() -> bool:
    """Return whether this machine has IPv6."""
    try:
        with socket.socket(socket.AF_INET6, socket.SOCK_DGRAM) as sock:
            sock.bind(("::", 0))
    except OSError:
        return False
    return True
