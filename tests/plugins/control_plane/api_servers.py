"""TLS servers on loopback for the check of the API server; a test sets their answers."""

from __future__ import annotations

import ssl
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

from anyio import BrokenResourceError, EndOfStream, create_task_group, create_tcp_listener, sleep_forever
from anyio.abc import SocketAttribute, SocketStream
from anyio.streams.tls import TLSAttribute, TLSStream
from tests.support.certificates import Authority

WELL = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
ILL = (
    b"HTTP/1.1 500 Internal Server Error\r\nContent-Type: text/plain; charset=utf-8\r\n\r\n"
    b"[+]ping ok\n[+]log ok\n[-]etcd failed: reason withheld\n[+]poststarthook/max-in-flight-filter ok\n"
    b"readyz check failed\n"
)


class ApiServer:
    """An API server that answers `answer`; None: it accepts and stays silent."""

    def __init__(self, authority: Authority, *names: str) -> None:
        self.answer: bytes | None = WELL
        self.asked: list[bytes] = []
        self.clients: list[str] = []
        self.port = 0
        self._context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self._context.load_cert_chain(*authority.issue_files("apiserver", *(names or ("kube-apiserver", "kubernetes"))))
        self._context.load_verify_locations(authority.file)
        self._context.verify_mode = ssl.CERT_OPTIONAL

    @asynccontextmanager
    async def running(self) -> AsyncGenerator[None]:
        async with await create_tcp_listener(local_host="127.0.0.1") as listener, create_task_group() as tg:
            self.port = listener.extra(SocketAttribute.local_port)
            tg.start_soon(listener.serve, self._serve)
            yield
            tg.cancel_scope.cancel()

    async def _serve(self, plain: SocketStream) -> None:
        async with plain:
            try:
                await self._answer(plain)
            except ssl.SSLError, BrokenResourceError, EndOfStream:
                return  # the check refused the server, or was cut short

    async def _answer(self, plain: SocketStream) -> None:
        stream = await TLSStream.wrap(plain, ssl_context=self._context, server_side=True, standard_compatible=False)
        self.asked.append(await stream.receive())
        certificate = stream.extra(TLSAttribute.peer_certificate)
        if certificate is not None:
            subject = dict(pair for group in certificate["subject"] for pair in group)
            self.clients.append(str(subject["commonName"]))
        if self.answer is None:
            await sleep_forever()
        else:
            await stream.send(self.answer)
            await stream.aclose()
