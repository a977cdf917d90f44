"""Clients of a listener on loopback."""

from __future__ import annotations

import socket

from tests.support.proxies.bench import Bench
from tests.support.proxies.http_bench import GET, OK
from tests.support.proxies.tcp_bench import TcpBench


def ask(bench: Bench) -> socket.socket:
    client = bench.client()
    client.send(GET)
    return client


def answer(bench: Bench, client: socket.socket, taken: socket.socket) -> None:
    """Serve a client and let it leave."""
    bench.read(taken, len(GET))
    taken.send(OK)
    bench.read(client, len(OK))
    client.close()
    if isinstance(bench, TcpBench):
        taken.close()
    bench.settle()
