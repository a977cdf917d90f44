"""What the clients of one HTTP listener share: certificates, the access log, counters, and connections to backends.

A worker process has one frontend for each listening socket. The frontend applies new options and backends from the
control process, and builds the report that goes back to it. A *service* is the set of options of one route.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip_dataplane.worker import BalancedListener, Tally
from kubevip_proxy_http._relay.pool import ServerPool
from kubevip_proxy_http._relay.settings import HttpSettings

if TYPE_CHECKING:
    import socket
    from collections.abc import Callable, Sequence

    from kubevip_dataplane.certificates import Certificates
    from kubevip_dataplane.worker import Message, Notices, Target, WorkerResources
    from kubevip_proxy_http._relay.access_log import AccessLog


class Frontend(BalancedListener[HttpSettings]):
    """An HTTP listener as its clients see it. The subclass `HttpListener` creates the clients."""

    def __init__(
        self,
        resources: WorkerResources,
        listening: socket.socket,
        targets: Sequence[Target],
        settings: HttpSettings,
        notices: Notices,
    ) -> None:
        self.pool = ServerPool(self, resources.loop, settings)
        self.certificates: Certificates | None = None
        """The server certificates; None: clients connect without TLS."""
        self.own_counts = Tally(settings.latency_bounds)
        """Counts the proxy's own responses, and the responses of removed backends."""
        self._route_counts: dict[str, Tally] = {}  # by the name of the route
        self.log: AccessLog | None = None
        self.routes_all_backends = _are_all_routed(targets, settings)
        """Whether each backend belongs to a route, so that none is left for other requests."""
        self._new_requests: list[Callable[[], None]] = []  # each forwards one request
        super().__init__(resources, listening, targets, settings, notices)

    def forward_after_batch(self, forward: Callable[[], None]) -> None:
        """Call `forward`, which sends a request to a backend, after the current batch of events.

        Requests that are sent in quick succession need about a tenth less CPU time than requests that are each sent as
        soon as they are parsed.
        """
        if not self._new_requests:
            self._loop.call_soon(self._forward_new_requests)
        self._new_requests.append(forward)

    def _forward_new_requests(self) -> None:
        requests = self._new_requests
        self._new_requests = []
        for forward in requests:
            forward()

    def set_options(self, settings: HttpSettings) -> None:
        """Use `settings` from now on; open connections go on."""
        if settings.tls is None:
            self.certificates = None
        else:
            from kubevip_dataplane.certificates import Certificates

            self.certificates = Certificates(settings.tls, settings.pem, self.certificates, is_http=True)
        self.pool.set_backend_tls(settings)

        known = self._route_counts
        self._route_counts = {}
        if len(settings.services) > 1:  # a listener without routes has only the default service
            for service in settings.services.values():
                response_counts = known.get(service.name) or Tally(settings.latency_bounds)
                service.response_counts = self._route_counts.setdefault(service.name, response_counts)

        self._set_log(settings.access_log)
        super().set_options(settings)

    def _set_log(self, wanted: Sequence[str] | None) -> None:
        """Open, replace or close the access log. `wanted` is its file and its format."""
        if self.log is not None and (wanted is None or tuple(wanted) != self.log.settings):
            self.log.flush()
            self.log.close()
            self.log = None
        if self.log is None and wanted is not None:
            from kubevip_proxy_http._relay.access_log import AccessLog

            file, log_format = wanted
            self.log = AccessLog(self._loop, file, log_format)

    def set_backends(self, targets: Sequence[Target], drain_seconds: float) -> None:
        """Use `targets` for new requests; reset the requests to removed backends after `drain_seconds`."""
        self.routes_all_backends = _are_all_routed(targets, self.options)
        super().set_backends(targets, drain_seconds)
        self.pool.close_removed()

    def tidy(self, now: float) -> None:
        """Close the backend connections that were idle for too long, and merge the counters of removed backends."""
        self.pool.close_expired(now)
        for key in self.pool.response_counts.keys() - self.backends.keys - self._leaving.keys():
            self.own_counts.absorb(self.pool.response_counts.pop(key))

    def health(self) -> Message:
        """Return this listener's report for the control process."""
        health = super().health()
        health["requests"] = {
            key: response_counts.wire()
            for key, response_counts in (("", self.own_counts), *self.pool.response_counts.items())
        }
        health["routes"] = {name: response_counts.wire() for name, response_counts in self._route_counts.items()}
        health["lastError"] = self.pool.site_error
        if self.log is not None and not health["problem"]:
            health["problem"] = self.log.problem
        return health

    def clear(self) -> None:
        """Close all idle connections, and flush the access log."""
        if self.log is not None:
            self.log.flush()
            self.log.close()
        self.pool.close()


def _are_all_routed(targets: Sequence[Target], settings: HttpSettings) -> bool:
    return bool(settings.routed) and all(target.is_among(settings.routed) for target in targets)
