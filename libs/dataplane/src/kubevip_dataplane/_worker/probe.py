"""A single health probe of a backend. It connects in the same way as client traffic.

A worker process runs probes for the periodic health checks, and to test an HTTP backend that has stopped responding. A
probe connects, sends a PROXY header and completes a TLS handshake where these are configured, sends its request, and
tests the response. A check with several steps repeats the last two. A *target* is the worker's record of one backend.
"""

from __future__ import annotations

import errno
import os
import re
import select
import socket
from typing import TYPE_CHECKING, NamedTuple, cast

from kubevip_dataplane._worker.admission.proxy_protocol import encode_header
from kubevip_dataplane._worker.sockets import bind_source, new_socket, reset_on_close
from kubevip_dataplane.patterns import Pattern, SearchTimeoutError

if TYPE_CHECKING:
    from collections.abc import Callable
    from ssl import SSLContext

    from kubevip_dataplane._backends.target import Target
    from kubevip_dataplane._messages import Message
    from kubevip_dataplane._worker.loop import Loop
    from kubevip_dataplane._worker.sockets import Socket, Stream

#: The maximum number of bytes of a response that are searched for the expected text.
MAX_RESPONSE_BYTES = 64 << 10

_LOST = select.EPOLLERR | select.EPOLLHUP
_WATCH = select.EPOLLIN | select.EPOLLOUT | select.EPOLLRDHUP | select.EPOLLET
_status_line = re.compile(rb"HTTP/1\.[01] ([1-5][0-9][0-9])[ \r\n]").match
_is_chunked = re.compile(rb"(?i)\ntransfer-encoding:[ \t]*chunked").search
_chunk_line = re.compile(rb"([0-9A-Fa-f]{1,8})(?:[ \t;][^\n]*|\r)?\n").match
_end_of_head = re.compile(rb"\n\r?\n")  # a recipient may take a bare LF for the end of a line (RFC 9112 2.2)


class ExpectedResponse(NamedTuple):
    """What a healthy backend responds: data that contains `text`, and in HTTP also `status` (None: 200 to 399)."""

    is_http: bool
    status: int | None
    text: bytes
    highest_status: int | None = None
    """If set, any status from `status` up to this one passes."""
    pattern: Pattern | None = None
    """If set, the response must match this pattern, and `text` is not used."""

    @property
    def needs_answer(self) -> bool:
        """Whether the backend has to send an answer."""
        return self.is_http or bool(self.text) or self.pattern is not None

    def evaluate(self, answer: bytes, *, is_complete: bool) -> str | None:
        """Return "" if the response passes, the reason if it fails, and None if more bytes are needed to decide."""
        if not answer:
            return "it ended the connection without an answer" if is_complete else None
        if self.is_http:
            while (line := _status_line(answer)) is not None and line[1] < b"200":  # interim, RFC 9110 15.2
                _, answer = _split(answer)
            if line is None:
                return "it does not answer in HTTP/1.1" if is_complete or b"\n" in answer else None
            status = int(line[1])
            if not self._accepts_status(status):
                return f"it answered {status}"
            answer = _body_of(answer) if self.text or self.pattern else b""
        if self.pattern is not None:
            return _evaluate_pattern(self.pattern, answer, is_complete=is_complete)
        if self.text in answer:
            return ""
        return f"its answer lacks {repr(self.text[:80])[1:]}" if is_complete else None

    def _accepts_status(self, status: int) -> bool:
        if self.status is None:
            return status < 400
        return self.status <= status <= (self.highest_status or self.status)


def _evaluate_pattern(pattern: Pattern, answer: bytes, *, is_complete: bool) -> str | None:
    try:
        if pattern.search(answer):
            return ""
    except SearchTimeoutError:
        return "expectPattern takes too long for its answer"
    return "its answer does not match expectPattern" if is_complete else None


def _split(response: bytes) -> tuple[bytes, bytes]:
    """Return the head of a response, and the bytes behind it."""
    head, *rest = _end_of_head.split(response, 1)
    return head, b"".join(rest)


def _body_of(response: bytes) -> bytes:
    """Return as much of the body as `response` has, without the framing of chunks."""
    head, body = _split(response)
    if not _is_chunked(head):
        return body
    pieces: list[bytes] = []
    start = 0
    while (line := _chunk_line(body, start)) is not None and (size := int(line[1], 16)):
        pieces.append(body[line.end() : line.end() + size])
        start = line.end() + size
        start += 2 if body.startswith(b"\r", start) else 1
    return b"".join(pieces)


def _read_expectation(wire: Message, *, is_http: bool = False) -> ExpectedResponse:
    text = bytes.fromhex(wire.get("expectHex", ""))
    pattern = Pattern(wire["expectPattern"]) if wire.get("expectPattern") else None
    return ExpectedResponse(is_http, wire.get("status"), text, wire.get("highestStatus"), pattern)


class ProbeSettings:
    """How to reach a backend, the request to send, and the expected answer.

    :param wire: as `wire_check` of the control process makes it; only `type` and `timeoutSeconds` are needed.
    """

    def __init__(self, wire: Message) -> None:
        self._wire = wire
        self._backend_tls = cast("Message", wire.get("backendTls") or {})
        self._is_http = wire["type"] in ("http", "https")
        self.is_datagram = wire["type"] in ("udp", "dns")
        self.query: str | None = wire.get("query")
        self.query_type: str | None = wire.get("queryType")
        """The name and the record type that a DNS check asks for. Other checks have no type."""
        self._send = bytes.fromhex(wire.get("sendHex", ""))
        self._contexts: dict[bool, SSLContext] = {}  # by the result of `_verifies_like_traffic`
        self.ca_file: str | None = wire.get("caFile") or self._backend_tls.get("caFile")
        self.certificate: tuple[str, str] | None = self._backend_tls.get("certificate")
        """The files of the client certificate and of its key."""
        self.expectation = _read_expectation(wire, is_http=self._is_http)
        steps: list[Message] = wire.get("then") or []
        self.further_steps = [(bytes.fromhex(it["sendHex"]), _read_expectation(it)) for it in steps]
        """The bytes to send and the expected answer of each step after the first."""
        self.timeout_seconds = float(wire["timeoutSeconds"])
        self.connect_seconds: float | None = wire.get("connectSeconds")
        """The connect timeout, after which `timeout_seconds` starts. If None, `timeout_seconds` covers both phases."""
        self.is_dialogue = bool(self._send or self.further_steps) or self.expectation.needs_answer
        """Whether the backend has to do more than to accept or encrypt a connection."""

    def address_of(self, target: Target) -> tuple[str, int]:
        """Return the address and port to connect to."""
        host, port = target.address
        return host, self._wire.get("port") or port

    def bind(self, sock: Socket) -> str:
        """Give `sock` the source address of the clients' traffic. Return why that failed; "" after success."""
        address = self._wire.get("sourceAddress")
        return bind_source(sock, address) if address else ""

    def _is_traffic_port(self, target: Target) -> bool:
        return self.address_of(target) == target.address

    def header_for(self, target: Target, sock: Socket) -> bytes:
        """Return the PROXY header that `sock` begins with; empty where `target` expects none."""
        version = self._wire.get("proxyProtocol")
        if version is None or not self._is_traffic_port(target):
            return b""
        return encode_header(version, sock.getsockname()[:2], target.address)

    def _is_encrypted(self, target: Target) -> bool:
        """Return whether to use TLS: the check asks for it, or exchanges data on a port whose clients use TLS."""
        is_like_traffic = self.is_dialogue and target.is_encrypted and self._is_traffic_port(target)
        return is_like_traffic or self._wire["type"] in ("tls", "https")

    def _verifies_like_traffic(self, target: Target) -> bool:
        """Return whether `backendTls` judges the certificate of `target`, as it does for the clients' requests."""
        is_like_traffic = target.is_encrypted and self._is_traffic_port(target)
        return is_like_traffic and bool(self._backend_tls.get("verify")) and self._wire.get("caFile") is None

    def context_for(self, target: Target) -> SSLContext | None:
        """Return the TLS context for `target`; None: the connection is plain.

        :raises OSError: when the file of the CAs or of the client certificate cannot be used.
        """
        if self.is_datagram or not self._is_encrypted(target):
            return None
        is_like_traffic = self._verifies_like_traffic(target)
        if is_like_traffic not in self._contexts:
            from kubevip_dataplane.tls import client_context

            ca_file = (self._backend_tls if is_like_traffic else self._wire).get("caFile")
            self._contexts[is_like_traffic] = client_context(
                ca_file=ca_file,
                verify=is_like_traffic or ca_file is not None,
                certificate=self.certificate,
                contents=self._wire.get("pem"),
                ciphers=self._backend_tls.get("ciphers"),
            )
        return self._contexts[is_like_traffic]

    def server_name_of(self, target: Target) -> str:
        """Return the name that the certificate of `target` has to contain."""
        uses_host = self._backend_tls.get("serverNameFromHost") or not self._verifies_like_traffic(target)
        host = str(self._wire.get("host") or "") if uses_host else ""
        return self._backend_tls.get("serverName") or host.partition(":")[0] or target.name

    def request_for(self, target: Target) -> bytes:
        """Return the request for `target`."""
        if not self._is_http:
            return self._send
        if self._send:
            host = f"[{target.name}]" if ":" in target.name else target.name
            _, port = self.address_of(target)
            return self._send.replace(b"${backend}", f"{host}:{port}".encode())
        name = self.server_name_of(target) if self._is_encrypted(target) else target.name
        host = self._wire.get("host") or (f"[{name}]" if ":" in name else name)
        line = f"{self._wire.get('method', 'GET')} {self._wire['path']} HTTP/1.1"
        return f"{line}\r\nHost: {host}\r\nUser-Agent: kubevip\r\nConnection: close\r\n\r\n".encode()


class Probe:
    """Connects to `target` once, after `begin`.

    :param done: called once, with "" if the backend works, the reason if it does not, or None if that is unknown.
    """

    def __init__(self, loop: Loop, settings: ProbeSettings, target: Target, done: Callable[[str | None], None]) -> None:
        self._loop = loop
        self._settings = settings
        self._target = target
        self._done = done
        self._sock: Stream | None = None
        self._context: SSLContext | None = None
        self._fd = -1
        self._is_over = self._is_connected = False
        self._expectation = settings.expectation
        self._further_steps = iter(settings.further_steps)
        self.answer = b""
        """The bytes that the backend has sent since the last request."""
        self.is_timed_out = False
        self.has_reply = False
        """Whether the backend has accepted or refused the connection, which shows that the network works."""

    def begin(self) -> None:
        """Begin to connect."""
        try:
            self._context = self._settings.context_for(self._target)
        except OSError:
            self.end("the TLS files for this backend cannot be used")
            return
        try:
            sock = new_socket(self._target.family)
        except OSError:
            self.end(None)  # this machine lacks a resource, which says nothing about the backend
            return
        self._fd = sock.fileno()
        self._sock = sock
        problem = self._settings.bind(sock)
        if problem:
            self.end(problem)
            return
        if self._context is None and not self._settings.is_dialogue:
            # Delay the last ACK of the handshake, so that the RST comes first and the application sees no connection.
            # MariaDB blocks a host whose connections do not log in.
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 0)
        sock.connect_ex(self._settings.address_of(self._target))  # an error is reported as an event
        self._loop.add(self._fd, self, _WATCH)
        if self._settings.connect_seconds is None:
            self._loop.call_at(self._loop.now + self._settings.timeout_seconds, self._time_out)
        else:
            self._loop.call_at(self._loop.now + self._settings.connect_seconds, self._time_out_connection)

    def on_events(self, events: int) -> None:
        """Continue after the connection was made, or the backend has answered."""
        try:
            if self._is_connected:
                self._read()
            else:
                self._on_connected(cast("Socket", self._sock), events)
        except OSError as error:
            self._fail(error)

    def _on_connected(self, sock: Socket, events: int) -> None:
        if events & _LOST:
            code = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
            self.has_reply = code == errno.ECONNREFUSED
            self.end(os.strerror(code).lower() if code else "it ended the connection")
            return
        self._is_connected = True
        self.has_reply = True
        if self._settings.connect_seconds is not None:
            self._loop.call_at(self._loop.now + self._settings.timeout_seconds, self._time_out)
        header = self._settings.header_for(self._target, sock)
        if header:
            sock.send(header)
        if self._context is None:
            self._send_request()
        else:
            from kubevip_dataplane.tls import start_handshake

            name = self._settings.server_name_of(self._target)
            self._sock = start_handshake(self._loop, sock, self._context, self, name)

    def on_encrypted(self) -> None:
        """Send the request, if there is one."""
        self._loop.hand_over(self._fd, self)
        try:
            self._send_request()
        except OSError as error:
            self._fail(error)

    def on_no_encryption(self, reason: str) -> None:
        """End the probe with that reason as its result."""
        self.end(reason)

    def _send_request(self) -> None:
        assert self._sock is not None
        request = self._settings.request_for(self._target)
        if request:
            self._sock.send(request)  # the buffer of a new socket takes all of it
        if self._expectation.needs_answer:
            self._read()
        else:
            self._advance_steps(is_complete=False)

    def _advance_steps(self, *, is_complete: bool) -> None:
        """Run the next steps for which the response has arrived. End the probe after the last step or a failure."""
        assert self._sock is not None
        while (reason := self._evaluate(is_complete=is_complete)) == "":
            step = next(self._further_steps, None)
            if step is None:
                break
            request, self._expectation = step
            if request:
                self.answer = b""
                self._sock.send(request)
        if reason is not None:
            self.end(reason)

    def _evaluate(self, *, is_complete: bool) -> str | None:
        if not self._expectation.needs_answer:
            return ""
        return self._expectation.evaluate(self.answer, is_complete=is_complete)

    def _read(self) -> None:
        assert self._sock is not None
        is_complete = True
        error = None
        try:
            while (room := MAX_RESPONSE_BYTES - len(self.answer)) and (data := self._sock.recv(room)):
                self.answer += data
        except BlockingIOError:
            is_complete = False
        except OSError as caught:  # earlier bytes count: many servers end TLS without close_notify
            error = caught
        if error is not None and not self.answer:
            self._fail(error)
        else:
            self._advance_steps(is_complete=is_complete)

    def _fail(self, error: OSError) -> None:
        self.end((error.strerror or str(error)).lower())

    def _time_out_connection(self) -> None:
        if not self._is_connected:
            self.is_timed_out = True
            self.end(f"no connection within {self._settings.connect_seconds:g} s")

    def _time_out(self) -> None:
        if self._is_over:
            return
        self.is_timed_out = True
        if self.answer:
            self.end(self._evaluate(is_complete=True))
        else:
            self.end(f"no answer within {self._settings.timeout_seconds:g} s")

    def end(self, reason: str | None) -> None:
        """End the connection and report the result. Harmless when it is over."""
        if self._is_over:
            return
        self._is_over = True
        sock = self._sock
        if sock is not None:
            self._sock = None
            # A RST avoids TIME_WAIT. But databases log a RST as an error, so checks that exchange non-HTTP data end
            # with a FIN.
            if not self._settings.is_dialogue or self._settings.expectation.is_http:
                reset_on_close(sock)
            self._loop.discard(self._fd, sock)
        self._done(reason)
        self.answer = b""  # the timer keeps this object until it is due
