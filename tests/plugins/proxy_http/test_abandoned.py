"""A client that has closed its side of the connection: it has given up, or still waits for the response."""

import socket

import pytest
from tests.libs.dataplane.bench import Server

from .bench import GET, OK


@pytest.mark.parametrize(("options", "seconds"), [({}, 5), ({"half_closed_timeout": 1.0}, 1)])
def test_abandoned_request_ends_at_the_backend(make_bench, options, seconds):
    server = Server()
    bench = make_bench([server], **options)
    client = bench.client()
    client.send(GET)
    taken = bench.taken(server)
    bench.receive(taken, b"\r\n\r\n")
    client.close()
    bench.settle()
    bench.advance(seconds - 0.1)
    assert bench.is_quiet(taken)
    bench.advance(0.2)
    assert bench.end_of(taken) == "FIN"
    assert bench.connections() == 0


def half_closed(bench, server, request=GET):
    client = bench.client()
    client.send(request)
    client.shutdown(socket.SHUT_WR)
    taken = bench.taken(server)
    bench.receive(taken, b"\r\n\r\n")
    return client, taken


@pytest.mark.parametrize("pieces", [(OK[:-2], b"o", b"k"), (b"HTTP/1.1 103 Early Hints\r\n\r\n", OK)])
def test_half_closed_client_gets_a_slow_response(make_bench, pieces):
    server = Server()
    bench = make_bench([server])
    client, taken = half_closed(bench, server)
    for piece in pieces:
        bench.advance(11)
        taken.send(piece)
        bench.settle()
    assert bench.rest(client) == b"".join(pieces)


def test_half_closed_client_gets_the_proxys_own_response(make_bench):
    server = Server()
    bench = make_bench([server], response_timeout=20.0)
    client, _ = half_closed(bench, server)
    bench.advance(11)
    bench.advance(11)
    assert bench.rest(client).startswith(b"HTTP/1.1 504 ")
