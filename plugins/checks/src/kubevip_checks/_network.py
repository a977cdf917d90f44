"""The checks `tcp` and `http`. Each probe uses a new connection, as a new client would."""

from __future__ import annotations

import os
import ssl
from typing import TYPE_CHECKING

import h11
from anyio import BrokenResourceError, EndOfStream, connect_tcp, to_thread
from anyio.streams.tls import TLSStream

from kubevip import CheckResult
from kubevip_checks._config import show_server

if TYPE_CHECKING:
    from anyio.abc import ByteStream

    from kubevip import Target
    from kubevip_checks._config import HttpConfig, TcpConfig

#: A probe reads so many bytes at most, and nothing of the body.
HEAD_LIMIT = 65536


class TcpCheck:
    """Passes while a port accepts connections."""

    def __init__(self, config: TcpConfig) -> None:
        self._config = config

    async def probe(self, target: Target) -> CheckResult:
        """Connect, and close the connection."""
        try:
            async with await connect_tcp(self._config.address, self._config.port):
                return CheckResult(is_good=True)
        except OSError as error:
            return CheckResult(is_good=False, reason=f"{show_server(self._config)}: {_explain(error)}")


class HttpCheck:
    """Passes while a request gets a good status."""

    def __init__(self, config: HttpConfig) -> None:
        self._config, self._server = config, config.server
        self._context: ssl.SSLContext | None = None

    async def probe(self, target: Target) -> CheckResult:
        """Send a request, and judge the status of the answer."""
        try:
            status = await self._fetch_status()
        except (OSError, BrokenResourceError, EndOfStream, h11.RemoteProtocolError) as error:
            self._context = None  # the next probe reads `caFile` again: it may have been renewed
            problem = _explain(error)
        else:
            if status == self._config.status or (self._config.status is None and 200 <= status <= 399):
                return CheckResult(is_good=True)
            problem = f"status {status}"
        return CheckResult(is_good=False, reason=f"{show_server(self._server)}{self._config.path}: {problem}")

    async def _fetch_status(self) -> int:
        if self._config.tls and self._context is None:
            self._context = await to_thread.run_sync(self._make_context, abandon_on_cancel=True)
        async with await connect_tcp(self._server.address, self._server.port) as plain:
            if self._context is None:
                return await self._exchange(plain)
            name = self._config.host or str(self._server.address)
            secure = await TLSStream.wrap(plain, hostname=name, ssl_context=self._context, standard_compatible=False)
            return await self._exchange(secure)

    async def _exchange(self, stream: ByteStream) -> int:
        connection = h11.Connection(h11.CLIENT, max_incomplete_event_size=HEAD_LIMIT)
        host = self._config.host or show_server(self._server)
        headers = [("Host", host), ("User-Agent", "kubevip"), ("Connection", "close")]
        await stream.send(connection.send(h11.Request(method="GET", target=self._config.path, headers=headers)))
        received = 0
        while not isinstance(event := connection.next_event(), h11.Response):
            if received >= HEAD_LIMIT:
                raise h11.RemoteProtocolError("the head is too long")
            if event is h11.NEED_DATA:
                data = await stream.receive(HEAD_LIMIT)
                received += len(data)
                connection.receive_data(data)
        return event.status_code

    def _make_context(self) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        if self._config.ca_file is None:
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
            return context
        try:
            context.load_verify_locations(self._config.ca_file)
        except OSError as error:
            raise OSError(f"caFile {self._config.ca_file}: {_explain(error)}") from None
        return context


def _explain(error: BaseException) -> str:
    match error:
        case ssl.SSLCertVerificationError():
            return f"the certificate is refused: {error.verify_message}"
        case ssl.SSLError():
            return f"TLS: {error.reason}"
        case OSError(errno=int(number)):
            return os.strerror(number).lower()
        case OSError():  # anyio wraps the reason why it cannot connect
            return str(error) if error.__cause__ is None else _explain(error.__cause__)
        case h11.RemoteProtocolError():
            return "the answer is not HTTP"
        case _:
            return "the connection ended without an answer"
