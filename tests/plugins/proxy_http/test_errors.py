"""The errors that a client gets, and the requests that no backend gets; real sockets, time set by hand."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from tests.support.proxies.bench import Server, SilentServer, reset
from tests.support.proxies.http_bench import GET, OK, HttpBench

Make = Callable[..., HttpBench]

POST = b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\nhi"


@pytest.mark.parametrize(
    ("sent", "status", "reason"),
    [
        (b"GET / HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n", 400, "both"),
        (b"GET / HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\nContent-Length: 1\r\n\r\n", 400, "given twice"),
        (b"GET / HTTP/1.1\r\nHost: x\r\nA: b\r\n c\r\n\r\n", 400, "continues on the next line"),
        (b"GET / HTTP/1.1\nHost: x\n\n", 400, "does not end with CRLF"),
        (b"GET / HTTP/1.1\r\nHost : x\r\n\r\n", 400, "white space before the colon"),
        (b"GET / HTTP/1.1\r\nHost: x\r\nA: \0\r\n\r\n", 400, "not allowed"),
        (b"PUT / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n5 a\r\n", 400, "chunk"),
        (b"PUT / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: gzip\r\n\r\n", 501, "Transfer-Encoding"),
        (b"GET / HTTP/1.1\r\n\r\n", 400, "no Host"),
        (b"GET / HTTP/1.1\r\nHost: x\r\nHost: y\r\n\r\n", 400, "given twice"),
        (b"GET http://y:z/ HTTP/1.1\r\nHost: x\r\n\r\n", 400, "Host is invalid"),
        (b"PUT / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n10000000000000005\r\n", 400, "too long"),
        (b"CONNECT x:443 HTTP/1.1\r\nHost: x\r\n\r\n", 501, "forward proxies"),
        (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", 505, "version"),
        (b"\x16\x03\x01\x02\x00\x01", 400, "no HTTP request"),
        (b"GET /" + b"a" * 33000 + b" HTTP/1.1\r\nHost: x\r\n\r\n", 414, "request line"),
        (b"GET / HTTP/1.1\r\nHost: x\r\nA: " + b"a" * 40_000 + b"\r\n\r\n", 431, "32768"),
        (b"GET / HTTP/1.1\r\nHost: x\r\n" + b"A: b\r\n" * 200 + b"\r\n", 431, "header fields"),
    ],
)
def test_request_that_is_not_right_is_refused(make_bench: Make, sent: bytes, status: int, reason: str) -> None:
    """The client gets an error, and no backend sees a complete request."""
    server = Server()
    bench = make_bench([server])
    client = bench.client()
    client.send(sent)
    answer = bench.rest(client)
    assert answer.startswith(b"HTTP/1.1 %d " % status)
    assert reason in answer.decode()
    assert b"\r\nConnection: close\r\n" in answer
    client.close()
    bench.until(lambda: bench.connections() == 0)


def test_header_that_stops_gets_a_408(make_bench: Make) -> None:
    bench = make_bench()
    client = bench.client()
    for _ in range(4):
        client.send(b"GET / HTTP/1.1\r\n"[:4])
        bench.advance(2.0)
    bench.advance(5.0)
    assert bench.rest(client).startswith(b"HTTP/1.1 408 ")


def test_silent_client_is_left_without_a_word(make_bench: Make) -> None:
    bench = make_bench()
    client = bench.client()
    bench.settle()
    bench.advance(50.0)
    assert bench.is_quiet(client)
    bench.advance(15.0)
    assert bench.rest(client) == b""


def test_backend_that_does_not_answer_gets_a_504(make_bench: Make) -> None:
    server = Server()
    bench = make_bench([server])
    client = bench.client()
    client.send(GET)
    taken = bench.taken(server)
    bench.receive(taken, b"\r\n\r\n")
    bench.advance(50.0)
    assert bench.is_quiet(client)
    bench.advance(15.0)
    assert bench.rest(client).startswith(b"HTTP/1.1 504 ")
    assert bench.end_of(taken) == "FIN"


def test_backends_that_refuse_get_a_502(make_bench: Make) -> None:
    """At once if `tries` is set, and the connection goes on."""
    servers = [Server(), Server()]
    for server in servers:
        server.stop()
    bench = make_bench(servers, tries=3)
    client = bench.client()
    for _ in range(2):
        client.send(GET)
        answer = bench.receive(client, b"\n")
        assert answer.startswith(b"HTTP/1.1 502 Bad Gateway\r\n")
    bench.listener.set_backends([], 0.0)
    client.send(GET)
    assert bench.receive(client, b"backends\n").startswith(b"HTTP/1.1 503 ")


def test_request_goes_to_the_next_backend(make_bench: Make) -> None:
    """With any method, as long as no backend has seen it."""
    refusing, silent, server = Server(), SilentServer(), Server()
    refusing.stop()
    bench = make_bench([refusing, silent, server])
    client = bench.client()
    client.send(POST)
    bench.settle()
    bench.advance(1.1)
    taken = bench.taken(server)
    assert bench.receive(taken, b"hi").startswith(b"POST / ")


@pytest.mark.parametrize(
    "part",
    [
        b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhello",
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n",
    ],
)
def test_truncated_response_ends_with_a_reset(make_bench: Make, part: bytes) -> None:
    server = Server()
    bench = make_bench([server])
    client = bench.client()
    client.send(GET)
    taken = bench.taken(server)
    bench.receive(taken, b"\r\n\r\n")
    taken.send(part)
    assert bench.read(client, len(part)) == part
    taken.close()
    assert bench.end_of(client) == "RST"


@pytest.mark.parametrize(
    "answer",
    [b"SSH-2.0-x\r\n", b"HTTP/1.1 200 OK\r\nContent-Length: x\r\n\r\n", b"HTTP/1.1 200 OK\r\nA b: c\r\n\r\n"],
)
def test_response_that_is_not_right_gets_a_502(make_bench: Make, answer: bytes) -> None:
    server = Server()
    bench = make_bench([server])
    client = bench.client()
    client.send(GET)
    taken = bench.taken(server)
    bench.receive(taken, b"\r\n\r\n")
    taken.send(answer)
    assert b"the backend's answer" in bench.receive(client, b"\n")


def test_get_is_repeated_when_an_idle_connection_had_ended(make_bench: Make) -> None:
    server = Server()
    bench = make_bench([server])
    client = bench.client()
    client.send(GET)
    taken = bench.taken(server)
    bench.receive(taken, b"\r\n\r\n")
    taken.send(OK)
    bench.receive(client, b"ok")
    client.send(GET)
    bench.receive(taken, b"\r\n\r\n")
    reset(taken)
    again = bench.taken(server)
    bench.receive(again, b"\r\n\r\n")
    again.send(OK)
    assert bench.receive(client, b"ok") == OK


def test_post_is_never_repeated(make_bench: Make) -> None:
    server = Server()
    bench = make_bench([server])
    client = bench.client()
    client.send(POST)
    taken = bench.taken(server)
    bench.receive(taken, b"hi")
    taken.close()
    assert bench.receive(client, b"\n").startswith(b"HTTP/1.1 502 ")
    assert bench.is_quiet(server.listening)


def test_post_takes_no_connection_that_was_idle_for_long(make_bench: Make) -> None:
    """A backend may end the connection in the moment in which the request is sent."""
    server = Server()
    bench = make_bench([server])
    client = bench.client()
    client.send(POST)
    first = bench.taken(server)
    for _ in range(2):
        bench.receive(first, b"hi")
        first.send(OK)
        bench.receive(client, b"ok")
        client.send(POST)
    bench.receive(first, b"hi")
    first.send(OK)
    bench.receive(client, b"ok")
    bench.advance(5.0)
    client.send(POST)
    bench.receive(bench.taken(server), b"hi")


def test_early_answer_reaches_a_client_that_still_sends(make_bench: Make) -> None:
    server = Server()
    bench = make_bench([server])
    client = bench.client()
    client.send(b"PUT / HTTP/1.1\r\nHost: x\r\nContent-Length: 100000000\r\n\r\n")
    taken = bench.taken(server)
    bench.receive(taken, b"\r\n\r\n")
    client.send(bytes(100_000))
    taken.send(b"HTTP/1.1 413 Content Too Large\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
    taken.close()
    assert bench.rest(client).startswith(b"HTTP/1.1 413 ")


def test_client_that_leaves_frees_its_backend(make_bench: Make) -> None:
    server = Server()
    bench = make_bench([server])
    client = bench.client()
    client.send(GET)
    taken = bench.taken(server)
    bench.receive(taken, b"\r\n\r\n")
    reset(client)
    assert bench.end_of(taken) == "FIN"
    assert bench.connections() == 0


@pytest.mark.parametrize("answer", [OK, b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n", b"HTTP/1.1 204 x\r\n\r\n"])
def test_nobody_gets_what_is_behind_a_response(make_bench: Make, answer: bytes) -> None:
    """The bytes would pass for the response to the next request."""
    server = Server()
    bench = make_bench([server])
    client = bench.client()
    client.send(GET)
    taken = bench.taken(server)
    bench.receive(taken, b"\r\n\r\n")
    taken.send(answer + b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nevil")
    assert bench.receive(client, answer[-4:]) == answer
    client.send(GET)
    bench.receive(again := bench.taken(server), b"\r\n\r\n")
    again.send(OK)
    assert bench.receive(client, b"ok") == OK
