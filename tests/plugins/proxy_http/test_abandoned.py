"""A client that has closed its side of the connection: it has given up, or still waits for the response."""

import socket

import pytest
from tests.support.proxies.bench import Server
from tests.support.proxies.http_bench import GET, OK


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


STREAMS = [b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n", b"HTTP/1.1 200 OK\r\n\r\n"]


@pytest.mark.parametrize("head", STREAMS)
@pytest.mark.parametrize(("options", "seconds"), [({}, 15), ({"half_closed_timeout": 40.0}, 40)])
def test_silent_stream_ends_after_the_clients_fin(make_bench, head, options, seconds):
    server = Server()
    bench = make_bench([server], **options)
    client, taken = half_closed(bench, server)
    for piece in (head, b"1\r\na\r\n"):
        taken.send(piece)
        bench.receive(client, b"\r\n")
        bench.advance(seconds - 0.1)
        assert bench.is_quiet(taken)
    bench.advance(0.2)
    assert bench.connections() == 0
    assert (bench.end_of(taken), bench.end_of(client)) == ("FIN", "RST")


def test_half_closed_client_awaits_a_body_of_known_length(make_bench):
    server = Server()
    bench = make_bench([server])
    client, taken = half_closed(bench, server)
    taken.send(OK[:-1])
    bench.settle()
    bench.advance(100)
    taken.send(OK[-1:])
    assert bench.rest(client) == OK


def test_half_closed_client_may_read_a_stream_slowly(make_bench):
    server = Server()
    bench = make_bench([server])
    _, taken = half_closed(bench, server)
    (relayed,) = bench.listener._connections
    relayed.sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
    taken.send(STREAMS[1] + bytes(1 << 20))
    bench.until(lambda: relayed.unsent)
    bench.advance(100)
    assert bench.connections() == 1
