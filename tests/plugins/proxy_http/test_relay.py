"""The request as the backend gets it, and the response as the client does; real sockets, time set by hand."""

from __future__ import annotations

import os
import socket
from collections.abc import Callable

import pytest
from tests.support.proxies.bench import Server, is_writable
from tests.support.proxies.http_bench import GET, OK, HttpBench

Make = Callable[..., HttpBench]

CHUNKED = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\nX-T: 1\r\n\r\n"


def forwarded(host: str = "127.0.0.1", name: str = "x") -> bytes:
    """Return the fields that the proxy adds to a request."""
    return (
        f"\r\nX-Forwarded-For: {host}\r\nX-Forwarded-Host: {name}\r\nX-Forwarded-Proto: http"
        f'\r\nForwarded: for={host};host="{name}";proto=http'
    ).encode()


@pytest.mark.parametrize(
    ("sent", "taken"),
    [
        (GET, b"GET / HTTP/1.1\r\nHost: x" + forwarded() + b"\r\n\r\n"),
        (
            b"GET /a HTTP/1.1\r\nHost: x\r\nConnection: keep-alive, X-Own\r\nX-Own: 1\r\nKeep-Alive: 5\r\nA: b\r\n\r\n",
            b"GET /a HTTP/1.1\r\nHost: x\r\nA: b" + forwarded() + b"\r\n\r\n",
        ),
        (
            b"GET / HTTP/1.1\r\nHost: x\r\nX-Forwarded-For: 1.2.3.4\r\nx_forwarded_for: 1\r\nForwarded: for=1\r\n\r\n",
            b"GET / HTTP/1.1\r\nHost: x" + forwarded() + b"\r\n\r\n",
        ),
        (
            b"GET http://x/a HTTP/1.1\r\nHost: x\r\nTE: trailers\r\nConnection: TE\r\n\r\n",
            b"GET /a HTTP/1.1\r\nHost: x" + forwarded() + b"\r\nConnection: TE\r\nTE: trailers\r\n\r\n",
        ),
        (
            b"PUT / HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\n\r\nhello",
            b"PUT / HTTP/1.1\r\nHost: x\r\nContent-Length: 5" + forwarded() + b"\r\n\r\nhello",
        ),
        (
            b"PUT / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n3;a=b\r\nabc\r\n0\r\nT: 1\r\n\r\n",
            b"PUT / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked"
            + forwarded()
            + b"\r\n\r\n3;a=b\r\nabc\r\n0\r\nT: 1\r\n\r\n",
        ),
    ],
    ids=["plain", "hop-by-hop", "untrusted", "absolute", "length", "chunked"],
)
@pytest.mark.parametrize("is_slow", [False, True], ids=["at-once", "byte-by-byte"])
def test_backend_gets_request(make_bench: Make, sent: bytes, taken: bytes, is_slow: bool) -> None:
    server = Server()
    bench = make_bench([server])
    client = bench.client()
    for start in range(0, len(sent), 1 if is_slow else len(sent)):
        client.send(sent[start : start + (1 if is_slow else len(sent))])
        if is_slow:
            bench.loop.turn(0.001)
    received = bench.receive(bench.taken(server), taken[-7:])
    assert received == taken


@pytest.mark.parametrize(
    ("request_", "answer", "heard"),
    [
        (GET, OK, OK),
        (GET, CHUNKED, CHUNKED),
        (GET, b"HTTP/1.1 204 No Content\r\n\r\n", b"HTTP/1.1 204 No Content\r\n\r\n"),
        (
            GET,
            b"HTTP/1.1 304 Not Modified\r\nContent-Length: 9\r\n\r\n",
            b"HTTP/1.1 304 Not Modified\r\nContent-Length: 9\r\n\r\n",
        ),
        (
            b"HEAD / HTTP/1.1\r\nHost: x\r\n\r\n",
            b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\nConnection: X-A\r\nX-A: 1\r\n\r\n",
            b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n",
        ),
        (GET, b"HTTP/1.1 103 Early Hints\r\nLink: a\r\n\r\n" + OK, b"HTTP/1.1 103 Early Hints\r\nLink: a\r\n\r\n" + OK),
    ],
    ids=["length", "chunked", "204", "304", "head", "interim"],
)
def test_client_gets_response_and_stays(make_bench: Make, request_: bytes, answer: bytes, heard: bytes) -> None:
    """Both connections carry the next request, too."""
    server = Server()
    bench = make_bench([server])
    client = bench.client()
    client.send(request_)
    taken = bench.taken(server)
    for _ in range(3):
        bench.receive(taken, b"\r\n\r\n")
        taken.send(answer)
        assert bench.read(client, len(heard)) == heard
        client.send(request_)


@pytest.mark.parametrize(
    ("request_", "answer", "heard"),
    [
        (
            b"GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n",
            OK,
            b"Content-Length: 2\r\nConnection: close\r\n\r\nok",
        ),
        (b"GET / HTTP/1.0\r\n\r\n", OK, b"Content-Length: 2\r\nConnection: close\r\n\r\nok"),
        (b"GET / HTTP/1.0\r\nConnection: keep-alive\r\n\r\n", CHUNKED, b"Connection: close\r\n\r\nhello"),
    ],
    ids=["close", "1.0", "1.0-chunked"],
)
def test_client_that_wants_one_response_is_left(make_bench: Make, request_: bytes, answer: bytes, heard: bytes) -> None:
    server = Server()
    bench = make_bench([server])
    client = bench.client()
    client.send(request_)
    taken = bench.taken(server)
    bench.receive(taken, b"\r\n\r\n")
    taken.send(answer)
    assert bench.rest(client) == b"HTTP/1.1 200 OK\r\n" + heard


def test_response_without_length_ends_with_connection(make_bench: Make) -> None:
    server = Server()
    bench = make_bench([server])
    client = bench.client()
    client.send(GET)
    taken = bench.taken(server)
    bench.receive(taken, b"\r\n\r\n")
    taken.send(b"HTTP/1.0 200 OK\r\n\r\nhel")
    bench.settle()
    taken.send(b"lo")
    taken.close()
    assert bench.rest(client) == b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\nhello"


def test_pipelined_requests_are_answered_in_order(make_bench: Make) -> None:
    server = Server()
    bench = make_bench([server])
    client = bench.client()
    client.send(b"".join(b"GET /%d HTTP/1.1\r\nHost: x\r\n\r\n" % number for number in range(20)))
    taken = bench.taken(server)
    for number in range(20):
        assert bench.receive(taken, b"\r\n\r\n").startswith(b"GET /%d " % number)
        taken.send(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n%02d" % number)
    heard = bench.read(client, 20 * len(OK))
    assert [heard[start - 2 : start] for start in range(len(OK), len(heard) + 1, len(OK))] == [
        b"%02d" % number for number in range(20)
    ]


def test_client_waits_for_continue(make_bench: Make) -> None:
    server = Server()
    bench = make_bench([server])
    client = bench.client()
    client.send(b"PUT / HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: 5\r\n\r\n")
    taken = bench.taken(server)
    assert b"Expect: 100-continue" in bench.receive(taken, b"\r\n\r\n")
    taken.send(b"HTTP/1.1 100 Continue\r\n\r\n")
    assert bench.receive(client, b"\r\n\r\n") == b"HTTP/1.1 100 Continue\r\n\r\n"
    client.send(b"hello")
    assert bench.read(taken, 5) == b"hello"
    taken.send(OK)
    assert bench.receive(client, b"ok") == OK


def test_connection_that_changes_protocol_is_a_tunnel(make_bench: Make) -> None:
    server = Server()
    bench = make_bench([server])
    client = bench.client()
    client.send(b"GET /ws HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\nearly")
    taken = bench.taken(server)
    assert bench.receive(taken, b"\r\n\r\n").endswith(b"\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
    head = b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n"
    taken.send(head + b"first")
    assert bench.receive(client, b"first") == head + b"first"
    assert bench.read(taken, 5) == b"early"
    for number in range(3):
        client.send(b"to %d" % number)
        assert bench.read(taken, 4) == b"to %d" % number
        taken.send(b"fro %d" % number)
        assert bench.read(client, 5) == b"fro %d" % number
    client.shutdown(socket.SHUT_WR)
    assert bench.end_of(taken) == "FIN"
    taken.close()
    assert bench.end_of(client) == "FIN"
    bench.until(lambda: bench.connections() == 0)


@pytest.mark.parametrize("is_chunked", [False, True], ids=["length", "chunked"])
@pytest.mark.parametrize("is_upload", [False, True], ids=["down", "up"])
def test_large_body_passes_unchanged(make_bench: Make, is_chunked: bool, is_upload: bool) -> None:
    server = Server()
    bench = make_bench([server])
    body = os.urandom(6 << 20)
    if is_chunked:
        framed, field = chunked(body), b"Transfer-Encoding: chunked"
    else:
        framed, field = body, b"Content-Length: %d" % len(body)
    client = bench.client()
    client.send(b"PUT / HTTP/1.1\r\nHost: x\r\n%b\r\n\r\n" % field if is_upload else GET)
    taken = bench.taken(server)
    bench.receive(taken, b"\r\n\r\n")
    source, sink = (client, taken) if is_upload else (taken, client)
    if not is_upload:
        taken.send(b"HTTP/1.1 200 OK\r\n%b\r\n\r\n" % field)
        bench.receive(client, b"\r\n\r\n")
    assert bench.pump(source, sink, framed) == framed
    if is_upload:
        taken.send(OK)
        assert bench.receive(client, b"ok") == OK
    client.send(GET)
    assert bench.receive(taken, b"\r\n\r\n").startswith(GET[:-4])


def test_slow_reader_stops_its_sender(make_bench: Make) -> None:
    server = Server()
    bench = make_bench([server])
    client = bench.client()
    client.send(GET)
    taken = bench.taken(server)
    bench.receive(taken, b"\r\n\r\n")
    taken.send(b"HTTP/1.1 200 OK\r\nContent-Length: 1000000000\r\n\r\n")
    sent = 0
    while True:
        try:
            sent += taken.send(bytes(1 << 20))
        except BlockingIOError:
            bench.settle()
            if not is_writable(taken):
                break
    assert sent < 64 << 20


def chunked(body: bytes) -> bytes:
    """Return `body` in chunks of several sizes."""
    pieces, start, size = [], 0, 1
    while start < len(body):
        piece = body[start : start + size]
        pieces.append(b"%x\r\n%b\r\n" % (len(piece), piece))
        start, size = start + size, size * 3 % 100_003
    return b"".join((*pieces, b"0\r\n\r\n"))
