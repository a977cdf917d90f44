"""The HTTP relay on the test bench: a listener in this process, real sockets, time set by hand."""

from __future__ import annotations

import socket
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from tests.support.proxies.bench import Bench, Server, is_readable

from kubevip_dataplane.pem import key_of, read_pem
from kubevip_dataplane.worker import Message, Target
from kubevip_proxy_http._config import HttpOptions, wire_options
from kubevip_proxy_http._message.fields import read_fields
from kubevip_proxy_http._message.messages import Request
from kubevip_proxy_http._relay.listener import HttpListener
from kubevip_proxy_http._relay.settings import HttpSettings

GET = b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"
OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"

CHUNKED = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"


def request_for(target: bytes, lines: bytes = b"", method: bytes = b"GET") -> Request:
    """Return a request as the proxy has read it."""
    return Request(method, target, read_fields(lines), 0, False)


class HttpBench(Bench):
    """A bench with an HTTP listener."""

    def wire(self, options: dict[str, Any]) -> Message:
        wire = wire_options(HttpOptions(**options), 1) | {"pem": {}}
        for files in wire["pemFiles"]:  # as the control process does
            with suppress(OSError):
                wire["pem"][key_of(files)] = read_pem(files)
        return wire

    def open_listener(self, listening: socket.socket, targets: Sequence[Target], wire: Message) -> HttpListener:
        return HttpListener(self.resources, listening, targets, HttpSettings(wire), self)

    def receive(self, sock: socket.socket, end: bytes) -> bytes:
        """Return the bytes received on `sock`, once they end with `end`."""
        data = bytearray()

        def is_complete() -> bool:
            with suppress(BlockingIOError):
                data.extend(sock.recv(65536))
            return data.endswith(end)

        self.until(is_complete)
        return bytes(data)

    def rest(self, sock: socket.socket) -> bytes:
        """Return the bytes received on `sock` until its FIN."""
        data = bytearray()

        def has_ended() -> bool:
            try:
                received = sock.recv(65536)
            except BlockingIOError:
                return False
            data.extend(received)
            return not received

        self.until(has_ended)
        return bytes(data)

    def pump(self, source: socket.socket, sink: socket.socket, data: bytes) -> bytes:
        """Send `data` on `source` as fast as that takes it, and return as much as comes on `sink`."""
        unsent, received = memoryview(data), bytearray()

        def is_complete() -> bool:
            nonlocal unsent
            with suppress(BlockingIOError):
                unsent = unsent[source.send(unsent) :] if unsent else unsent
            with suppress(BlockingIOError):
                received.extend(sink.recv(1 << 20))
            return len(received) >= len(data)

        self.until(is_complete)
        return bytes(received)


def asked(bench: HttpBench, servers: list[Server], client: socket.socket, request: bytes) -> tuple[int, bytes, bytes]:
    """Send and answer `request`; return the backend's index, the request that it got, and the client's response."""
    client.send(request)
    open_ = {index: [*server.taken] for index, server in enumerate(servers)}
    found: list[tuple[int, socket.socket]] = []

    def has_come() -> bool:
        for index, server in enumerate(servers):
            if is_readable(server.listening):
                sock, _ = server.listening.accept()
                sock.setblocking(False)
                server.taken.append(sock)
                open_[index].append(sock)
            found.extend((index, sock) for sock in open_[index] if is_readable(sock))
        return bool(found)

    bench.until(has_come)
    index, taken = found[0]
    received = bench.receive(taken, b"\r\n\r\n")
    taken.send(OK)
    return index, received, bench.receive(client, b"ok")


def begin(bench: HttpBench, server: Server, head: bytes = GET) -> tuple[socket.socket, socket.socket]:
    """Return a new client, and the new connection on which `server` has read its head."""
    client = bench.client()
    client.send(head)
    taken = bench.taken(server)
    bench.receive(taken, b"\r\n\r\n")
    return client, taken
