"""The health checks `tcp`, `http` and `dns`, which test a service on this node.

kubevip's core calls `probe` periodically, cancels it at the check's timeout, and moves the virtual IPs away while the
check fails. Each probe uses a new connection, as a new client would. The argument `target` is unused, because the
configuration names the server.
"""

from __future__ import annotations

import os
import socket
import ssl
import struct
import sys
from contextlib import suppress
from typing import TYPE_CHECKING

from anyio import BrokenResourceError, EndOfStream, connect_tcp, to_thread, wait_readable, wait_writable
from anyio.streams.tls import TLSStream

from kubevip import CheckResult, make_tls_context
from kubevip_checks._config import show_server
from kubevip_dataplane import dns
from kubevip_observing.client import Reply, get

if TYPE_CHECKING:
    from anyio.abc import ByteStream

    from kubevip import Target
    from kubevip_checks._config import DnsConfig, HttpConfig, TcpConfig

#: The maximum number of bytes that a probe reads. A probe does not wait for the response body.
MAX_HEADER_BYTES = 65536
#: The size of a DNS response over UDP, if the query does not offer more (RFC 1035 2.3.4).
_MAX_DNS_BYTES = 512
_NO_ANSWER = "the connection ended without an answer"


class TcpCheck:
    """Passes while a port accepts connections."""

    def __init__(self, config: TcpConfig) -> None:
        self._config = config

    async def probe(self, target: Target) -> CheckResult:
        """Test whether the port answers a connection attempt."""
        try:
            await self._connect()
        except OSError as error:
            return CheckResult(is_good=False, reason=f"{show_server(self._config)}: {_explain(error)}")
        return CheckResult(is_good=True)

    async def _connect(self) -> None:
        family, address = _find_socket_address(self._config)
        with socket.socket(family, socket.SOCK_STREAM) as sock:
            sock.setblocking(False)
            if sys.platform == "linux" and not self._config.address.is_loopback:
                # Send a RST instead of the last ACK of the handshake, so that the service sees no connection.
                # MariaDB blocks a host whose connections do not log in, but never a loopback address. There the
                # handshake completes, so that the checks fill the accept queue of a hung service, and then fail.
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 0)
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            with suppress(BlockingIOError):
                sock.connect(address)
            await wait_writable(sock)
            code = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
            if code:
                raise OSError(code, os.strerror(code))


class HttpCheck:
    """Passes while a GET request returns an accepted status code."""

    def __init__(self, config: HttpConfig) -> None:
        self._config = config
        self._server = config.server
        self._context: ssl.SSLContext | None = None

    async def probe(self, target: Target) -> CheckResult:
        """Send a request, and check the status code of the response."""
        try:
            reply = await self._fetch()
        except (OSError, BrokenResourceError, EndOfStream) as error:
            self._context = None  # the next probe reloads `caFile`, which may have been rotated
            problem = _explain(error)
        else:
            status = reply.status
            if status is None:
                problem = _NO_ANSWER if reply.is_cut else "the answer is not HTTP"
            elif status == self._config.status or (self._config.status is None and 200 <= status <= 399):
                return CheckResult(is_good=True)
            else:
                problem = f"status {status}"
        return CheckResult(is_good=False, reason=f"{show_server(self._server)}{self._config.path}: {problem}")

    async def _fetch(self) -> Reply:
        if self._config.tls and self._context is None:
            self._context = await to_thread.run_sync(self._make_context, abandon_on_cancel=True)
        async with await connect_tcp(self._server.address, self._server.port) as plain:
            if self._context is None:
                return await self._exchange(plain)
            name = self._config.host or str(self._server.address)
            secure = await TLSStream.wrap(plain, hostname=name, ssl_context=self._context, standard_compatible=False)
            return await self._exchange(secure)

    async def _exchange(self, stream: ByteStream) -> Reply:
        headers = [("Host", self._config.host or show_server(self._server))]
        return await get(stream, self._config.path, headers, most_bytes=MAX_HEADER_BYTES, wants_body=lambda _: False)

    def _make_context(self) -> ssl.SSLContext:
        ca_file = self._config.ca_file
        try:
            return make_tls_context(ca_file=ca_file, verify=ca_file is not None)
        except OSError as error:
            raise OSError(f"caFile {ca_file}: {_explain(error)}") from None


class DnsCheck:
    """Passes while a name server answers a query."""

    def __init__(self, config: DnsConfig) -> None:
        self._config = config

    async def probe(self, target: Target) -> CheckResult:
        """Send the query, and check the response code."""
        try:
            response = await self._ask()
        except OSError as error:
            problem = _explain(error)
        else:
            problem = "" if self._config.query is None else dns.find_error(response)
        if problem:
            return CheckResult(is_good=False, reason=f"{show_server(self._config)}: {problem}")
        return CheckResult(is_good=True)

    async def _ask(self) -> bytes:
        query = dns.encode_query(os.urandom(2), self._config.query or ".", self._config.query_type)
        family, address = _find_socket_address(self._config)
        with socket.socket(family, socket.SOCK_DGRAM) as sock:
            sock.setblocking(False)
            sock.connect(address)  # only a connected socket hears of a closed port
            sock.send(query)
            while True:
                await wait_readable(sock)
                with suppress(BlockingIOError):
                    datagram = sock.recv(_MAX_DNS_BYTES)
                    if dns.is_response_to(query, datagram):
                        return datagram


def _find_socket_address(server: TcpConfig | DnsConfig) -> tuple[socket.AddressFamily, tuple[object, ...]]:
    """Return the family and the address for `connect`. This looks nothing up; it reads the scope of an IPv6 address."""
    family, _, _, _, address = socket.getaddrinfo(str(server.address), server.port, flags=socket.AI_NUMERICHOST)[0]
    return family, address


def _explain(error: BaseException) -> str:
    """Return a short reason for a failed connection, for the status and the log."""
    match error:
        case ssl.SSLCertVerificationError():
            return f"the certificate is refused: {error.verify_message}"
        case ssl.SSLError():
            return f"TLS: {error.reason}"
        case OSError(errno=int(number)):
            return os.strerror(number).lower()
        case OSError():  # anyio wraps the reason why it cannot connect
            return str(error) if error.__cause__ is None else _explain(error.__cause__)
        case _:
            return _NO_ANSWER
