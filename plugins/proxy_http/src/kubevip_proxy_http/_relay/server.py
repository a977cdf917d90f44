"""One connection to a backend: it carries requests, one after the other, and relays their responses.

The pool creates a `Server`, and a client gives it a request with `assign`. The server passes the response to that
client, and then returns to the pool. `Requester` and `Pool` declare what the server needs of both. A *target* is the
worker's record of one backend, and a *head* is the first line of a message together with its headers.
"""

from __future__ import annotations

import errno
import select
import socket
import struct
from contextlib import suppress
from fcntl import ioctl
from termios import TIOCOUTQ
from typing import TYPE_CHECKING, Protocol

from kubevip_dataplane.worker import NOBODY
from kubevip_proxy_http._message.forwarding import with_path
from kubevip_proxy_http._message.grammar import Refused
from kubevip_proxy_http._message.heads import ResponseReader
from kubevip_proxy_http._relay.wire import HEAD_BYTES, Wire

if TYPE_CHECKING:
    from kubevip_dataplane.worker import BalancedListener, Socket, Tally, Target
    from kubevip_proxy_http._message.messages import Request, Response
    from kubevip_proxy_http._relay.backend_tls import BackendTls, Resumption
    from kubevip_proxy_http._relay.settings import HttpSettings, Service

#: The read size for a response that is expected to be short, so that most responses need one read. If the previous
#: response was longer than this, only the head is read, and the body is spliced, which is cheaper at that size.
WHOLE_BYTES = 36 << 10

#: The kernel gives up on a connection only after at least this many unanswered retransmissions or keepalive probes.
_UNANSWERED_PACKETS = 3

#: A backend is silent after this many retransmissions, which take 0.6 s or more. A single lost packet is normal.
_SILENT_PACKETS = 2

_SIOCOUTQNSD = 0x894B  # linux/sockios.h: the number of bytes that the kernel has not sent yet

_FAILED = select.EPOLLERR | select.EPOLLHUP


class Requester(Wire):
    """A client's connection, as the server that carries its request sees it. `Client` implements the methods."""

    __slots__ = ()

    request: Request | None
    """The current request; None between requests."""
    began_at: float
    """When the head of the current request arrived."""
    service: Service
    """The options of the route of the current request, or of the last request."""
    is_first_request: bool
    """Whether the client has had no response on this connection yet."""
    is_repeatable: bool
    """Whether the request is idempotent, and the proxy still has all its bytes."""
    is_repeatable_read: bool
    """Whether the request changes nothing, and the proxy still has all its bytes. Only such a request may leave a
    silent backend for another one. The first copy of a write could still arrive, and undo a later write."""
    own_servers: dict[str, Server] | None
    """The idle backend connections of a client that authenticated with NTLM or Negotiate, by backend. They carry that
    user's identity, so no other client may use them. None if the client shares connections."""

    @property
    def is_1_0(self) -> bool:
        """Whether the client speaks HTTP/1.0, which has no chunked encoding."""
        return self.request is not None and self.request.is_1_0

    def is_without_body(self, status: int) -> bool:
        """Return whether a response of that status has no body, whatever its headers say (RFC 9112 6.3)."""
        assert self.request is not None
        return status in (204, 304) or self.request.method == b"HEAD"

    def head_for(self, response: Response) -> bytes:
        """Return the head of the response as the client gets it."""
        raise NotImplementedError

    def on_interim(self, response: Response) -> None:
        """Pass on a response of the class 1xx."""
        raise NotImplementedError

    def switch_protocol(self, response: Response, data: bytes) -> None:
        """Handle the response 101, which `data` follows."""
        raise NotImplementedError

    def on_answered(self, status: int, size: int, target: Target | None) -> None:
        """Note that the whole response was passed on."""
        raise NotImplementedError

    def try_next(self, why: str = "") -> None:
        """Try another backend, because this backend did not accept the connection."""
        raise NotImplementedError

    def try_again(self) -> None:
        """Choose a backend again. The last try does not count, and its backend has not got the request."""
        raise NotImplementedError

    def may_repeat(self, server: Server) -> bool:
        """Return whether the request may be sent again, after `server` ended without a response."""
        raise NotImplementedError

    def repeat(self, server: Server) -> None:
        """Send the request again, on another connection."""
        raise NotImplementedError

    def on_unacknowledged(self, server: Server) -> None:
        """Handle a request that the backend has not acknowledged in time on the reused connection `server`."""
        raise NotImplementedError

    def refuse(self, refusal: Refused) -> None:
        """Answer the request with the proxy's own response."""
        raise NotImplementedError


class Pool(Protocol):
    """The owner of the connections to the backends of one listener."""

    backend_tls: BackendTls

    def counts_of(self, target: Target) -> Tally:
        """Return the response counters of `target`."""
        raise NotImplementedError

    def note_unanswered(self, target: Target) -> None:
        """Note that `target` accepted a request and sent no response."""

    def note_failed_site(self, server: Server, reason: str) -> None:
        """Note that the TLS handshake for the `site` of `server` failed."""

    def keep(self, server: Server) -> None:
        """Keep a connection for the next request, or close it."""

    def forget_server(self, server: Server) -> None:
        """Forget a connection that is closed."""


class Server(Wire):
    """A connection to `target`. `client` is the client whose request it carries; None: the connection is idle."""

    __slots__ = (
        "_has_failed",
        "_is_resuming",
        "_listener",
        "_poll",
        "_pool",
        "_reader",
        "_resumption",
        "backend_tls",
        "client",
        "deadline",
        "head_bytes",
        "idle_since",
        "is_reused",
        "is_up",
        "replaces_idle",
        "response",
        "response_counts",
        "site",
        "started_at",
        "target",
    )

    def __init__(
        self, listener: BalancedListener[HttpSettings], pool: Pool, sock: Socket, target: Target, connect_seconds: float
    ) -> None:
        super().__init__(listener.resources, sock)
        self._listener = listener
        self._pool = pool
        self._poll = select.poll()
        self._poll.register(self.fd, select.POLLIN)
        self.target = self.counted_for = target
        self.response_counts = pool.counts_of(target)
        self._reader = ResponseReader(listener.options.max_response_header_bytes)
        self.backend_tls = pool.backend_tls  # the TLS settings with which this connection began
        self._resumption: Resumption | None = None  # gets the TLS session when the first response begins
        self._is_resuming = False  # the handshake has offered a session
        self.site = ""
        """The TLS server name, if requests choose it. The connection then serves only that host."""
        self.client: Requester | None = None
        self.response: Response | None = None
        """The head of the response whose body is coming."""
        self.is_up = False
        """Whether the backend accepted the connection."""
        self.head_bytes = WHOLE_BYTES
        self._has_failed = False  # nothing more is sent, but a response may still wait in the socket
        self.is_reused = False
        """Whether the connection has carried a request before this one."""
        self.replaces_idle = False
        """Whether the connection was opened because the request could not safely use an idle one."""
        self.started_at = self.idle_since = self.active_at
        self.deadline = self.active_at + connect_seconds
        """When the backend must have accepted the connection, or acknowledged the request on a reused one."""

    def assign(self, client: Requester, message: bytes) -> None:
        """Carry the request of `client`, of which `message` is the part received so far."""
        self.client = self.other = client
        client.other = self
        client.counted_for = target = self.target
        target.connections += 1
        if target.path:
            message = with_path(message, target.path)
        if self.is_up:
            Wire.send(self, message)
        else:
            self.unsent = message

    def send(self, data: bytes | memoryview) -> None:
        """Send `data`, and keep the bytes that the backend does not take now."""
        if not self._has_failed:
            super().send(data)

    def is_readable(self) -> bool:
        """Return whether bytes or the end have arrived. This is cheaper than a read that raises `BlockingIOError`."""
        return self.has_more or bool(self._poll.poll(0))

    def release(self) -> None:
        """Detach the client, without sending it anything."""
        self._listener.connecting.pop(self, None)
        if self.client is not None:
            self.client.counted_for = NOBODY
            self.client.other = self.client = self.other = None
            self._listener.leave(self.target)

    # Connecting

    def on_events(self, events: int) -> None:
        """Handle the events of the socket."""
        if self.is_up:
            Wire.on_events(self, events)
        elif events & _FAILED:
            self._not_accepted(self.sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) or errno.ECONNRESET)
        elif events & select.EPOLLOUT:
            if self.target.is_encrypted and self.tls is None:
                self._start_tls()
                return
            self.is_up = True
            self.target.transferred_bytes += len(self.unsent)
            self._listener.connecting.pop(self, None)
            self._listener.answered(self.target)
            super().on_events(events)

    def _start_tls(self) -> None:
        """Begin the TLS handshake with a backend that has accepted the connection."""
        backend_tls = self._pool.backend_tls
        try:
            context = backend_tls.context_of(self.target)
        except OSError as error:
            self.on_no_encryption(f"backendTls: its files cannot be used ({error.strerror or error})")
            return
        settings = backend_tls.settings_of(self.target)
        name = self.site or str(settings["serverName"] or self.target.name)
        self.encrypt(context, name)
        if settings["certificate"]:
            return  # a resumed handshake carries no certificate, and the backend's rules may ask for it
        assert self.tls is not None
        self._resumption = backend_tls.resumption_of(self.target, name, context, self._listener.now)
        if self._resumption.session is not None and not self._resumption.has_failed:
            self.tls.offer_session(self._resumption.session)
            self._is_resuming = True

    def on_no_encryption(self, reason: str) -> None:
        """Abandon the backend, because the TLS handshake with it failed."""
        client = self.client
        if self._is_resuming and self._resumption is not None and client is not None:
            # Some servers abort instead of declining a session, as OpenSSL does if it asks for client certificates and
            # has no session ID context. So only a full handshake can show that the backend is broken.
            self._resumption.has_failed = True
            self.close()
            client.try_again()
            return
        why = "the TLS handshake with the backend failed"
        if self.tls is not None and self.tls.is_unverified:
            why = "the backend's certificate cannot be verified"
            reason += "; name its CA in backendTls.caFile, or skip the verification with backendTls.verify: false"
        if self.site:  # the backend stays up, because any client can ask for an unknown host
            self._pool.note_failed_site(self, reason)
        else:
            self._listener.failed(self.target, reason, is_silent=False)
        self._give_up(why)

    def watch_client(self) -> None:
        """Do nothing: the client is watched from the beginning."""

    def timed_out(self) -> None:
        """Let the client try the next backend, unless this backend has met the `deadline`."""
        if self.is_up:
            self._check_acknowledged()
            return
        seconds = round(self.deadline - self.started_at, 3)
        self._listener.failed(self.target, f"no answer within {seconds:g} s", is_silent=True)
        self._give_up()

    def _check_acknowledged(self) -> None:
        """Tell a dead backend from a slow one: the kernel of a slow backend has acknowledged the request."""
        self._listener.connecting.pop(self, None)
        client = self.client
        if client is None or self.is_closed or self.response is not None or client.is_in_body:
            return
        if any(ioctl(self.fd, TIOCOUTQ, bytes(4))):  # the number of unacknowledged bytes, as a C int
            client.on_unacknowledged(self)

    def _not_accepted(self, code: int) -> None:
        self._listener.refused(self.target, code)
        self._give_up()

    def _give_up(self, why: str = "") -> None:
        """Close this connection attempt, and let the client try the next backend."""
        client = self.client
        self.close()
        if client is not None:
            client.try_next(why)

    # Responses

    def may_read(self) -> bool:
        """Whether the client has taken all bytes so far."""
        return self.other is None or not self.other.unsent

    def on_head(self, data: bytes) -> None:
        """Read the head of a response, and pass it on with the received part of the body."""
        self.rest = b""
        if self._resumption is not None and self.tls is not None:
            self._resumption.session = self.tls.take_session()
            self._resumption = None
        while True:
            client = self.client
            if client is None:
                self.close()  # the backend sent bytes without a request
                return
            response = self._reader.read(data) if data else None
            if response is None:
                self.rest = data
                return
            data = data[response.size :]
            if response.status >= 200:
                break
            if response.status == 101:
                client.switch_protocol(response, data)
                return
            client.on_interim(response)

        self.response = response
        status = response.status
        self.head_bytes = HEAD_BYTES if (response.length or 0) > WHOLE_BYTES else WHOLE_BYTES
        self.passed = self.target.unanswered = 0
        self.response_counts.count(status, self._resources.loop.now - client.began_at)

        head = client.head_for(response)
        if client.is_without_body(status):
            self.rest = data
            client.send(head)
        elif response.length == len(data):  # most bodies arrive together with the head
            self.passed = len(data)
            client.send(head + data)
        else:
            if response.is_chunked:
                self.expect_chunks(is_payload=client.is_1_0, is_response=True)
            else:
                self.left = response.length
                self.passed = response.length or 0
            client.send(head + self.cut_body(data))
        if self.left == 0 and not self.is_closed:
            self.on_body_end()

    def on_body_end(self) -> None:
        """Detach the client, and keep the connection for the next request if it can be reused."""
        client = self.client
        response = self.response
        assert client is not None
        assert response is not None
        self.release()
        self.response = None
        # Bytes after the response, or the rest of an unfinished request, would corrupt the next exchange.
        if response.is_last or self.rest or self.has_hung_up or client.left != 0 or self.unsent:
            self.close()
        elif client.own_servers is not None:
            client.own_servers[self.target.key] = self
        elif response.is_normalized:
            self.discard()  # if this backend also miscounts, no other client may get the extra bytes
        elif client.service.reuses_connections:
            self._pool.keep(self)
        else:
            self.close()
        client.on_answered(response.status, self.passed, self.target)

    def on_drained(self) -> None:
        """Continue to read from the client."""
        if self.client is not None:
            self.client.resume()

    # The end

    def on_refused(self, error: Refused) -> None:
        """Answer the client that the backend's response cannot be read."""
        self._count_unanswered()
        self._fail(error.reason if self.response is None else "")

    def on_end(self) -> None:
        """Treat the end of the connection as that of the body, if the response gives no other end."""
        if self.left is None:
            self.left = 0
            self.on_body_end()
        else:
            self.on_failure()

    def on_failure(self) -> None:
        """Repeat the request where that is safe, or answer the client with an error."""
        client = self.client
        if client is not None and self.response is None and not self._has_failed:
            self._has_failed = self.has_hung_up = self.has_more = True
            self.unsent = b""
            self.read()  # the backend may have answered before it closed
            return
        self._count_unanswered()
        if client is not None and self.response is None and not self.rest and client.may_repeat(self):
            self.close()
            client.repeat(self)
            return
        self._fail("the backend ended the connection before it answered")

    def was_unreachable(self) -> bool:
        """Return whether the connection failed because the backend was silent, rather than because it closed."""
        # The error number cannot tell, because some versions of `ssl` report every socket error as an end of file.
        return self._count_unanswered_packets() >= _UNANSWERED_PACKETS

    def may_drop_write(self) -> bool:
        """Return whether the request is a PUT or DELETE that a silent backend must not get after its client has left.

        Clients often send a POST without waiting for the response. On a new connection, silence usually means that the
        backend's accept queue is full. So the kernel keeps retransmitting those requests.
        """
        client = self.client
        return self.is_reused and client is not None and client.is_repeatable and not client.is_repeatable_read

    def is_silent(self) -> bool:
        """Return whether the backend's kernel has stopped acknowledging packets."""
        return self.is_up and not self.is_closed and self._count_unanswered_packets() >= _SILENT_PACKETS

    def _count_unanswered_packets(self) -> int:
        start_of_info = self.sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO)
        _, _, retransmissions, probes = struct.pack("i", start_of_info)  # struct tcp_info in linux/tcp.h
        return max(retransmissions, probes)

    def _count_unanswered(self) -> None:
        """Report to the pool that a new connection got no response.

        A reused connection does not count, because a backend may close it at any time. Nor does a connection for one
        `site`, because the other sites may work.
        """
        if self.client is not None and self.response is None and not self.is_reused and not self.site:
            self._pool.note_unanswered(self.target)

    def _fail(self, reason: str) -> None:
        """Close the connection. The client gets the status 502, or a reset if the response has begun."""
        client = self.client
        response = self.response
        self.close()
        if client is None:
            return
        if response is None:
            client.refuse(Refused(502, reason))
        else:
            client.reset()  # so that the client does not take a truncated response as complete

    def discard(self) -> None:
        """Close an idle connection without TIME_WAIT, which would use up the local ports at 500 closes a second."""
        # Backends log a RST as an error, unless a FIN came first. With this option, Linux sends the FIN, and resets
        # the connection as soon as the FIN is acknowledged.
        with suppress(OSError):
            self.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_LINGER2, -1)
        self.close()

    def _abandon_request(self, ack_seconds: float) -> None:
        """Keep the kernel from retransmitting the request long after the close, when it could undo a later write.

        A healthy backend still gets the request, because some clients never wait for a response.
        """
        if self.is_silent():
            self.send_reset()
        elif not any(ioctl(self.fd, _SIOCOUTQNSD, bytes(4))):  # the timeout would also hit a backend that reads slowly
            milliseconds = min(int(1000 * ack_seconds), 2**31 - 1)
            self.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, milliseconds)

    def close(self) -> None:
        """Close the connection, and detach the client."""
        if not self.is_closed:
            if not self.is_up:
                self._listener.backends.spared(self.target)
            elif self.client is not None and self.response is None and self.may_drop_write():
                self._abandon_request(self.client.service.ack_seconds)
            self._pool.forget_server(self)
            self.release()
            super().close()
