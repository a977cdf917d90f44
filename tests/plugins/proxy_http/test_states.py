"""The table of a client's states has each transition that clients, backends, timeouts, edits and a drain can cause."""

import os
import socket
from contextlib import suppress
from random import Random

import pytest
from tests.plugins.proxy_http.chaos import Chaos
from tests.support.proxies.bench import Server
from tests.support.proxies.http_bench import GET, OK

SEEDS = int(os.environ.get("KUBEVIP_SEEDS", "2"))

REQUESTS = (
    GET,
    GET * 3,
    GET + GET[:9],
    GET + b"\0\r\n\r\n",
    b"\r\n",
    b"GET / HTTP/1.0\r\n\r\n",
    b"GET / HTTP/1.1\r\nHost: x\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n",
    b"PUT / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n1\r\n",
    b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 40\r\n\r\n",
)
RESPONSES = (
    OK,
    OK[:-1],
    b"HTTP/1.1 200 OK\r\nContent-Length: 30000\r\n\r\n" + bytes(30000),
    b"HTTP/1.1 100 Continue\r\n\r\n" + OK,
    b"HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n",
    b"nonsense\r\n\r\n",
)


class Disorder(Chaos):
    """Its clients and backends send their messages whether or not it is their turn."""

    def request(self, client):
        with suppress(OSError):
            client.sock.send(self.rng.choice(REQUESTS))

    def answer(self, backend):
        backend.read()
        if backend.received:
            backend.received = b""
            with suppress(OSError):
                backend.sock.send(self.rng.choice(RESPONSES))


@pytest.mark.parametrize("seed", range(SEEDS))
def test_no_event_is_missing_in_the_table(make_bench, seed):
    rng = Random(seed)
    servers = [Server(), Server()]
    bench = make_bench(servers)
    disorder = Disorder(bench, servers, rng)
    for step in range(1000):
        disorder.step()
        if step % 100 == 0:
            bench.edit(request_id=rng.random() < 0.5)
        for client in tuple(bench.listener._connections):
            assert (client._state == "serving") == (client.request is not None)
            if not client.is_closed:  # so that long responses have to wait
                client.sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
            if step % 150 == 0:
                client.close_when_idle()
    disorder.end()
    bench.settle()
    bench.advance(4000.0)
    bench.advance(4000.0)
    assert bench.connections() == 0
