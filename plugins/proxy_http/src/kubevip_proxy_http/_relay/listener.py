"""One listening socket of the HTTP proxy in a worker: its clients, and the connections to backends that they share."""

from __future__ import annotations

import re
from functools import partial
from hashlib import blake2b
from typing import TYPE_CHECKING

from kubevip_dataplane.worker import WATCH_ALL, BalancedListener
from kubevip_proxy_http._relay.client import Client
from kubevip_proxy_http._relay.server import Server
from kubevip_proxy_http._relay.settings import HttpSettings

if TYPE_CHECKING:
    import socket
    from collections.abc import Collection, Sequence
    from ssl import SSLContext

    from kubevip_dataplane.worker import Message, Notices, Origin, Socket, Target, Workshop
    from kubevip_proxy_http._message.heads import Request
    from kubevip_proxy_http._message.routing import Route
    from kubevip_proxy_http._relay.access_log import AccessLog
    from kubevip_proxy_http._relay.certificates import Certificates

#: Connections to one backend that wait for the next request, and how long they may.
MOST_IDLE = 256
IDLE_SECONDS = 60.0

#: A backend may end an idle connection in the moment in which a request is sent on it. One that cannot be repeated goes
#: on a connection that was used this recently, which no server in use ends so soon, or on a new one.
FRESH_SECONDS = 1.0


class HttpListener(BalancedListener[HttpSettings]):
    """Relays the requests that come in on one listening socket."""

    def __init__(
        self,
        shop: Workshop,
        listening: socket.socket,
        targets: Sequence[Target],
        settings: HttpSettings,
        notices: Notices,
    ) -> None:
        self._idle: dict[Target, list[Server]] = {}
        self.certificates: Certificates | None = None
        """The server certificates; None: clients connect without TLS."""
        if settings.tls is not None:
            from kubevip_proxy_http._relay.certificates import Certificates

            self.certificates = Certificates(settings.tls)
        self._context: SSLContext | None = None
        self._tokens: dict[str, bytes] = {}
        self.log: AccessLog | None = None
        if settings.access_log is not None:
            from kubevip_proxy_http._relay.access_log import AccessLog

            self.log = AccessLog(shop.loop, *settings.access_log)
        super().__init__(shop, listening, targets, settings, notices)

    def new_connection(self, client: Socket, host: str, origin: Origin | None) -> Client:
        """Return the connection of a client that was accepted."""
        return Client(self, client, host)

    def _shortest_timeout(self) -> float:
        options = self.options
        spans = (options.idle_seconds, options.header_seconds, options.request_seconds, options.response_seconds)
        return min(spans)

    # Choice of a backend

    def choose(
        self, request: Request, tried: Collection[Target], client: str, signed_in_at: Collection[str] | None
    ) -> Target | None:
        """Return the backend for a request that has tried `tried`; None when there is none to try.

        :param signed_in_at: keys of the backends to which the client has connections of its own; they come first.
        """
        options, backends = self.options, self.backends
        if options.routes is None and not options.cookie and not signed_in_at:
            return backends.choose(self._loop.now, tried, client if options.has_affinity else "")
        among = rather = None
        if options.routes is not None:
            among = partial(options.routes.serves, self.route_of(request))
        if signed_in_at:
            rather = signed_in_at.__contains__
        elif token := self.token_in(request):
            rather = partial(self._has_token, token)
        return backends.choose(self.now, tried, client if options.has_affinity else "", among=among, rather=rather)

    def route_of(self, request: Request) -> Route | None:
        """Return the route of a request; None: it goes to the backends that no route names."""
        routes = self.options.routes
        return routes.find(request.fields.host or b"", request.target) if routes is not None else None

    def token_in(self, request: Request) -> bytes:
        """Return what the cookie says that keeps a client at its backend; empty: nothing."""
        if not self.options.cookie:
            return b""
        pattern = rb"(?i:\r\ncookie:)[^\r\n]*?(?<=[ ;\t:])" + self.options.cookie + rb"=([0-9a-f]+)"
        found = re.search(pattern, request.fields.text)
        return found[1] if found is not None else b""

    def token_of(self, key: str) -> bytes:
        """Return what the cookie says of the backend of that key."""
        token = self._tokens.get(key)
        if token is None:
            token = self._tokens[key] = blake2b(key.encode(), digest_size=8).hexdigest().encode()
        return token

    def fields_for(self, request: Request, target: Target) -> bytes:
        """Return the field that keeps a client at `target`, unless its request shows that it knows."""
        token = self.token_of(target.key)
        if token == self.token_in(request):
            return b""
        return b"\r\nSet-Cookie: %b=%b; Path=/; HttpOnly; SameSite=Lax" % (self.options.cookie, token)

    def _has_token(self, token: bytes, key: str) -> bool:
        return self.token_of(key) == token

    # Connections to backends

    def connection_to(self, target: Target, client: Client) -> Server | None:
        """Return a connection to `target` for `client`, idle or new; None when it refused at once, which was noted."""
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
        server = Server(self, sock, target)
        server.watch(WATCH_ALL)
        self.connecting[server] = None
        return server

    def encrypt(self, server: Server) -> None:
        """Begin TLS with a backend that has accepted."""
        from kubevip_dataplane.tls import client_context

        tls = self.options.backend_tls
        if self._context is None:
            try:
                self._context = client_context(
                    ca_file=tls["caFile"], verify=bool(tls["verify"]), certificate=tls["certificate"]
                )
            except OSError as error:
                server.on_no_encryption(f"backendTls: its files cannot be used ({error.strerror or error})")
                return
        server.encrypt(self._context, str(tls["serverName"] or server.target.name))

    def keep(self, server: Server) -> None:
        """Keep a connection for the next request."""
        idle = self._idle.get(server.target)
        if idle is None:
            if self.is_closing or server.target.key not in self.backends.keys:
                server.close()
                return
            idle = self._idle[server.target] = []
        server.idle_since = self._loop.now
        if len(idle) < MOST_IDLE:
            idle.append(server)
        else:
            server.close()

    def forget_server(self, server: Server) -> None:
        """Forget a connection that is closed."""
        idle = self._idle.get(server.target)
        if idle and server in idle:
            idle.remove(server)

    def close_idle(self, target: Target) -> None:
        """Close the connections to `target` that wait: one of them had ended."""
        for server in self._idle.pop(target, ()):
            server.close()

    def set_backends(self, targets: Sequence[Target], drain_seconds: float) -> None:
        """Use `targets` for new requests; reset those to removed ones after `drain_seconds`."""
        super().set_backends(targets, drain_seconds)
        for target in tuple(self._idle):
            if target.key not in self.backends.keys:
                self.close_idle(target)

    def tidy(self, now: float) -> None:
        """Close the connections that have waited for too long; look for new certificates."""
        if self.certificates is not None and self.certificates.refresh():
            self.tell()
        for target, idle in tuple(self._idle.items()):
            for server in [one for one in idle if one.idle_since <= now - IDLE_SECONDS]:
                server.close()
            if not idle:
                del self._idle[target]

    def health(self) -> Message:
        """Return what the control process is told about this listener."""
        health = super().health()
        for part in (self.certificates, self.log):
            if part is not None and not health["problem"]:
                health["problem"] = part.problem
        return health

    def clear(self) -> None:
        """Close all connections that wait, and write down what was not."""
        if self.log is not None:
            self.log.flush()
            self.log.close()
        for target in tuple(self._idle):
            self.close_idle(target)
