"""One client's connection: reads its requests, one after the other, and finds a backend for each.

A *head* is the first line of a message together with its headers. A *target* is the worker's record of one backend, a
*server* is a connection to a backend, and a *service* is the set of options of one route.

`on_head` parses and routes a request. The listener calls `seek` after the current batch of events, or after a wait in
its queue, and `seek` gives the request to a server. The server calls `head_for` when the response begins, and
`on_answered` when it ends. Only then is the next request read. `refuse` sends the proxy's own responses. The base class
`Wire` relays bodies. `states.py` has the states of the connection. `request` is set exactly in the state "serving".
"""

from __future__ import annotations

import os
import re
import socket
from functools import partial
from typing import TYPE_CHECKING

from kubevip_dataplane.worker import BUSY, WATCH, own_place
from kubevip_proxy_http._message.forwarding import Forwarding, answer, head_of, upgrade_of
from kubevip_proxy_http._message.grammar import IDEMPOTENT, READ_ONLY, Refused
from kubevip_proxy_http._message.heads import RequestReader
from kubevip_proxy_http._message.log_line import Entry, unread_request
from kubevip_proxy_http._relay.server import Requester
from kubevip_proxy_http._relay.states import TRANSITIONS
from kubevip_proxy_http._relay.tunnel import Tunnel
from kubevip_proxy_http._relay.wire import HEAD_BYTES

if TYPE_CHECKING:
    from collections.abc import Callable

    from kubevip_dataplane.worker import Socket, Target
    from kubevip_proxy_http._message.messages import Response
    from kubevip_proxy_http._relay.frontend import Frontend
    from kubevip_proxy_http._relay.server import Server
    from kubevip_proxy_http._relay.settings import Service
    from kubevip_proxy_http._relay.states import State

#: The status in the access log for a request whose client left, or was reset, before it was answered (as nginx does).
ABORTED = 499

#: How long a client has to read its last response, while its further bytes are discarded. Closing a socket with unread
#: bytes sends a RST, which could destroy the response (RFC 9112 9.6).
LINGER_SECONDS = 2.0

#: After a client's FIN, a response without a length may be silent for this long, or for a longer `halfClosedTimeout`.
SILENT_STREAM_SECONDS = 15.0

#: A timer cannot be cancelled, so a long one would keep a closed connection in memory.
_MAX_TIMER_SECONDS = 5.0

#: After a client's FIN, how often to check whether the backend of its write is silent.
_SILENCE_POLL_SECONDS = 0.25

#: The first byte of every response.
_PROBE = b"H"

_empty_lines = re.compile(rb"\A(?:\r\n)+").sub
_NO_ROUTE = frozenset[str]()


class Client(Requester):
    """The connection of a client that comes from the address `host`. A `Relayed` of its listener."""

    __slots__ = (
        "_forwarding",
        "_had_free_try",
        "_is_probed",
        "_last_error",
        "_listener",
        "_may_wait",
        "_message",
        "_reader",
        "_since",
        "_state",
        "_tried",
        "_tunnel",
        "began_at",
        "is_first_request",
        "is_repeatable",
        "is_repeatable_read",
        "line",
        "own_servers",
        "request",
        "server",
        "service",
    )

    head_bytes = HEAD_BYTES

    def __init__(self, listener: Frontend, sock: Socket, host: str) -> None:
        super().__init__(listener.resources, sock)
        self._listener = listener
        options = listener.options
        self._reader = RequestReader(options.max_header_bytes)
        scheme = b"http" if listener.certificates is None else b"https"
        host = host.removeprefix("::ffff:")
        self._forwarding = Forwarding(host, scheme, options.trusts, options.has_ids)
        self.service = options.service
        self.line = _NO_ROUTE
        """The backends of the request's route. This is also the key of the queue in which the request waits."""
        self.request = None
        self._message = b""  # the head and the bytes received with it, as they are forwarded
        self.is_first_request = True
        self.is_repeatable = False
        self.is_repeatable_read = False
        self._tried: tuple[Target, ...] = ()  # the backends that the current request has tried
        self._had_free_try = False
        self._may_wait = True  # for a restart; not after a backend got the request, which may have crashed it
        self._last_error = ""  # why the last backend failed, for the response 502
        self.server: Server | None = None
        """The backend connection that carries the request."""
        self.own_servers = None
        self._tunnel: Tunnel | None = None
        self._state: State = "idle"
        self._is_probed = False  # it has got the first byte of the next head already; see `on_hang_up`
        self.began_at = 0.0
        self._since = self.active_at  # when an incomplete header began, or the last response was sent

    # Requests

    def may_read(self) -> bool:
        """Return whether to read: the next request is expected, or the backend has accepted all bytes so far."""
        if self._state == "idle":
            return not self.unsent
        if self._state == "serving":
            server = self.server
            return self.left != 0 and server is not None and server.is_up and not server.unsent
        return self._state == "closing"

    def on_head(self, data: bytes) -> None:
        """Read the head of a request, and find a backend for it."""
        if self._state == "closing":
            return
        try:
            request = self._reader.read(data)
        except Refused:
            self.rest = data  # for the access log
            raise
        if request is None:
            self._wait_for_head(data)
            return

        listener = self._listener
        self._state = TRANSITIONS[self._state]["request"]
        self.request = request
        fields = request.fields
        self.began_at = self._resources.loop.now
        forwarding = self._forwarding
        options = listener.options
        if fields.has_connection_auth and self.own_servers is None:
            self.own_servers = {}
        host = fields.host
        if host is None:  # it is for the address that the client connected to (RFC 9112 3.3)
            host = own_place(self.fd).encode()
        forwarding.set_fields(fields, host)
        if options.has_ids:
            forwarding.set_id(os.urandom(16).hex().encode())

        self.rest = b""
        body = data[request.size :]
        if fields.is_chunked:
            self.expect_chunks()
            body = bytes(self.cut_body(body))
        elif len(body) != (fields.length or 0):  # the body is incomplete, or the next request follows it
            self.left = fields.length or 0
            body = bytes(self.cut_body(body))
        self.is_repeatable = self.left == 0 and request.method in IDEMPOTENT
        self.is_repeatable_read = self.is_repeatable and request.method in READ_ONLY
        if listener.is_closing or not options.keeps_clients:
            request.is_last = True

        target = request.target
        if options.routes is not None:
            try:
                route, target, own_answer = options.routes.direct(request, forwarding)
            except Refused as refusal:
                route = options.routes.default
                own_answer = refusal
            self.line = route.backends
            self.service = options.services[route]
            if own_answer is not None:
                self.refuse(own_answer)
                return

        self._message = forwarding.pass_on(request.method, target, body, self.service.request_edits)
        if options.keeps_absolute_urls:
            self._message = forwarding.restore_url(data, self._message)
        self._tried = ()
        self._had_free_try = False
        self._may_wait = True
        self._last_error = ""
        listener.forward_after_batch(self._forward)

    def _forward(self) -> None:
        """Find a backend for the new request, unless the connection has ended since its head was read."""
        if not self.is_closed:
            self._listener.find_backend(self)

    @property
    def _is_between_requests(self) -> bool:
        """Whether the client has sent a request before, and nothing of its next one."""
        return self.began_at > 0 and not self.rest

    def _wait_for_head(self, data: bytes) -> None:
        """Keep an incomplete head until more bytes arrive."""
        if data.startswith(b"\r\n"):  # empty lines before a request are ignored (RFC 9112 2.2)
            self.rest = b""
            self.on_head(_empty_lines(b"", data))
            return
        if not self.rest:
            self._since = self._listener.now
        self.rest = data

    def try_next(self, why: str = "") -> None:
        """Send the request to a backend that has not tried it yet, as soon as one has room.

        :param why: the problem with the previous backend, if the client should learn it.
        """
        self._last_error = why
        self._listener.find_backend(self)

    def try_again(self) -> None:
        """Choose a backend again, without counting the last try."""
        self.server = None
        self._tried = self._tried[:-1]
        self.try_next()

    def seek(self) -> bool:
        """Send the request to the next backend, or respond with an error if none is left. False means all are busy."""
        listener = self._listener
        while len(self._tried) < listener.options.tries:
            target = self._choose_backend()
            if target is BUSY:
                return False
            if target is None:
                break
            self._tried += (target,)
            server = listener.pool.connection_to(target, self, self._message)
            if server is not None:
                self.server = server
                server.assign(self, self._message)
                if self.left:  # the rest of the body may have arrived while the request had no backend
                    self.resume()
                return True

        self.server = None
        if not self.line and listener.routes_all_backends:
            self.refuse(Refused(404, "no route matches this host and path"))
        elif self._may_wait and listener.retry_later(self, self.fd, self.line, self.began_at):
            self._tried = ()
        elif not self._tried:
            self.refuse(Refused(503, "no backend is up" if len(listener.backends) else "there are no backends"))
        else:
            self.refuse(Refused(502, self._last_error or "no backend accepts connections"))
        return True

    def _choose_backend(self) -> Target | None:
        """Return the next backend for the request; None if none is left to try, `BUSY` if all are at their limit."""
        service = self.service
        backends = self._listener.backends
        prefers: Callable[[str], bool] | None = None
        if self.own_servers:
            prefers = self.own_servers.__contains__
        elif service.cookie is not None and self.request is not None:
            prefers = service.cookie.read_backend(self.request)
        among = backends.of_route(self.line) if self._listener.options.routed else None
        source = self._forwarding.source if service.has_affinity else ""
        return backends.choose(self._resources.loop.now, self._tried, source, among, prefers, service.is_least_first)

    def reject(self, reason: str) -> None:
        """Respond with 503, because no backend has room for the request."""
        self.refuse(Refused(503, reason))

    def may_repeat(self, server: Server) -> bool:
        """Whether the request can go to another backend, after `server` ended without an answer."""
        if not self.is_repeatable_read and server.was_unreachable():
            return False
        return self.is_repeatable and (self._is_free_try(server) or len(self._tried) < self._listener.options.tries)

    def _is_free_try(self, server: Server) -> bool:
        """Whether the end of `server` does not count towards `tries`.

        A backend may close an idle connection just as a request is sent on it. A PUT or DELETE that has avoided an idle
        connection gets one such try too, so that it can wait for a backend that restarts.
        """
        return server.is_reused or (server.replaces_idle and not self._had_free_try)

    def repeat(self, server: Server) -> None:
        """Send the request once more, on a new connection, because `server` ended without an answer."""
        self.server = None
        if self._is_free_try(server):
            self._had_free_try = True
            self._listener.pool.close_idle(server.target)
            self.try_again()
        else:
            self._may_wait = False
            self.try_next()

    def on_unacknowledged(self, server: Server) -> None:
        """Send the request again if that is safe and can help. Otherwise the kernel keeps retransmitting it."""
        listener = self._listener
        if not listener.backends.has_untried(self._tried, listener.backends.of_route(self.line)):
            return  # open connections survive a short outage, while new ones would time out
        listener.pool.close_idle(server.target)  # a new connection will show whether the backend is down
        if self.is_repeatable_read and len(self._tried) < listener.options.tries:
            server.send_reset()  # after a plain close, the kernel would keep retransmitting the request
            self._may_wait = False
            self.redirect()

    def on_body_end(self) -> None:
        """Note that the whole request was passed on."""

    def on_drained(self) -> None:
        """Continue to read from the backend, or read the next request."""
        if self._state == "closing":
            self._close_after_response()
        elif self.server is not None:
            self.server.resume()
        else:
            self._read_next_request()

    # Responses

    def head_for(self, response: Response) -> bytes:
        """Return the head of the response to the current request, as the client gets it."""
        request = self.request
        server = self.server
        assert request is not None
        assert server is not None
        if response.length is None and (request.is_1_0 or not response.is_chunked):
            request.is_last |= not self.is_without_body(response.status)  # only the close marks the body's end

        service = self.service
        if service.response_counts is not None:
            service.response_counts.count(response.status, self._resources.loop.now - self.began_at)
        extra = b"" if service.cookie is None else service.cookie.field_for(request, server.target.key)
        if self._forwarding.request_id:
            extra += b"\r\nX-Request-Id: " + self._forwarding.request_id
        edits = service.response_edits
        if extra or edits is not None or request.is_last or request.is_1_0:
            head = head_of(response, edits, is_last=request.is_last, is_for_1_0=request.is_1_0, extra=extra)
        else:  # the same, without the time of a call
            head = response.text + b"\r\n\r\n"
        if service.rewriting is not None:
            head = service.rewriting.restore_location(head, self._forwarding.host, server.target.path)
        return self._cut_probe(head) if self._is_probed else head

    def _cut_probe(self, head: bytes) -> bytes:
        """Return the part of the next head that the client has not got yet."""
        if not self._is_probed:
            return head
        self._is_probed = False
        return head.removeprefix(_PROBE)

    def on_interim(self, response: Response) -> None:
        """Pass on a response that is not the last one (RFC 9110 15.2)."""
        if not self.is_1_0:
            self.send(self._cut_probe(head_of(response, None, is_last=False)))

    def on_answered(self, status: int, size: int, target: Target | None) -> None:
        """Note that a response of that status and size, by `target`, was passed on as a whole."""
        request = self.request
        if request is None:  # sending the response has closed the connection
            return
        if self._listener.log is not None:
            self._log_request(status, size, target)
        self.server = self.request = None
        self.is_first_request = False
        self._state = TRANSITIONS[self._state]["response"]
        if self.is_closed:
            return
        if request.is_last or self.left != 0:
            self._finish()
        elif self.rest:
            self._state = TRANSITIONS[self._state]["pipelining"]
            self._resources.loop.call_soon(self._read_next_request)
        elif self.has_more:
            self.resume_later()

    def _read_next_request(self) -> None:
        """Handle a pipelined request or read again, once the last response is sent."""
        if self.is_closed or self.unsent:
            return
        if self._state == "pipelined":
            self._state = TRANSITIONS[self._state]["resume"]
            data = self.rest
            self.rest = b""
            try:
                self.on_head(data)
            except Refused as error:
                self.on_refused(error)
        self.resume()

    def refuse(self, refusal: Refused) -> None:
        """Answer the request with the proxy's own response."""
        request = self.request
        listener = self._listener
        self.server = None
        assert request is not None
        request.is_last |= self.is_in_body or request.is_1_0
        page = listener.options.error_pages.get(refusal.status)
        service = self.service
        head, body = answer(refusal, service.response_edits, is_last=request.is_last, page=page)
        if request.method == b"HEAD":
            body = b""
        listener.own_counts.count(refusal.status, listener.now - self.began_at)
        if service.response_counts is not None:
            service.response_counts.count(refusal.status, listener.now - self.began_at)
        self.send(self._cut_probe(head) + body)
        if not self.is_closed:
            self.on_answered(refusal.status, len(body), None)

    def _log_request(self, status: int, size: int, target: Target | None) -> None:
        """Write the request into the access log."""
        log = self._listener.log
        request = self.request
        if log is not None and request is not None:
            seconds = self._listener.now - self.began_at
            backend = target.key if target is not None else ""
            source = self._forwarding.source
            request_id = self._forwarding.request_id
            log.write(Entry(request, source, backend, status, size, seconds, request_id))

    # Other protocols

    def switch_protocol(self, response: Response, data: bytes) -> None:
        """Turn the connection into a tunnel for the protocol that both sides agreed on.

        `data` came behind the response.
        """
        request = self.request
        server = self.server
        assert request is not None
        assert server is not None
        if self.is_1_0 or self.is_in_body or not response.upgrade or not upgrade_of(request.fields):
            server.on_refused(Refused(502, "the backend changed to a protocol that the client did not request"))
            return
        self._log_request(response.status, 0, server.target)
        self._state = TRANSITIONS[self._state]["upgrade"]
        self.request = None
        server.response_counts.count(response.status, self._listener.now - self.began_at)
        self._close_own_servers()
        head = self._cut_probe(head_of(response, self.service.response_edits, is_last=False))
        self._tunnel = Tunnel(self._listener, self, server, head + data, partial(self._listener.forget, self))

    # The end

    def _finish(self) -> None:
        """Accept no further request."""
        self._state = TRANSITIONS[self._state]["finish"]
        self._close_after_response()

    def _close_after_response(self) -> None:
        """End the connection once the response was sent, and let the client read it."""
        if self.unsent:
            return
        if not self.is_in_body and not self.has_more and not self.rest:
            self.close()
            return
        self.drop_input()
        self._drop_pipe()
        self._since = self._listener.now
        if self.tls is not None:
            self.sock = self.tls.unwrap()
            self.tls = None
            self.has_more = True
        try:
            self.sock.shutdown(socket.SHUT_WR)
        except OSError:
            self.close()
            return
        self.resume_later()

    def on_refused(self, error: Refused) -> None:
        """Answer a malformed request with its error, if no response has begun, and end the connection."""
        server = self.server
        if self._state == "idle":
            self._state = TRANSITIONS[self._state]["request"]
            self.request = unread_request(self.rest)
            self.began_at = self._listener.now
            self._forwarding.forget_request()
            self.service = self._listener.options.service
        self.drop_input()
        if self.request is None:  # the fault is in the rest of a body whose request has had its response
            return
        self.request.is_last = True
        if server is not None:
            has_begun = server.response is not None
            server.close()
            if has_begun:
                self.reset()
                return
        self.has_more = True  # its further bytes are discarded
        self.refuse(error)

    def on_end(self) -> None:
        """Handle the client's half-close. The response to a complete request is still sent."""
        self.has_more = False
        if self._state != "serving":
            self.close()
        elif self.is_in_body:
            self.reset()

    def on_hang_up(self) -> None:
        """Find out whether a client that has sent its FIN has given up, once its request has stalled.

        A script that closes only its sending side sends the same FIN, and still reads. Only data tells the two apart,
        because a closed socket answers with a RST. So the client gets the first byte of its response ahead of time.
        Once the response has begun, there is no such byte. A stream, which may never end, then gets a time limit.
        """
        if self.is_closed or self._state == "tunnel":
            return
        loop = self._resources.loop
        server = self.server
        seconds = self._listener.options.half_closed_seconds
        active_at = self.active_at if server is None else max(self.active_at, server.active_at)
        response = None if server is None else server.response
        can_probe = self.request is not None and response is None and not self._is_probed
        awaits_stream = response is not None and response.length is None and not self.unsent
        poll_seconds = _MAX_TIMER_SECONDS
        if awaits_stream:
            seconds = max(seconds, SILENT_STREAM_SECONDS)
        elif can_probe and server is not None and server.may_drop_write():
            poll_seconds = _SILENCE_POLL_SECONDS
            if server.is_silent():  # the client may already be sending its next write to another backend
                seconds = 0

        if not can_probe and not awaits_stream:  # a stream or a pipelined request may follow
            loop.call_at(loop.now + _MAX_TIMER_SECONDS, self.on_hang_up)
        elif loop.now < active_at + seconds:
            loop.call_at(min(active_at + seconds, loop.now + poll_seconds), self.on_hang_up)
        elif awaits_stream:
            self.reset()
        else:
            self._is_probed = True
            self.send(_PROBE)
            self.on_hang_up()

    def on_lost(self) -> None:
        """Give up the request of a client that is gone."""
        self.reset()

    def on_failure(self) -> None:
        """Give up the request of a client that is gone."""
        self.reset()

    def close(self) -> None:
        """Close the connection, and the backend connection that carries its request."""
        super().close()
        if self._state == "closed":
            return
        self._state = TRANSITIONS[self._state]["close"]
        if self.request is not None:
            self._log_request(ABORTED, 0, self.target)
        server = self.server
        self.server = None
        self.request = None
        if server is not None:
            server.close()
        if self.own_servers:
            self._close_own_servers()
        self._listener.forget(self)

    def _close_own_servers(self) -> None:
        while self.own_servers:
            _, server = self.own_servers.popitem()
            server.close()

    # Calls from the listener

    @property
    def target(self) -> Target | None:
        """The backend that has the client's request."""
        if self._tunnel is not None:
            return self._tunnel.target
        return self.server.target if self.server is not None else None

    @property
    def is_up(self) -> bool:
        """Whether that backend accepted the connection."""
        return self._tunnel is not None or (self.server is not None and self.server.is_up)

    def follow_options(self, service: Service) -> None:
        """Apply the listener's new options to the next request, and `service` to the current request."""
        options = self._listener.options
        self.service = service
        self._reader.max_bytes = options.max_header_bytes
        self._forwarding.configure(options.trusts, options.has_ids)
        if self.request is None:
            self.line = _NO_ROUTE

    def start(self) -> None:
        """Wait for requests; where there are certificates, for a handshake first."""
        certificates = self._listener.certificates
        if certificates is None:
            self.watch(WATCH)
        elif certificates.context is None:
            self.close()
        else:
            self.encrypt(certificates.context)

    def on_no_encryption(self, reason: str) -> None:
        """Close the connection of a client that speaks no TLS, or shows no valid certificate."""
        self.close()

    def check_time(self, now: float) -> None:
        """End the connection if one of its timeouts has passed."""
        options = self._listener.options
        silent_for = now - self.active_at
        if self._tunnel is not None:
            self._tunnel.check_time(now, self.service.idle_seconds)
        elif self._state == "serving":
            self._check_request_time(now)
        elif self.unsent:  # the client still has to read its response
            if silent_for >= (self.service.idle_seconds if self._state == "closing" else options.request_seconds):
                self.reset()  # so that the client does not take a truncated response as complete
        elif self._state == "closing":
            if now - self._since >= LINGER_SECONDS:
                self.close()
        elif self._state == "idle":
            if self.rest and now - self._since >= options.header_seconds:
                self.on_refused(Refused(408, "the rest of the header did not arrive"))
            elif silent_for >= (options.keep_alive_seconds if self._is_between_requests else options.request_seconds):
                self.close()

    def _check_request_time(self, now: float) -> None:
        server = self.server
        active_at = self.active_at if server is None else max(self.active_at, server.active_at)
        silent_for = now - active_at
        if server is None or server.response is not None:  # the request is queued, or its response has begun
            if silent_for >= self.service.idle_seconds:
                self.reset()
        elif self.is_in_body and silent_for >= self._listener.options.request_seconds:
            self.on_refused(Refused(408, "the rest of the request did not arrive"))
        elif silent_for >= self.service.response_seconds:
            self.on_refused(Refused(504, "the backend did not answer in time"))

    def redirect(self) -> None:
        """Give up the backend that is tried, because it was removed or is unreachable, and try the next."""
        if self.server is not None:
            server = self.server
            self.server = None
            server.close()
            self.try_next()

    def close_when_idle(self) -> None:
        """Close the connection after the current response, or now if it is idle."""
        if self.request is not None:
            self.request.is_last = True
        elif self._state == "idle" and not self.rest:
            self._finish()

    def hang_up(self) -> None:
        """Reset the client's side; nothing is relayed any more. `reset` follows."""
        if self._tunnel is not None:
            self._tunnel.hang_up()
        else:
            self.send_reset()
            super().close()

    def reset(self) -> None:
        """End the connection with a RST to the client."""
        if self._tunnel is not None:
            self._tunnel.reset()
        else:
            super().reset()
