"""The backend, fields and log line of a request; real sockets, time set by hand."""

from __future__ import annotations

import json
from collections.abc import Callable
from ipaddress import IPv4Network
from pathlib import Path

import pytest
from tests.support.proxies.bench import Server
from tests.support.proxies.http_bench import GET, OK, HttpBench, asked, request_for

from kubevip_proxy_http._config import AccessLog, Route
from kubevip_proxy_http._message.conditions import Matcher
from kubevip_proxy_http._message.routing import Route as Rule
from kubevip_proxy_http._message.routing import Routes

Make = Callable[..., HttpBench]


@pytest.mark.parametrize(
    ("host", "target", "found"),
    [
        (b"a.example.org", b"/", "a"),
        (b"A.example.org:8080", b"/shop/x", "a-shop"),
        (b"a.example.org", b"/shopping", "a"),
        (b"%61.example.org.", b"/%73hop", "a-shop"),
        (b"b.example.org", b"/shop?q=1", "any-shop"),
        (b"x.b.example.org", b"/", "below"),
        (b"[2001:db8::1]:80", b"/", None),
    ],
)
def test_routes_find_the_most_special(host: bytes, target: bytes, found: str | None) -> None:
    routes = Routes(
        [
            Rule(Matcher("", "/shop"), ["any-shop"]),
            Rule(Matcher("*.b.example.org", "/"), ["below"]),
            Rule(Matcher("a.example.org", "/"), ["a"]),
            Rule(Matcher("a.example.org", "/shop/"), ["a-shop"]),
        ]
    )
    route, passed = routes.find(host, request_for(target), "")
    assert (next(iter(route.backends), None), passed) == (found, target)


def test_requests_go_where_their_route_says(make_bench: Make) -> None:
    servers = [Server(), Server(), Server()]
    route = Route(path="/api", backends=(servers[2].target().key,))
    bench = make_bench(servers, routes=(route,))
    client = bench.client()
    seen = [asked(bench, servers, client, GET)[0] for _ in range(4)]
    assert sorted(seen) == [0, 0, 1, 1]
    assert asked(bench, servers, client, GET.replace(b"/", b"/api/x", 1))[0] == 2


def test_cookie_keeps_a_client_at_its_backend(make_bench: Make) -> None:
    servers = [Server(), Server(), Server()]
    bench = make_bench(servers, cookie_affinity="at")
    index, _, heard = asked(bench, servers, bench.client(), GET)
    cookie = heard.partition(b"\r\nSet-Cookie: ")[2].partition(b";")[0]
    assert cookie.startswith(b"at=")
    request = GET[:-2] + b"Cookie: other=1; " + cookie + b"\r\n\r\n"
    for _ in range(5):
        again, _, heard = asked(bench, servers, bench.client(), request)
        assert (again, b"Set-Cookie" in heard) == (index, False)
    servers[index].stop()
    bench.listener.set_backends([one.target() for one in servers if one is not servers[index]], 0.0)
    assert b"Set-Cookie" in asked(bench, [s for s in servers if s is not servers[index]], bench.client(), request)[2]


def test_backend_with_the_fewest_clients_is_next(make_bench: Make) -> None:
    servers = [Server(), Server()]
    bench = make_bench(servers, balance="leastConnections")
    busy = [bench.client() for _ in range(2)]
    for client in busy:
        client.send(GET)
    first, second = (bench.taken(server) for server in servers)
    bench.receive(first, b"\r\n\r\n")
    bench.receive(second, b"\r\n\r\n")
    second.send(OK)
    bench.until(lambda: [one.connections for one in bench.listener.backends._targets] == [1, 0])
    client = bench.client()
    assert {asked(bench, servers, client, GET)[0] for _ in range(4)} == {1}


@pytest.mark.parametrize("is_trusted", [True, False])
def test_trusted_proxy_is_believed(make_bench: Make, tmp_path: Path, is_trusted: bool) -> None:
    """An untrusted proxy is not believed, not in the log either."""
    file = tmp_path / "access.log"
    networks = (IPv4Network("127.0.0.0/8"), IPv4Network("10.0.0.0/8")) if is_trusted else ()
    log = AccessLog(file=file, format="json")
    server = Server()
    bench = make_bench([server], trusted_proxies=networks, request_id=True, access_log=log)
    request = GET[:-2] + b"X-Forwarded-For: 1.1.1.1, 192.0.2.7, 10.0.0.1\r\nX-Forwarded-Proto: https\r\n"
    _, received, heard = asked(bench, [server], bench.client(), request + b"X-Request-Id: given\r\n\r\n")
    assert (b"X-Forwarded-For: 1.1.1.1, 192.0.2.7, 10.0.0.1, 127.0.0.1\r\n" in received) == is_trusted
    assert (b"X-Forwarded-Proto: https\r\n" in received) == is_trusted
    assert received.count(b"X-Request-Id") == heard.count(b"X-Request-Id") == 1
    assert (b"X-Request-Id: given" in received) == is_trusted
    bench.advance(1.1)
    line = json.loads(file.read_text())
    assert line["client"] == ("192.0.2.7" if is_trusted else "127.0.0.1")
    assert (line["status"], line["bytes"], line["backend"]) == (200, 2, server.target().key)


def test_access_log_goes_on_in_a_new_file(make_bench: Make, tmp_path: Path) -> None:
    file, server = tmp_path / "access.log", Server()
    bench = make_bench([server], access_log=AccessLog(file=file))
    client = bench.client()
    request = GET[:-2] + b'User-Agent: a"b\\\r\nReferer: http://x/\r\n\r\n'
    asked(bench, [server], client, request)
    bench.advance(1.1)
    (line,) = file.read_text().splitlines()
    assert line.startswith("127.0.0.1 - - [")
    assert line.endswith('] "GET / HTTP/1.1" 200 2 "http://x/" "a\\x22b\\x5c"')
    file.rename(tmp_path / "access.log.1")
    asked(bench, [server], client, request)
    client.close()
    bench.advance(1.1)
    assert len(file.read_text().splitlines()) == 1
