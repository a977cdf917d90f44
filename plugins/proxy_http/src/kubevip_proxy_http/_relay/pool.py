"""The connections from one HTTP listener to its backends, which are kept open and reused for further requests.

A client asks `connection_to` for a connection to the backend that it has chosen (the *target*). After the response,
the connection returns itself with `keep`. The pool also probes a backend that accepts requests but does not respond.

An idle connection is a risk, because its backend may have lost power, or may be closing the connection just now:

* A read, such as a GET, takes that risk. It is sent again if the backend closes the connection, or does not
  acknowledge the request within the connect timeout.
* Any other request gets a new connection if it is its client's first, as with HAProxy's `http-reuse safe`. A client
  that reuses its own connection takes the same risk with any server.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip_dataplane.worker import WATCH_ALL, Probe, ProbeSettings, Tally
from kubevip_proxy_http._relay.backend_tls import BackendTls
from kubevip_proxy_http._relay.server import Server

if TYPE_CHECKING:
    from kubevip_dataplane.worker import BalancedListener, Loop, Target
    from kubevip_proxy_http._relay.server import Requester
    from kubevip_proxy_http._relay.settings import HttpSettings

#: The maximum number of idle connections to one backend, and how long a connection may stay idle.
MAX_IDLE = 256
IDLE_SECONDS = 60.0

#: With this many idle connections, a connection for a further TLS server name replaces the oldest one.
MAX_IDLE_OF_OTHER_SITES = 32

#: A backend may close an idle connection just as a request is sent on it. So a write reuses a connection only if that
#: was used within this time; no common server closes a connection that soon.
FRESH_SECONDS = 1.0

#: After this many requests in a row without a response, a backend is probed with a request that every server answers.
MAX_UNANSWERED = 3
_PROBE = {"type": "http", "method": "OPTIONS", "path": "*", "timeoutSeconds": 2.0}

#: Clients can cause failed handshakes, so at most one is logged in this time.
SITE_ERROR_SECONDS = 60.0


class ServerPool:
    """Opens connections to the backends of `listener`, and keeps the idle connections. A `server.Pool`."""

    def __init__(self, listener: BalancedListener[HttpSettings], loop: Loop, settings: HttpSettings) -> None:
        self._listener = listener
        self._loop = loop
        self._idle: dict[Target, list[Server]] = {}  # the most recently used connection is last
        self._probes: dict[Target, Probe] = {}
        self.backend_tls = BackendTls(settings)
        """The current TLS settings. A connection that began with other settings is not kept."""
        self.response_counts: dict[str, Tally] = {}
        """The response counters of each backend, by its key."""
        self.site_error = ""
        """A failed handshake for one TLS server name. The control process logs each new value."""
        self._next_site_error_at = 0.0

    def set_backend_tls(self, settings: HttpSettings) -> None:
        """Use the TLS settings in `settings`. If they have changed, close the idle encrypted connections."""
        backend_tls = BackendTls(settings)
        if backend_tls.inputs != self.backend_tls.inputs:
            self.backend_tls = backend_tls
            for target in [it for it in self._idle if it.is_encrypted]:
                self.close_idle(target)

    def counts_of(self, target: Target) -> Tally:
        """Return the response counters of `target`."""
        if target.key not in self.response_counts:
            self.response_counts[target.key] = Tally(self._listener.options.latency_bounds)
        return self.response_counts[target.key]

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
                self._listener.failed(target, "it accepts connections but sends no response", is_silent=False)

        options = self._listener.options
        like_traffic = {"backendTls": self.backend_tls.settings_of(target), "sourceAddress": options.source_address}
        settings = ProbeSettings({**_PROBE, **like_traffic, "pem": options.pem})
        probe = self._probes[target] = Probe(self._loop, settings, target, on_probe_done)
        probe.begin()

    def note_failed_site(self, server: Server, reason: str) -> None:
        """Note that the TLS handshake for the `site` of `server` failed."""
        if self._loop.now >= self._next_site_error_at:
            self._next_site_error_at = self._loop.now + SITE_ERROR_SECONDS
            self.site_error = f"backend {server.target.key} cannot serve {server.site}: {reason}"

    def connection_to(self, target: Target, client: Requester, request: bytes) -> Server | None:
        """Return an idle or new connection to `target` for `client`; None after an immediate, recorded refusal."""
        site = self.backend_tls.site_of(target, request) if target.is_encrypted else ""
        if client.own_servers and (own := client.own_servers.pop(target.key, None)) is not None:
            if own.target is target and own.site == site and not own.is_closed and not target.reason:
                own.is_reused = True
                return own
            own.close()

        idle = None if target.reason else self._idle.get(target)  # only a new connection shows that it is back
        if idle and idle[-1].site != site and not _move_to_end(idle, site):
            if len(idle) >= MAX_IDLE_OF_OTHER_SITES:
                idle[0].discard()
            idle = None
        if idle and (client.is_repeatable_read or self._is_safe(idle[-1], client)):
            server = idle.pop()
            server.is_reused = True
            server.deadline = self._loop.now + client.service.ack_seconds
            self._listener.connecting[server] = None
            self._listener.watch_deadlines()
            return server
        replaces_idle = bool(idle)
        if idle:
            idle[0].discard()  # otherwise idle connections would pile up, and each may occupy a thread of the backend

        sock = self._listener.connect(target)
        if sock is None:
            return None
        self._listener.keep_alive(sock)
        server = Server(self._listener, self, sock, target, client.service.connect_seconds)
        server.site = site
        server.replaces_idle = replaces_idle
        server.watch(WATCH_ALL)
        self._listener.connecting[server] = None
        return server

    def _is_safe(self, server: Server, client: Requester) -> bool:
        """Return whether the idle `server` may carry a request that has to wait if the backend is dead."""
        if client.is_first_request and not client.service.always_reuses:
            return False
        if self._loop.now - server.idle_since >= FRESH_SECONDS:
            return False
        if server.is_readable():  # a FIN may have arrived that the loop has not reported yet
            server.read()
        return not server.is_closed

    def keep(self, server: Server) -> None:
        """Keep a connection for the next request."""
        if server.tls is not None and server.backend_tls is not self.backend_tls:
            server.close()
            return
        idle = self._idle.get(server.target)
        if idle is None:
            if self._listener.is_closing or server.target.key not in self._listener.backends.keys:
                server.close()
                return
            idle = self._idle[server.target] = []
        server.idle_since = self._loop.now
        idle.append(server)
        if len(idle) > MAX_IDLE:
            idle[0].discard()  # the oldest, so that rarely used sites cannot fill the pool

    def forget_server(self, server: Server) -> None:
        """Forget a connection that is closed."""
        idle = self._idle.get(server.target)
        if idle and server in idle:
            idle.remove(server)

    def close_idle(self, target: Target) -> None:
        """Close the idle connections to `target`."""
        for server in self._idle.pop(target, ()):
            server.close()

    def close_removed(self) -> None:
        """Close the idle connections to backends that the listener no longer has."""
        for target in tuple(self._idle):
            if target.key not in self._listener.backends.keys:
                self.close_idle(target)

    def close_expired(self, now: float) -> None:
        """Close the connections that have been idle for `IDLE_SECONDS`."""
        for target, idle in tuple(self._idle.items()):
            for server in [one for one in idle if one.idle_since <= now - IDLE_SECONDS]:
                server.close()
            if not idle:
                del self._idle[target]

    def close(self) -> None:
        """End all probes, and close all idle connections."""
        for probe in tuple(self._probes.values()):
            probe.end(None)
        for target in tuple(self._idle):
            self.close_idle(target)


def _move_to_end(idle: list[Server], site: str) -> bool:
    """Make the most recently used connection for `site` the last one. Return False if there is none."""
    for index in reversed(range(len(idle))):
        if idle[index].site == site:
            idle.append(idle.pop(index))
            return True
    return False
