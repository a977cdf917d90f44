"""Responses of careless servers reach the client in the usual syntax, unless they are ambiguous."""

import socket
from ipaddress import ip_address

import pytest
from tests.support.proxies.bench import Server, is_readable, own_address
from tests.support.proxies.http_bench import CHUNKED, GET, OK, begin
from tests.support.samples.http_messages import CHUNKS, HEADERS

from kubevip_proxy_http._message.bodies import Chunks
from kubevip_proxy_http._message.grammar import Refused
from kubevip_proxy_http._message.heads import RequestReader, ResponseReader


@pytest.mark.parametrize("step", [1, 999])
@pytest.mark.parametrize(
    ("sent", "passed"),
    [
        *((OK.replace(b"Content-Length: 2", it), OK) for it in HEADERS),
        *((CHUNKED + it, CHUNKED + b"2\r\nok\r\n0\r\nA: b\r\n\r\n") for it in CHUNKS),
        (OK.replace(b"\r", b""), OK),
        (OK.replace(b"\r\nok", b"\nok"), OK),
        (OK.replace(b" 200 ", b"  200\t"), OK),
        (b"\r\n\r\n" + OK, OK),
        (b"HTTP/1.1 200 OK\nContent-Length: 4\n\n\r\n\r\n", b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\n\r\n\r\n"),
    ],
)
def test_careless_response_is_normalized(make_bench, sent, passed, step):
    server = Server()
    bench = make_bench([server])
    client, taken = begin(bench, server)
    for start in range(0, len(sent), step):
        taken.send(sent[start : start + step])
        bench.loop.turn(0.002)
    assert bench.read(client, len(passed)) == passed


@pytest.mark.parametrize(
    "headers",
    [
        b"Content-Length: 2\nContent-Length: 3",
        b"Content-Length: 2, 3",
        b"Content-Length: 2\n 2",
        b"Content-Length: 2\nTransfer-Encoding : chunked",
        b"A: b\rContent-Length: 2",
        b"Host: a\rContent-Length: 2",
        b" Content-Length: 2",
        b"no colon",
    ],
)
def test_ambiguous_response_is_refused(headers):
    with pytest.raises(Refused) as caught:
        ResponseReader().read(b"HTTP/1.1 200 OK\n" + headers + b"\n\n")
    assert caught.value.status == 502


def test_careless_request_is_refused():
    for headers in HEADERS:
        with pytest.raises(Refused):
            RequestReader().read(b"PUT / HTTP/1.1\r\nHost: x\r\n" + headers + b"\r\n\r\n")
    for body in CHUNKS:
        with pytest.raises(Refused):
            Chunks().cut(body)


def test_corrected_response_leaves_no_port_in_use(make_bench, monkeypatch):
    server = Server()
    # On 127.0.0.1, a connection to another destination may have the same source port.
    bench = make_bench([server], source_address=ip_address(own_address()))
    client, taken = begin(bench, server)
    source = taken.getpeername()
    discard = bench.loop.discard

    def discard_late(fd, sock):
        if is_readable(taken):  # a fast backend answers a FIN before the loop has closed the socket
            taken.shutdown(socket.SHUT_WR)
        discard(fd, sock)

    monkeypatch.setattr(bench.loop, "discard", discard_late)
    taken.send(OK.replace(b"\r", b""))
    bench.receive(client, b"ok")
    monkeypatch.undo()
    assert bench.rest(taken) == b""
    taken.close()
    with socket.socket() as sock:
        sock.bind(source)  # fails during TIME_WAIT


def test_ntlm_keeps_its_connection_after_a_correction(make_bench):
    server = Server()
    bench = make_bench([server])
    request = GET.replace(b"Host", b"Authorization: NTLM abc\r\nHost")
    client, taken = begin(bench, server, request)
    taken.send(OK.replace(b"\r", b""))
    bench.receive(client, b"ok")
    client.send(request)
    assert bench.read(taken, 4) == b"GET "
