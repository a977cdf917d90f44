"""The keys that end connections early or name the client, and requests that no route takes; time set by hand."""

from ipaddress import ip_network

import pytest
from tests.support.proxies.bench import Server
from tests.support.proxies.http_bench import GET, OK

from kubevip_proxy_http._config import RequestHeaders, Route

END = b"\r\n\r\n"


def exchange(bench, client, server, request=GET):
    """Return the backend's connection, the request that it got, and the response that the client got."""
    client.send(request)
    taken = bench.taken(server)
    received = bench.receive(taken, END)
    taken.send(OK)
    return taken, received, bench.receive(client, b"ok")


def test_route_without_reuse_ends_only_its_backend_connections(make_bench):
    server = Server()
    bench = make_bench([server], routes=(Route(path="/once", reuse_connections=False),))
    client = bench.client()
    taken, request, response = exchange(bench, client, server, GET.replace(b"/ ", b"/once "))
    assert (b"\r\nConnection: close\r\n" in request, bench.end_of(taken), response) == (True, "FIN", OK)
    taken, request, _ = exchange(bench, client, server)
    assert (b"Connection" in request, bench.is_quiet(taken)) == (False, True)


def test_upgrade_passes_without_reuse(make_bench):
    server = Server()
    bench = make_bench([server], reuse_connections=False)
    request = exchange(bench, bench.client(), server, GET[:-2] + b"Connection: upgrade\r\nUpgrade: websocket" + END)[1]
    assert (b"Connection: Upgrade" in request, b"close" in request) == (True, False)


def test_keep_alive_timeout_applies_only_between_requests(make_bench):
    server = Server()
    bench = make_bench([server], keep_alive_timeout=2.0)
    used, fresh = bench.client(), bench.client()
    exchange(bench, used, server)
    bench.advance(3)
    assert (bench.end_of(used), bench.is_quiet(fresh)) == ("FIN", True)


def test_keep_alive_timeout_of_zero_ends_with_the_response(make_bench):
    server = Server()
    bench = make_bench([server], keep_alive_timeout=0.0)
    response = exchange(bench, client := bench.client(), server)[2]
    assert (b"\r\nConnection: close\r\n" in response, bench.end_of(client)) == (True, "FIN")


@pytest.mark.parametrize(("trusted", "named"), [((), b"127.0.0.1"), ((ip_network("127.0.0.0/8"),), b"192.0.2.7")])
def test_header_gets_the_address_of_the_client(make_bench, trusted, named):
    server = Server()
    bench = make_bench([server], request_headers=RequestHeaders(client_address=("X-Real-IP",)), trusted_proxies=trusted)
    claims = b"x_real_ip: forged\r\nX-Forwarded-For: 192.0.2.7" + END
    request = exchange(bench, bench.client(), server, GET[:-2] + claims)[1]
    assert (b"\r\nX-Real-IP: %b\r\n" % named in request, b"forged" in request) == (True, False)


def test_unknown_host_gets_404_unless_a_backend_is_for_it(make_bench):
    routed, other = Server(), Server()
    bench = make_bench([routed, other], routes=(Route(host="shop", backends=(routed.target().key,)),))
    ill = other.target()
    ill.illness = "it answered 500"
    for targets, status in (([routed.target()], b"404"), ([routed.target(), ill], b"503")):
        bench.listener.set_backends(targets, 0)
        (client := bench.client()).send(GET)
        assert bench.receive(client, b"\n").startswith(b"HTTP/1.1 " + status)
