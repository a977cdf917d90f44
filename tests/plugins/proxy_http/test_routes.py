"""The keys that change or answer requests: routes, prefixes, fields, redirects and source ranges."""

from __future__ import annotations

from contextlib import suppress
from ipaddress import IPv4Network

import pytest
from tests.support.proxies.bench import Server
from tests.support.proxies.http_bench import GET, OK, asked, begin, request_for

from kubevip_proxy_http._config import Headers, Route
from kubevip_proxy_http._message import routing
from kubevip_proxy_http._message.conditions import Matcher
from kubevip_proxy_http._message.grammar import Refused

LOOPBACK, OFFICE = (IPv4Network("127.0.0.0/8"),), (IPv4Network("192.0.2.0/24"),)

ROUTES = routing.Routes(
    [
        routing.Route(Matcher("", "/api"), ["api"]),
        routing.Route(Matcher("", "/strip/"), ["strip"], prefix="/"),
        routing.Route(Matcher("", "/old/one"), ["old"], prefix="/new/"),
        routing.Route(Matcher("", "/café"), ["café"]),
        routing.Route(Matcher("root", "/"), ["root"], prefix="/app"),
    ]
)


def get(target=b"/", fields=b""):
    return b"GET %b HTTP/1.1\r\nHost: x\r\n%b\r\n" % (target, fields)


def own_answer(bench, request):
    (client := bench.client()).send(request)
    return bench.receive(client, b"\n")


@pytest.mark.parametrize(
    ("target", "backend", "passed"),
    [
        (b"/%61pi/x", "api", b"/%61pi/x"),
        (b"/x/../api/x?a=/../b", "api", b"/api/x?a=/../b"),
        (b"/api/../admin", None, b"/admin"),
        (b"/api/%2E%2e/admin/.", None, b"/admin/"),
        (b"/../../api", "api", b"/api"),
        (b"/api/a%2Fb//c;d", "api", b"/api/a%2Fb//c;d"),
        (b"/caf%c3%a9/", "café", b"/caf%c3%a9/"),
        (b"/strip", "strip", b"/"),
        (b"/strip?q", "strip", b"/?q"),
        (b"/str%69p/a/b%20c", "strip", b"/a/b%20c"),
        (b"/old/one", "old", b"/new"),
        (b"/old/one/", "old", b"/new/"),
        (b"*", None, b"*"),
    ],
)
def test_all_spellings_of_a_path_take_one_route(target, backend, passed):
    route, found = ROUTES.find(b"x", request_for(target), "")
    assert (next(iter(route.backends), None), found) == (backend, passed)


def test_prefix_goes_before_every_path_of_a_host():
    assert [ROUTES.find(b"root", request_for(it), "")[1] for it in (b"/", b"/a?b", b"*")] == [
        b"/app/",
        b"/app/a?b",
        b"*",
    ]


@pytest.mark.parametrize(
    "target",
    [b"//api", b"/api%2Fx", b"/api;x/y", b"/api/..%2Fadmin", b"/api/..;/admin", b"/x\\..\\api", b"/strip/..%2Fstrip/x"],
)
def test_path_that_servers_read_differently_is_refused(target):
    with pytest.raises(Refused, match="read in different ways"):
        ROUTES.find(b"x", request_for(target), "")


def test_backend_gets_the_path_of_its_url_first(make_bench):
    server = Server()
    bench = make_bench(0, routes=(Route(path="/api", replace_prefix="/v2"),))
    bench._servers.append(server)
    target = server.target()
    target.path = b"/app"
    bench.listener.set_backends([target], 0.0)
    for sent, passed in ((get(b"/api/x?y"), b"GET /app/v2/x?y "), (b"OPTIONS *" + GET[5:], b"OPTIONS * ")):
        assert asked(bench, [server], bench.client(), sent)[1].startswith(passed)


def test_route_names_a_backend_by_its_host_name(make_bench):
    servers = [Server(), Server()]
    bench = make_bench(servers, routes=(Route(path="/api", backends=(f"app.test:{servers[1].port}",)),))
    named = servers[1].target()
    named.aliases = (f"app.test:{servers[1].port}",)
    bench.listener.set_backends([servers[0].target(), named], 0.0)
    assert [asked(bench, servers, bench.client(), get(it))[0] for it in (b"/api", b"/api", b"/", b"/")] == [1, 1, 0, 0]


def test_fields_are_set_and_removed_in_both_directions(make_bench):
    server = Server()
    requests = Headers(set={"X-Forwarded-Proto": "https", "X-Role": "guest", "X-Port": 443}, remove=("cookie",))
    responses = Headers(set={"Strict-Transport-Security": "max-age=60"}, remove=("Server",))
    bench = make_bench([server], request_headers=requests, response_headers=responses)
    client = bench.client()
    client.send(get(fields=b"x-role: admin\r\nX_Role: admin\r\nCookie: a\r\nCookie2: b\r\nConnection: x-role\r\n"))
    received = bench.receive(taken := bench.taken(server), b"\r\n\r\n")
    assert received.endswith(b"\r\nX-Forwarded-Proto: https\r\nX-Role: guest\r\nX-Port: 443\r\n\r\n")
    assert [received.count(it) for it in (b"admin", b"Cookie:", b"Cookie2:", b"X-Forwarded-Proto")] == [0, 0, 1, 1]
    taken.send(OK.replace(b"OK", b"OK\r\nserver: secret"))
    assert bench.receive(client, b"ok") == OK.replace(b": 2", b": 2\r\nStrict-Transport-Security: max-age=60")
    assert b"\r\nStrict-Transport-Security: max-age=60\r\n" in own_answer(bench, b"?\r\n\r\n")


@pytest.mark.parametrize(
    ("given", "said"),
    [
        ({"set": {"A b": "c"}}, "expected the name of a header"),
        ({"set": {"A": "b\r\nC: d"}}, "line break"),
        ({"set": {"A": "b", "a": "c"}}, "twice"),
        ({"set": {"Content_Length": 1}}, "cannot be changed"),
        ({"remove": ("host",)}, "cannot be removed"),
    ],
)
def test_change_that_would_break_messages_is_refused(given, said):
    with pytest.raises(ValueError, match=said):
        Headers(**given)


@pytest.mark.parametrize(
    ("sent", "port", "status", "location"),
    [
        (b"GET /a?b HTTP/1.1\r\nHost: x:8080\r\n\r\n", 443, 301, b"https://x/a?b"),
        (b"POST / HTTP/1.1\r\nHost: [::1]:80\r\nContent-Length: 9\r\n\r\n", 8443, 308, b"https://[::1]:8443/"),
        (get(fields=b"X-Forwarded-Proto: https\r\n"), 443, 301, b"https://x/"),
    ],
)
def test_plain_request_is_redirected_to_https(make_bench, sent, port, status, location):
    answer = own_answer(make_bench(0, redirect_to_https=True, https_port=port), sent)
    assert answer.startswith(b"HTTP/1.1 %d " % status)
    assert b"\r\nLocation: " + location + b"\r\n" in answer


def test_redirect_spares_its_exceptions_and_trusted_https(make_bench):
    server, challenge = Server(), Route(path="/.well-known/acme-challenge", redirect_to_https=False)
    bench = make_bench([server], redirect_to_https=True, routes=(challenge,), trusted_proxies=LOOPBACK)
    client = bench.client()
    client.send(GET * 2)  # the connection goes on after a redirect
    assert bench.receive(client, b"HTTPS\n").startswith(b"HTTP/1.1 301 ")
    for request in (get(b"/.well-known/acme-challenge/x"), get(fields=b"X-Forwarded-Proto: https\r\n")):
        assert asked(bench, [server], bench.client(), request)[2] == OK


def test_source_ranges_judge_the_client_behind_a_proxy(make_bench):
    server, admin = Server(), Route(path="/admin", source_ranges=(IPv4Network("192.0.2.1/32"),))
    bench = make_bench([server], source_ranges=OFFICE, routes=(admin,), trusted_proxies=LOOPBACK)
    for target, hops in ((b"/", b"198.51.100.7, 192.0.2.7"), (b"/admin", b"192.0.2.1")):
        assert asked(bench, [server], bench.client(), get(target, b"X-Forwarded-For: %b\r\n" % hops))[2] == OK
    barred = (b"/", b"192.0.2.7, 198.51.100.7"), (b"/", b"unknown"), (b"/", b""), (b"/x/../admin", b"192.0.2.7")
    for target, hops in barred:
        assert own_answer(bench, get(target, b"X-Forwarded-For: %b\r\n" % hops)).startswith(b"HTTP/1.1 403 ")


def test_source_ranges_believe_no_untrusted_client(make_bench):
    server = Server()
    bench = make_bench([server], source_ranges=OFFICE, proxy_protocol_from=LOOPBACK)
    begin(bench, server, b"PROXY TCP4 192.0.2.7 192.0.2.1 1 80\r\n" + GET)
    forged = b"PROXY TCP4 198.51.100.7 192.0.2.1 1 80\r\n" + get(fields=b"X-Forwarded-For: 192.0.2.7\r\n")
    assert own_answer(bench, forged).startswith(b"HTTP/1.1 403 ")


@pytest.mark.process
def test_pipelined_requests_are_read_as_they_are_answered(make_bench):
    """The proxy answers these at once, so nothing else would stop it from reading all that the client sends."""
    bench, count = make_bench(0, redirect_to_https=True), 1500
    client, received = bench.client(), bytearray()
    client.sendall(GET * count)
    bench.until(lambda: bench.connections() == 1)
    (relayed,) = bench.listener._connections

    def has_all_answers():
        assert len(relayed.rest) < 10_000
        with suppress(BlockingIOError):
            received.extend(client.recv(1 << 20))
        return received.count(b"HTTPS\n") == count

    bench.until(has_all_answers)
