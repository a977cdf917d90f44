"""One listening socket of the HTTP proxy in a worker: its clients, and the connections to backends that they share."""

from __future__ import annotations

from typing import TYPE_CHECKING, cast

from kubevip_dataplane.worker import WATCH_ALL, BalancedListener, Probe, ProbeSettings, Tally
from kubevip_proxy_http._relay.backend_tls import BackendTls
from kubevip_proxy_http._relay.client import Client
from kubevip_proxy_http._relay.server import Server
from kubevip_proxy_http._relay.settings import HttpSettings

if TYPE_CHECKING:
    import socket
    from collections.abc import Callable, Collection, Sequence

    from kubevip_dataplane.certificates import Certificates
    from kubevip_dataplane.worker import Message, Notices, Socket, Target, WorkerResources
    from kubevip_proxy_http._relay.access_log import AccessLog

#: Connections to one backend that wait for the next request, and how long they may.
MAX_IDLE = 256
IDLE_SECONDS = 60.0

#: A backend may close an idle connection just as a request is sent on it. So a request that cannot be retried reuses a
#: connection only if that was used within this time; no common server closes a connection that soon.
FRESH_SECONDS = 1.0

#: After this many requests in a row without a response, a backend is probed with a request that every server answers.
MAX_UNANSWERED = 3
_PROBE = {"type": "http", "method": "OPTIONS", "path": "*", "timeoutSeconds": 2.0}


class HttpListener(BalancedListener[HttpSettings]):
    """Relays the requests that come in on one listening socket."""

    def __init__(
        self,
        resources: WorkerResources,
        listening: socket.socket,
        targets: Sequence[Target],
        settings: HttpSettings,
        notices: Notices,
    ) -> None:
        self._idle: dict[Target, list[Server]] = {}
        self.certificates: Certificates | None = None
        """The server certificates; None: clients connect without TLS."""
        self.backend_tls = BackendTls(settings)
        """A connection that began under other settings of TLS is not kept."""
        self._probes: dict[Target, Probe] = {}
        self.own_counts = Tally(settings.latency_bounds)
        """Counts the proxy's own responses, and the responses of removed backends."""
        self._response_counts: dict[str, Tally] = {}
        self._route_counts: dict[str, Tally] = {}
        self.log: AccessLog | None = None
        self.routes_all_backends = _are_all_routed(targets, settings)
        """Whether each backend belongs to a route, so that none is left for other requests."""
        super().__init__(resources, listening, targets, settings, notices)

    def edit(self, options: Message) -> None:
        """Use `options` for the next request, also on open connections."""
        self.set_options(HttpSettings(options))

    def set_options(self, settings: HttpSettings) -> None:
        """Use `settings` from now on; open connections go on."""
        if settings.tls is None:
            self.certificates = None
        else:
            from kubevip_dataplane.certificates import Certificates

            self.certificates = Certificates(settings.tls, settings.pem, self.certificates, is_http=True)
        backend_tls = BackendTls(settings)
        if backend_tls.basis != self.backend_tls.basis:
            self.backend_tls = backend_tls
            for target in [it for it in self._idle if it.is_encrypted]:
                self.close_idle(target)
        known = self._route_counts
        self._route_counts = {}
        for service in settings.services.values() if len(settings.services) > 1 else ():
            response_counts = known.get(service.name) or Tally(settings.latency_bounds)
            service.response_counts = self._route_counts.setdefault(service.name, response_counts)
        self._set_log(settings.access_log)
        super().set_options(settings)
        by_name = {service.name: service for service in settings.services.values()}
        for client in cast("set[Client]", self._connections):
            client.follow_options(by_name.get(client.service.name, settings.service))

    def _set_log(self, wanted: Sequence[str] | None) -> None:
        if self.log is not None and (wanted is None or tuple(wanted) != self.log.settings):
            self.log.flush()
            self.log.close()
            self.log = None
        if self.log is None and wanted is not None:
            from kubevip_proxy_http._relay.access_log import AccessLog

            self.log = AccessLog(self._loop, wanted[0], wanted[1])

    def new_connection(self, client: Socket, host: str) -> Client:
        """Return the connection of a client that was accepted."""
        return Client(self, client, host)

    def _shortest_timeout(self) -> float:
        options = self.options
        services = (options.service, *options.services.values())
        of_services = (span for it in services for span in (it.idle_seconds, it.response_seconds))
        return min(options.header_seconds, options.request_seconds, options.keep_alive_seconds, *of_services)

    # Choice of a backend

    def choose(self, client: Client, tried: Collection[Target], source: str) -> Target | None:
        """Return the backend for the request of `client`, which comes from `source` and has tried `tried`.

        None when there is none to try; `BUSY` when all are at their limit.
        """
        service = client.service
        backends = self.backends
        prefers: Callable[[str], bool] | None = None
        if client.own_servers:
            prefers = client.own_servers.__contains__
        elif service.cookie is not None and client.request is not None:
            prefers = service.cookie.read_backend(client.request)
        among = backends.of_route(client.line) if self.options.routed else None
        source = source if service.has_affinity else ""
        return backends.choose(self._loop.now, tried, source, among, prefers, service.is_least_first)

    def counts_of(self, target: Target) -> Tally:
        """Return the response counters of `target`."""
        if target.key not in self._response_counts:
            self._response_counts[target.key] = Tally(self.options.latency_bounds)
        return self._response_counts[target.key]

    def note_unanswered(self, target: Target) -> None:
        """Note that `target` accepted a request and sent no response.

        The request itself may be the cause, so this does not mark the backend down. Only a probe can do that, because
        clients cannot influence a probe.
        """
        target.unanswered += 1
        if target.unanswered < MAX_UNANSWERED or target in self._probes:
            return

        def on_probe_done(reason: str | None) -> None:
            del self._probes[target]
            if probe.answer.startswith(b"HTTP/1."):
                target.unanswered = 0
            elif reason and target.unanswered and not probe.is_timed_out:  # a slow backend may only be busy
                self.failed(target, "it accepts connections but sends no response", is_silent=False)

        settings = ProbeSettings(
            {**_PROBE, "backendTls": self.backend_tls.settings_of(target), "pem": self.options.pem}
        )
        probe = self._probes[target] = Probe(self._loop, settings, target, on_probe_done)
        probe.begin()

    # Connections to backends

    def connection_to(self, target: Target, client: Client) -> Server | None:
        """Return an idle or new connection to `target` for `client`; None after an immediate, recorded refusal."""
        if client.own_servers and (own := client.own_servers.pop(target.key, None)) is not None:
            if own.target is target and not own.is_closed and not target.reason:
                own.is_reused = True
                return own
            own.close()
        idle = None if target.reason else self._idle.get(target)  # only a new connection shows that it is back
        if idle and (self._loop.now - idle[-1].idle_since < FRESH_SECONDS or client.is_repeatable):
            server = idle.pop()
            server.is_reused = True
            return server
        sock = self.connect(target)
        if sock is None:
            return None
        self.keep_alive(sock)
        server = Server(self, sock, target, client.service.connect_seconds)
        server.watch(WATCH_ALL)
        self.connecting[server] = None
        return server

    def encrypt(self, server: Server) -> None:
        """Begin TLS with a backend that has accepted."""
        try:
            context = self.backend_tls.context_of(server.target)
        except OSError as error:
            server.on_no_encryption(f"backendTls: its files cannot be used ({error.strerror or error})")
            return
        server.encrypt(context, str(self.backend_tls.settings_of(server.target)["serverName"] or server.target.name))

    def keep(self, server: Server) -> None:
        """Keep a connection for the next request."""
        if server.tls is not None and server.backend_tls is not self.backend_tls:
            server.close()
            return
        idle = self._idle.get(server.target)
        if idle is None:
            if self.is_closing or server.target.key not in self.backends.keys:
                server.close()
                return
            idle = self._idle[server.target] = []
        server.idle_since = self._loop.now
        if len(idle) < MAX_IDLE:
            idle.append(server)
        else:
            server.close()

    def forget_server(self, server: Server) -> None:
        """Forget a connection that is closed."""
        idle = self._idle.get(server.target)
        if idle and server in idle:
            idle.remove(server)

    def close_idle(self, target: Target) -> None:
        """Close the idle connections to `target`: one of them turned out to be closed."""
        for server in self._idle.pop(target, ()):
            server.close()

    def set_backends(self, targets: Sequence[Target], drain_seconds: float) -> None:
        """Use `targets` for new requests; reset the requests to removed backends after `drain_seconds`."""
        self.routes_all_backends = _are_all_routed(targets, self.options)
        super().set_backends(targets, drain_seconds)
        for target in tuple(self._idle):
            if target.key not in self.backends.keys:
                self.close_idle(target)

    def tidy(self, now: float) -> None:
        """Close the connections that have waited for too long."""
        for target, idle in tuple(self._idle.items()):
            for server in [one for one in idle if one.idle_since <= now - IDLE_SECONDS]:
                server.close()
            if not idle:
                del self._idle[target]
        for key in self._response_counts.keys() - self.backends.keys - self._leaving.keys():
            self.own_counts.absorb(self._response_counts.pop(key))

    def health(self) -> Message:
        """Return this listener's report for the control process."""
        health = super().health()
        health["requests"] = {
            key: response_counts.wire()
            for key, response_counts in (("", self.own_counts), *self._response_counts.items())
        }
        health["routes"] = {name: response_counts.wire() for name, response_counts in self._route_counts.items()}
        if self.log is not None and not health["problem"]:
            health["problem"] = self.log.problem
        return health

    def clear(self) -> None:
        """Close all idle connections, and flush the access log."""
        if self.log is not None:
            self.log.flush()
            self.log.close()
        for probe in tuple(self._probes.values()):
            probe.end(None)
        for target in tuple(self._idle):
            self.close_idle(target)


def _are_all_routed(targets: Sequence[Target], settings: HttpSettings) -> bool:
    return bool(settings.routed) and all(target.is_among(settings.routed) for target in targets)
