"""Keeps the state of one load balancer that Envoy serves: its settings, and its health.

Clients connect to kubevip's worker processes (the "front"), which relay each connection to Envoy on loopback. Envoy
then chooses a backend. `Balancer` resolves the backends' host names and reads the certificate files, and builds
`Settings` from them, which `Engine` writes to Envoy. It merges the reports of Envoy and the workers into one status.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from anyio import Event, current_time
from attrs import evolve

from kubevip import Backend, BackendCheck, Duration, ListenerHealth
from kubevip_dataplane.paths import Flow
from kubevip_dataplane.pem import AUTOMATIC, key_of, pair_up
from kubevip_dataplane.pool import BackendWatch, HealthReporter
from kubevip_dataplane.server_names import read_identity
from kubevip_proxy_envoy._automatic import AutomaticCertificates
from kubevip_proxy_envoy._backends import BackendConnections, ResponseCounts
from kubevip_proxy_envoy._settings import Settings, files_of

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Mapping, Sequence

    from kubevip import Listener, Serving
    from kubevip_dataplane.pem import Contents
    from kubevip_dataplane.pool import WorkerPool
    from kubevip_netfilter.sock_diag import End
    from kubevip_proxy_envoy._config import EnvoyOptions

#: The check for a load balancer without `healthCheck`. As in `proxy: http`, a backend must accept connections.
DEFAULT_CHECK = BackendCheck(type="tcp", timeout=Duration(1.8), rise=1, fall=1)

_POSTPONED = "the automatic certificates have changed very often: Envoy gets the last change later, to save memory"


def _list_flows(options: EnvoyOptions) -> tuple[Flow]:
    """Return the routes for the test for loops. Envoy has none, so all requests go to all backends."""
    tls = options.backend_tls
    return (Flow(backend_name=tls.server_name or "", sends_host_as_name=tls.server_name_from_host),)


class Balancer:
    """Envoy's configuration for `listener`, and the reports from Envoy and the workers in front of it.

    :param pool: looks up the names of backends and reads the files, between `enter` and `leave`.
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
        self.name = name
        self._listener = listener
        self._options = options
        self._pool = pool
        self._wanted = listener, options  # the newest edit, which applies once its files have been read
        self._watch = BackendWatch(pool, listener.backends, None, self._update)
        self.connections = BackendConnections()
        self.responses = ResponseCounts()
        self._automatic = AutomaticCertificates()
        self._changed = changed
        self._health = HealthReporter(listener.name, report)
        self.front: Serving | None = None
        """The workers, which pass connections on to Envoy."""
        self.settings: Settings | None = None
        """The configuration for Envoy; None while a file or the first address of a name is missing."""
        self.is_ready = Event()
        """Set once Envoy serves the load balancer, or cannot serve it because a file is missing."""
        self._port: int | None = None  # the loopback port on which Envoy serves this load balancer
        self._problem = ""
        self._down: Collection[str] = ()  # the backends that fail Envoy's health check
        self._front_health = ListenerHealth()

    @property
    def _check(self) -> BackendCheck:
        return self._listener.health_check or DEFAULT_CHECK

    def enter(self) -> None:
        """Start to watch the backends' host names and the certificate files for changes."""
        self._watch.exclude_loops(self._listener, flows=_list_flows(self._options))
        self._watch.enter()
        self._apply_wanted()

    def leave(self) -> None:
        """Stop watching the host names and the files."""
        self._watch.leave()
        self._pool.files.forget(self)

    # Envoy's configuration

    def find_refusal(self, refusals: Mapping[str, str]) -> str:
        """Return why Envoy refused the configuration of this load balancer; "" if Envoy accepted it."""
        problem = refusals.get(self.name)
        if problem:
            return problem
        problem = refusals.get(self.settings.listener_names(self.name)[-1], "") if self.settings else ""
        return f"http3: {problem}; clients use HTTP/2 and HTTP/1.1" if problem else ""

    def edit(self, listener: Listener, options: EnvoyOptions) -> None:
        """Apply the edited `listener`, as soon as the files that it names have been read."""
        self._wanted = listener, options
        self._apply_wanted()

    def set_backends(self, backends: Sequence[Backend]) -> None:
        """Use `backends` for new requests; running requests to removed backends drain."""
        listener, options = self._wanted
        self.edit(evolve(listener, backends=tuple(backends)), options)

    def _apply_wanted(self) -> None:
        listener, options = self._wanted
        check = listener.health_check or DEFAULT_CHECK
        self._pool.files.follow(self, files_of(options, check), self._apply_wanted)
        if self._pool.files.has_read(files_of(options, check)):
            self._listener = listener
            self._options = options
            self._health.name = listener.name
            self._watch.exclude_loops(listener, flows=_list_flows(options))
            self._watch.set_backends(listener.backends)
            self._update()

    def _update(self) -> None:
        """Rebuild `settings` from the resolved backends and the content of the files, and notify the engine."""
        needed = files_of(self._options, self._check)
        known = tuple(it for it in self._watch.backends if self._watch.address(it) is not None)
        if not self._pool.files.has_read(needed) or (self._watch.unchecked() and not known):
            return  # Envoy goes on with the backends that it has, until the new names have addresses
        gone = self.connections.replace(known, self._watch.is_still_named, self._listener.drain_seconds)
        self.responses.replace(known, gone)
        contents = self._pool.files.contents(needed)
        if AUTOMATIC in needed:
            self._automatic.offer(self._choose_automatic(contents), current_time())
        else:
            self._automatic = AutomaticCertificates()
        settings = Settings(
            address=self._listener.address,
            port=self._listener.port,
            options=self._options,
            check=self._check,
            backends=known,
            contents=contents,
            automatic=self._automatic.texts,
        ).without_broken_certificates()
        if settings is None:
            self.is_ready.set()
        elif settings != self.settings:
            self.settings = settings
        self._changed()
        self._report_health()

    def _choose_automatic(self, contents: Contents) -> list[str]:
        """Leave the self-signed certificate out if there is another, because Envoy may prefer it for its key type."""
        texts = contents.get(key_of(AUTOMATIC), [])
        has_listed = self._options.tls is not None and bool(self._options.tls.certificates)
        return [] if has_listed and len(pair_up(texts)) == 1 and not read_identity(texts[0]).names else texts

    @property
    def in_use(self) -> set[End]:
        """The backends whose connections have to stay."""
        return self.connections.find_in_use(closed=self._down if self._check.close_connections else ())

    # Reports

    @property
    def in_front(self) -> tuple[Backend, ...]:
        """The backends of the workers: only Envoy, or none until Envoy has served this load balancer."""
        return () if self._port is None else (Backend(address="127.0.0.1", port=self._port),)

    def set_envoy_state(self, port: int | None, down: Collection[str], problem: str) -> None:
        """Record what Envoy reports about this load balancer. `port` is None while Envoy does not serve it."""
        if port is not None and port != self._port:
            self._port = port
            self.is_ready.set()
            if self.front is not None:
                self.front.set_backends(self.in_front)
        if self._check.close_connections:
            self.connections.finish_now({*down} - {*self._down})
        self._down = frozenset(down)
        self._problem = problem
        if self._automatic.is_due(current_time()):
            self._update()
        self._report_health()

    def set_front_health(self, health: ListenerHealth) -> None:
        """Record the health report of the workers, whose only backend is Envoy."""
        self._front_health = health
        self._report_health()

    def repeat_health(self) -> None:
        """Send the last health report again."""
        self._health.repeat()

    def _report_health(self) -> None:
        front = self._front_health
        # If the workers only fail to reach Envoy, then Envoy's own problem is the better explanation.
        is_front_problem = front.is_broken or any(one.is_up for one in front.backends)
        reason = "it accepts no connection" if self._check is DEFAULT_CHECK else "it failed its health check"
        down = dict.fromkeys(self._down, reason) | self._watch.down()
        files = files_of(self._options, self._check)
        used = {key for key, it in self._watch.by_key.items() if it.weight}
        unusable = self._pool.files.find_unusable(files)
        failed = down.keys() - self._watch.loops
        is_all_down = self._check is not DEFAULT_CHECK and bool(used) and used <= failed and not self._watch.unchecked()
        warning = self._pool.files.find_problem(files) or self._watch.find_warning()
        if not warning and self._automatic.is_postponed:
            warning = _POSTPONED
        self._health.tell(
            self._watch.backends,
            down,
            is_unusable=is_all_down or bool(unusable),
            connections=front.connections,
            accepted=front.accepted,
            problem=unusable or self._problem or (front.problem if is_front_problem else ""),
            warning="" if unusable else warning,
            is_broken=front.is_broken,
            requests=self.responses.read(),
        )
