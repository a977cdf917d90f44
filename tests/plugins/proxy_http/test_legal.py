"""Unusual messages that RFC 9110 and 9112 allow pass, in the usual spelling; real sockets, time set by hand."""

from __future__ import annotations

import json
from ipaddress import IPv4Network

import pytest
from tests.support.proxies.bench import Server
from tests.support.proxies.http_bench import CHUNKED, GET, OK, asked, begin

from kubevip import RequestCounts
from kubevip_proxy_http._config import AccessLog

LINKS = b"HTTP/1.1 200 OK\r\n" + b"Link: </a>\r\n" * 300 + b"Content-Length: 2\r\n\r\nok"


@pytest.mark.parametrize(
    ("sent", "passed"),
    [
        *((method + GET[3:], method + GET[3:-2]) for method in (b"LIST", b"QUERY", b"RPC_IN_DATA", b"m2")),
        (b"\r\n" + GET, GET[:-2]),
        (b"\r\n" * 3 + GET, GET[:-2]),
        (b"GET / HTTP/1.2\r\nHost: x \t\r\n\r\n", GET[:-2]),
        (b"GET http://x HTTP/1.1\r\nHost: y\r\n\r\n", GET[:-2] + b"X-Forwarded-For"),
        (b"GET http://x/ HTTP/1.0\r\n\r\n", GET[:-2]),
        (GET[:-2] + b"Content-Length: 0  \r\n\r\n", GET[:-2] + b"Content-Length: 0\r\n"),
    ],
)
def test_legal_request_reaches_the_backend(make_bench, sent, passed):
    server = Server()
    bench = make_bench([server])
    assert asked(bench, [server], bench.client(), sent)[1].startswith(passed)


def test_empty_line_after_a_request_starts_no_timeout(make_bench):
    server = Server()
    bench = make_bench([server])
    client = bench.client()
    asked(bench, [server], client, GET + b"\r\n")
    bench.advance(30)
    for piece in (b"\r", b"\n"):
        client.send(piece)
        assert bench.is_quiet(client)
    assert asked(bench, [server], client, GET)[2] == OK


def test_request_without_host_gets_the_listeners_address(make_bench):
    server = Server()
    bench = make_bench([server])
    _, received, _ = asked(bench, [server], bench.client(), b"GET / HTTP/1.0\r\n\r\n")
    assert received.startswith("GET / HTTP/1.1\r\nHost: {}:{}\r\n".format(*bench.place).encode())


@pytest.mark.parametrize(
    ("sent", "passed"),
    [
        (OK.replace(b": 2", b": 2  "), OK),
        (LINKS, LINKS),
        (
            CHUNKED.replace(b"ked", b"ked ") + b'2 ; a = "\\""\r\nok\r\n' + b"0" * 20 + b"\r\n\r\n",
            CHUNKED + b"2\r\nok\r\n0\r\n\r\n",
        ),
        (b"HTTP/1.1 304 x\r\nContent-Length: 9\r\n\r\n", b"HTTP/1.1 304 x\r\nContent-Length: 9\r\n\r\n"),
    ],
    ids=["padded", "many fields", "chunk extension", "not modified"],
)
def test_legal_response_reaches_the_client(make_bench, sent, passed):
    server = Server()
    bench = make_bench([server])
    client, taken = begin(bench, server)
    taken.send(sent)
    assert bench.read(client, len(passed)) == passed


@pytest.mark.parametrize("field", [b"Transfer-Encoding: chunked", b"Content-Length: 5"])
def test_204_announces_no_body(make_bench, field):
    """Clients would wait for the body; and if it comes later, it must not pass for the next response."""
    server = Server()
    bench = make_bench([server])
    client, taken = begin(bench, server)
    taken.send(b"HTTP/1.1 204 x\r\n" + field + b"\r\n\r\n")
    assert bench.receive(client, b"\r\n\r\n") == b"HTTP/1.1 204 x\r\n\r\n"
    assert bench.end_of(taken) == "FIN"


@pytest.mark.parametrize("is_trusted", [True, False])
def test_all_facts_of_a_trusted_proxy_are_passed_on(make_bench, is_trusted):
    server = Server()
    bench = make_bench([server], trusted_proxies=(IPv4Network("127.0.0.0/8"),) * is_trusted)
    facts = b"X-Forwarded-Port: 8443\r\nX-Forwarded-Host: a\r\nX-Forwarded-Host: b\r\n\r\n"
    _, received, _ = asked(bench, [server], bench.client(), GET[:-2] + facts)
    assert (b"\r\nX-Forwarded-Port: 8443\r\n" in received) == is_trusted
    assert (b"\r\nX-Forwarded-Host: a, b\r\n" in received) == is_trusted


def test_refused_requests_are_in_the_access_log(make_bench, tmp_path):
    bench = make_bench(access_log=AccessLog(file=tmp_path / "log", format="json"))
    for sent in (b'GET /"a HTTP/1.1\r\nA b: c\r\n\r\n', b"GET /" + b"a" * 33000, b"\x16\x03\x01"):
        (client := bench.client()).send(sent)
        bench.rest(client)
    bench.advance(1.1)
    lines = [json.loads(line) for line in (tmp_path / "log").read_text().splitlines()]
    assert [(it["status"], it["method"], it["target"][:6]) for it in lines] == [
        (400, "GET", "/\\x22a"),
        (414, "GET", "/aaaaa"),
        (400, "\\x16\\x03\\x01", ""),
    ]


def test_forwarded_address_stays_one_field_of_the_log(make_bench, tmp_path):
    server, log = Server(), AccessLog(file=tmp_path / "log")
    bench = make_bench([server], trusted_proxies=(IPv4Network("127.0.0.0/8"),), access_log=log)
    for said in (b'a - "b', b"192.0.2.7:4000", b"[2001:db8::7]:4000"):
        asked(bench, [server], bench.client(), GET[:-2] + b"X-Forwarded-For: " + said + b"\r\n\r\n")
    bench.advance(1.1)
    clients = [line.split()[0] for line in log.file.read_text().splitlines()]
    assert clients == [r"a\x20-\x20\x22b", "192.0.2.7", "2001:db8::7"]


def test_responses_are_counted_by_class_and_latency(make_bench):
    """The counts of a backend that is removed stay in those of the listener."""
    server = Server()
    bench = make_bench([server])
    client, taken = begin(bench, server)
    bench.advance(0.75)
    taken.send(OK)
    bench.receive(client, b"ok")
    client.send(b"?\r\n\r\n")
    bench.rest(client)
    counts = bench.listener.health()["requests"]
    classes, latencies, seconds = counts[server.target().key]
    assert (classes, seconds, counts[""][0]) == ([0, 1, 0, 0, 0], 0.75, [0, 0, 0, 1, 0])
    assert latencies.index(1) == sum(bound < 0.75 for bound in RequestCounts.BOUNDS_SECONDS)
    bench.listener.set_backends([], 0.0)
    for _ in range(2):
        bench.advance(5)
    assert {key: it[0] for key, it in bench.listener.health()["requests"].items()} == {"": [0, 1, 0, 1, 0]}
