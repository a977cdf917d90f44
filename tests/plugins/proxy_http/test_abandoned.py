"""A client that has closed its side of the connection: it has given up, or still waits for the response."""

import socket

import pytest
from tests.libs.dataplane.bench import Server

from .bench import GET, OK


@pytest.mark.parametrize("begun", [b"", OK[:-1]], ids=["waiting", "stalled"])
@pytest.mark.parametrize(("options", "seconds"), [({}, 5), ({"half_closed_timeout": 1.0}, 1)])
def test_abandoned_request_ends_at_the_backend(make_bench, begun, options, seconds):
    server = Server()
    bench = make_bench([server], **options)
    client = bench.client()
    client.send(GET)
    taken = bench.taken(server)
    bench.receive(taken, b"\r\n\r\n")
    taken.send(begun)
    bench.receive(client, begun[-1:])
    client.close()
    bench.settle()
    bench.advance(seconds - 0.1)
    assert bench.is_quiet(taken)
    bench.advance(0.2)
    assert bench.end_of(taken) == "FIN"
    assert bench.connections() == 0


def test_half_closed_client_gets_a_response_that_moves(make_bench):
    server = Server()
    bench = make_bench([server])
    client = bench.client()
    client.send(GET)
    client.shutdown(socket.SHUT_WR)
    taken = bench.taken(server)
    bench.receive(taken, b"\r\n\r\n")
    for piece in (OK[:-2], b"o", b"k"):
        bench.advance(4)
        taken.send(piece)
        bench.settle()
    assert bench.rest(client) == OK
