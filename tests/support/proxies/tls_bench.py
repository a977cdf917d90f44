"""TLS clients and sites for the test bench of a relay."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Callable

from tests.support.proxies.bench import Server
from tests.support.proxies.http_bench import HttpBench

from kubevip_dataplane.worker import Target
from kubevip_proxy_http._config import BackendTls


class TlsPeer:
    """A client or server that speaks TLS over a socket of the bench, without blocking it."""

    def __init__(self, bench: HttpBench, sock: socket.socket, context: ssl.SSLContext, name: str | None = None) -> None:
        self._bench, self._sock = bench, sock
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        is_server = name is None
        self.tls = context.wrap_bio(self._incoming, self._outgoing, server_side=is_server, server_hostname=name)

    def do(self, act: Callable[[], object]) -> object:
        """Call `act` on the TLS object, and move its bytes through the socket."""
        done: list[object] = []

        def is_done() -> bool:
            try:
                done.append(act())
            except ssl.SSLWantReadError:
                pass
            if sent := self._outgoing.read():
                self._sock.send(sent)
            if not done:
                try:
                    if received := self._sock.recv(65536):
                        self._incoming.write(received)
                    else:
                        self._incoming.write_eof()
                except BlockingIOError:
                    pass
            return bool(done)

        self._bench.until(is_done)
        return done[0]

    def shake(self) -> None:
        self.do(self.tls.do_handshake)

    def send(self, data: bytes) -> None:
        self.do(lambda: self.tls.write(data))

    def receive(self, end: bytes) -> bytes:
        received = b""
        while not received.endswith(end):
            data = self.do(lambda: self.tls.read(65536))
            assert isinstance(data, bytes)
            assert data
            received += data
        return received


def encrypted(server: Server, name: str = "") -> Target:
    return Target(f"{server.host}:{server.port}", server.host, server.port, name=name, is_encrypted=True)


def ask_site(bench, server, context, site):
    """Return a client that has sent a POST for `site`, and the backend's new connection, which has read it."""
    client = bench.client()
    client.send(b"POST / HTTP/1.1\r\nHost: %b\r\n\r\n" % site)
    backend = TlsPeer(bench, bench.taken(server), context)
    backend.receive(b"\r\n\r\n")
    return client, backend


def serve_sites(make_bench, **tls):
    bench = make_bench([], backend_tls=BackendTls(server_name_from_host=True, **tls))
    server = bench.server()
    bench.listener.set_backends([encrypted(server)], 0.0)
    return bench, server
