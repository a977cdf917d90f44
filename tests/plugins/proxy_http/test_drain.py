"""A listener that drains, as in an upgrade, loses no request that is on its way."""

from __future__ import annotations

from contextlib import closing

from tests.support.proxies.bench import Server
from tests.support.proxies.http_bench import HttpBench


def test_draining_listener_answers_a_request_on_its_way() -> None:
    server = Server()
    with closing(HttpBench([server])) as bench:
        asking, idle = bench.client(), bench.client()
        bench.until(lambda: bench.connections() == 2)
        bench.listener.close(10.0)
        asking.sendall(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
        backend = bench.taken(server)
        bench.receive(backend, b"\r\n\r\n")
        backend.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
        assert b"connection: close" in bench.rest(asking).lower()
        bench.advance(1.0)
        assert bench.rest(idle) == b""
