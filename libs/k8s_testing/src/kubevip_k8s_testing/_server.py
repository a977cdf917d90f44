"""Serves the fake Kubernetes API server over HTTP/1.1, with or without TLS, for tests that need a real socket.

`FakeCluster` computes the responses. This module parses the requests, applies the faults that a test has injected, and
streams the events of watches. Each connection carries one request at a time.
"""

from __future__ import annotations

import json
import logging
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING
from urllib.parse import parse_qs, urlsplit

import h11
from anyio import (
    BrokenResourceError,
    ClosedResourceError,
    EndOfStream,
    create_task_group,
    create_tcp_listener,
    move_on_after,
)
from anyio.abc import SocketAttribute
from anyio.streams.tls import TLSListener
from attrs import frozen

from kubevip_k8s import Unreachable
from kubevip_k8s_testing._objects.requests import Answer, Request
from kubevip_k8s_testing._objects.status import Refusal, bad_request
from kubevip_k8s_testing._serving.faults import Fail, Raw
from kubevip_k8s_testing._serving.memory import Stream, Waker, delay_or_drop, thawed

if TYPE_CHECKING:
    import ssl
    from collections.abc import AsyncGenerator, Callable

    from anyio.abc import ByteStream

    from kubevip_k8s_testing._cluster import FakeCluster

_log = logging.getLogger("kubevip.k8s.testing")

_MAX_BODY_BYTES = 3 << 20  # the real server's limit
_MAX_HEADER_BYTES = 64 << 10
_GRACE_SECONDS = 1.0
_DISCONNECT_ERRORS = (EndOfStream, BrokenResourceError, ClosedResourceError, ConnectionError)


@frozen(kw_only=True)
class Served:
    """The address of a cluster that is served: clients get the `url`."""

    url: str
    host: str
    port: int


@asynccontextmanager
async def served(
    cluster: FakeCluster, *, host: str = "127.0.0.1", port: int = 0, tls: ssl.SSLContext | None = None
) -> AsyncGenerator[Served]:
    """Serve a cluster until the end of the block; all connections are closed then.

    :param port: 0 takes a free one.
    :param tls: speak TLS with this server context.
    :raises OSError: the address cannot be listened on.
    """
    listener = await create_tcp_listener(local_host=host, local_port=port)
    port = listener.extra(SocketAttribute.local_port)

    async def handle(stream: ByteStream) -> None:
        await _Connection(cluster, stream).run()

    async with listener, create_task_group() as group:
        if tls is not None:
            group.start_soon(TLSListener(listener, tls, standard_compatible=False).serve, handle)
        else:
            group.start_soon(listener.serve, handle)
        address = f"[{host}]" if ":" in host else host
        yield Served(url=f"{'https' if tls else 'http'}://{address}:{port}", host=host, port=port)
        group.cancel_scope.cancel()


class _Connection:
    """Serves the requests of one client connection in order."""

    def __init__(self, cluster: FakeCluster, stream: ByteStream) -> None:
        self._cluster = cluster
        self._stream = stream
        self._http = h11.Connection(h11.SERVER, max_incomplete_event_size=_MAX_HEADER_BYTES)

    async def run(self) -> None:
        try:
            while (asked := await self._receive()) is not None:
                await self._while_connected(*asked)
                if self._http.our_state is not h11.DONE or self._http.their_state is not h11.DONE:
                    break
                self._http.start_next_cycle()
        except (*_DISCONNECT_ERRORS, Unreachable, h11.RemoteProtocolError) as error:
            _log.debug("connection ends: %r", error)
        finally:
            with move_on_after(_GRACE_SECONDS, shield=True):
                await self._stream.aclose()

    async def _event(self) -> object:
        while (event := self._http.next_event()) is h11.NEED_DATA:
            try:
                self._http.receive_data(await self._stream.receive())
            except _DISCONNECT_ERRORS:
                self._http.receive_data(b"")
        return event

    async def _receive(self) -> tuple[h11.Request, bytes] | None:
        http_request = await self._event()
        if not isinstance(http_request, h11.Request):
            return None
        body = bytearray()
        while isinstance(part := await self._event(), h11.Data):
            body += part.data
            if len(body) > _MAX_BODY_BYTES:
                await self._refuse(Refusal(413, "RequestEntityTooLarge", f"limit is {_MAX_BODY_BYTES}"))
                return None
        return http_request, bytes(body)

    async def _while_connected(self, http_request: h11.Request, body: bytes) -> None:
        """Serve one request, and stop as soon as the client has gone.

        :raises Unreachable: the connection is broken, or a fault drops it.
        """
        is_broken = False
        async with create_task_group() as group:

            async def watch_client() -> None:
                try:
                    while data := await self._stream.receive():
                        self._http.receive_data(data)
                except _DISCONNECT_ERRORS:
                    group.cancel_scope.cancel()

            try:
                request = self._request(http_request, body)
                if isinstance(request, Refusal):
                    await self._refuse(request)
                else:
                    await self._serve(request, lambda: group.start_soon(watch_client))
            except (Unreachable, *_DISCONNECT_ERRORS):  # raised outside the group, which would wrap it
                is_broken = True
            group.cancel_scope.cancel()
        if is_broken:
            raise Unreachable("the connection was reset")

    async def _serve(self, request: Request, watch_client: Callable[[], object]) -> None:
        fault = self._cluster.fault_of(request)
        if request.is_watch or fault is not None or self._cluster.is_frozen:
            watch_client()
        fault = await delay_or_drop(self._cluster, fault, request)
        match fault:
            case Fail(retry_after_seconds=seconds):
                more = [] if seconds is None else [("Retry-After", str(seconds))]
                await self._refuse(Refusal(fault.status, fault.reason, fault.message), more)
            case Raw():
                await self._send_response(fault.status, fault.body, fault.content_type)
            case None:
                await thawed(self._cluster)
                if request.is_watch:
                    await self._watch(request)
                else:
                    await self._answer(self._cluster.answer(request))

    @staticmethod
    def _request(http_request: h11.Request, body: bytes) -> Request | Refusal:
        headers = {name.decode().lower(): value.decode("latin-1") for name, value in http_request.headers}
        target = urlsplit(http_request.target.decode())
        scheme, _, token = headers.get("authorization", "").partition(" ")
        content_type = headers.get("content-type", "application/json").partition(";")[0].strip()
        if body and not content_type.endswith(("json", "yaml")):
            return Refusal(415, "UnsupportedMediaType", f"{content_type} is not understood here, JSON is")
        try:
            decoded = json.loads(body) if body else None
        except ValueError as error:
            return bad_request(f"the body is not JSON: {error}")
        return Request(
            method=http_request.method.decode(),
            path=target.path,
            query={name: values[-1] for name, values in parse_qs(target.query, keep_blank_values=True).items()},
            content_type=content_type,
            body=decoded,
            token=token if scheme.lower() == "bearer" else None,
        )

    async def _refuse(self, refusal: Refusal, more: list[tuple[str, str]] | None = None) -> None:
        await self._send_response(refusal.status, json.dumps(refusal.document).encode(), "application/json", more)

    async def _answer(self, answer: Answer) -> None:
        if isinstance(answer.body, str):
            await self._send_response(answer.status, answer.body.encode(), "text/plain; charset=utf-8")
        else:
            await self._send_response(answer.status, json.dumps(answer.body).encode(), "application/json")

    async def _send_response(
        self, status: int, body: bytes, content_type: str, more: list[tuple[str, str]] | None = None
    ) -> None:
        headers = [("Content-Type", content_type), ("Content-Length", str(len(body))), *(more or ())]
        await self._send(h11.Response(status_code=status, headers=headers), h11.Data(data=body), h11.EndOfMessage())

    async def _send(self, *events: h11.Event) -> None:
        await self._stream.send(b"".join(self._http.send(event) or b"" for event in events))

    async def _watch(self, request: Request) -> None:
        try:
            watch = self._cluster.open_watch(request)
        except Refusal as refusal:
            await self._refuse(refusal)
            return
        waker = Waker(self._cluster)
        try:
            headers = [("Content-Type", "application/json"), ("Transfer-Encoding", "chunked")]
            await self._send(h11.Response(status_code=200, headers=headers))
            stream = Stream(self._cluster, watch, waker)
            while (events := await stream.next(float("inf"))) is not None:
                await self._send(h11.Data(data=b"".join(json.dumps(event).encode() + b"\n" for event in events)))
            await self._send(h11.EndOfMessage())
        finally:
            waker.stop()
            self._cluster.close_watch(watch)
