"""A small HTTP server. It serves one request per connection, with time and size limits for each client.

It is for observers: plugins that show a node's state, such as the metrics and the status page. They enter `serving`
with a handler that turns a `Request` into an `Answer`.
"""

from __future__ import annotations

import errno
import logging
import os
from contextlib import asynccontextmanager, closing, contextmanager
from http import HTTPStatus
from typing import TYPE_CHECKING

import h11
from anyio import CancelScope, EndOfStream, create_task_group, move_on_after
from attrs import field, frozen

from kubevip import Finding
from kubevip.errors import KubevipError
from kubevip_observing._sockets import accept, listen

if TYPE_CHECKING:
    import socket
    from collections.abc import AsyncGenerator, Awaitable, Callable, Collection, Generator, Mapping

    from kubevip_observing._sockets import Connection

OK = 200
HEAD_LIMIT = 8192  # maximum bytes of the request line and headers
BODY_LIMIT = 8192  # maximum bytes of a request body
REQUEST_SECONDS = 5.0  # timeout for receiving a request
ANSWER_SECONDS = 10.0  # timeout for sending a response
MOST_REQUESTS = 8  # maximum requests handled concurrently; further requests get status 503
MOST_AWAITED = 32  # maximum clients to wait for; a new client evicts the slowest
PARTING_SECONDS = 1.0  # how long a rejected client may keep sending before the connection closes
# During that time the server reads and discards up to this many chunks of this size.
PARTING_READS = 256
PARTING_BYTES = 65536


@frozen(kw_only=True)
class Request:
    """An HTTP request. Header names are lower case, and the values of a repeated header are joined by ", "."""

    method: str = "GET"
    path: str = "/"
    query: str = ""
    headers: Mapping[str, str] = field(factory=dict[str, str])
    body: bytes = b""

    def header(self, name: str) -> str:
        """Return the value of a header, "" if it was not sent."""
        return self.headers.get(name, "")


@frozen(kw_only=True)
class Answer:
    """An HTTP response. `headers` are sent in addition to Content-Type and Content-Length."""

    status: int = OK
    body: bytes = b"ok\n"
    content_type: str = "text/plain; charset=utf-8"
    headers: tuple[tuple[str, str], ...] = ()


class ServingError(KubevipError):
    """An observer cannot listen on its address and port."""


@asynccontextmanager
async def serving(
    answer: Callable[[Request], Awaitable[Answer]],
    host: str,
    port: int,
    *,
    name: str,
    methods: Collection[str] = ("GET",),
) -> AsyncGenerator[None]:
    """Serve HTTP requests while the context is open.

    :param answer: the handler. It gets each request that uses one of `methods` and is within the limits.
    :param name: the observer's name, for error messages and the log.
    :raises ServingError: when the port is taken, or this machine does not have the address.
    """
    with open_listener(host, port, name=name) as listener:
        async with create_task_group() as tasks:
            tasks.start_soon(serve, answer, listener, name, methods)
            yield
            tasks.cancel_scope.cancel()


def open_listener(host: str, port: int, *, name: str, key: str = "listen") -> socket.socket:
    """Return a listening socket for `serve`. `key` is the configuration key that sets the port.

    :raises ServingError: when the port is taken, or this machine does not have the address.
    """
    try:
        listener = listen(host, port)
    except OSError as error:
        raise ServingError(f"{name}: {_explain(host, port, error)}; change {key}") from error
    logging.getLogger(f"kubevip.{name}").info("listening on=%s port=%d", host, port)
    return listener


async def serve(
    answer: Callable[[Request], Awaitable[Answer]], listener: socket.socket, name: str, methods: Collection[str]
) -> None:
    """Answer the clients of a listening socket until cancelled; see `serving`."""
    clients = _Clients(answer, methods, logging.getLogger(f"kubevip.{name}"))
    async with create_task_group() as tasks:
        while True:
            tasks.start_soon(clients.serve, await accept(listener))


async def examine_port(host: str, port: int) -> Finding:
    """Check, for `kubevip doctor`, whether an observer could listen on this address and port."""
    try:
        with listen(host, port):
            return Finding(fact=f"{host} port {port} is free")
    except OSError as error:
        return Finding(
            fact=_explain(host, port, error),
            consequence="this observer serves no requests, and the node is not ready",
            remedy="free the port, or change `listen`",
        )


def _explain(host: str, port: int, error: OSError) -> str:
    reason = "another program listens there" if error.errno == errno.EADDRINUSE else os.strerror(error.errno or 0)
    return f"cannot listen on {host} port {port}: {reason}"


class _Clients:
    """Serves the accepted connections, and limits how many are handled and waited for at the same time."""

    def __init__(
        self, answer: Callable[[Request], Awaitable[Answer]], methods: Collection[str], logger: logging.Logger
    ) -> None:
        self._answer = answer
        self._methods = methods
        self._logger = logger
        self._requests = 0  # handlers that are running
        self._awaited: dict[CancelScope, None] = {}  # clients being waited for, oldest first

    async def serve(self, stream: Connection) -> None:
        """Answer one request, and close the connection."""
        try:
            with closing(stream):
                with CancelScope() as client:
                    connection = h11.Connection(h11.SERVER, max_incomplete_event_size=HEAD_LIMIT)
                    with self._waiting_for(client):
                        found = await self._wait_for_request(connection, stream)
                    answer = found if isinstance(found, Answer) else await self._answer_to(found)
                    with self._waiting_for(client), move_on_after(ANSWER_SECONDS):
                        await stream.send(self._encode(connection, answer))
                        stream.send_eof()
                        if answer.status != OK:
                            await _drain(stream)
        except ConnectionError, EndOfStream:
            self._logger.debug("a client left before it had its answer")

    @contextmanager
    def _waiting_for(self, client: CancelScope) -> Generator[None]:
        """Track a wait for a client. At the limit, evict the oldest, so slow clients cannot block probes."""
        if len(self._awaited) >= MOST_AWAITED:
            slowest = next(iter(self._awaited))
            del self._awaited[slowest]
            slowest.cancel()
        self._awaited[client] = None
        try:
            yield
        finally:
            self._awaited.pop(client, None)

    async def _wait_for_request(self, connection: h11.Connection, stream: Connection) -> Request | Answer:
        with move_on_after(REQUEST_SECONDS):
            try:
                return await self._read_request(connection, stream)
            except h11.RemoteProtocolError as error:
                return Answer(status=error.error_status_hint, body=f"{error}\n".encode())
        return Answer(status=408, body=f"no request within {REQUEST_SECONDS:g} s\n".encode())

    async def _answer_to(self, request: Request) -> Answer:
        if self._requests >= MOST_REQUESTS:
            return Answer(status=503, body=b"too many requests at a time\n")
        self._requests += 1
        try:
            return await self._answer(request)
        finally:
            self._requests -= 1

    async def _read_request(self, connection: h11.Connection, stream: Connection) -> Request | Answer:
        """Return the request, or the error response that rejects it."""
        head: h11.Request | None = None
        body = b""
        while True:
            event = connection.next_event()
            if isinstance(event, h11.Request):
                if event.method.decode("ascii") not in self._methods:
                    return Answer(status=405, body=b"")  # no body, because the method may be HEAD
                head = event
            elif isinstance(event, h11.Data):
                body += event.data
                if len(body) > BODY_LIMIT:
                    return Answer(status=413, body=f"more than {BODY_LIMIT} bytes\n".encode())
            elif isinstance(event, h11.EndOfMessage) and head is not None:
                return _request(head, body)
            else:
                connection.receive_data(await stream.receive(HEAD_LIMIT))

    def _encode(self, connection: h11.Connection, answer: Answer) -> bytes:
        headers = [
            ("Content-Type", answer.content_type),
            ("Content-Length", str(len(answer.body))),
            ("Connection", "close"),
            *answer.headers,
        ]
        if answer.status == 405:
            headers.append(("Allow", ", ".join(self._methods)))
        head = h11.Response(status_code=answer.status, reason=HTTPStatus(answer.status).phrase, headers=headers)
        events = (head, h11.Data(data=answer.body), h11.EndOfMessage())
        return b"".join(connection.send(event) or b"" for event in events)


def _request(head: h11.Request, body: bytes) -> Request:
    headers: dict[str, str] = {}
    for name, value in head.headers:
        # Decode as ASCII, because parts of `Accept` are copied into a response header.
        key = name.decode("ascii")
        text = value.decode("ascii", "replace")
        headers[key] = f"{headers[key]}, {text}" if key in headers else text
    path, _, query = head.target.decode("ascii", "replace").partition("?")
    return Request(method=head.method.decode("ascii"), path=path, query=query, headers=headers, body=body)


async def _drain(stream: Connection) -> None:
    """Discard the rest of a rejected request. Closing with unread data would reset the connection."""
    with move_on_after(PARTING_SECONDS):
        for _ in range(PARTING_READS):
            await stream.receive(PARTING_BYTES)
