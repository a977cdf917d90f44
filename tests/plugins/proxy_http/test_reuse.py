"""Connections to backends carry one request after another: each leaves nothing behind for the next."""

from __future__ import annotations

import socket
from collections.abc import Callable

import pytest
from tests.support.proxies.bench import Server, is_readable
from tests.support.proxies.http_bench import GET, OK, HttpBench, begin

from kubevip_dataplane.worker import RETRY_SECONDS

Make = Callable[..., HttpBench]

PUT = b"PUT / HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n"


def test_put_is_not_repeated_without_its_body(make_bench: Make) -> None:
    """The proxy keeps only the bytes that came with the head."""
    first, second = Server(), Server()
    bench = make_bench([first, second])
    client, taken = begin(bench, first, PUT % 2)
    client.send(b"hi")
    bench.receive(taken, b"hi")
    taken.close()
    assert bench.is_quiet(second.listening)
    assert bench.receive(client, b"\n").startswith(b"HTTP/1.1 502 ")


@pytest.mark.parametrize("head", [PUT % 0, GET.replace(b"GET", b"DELETE")], ids=["PUT", "DELETE"])
@pytest.mark.parametrize("recovers", [True, False])
def test_write_that_skips_an_idle_connection_is_repeated_once(make_bench, head, recovers):
    server = Server()
    bench = make_bench([server])
    earlier, idle = begin(bench, server)
    idle.send(OK)
    bench.receive(earlier, b"ok")

    client, first = begin(bench, server, head)
    first.close()
    second = bench.taken(server)
    bench.receive(second, b"\r\n\r\n")
    if recovers:
        second.send(OK)
        assert bench.receive(client, b"ok") == OK
    else:
        second.close()
        assert bench.receive(client, b"\n").startswith(b"HTTP/1.1 502 ")


def test_write_that_crashes_backends_gets_one_extra_try(make_bench):
    servers = [Server() for _ in range(3)]
    bench = make_bench(servers, tries=1)
    for server in servers:
        earlier, idle = begin(bench, server)
        idle.send(OK)
        bench.receive(earlier, b"ok")

    client = bench.client()
    client.send(PUT % 0)
    for server in servers[:2]:
        taken = bench.taken(server)
        bench.receive(taken, b"\r\n\r\n")
        taken.close()
    assert bench.is_quiet(servers[2].listening)
    assert bench.receive(client, b"\n").startswith(b"HTTP/1.1 502 ")


def test_response_is_whole_after_one_that_was_spliced(make_bench: Make) -> None:
    """The first one ends with a piece that is too short for a pipe, the second has a slow client."""
    server = Server()
    bench = make_bench([server])
    client, taken = begin(bench, server)
    for piece in (b"HTTP/1.1 200 OK\r\nContent-Length: 40001\r\n\r\n", bytes(40_000), b"!"):
        assert bench.pump(taken, client, piece) == piece
    (relayed,) = bench.listener._connections
    relayed.sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
    client.send(GET)
    bench.receive(taken, b"\r\n\r\n")
    taken.send(b"HTTP/1.1 200 OK\r\n\r\n")
    bench.receive(client, b"\r\n\r\n")
    assert bench.pump(taken, client, bytes(300_000)) == bytes(300_000)


def test_backend_connection_ends_with_a_body_in_the_pipe(make_bench: Make) -> None:
    """A backend that answered early would take the next request for the rest of that body."""
    server = Server()
    server.listening.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1)
    bench = make_bench([server])
    client, taken = begin(bench, server, PUT % 40_000)
    (relayed,) = bench.listener._connections
    relayed.server.sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1)
    client.sendall(bytes(40_000))
    bench.settle()
    taken.send(OK)
    assert bench.rest(client) == OK
    assert len(bench.rest(taken)) < 40_000


def test_backend_comes_back_beside_an_idle_connection(make_bench: Make) -> None:
    server = Server()
    bench = make_bench([server], tries=3)
    client, taken = begin(bench, server)
    server.stop()
    (other := bench.client()).send(GET)
    assert bench.receive(other, b"\n").startswith(b"HTTP/1.1 502 ")
    taken.send(OK)
    bench.receive(client, b"ok")
    bench.server(port=server.port)
    bench.advance(RETRY_SECONDS)
    client.send(GET)
    bench.until(lambda: not bench.listener.health()["down"])


@pytest.mark.parametrize("said", [b"", b"SSH-2.0-x\r\n"])
def test_backend_that_only_accepts_is_left_out(make_bench: Make, said: bytes) -> None:
    """Such a backend would pass a health check of the type tcp."""
    bad = Server()
    bench = make_bench([bad], tries=1)
    good = bench.server()
    for _ in range(3):
        assert not bench.listener.health()["down"]
        client, taken = begin(bench, bad)
        taken.send(said)
        taken.close()
        assert bench.receive(client, b"\n").startswith(b"HTTP/1.1 502 ")
    probe = bench.taken(bad)
    assert bench.receive(probe, b"\r\n\r\n").startswith(b"OPTIONS * HTTP/1.1\r\n")
    probe.send(said)
    probe.close()
    bench.until(lambda: bench.listener.health()["down"])
    assert bench.listener.health()["down"] == {bad.target().key: "it accepts connections but sends no response"}
    bench.listener.set_backends([bad.target(), good.target()], 0.0)
    for _ in range(3):
        begin(bench, good)
    bench.advance(RETRY_SECONDS)
    for _ in range(2):
        bench.client().send(GET)
    bench.until(lambda: is_readable(bad.listening) and not bench.listener.health()["down"])


def test_requests_that_a_backend_drops_do_not_take_it_out(make_bench: Make) -> None:
    """As with nginx's `return 444`: any response to the proxy's own request shows that the backend works."""
    server = Server()
    bench = make_bench([server], tries=1)
    for _ in range(2):
        for _ in range(3):
            client, taken = begin(bench, server)
            taken.close()
            assert bench.receive(client, b"\n").startswith(b"HTTP/1.1 502 ")
        assert not bench.listener.health()["down"]
        bench.receive(probe := bench.taken(server), b"\r\n\r\n")
        probe.send(b"HTTP/1.1 405 Not Allowed\r\n\r\n")
        assert bench.end_of(probe) == "RST"
        assert not bench.listener.health()["down"]


def test_backend_has_the_bytes_of_all_its_requests(make_bench: Make) -> None:
    server = Server()
    bench = make_bench([server])
    client, taken, total = bench.client(), None, 0
    for response in (OK, b"HTTP/1.1 200 OK\r\nContent-Length: 300000\r\n\r\n" + bytes(300_000)):
        client.send(GET)
        taken = taken or bench.taken(server)
        total += len(bench.receive(taken, b"\r\n\r\n")) + len(bench.pump(taken, client, response))
    assert bench.listener.health()["traffic"] == {server.target().key: (0, 1, total)}


@pytest.mark.parametrize(
    "field", [b"Authorization: NTLM abc", b"authorization:negotiate", b"Proxy-Authorization: NTLM"]
)
def test_signed_in_connection_stays_with_its_client(make_bench: Make, field: bytes) -> None:
    """NTLM and Negotiate sign in the connection, not the request."""
    first, second = Server(), Server()
    bench = make_bench([first, second])
    alice, signed_in = begin(bench, first, GET[:-2] + field + b"\r\n\r\n")
    signed_in.send(OK)
    bench.receive(alice, b"ok")
    begin(bench, second)
    begin(bench, first)  # another client gets a new connection
    assert bench.is_quiet(signed_in)
    bench.advance(5)
    for request in (GET, b"POST" + GET[3:]):
        alice.send(request)
        bench.receive(signed_in, b"\r\n\r\n")
        signed_in.send(OK)
        bench.receive(alice, b"ok")
    alice.close()
    assert bench.end_of(signed_in) == "FIN"


def test_signed_in_client_goes_on_after_its_backend_closed(make_bench: Make) -> None:
    server = Server()
    bench = make_bench([server])
    alice, signed_in = begin(bench, server, GET[:-2] + b"Authorization: NTLM abc\r\n\r\n")
    signed_in.send(OK)
    bench.receive(alice, b"ok")
    signed_in.close()
    bench.settle()
    alice.send(GET)
    assert bench.receive(bench.taken(server), b"\r\n\r\n").startswith(b"GET / ")
