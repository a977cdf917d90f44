"""Clients wait while their last backend restarts; both proxies."""

import pytest
from attrs import evolve
from tests.libs.dataplane.clients import answer, ask
from tests.support.proxies.bench import Server, own_address, reset
from tests.support.proxies.http_bench import GET, HttpBench
from tests.support.proxies.tcp_bench import TcpBench

from kubevip_dataplane.options import BackendLimit
from kubevip_proxy_http._config import HttpOptions, Route
from kubevip_proxy_tcp._config import TcpOptions, wire_options


class ConfiguredTcpBench(TcpBench):
    def wire(self, options):
        return wire_options(TcpOptions(**options), 1)


only_http = pytest.mark.parametrize("serve", [HttpBench], indirect=True)


@pytest.fixture
def server():
    return Server(own_address())


@pytest.fixture(params=[ConfiguredTcpBench, HttpBench])
def serve(request, server):
    def make(*others, **options):
        bench = request.param([server, *others], **options)
        request.addfinalizer(bench.close)
        return bench

    return make


def waits(bench, client):
    bench.settle()
    return bench.is_quiet(client)


def test_client_is_served_once_after_a_restart(serve, server):
    bench = serve()
    server.close()
    client = bench.client()
    client.send(b"POST" + GET[3:])
    for _ in range(2):
        assert waits(bench, client)
        bench.advance(1)
    assert bench.listener.health()["waiting"] == 1
    restarted = bench.server(host=server.host, port=server.port)
    bench.advance(1)
    answer(bench, client, bench.taken(restarted))
    bench.advance(5)
    assert bench.is_quiet(restarted.listening)
    assert bench.listener.health()["waiting"] == 0


def test_no_client_waits_for_a_backend_that_stays_down(serve, server):
    bench = serve()
    server.close()
    first = ask(bench)
    assert waits(bench, first)
    bench.advance(3)
    assert not waits(bench, first)
    assert not waits(bench, ask(bench))


def test_no_client_waits_after_a_failed_check(serve, server):
    bench = serve()
    server.close()
    assert waits(bench, ask(bench))
    target = server.target()
    target.illness = "refused"
    bench.listener.set_backends([target], 0)
    assert not waits(bench, ask(bench))


def test_no_client_waits_with_explicit_tries(serve, server):
    bench = serve(tries=3)
    server.close()
    assert not waits(bench, ask(bench))


@pytest.mark.parametrize("options", [TcpOptions(), HttpOptions()])
def test_setting_tries_to_its_default_is_an_edit(options):
    assert options.tries == 3
    assert options == evolve(options) != evolve(options, tries=3)


def test_client_that_left_is_not_tried_again(serve, server):
    bench = serve()
    server.close()
    client = ask(bench)
    assert waits(bench, client)
    reset(client)
    bench.settle()
    restarted = bench.server(host=server.host, port=server.port)
    bench.advance(1)
    assert bench.is_quiet(restarted.listening)
    assert bench.connections() == 0


def test_max_connections_limits_the_waiting_clients(serve, server):
    bench = serve(max_connections=2)
    server.close()
    assert all(waits(bench, ask(bench)) for _ in range(4))
    assert bench.listener.health()["waiting"] == 2


@only_http
def test_request_that_the_backend_got_does_not_wait(serve, server):
    bench = serve()
    client = ask(bench)
    bench.read(bench.taken(server), len(GET))
    server.stop()
    assert waits(bench, ask(bench))
    server.close()
    assert bench.read(client, 12) == b"HTTP/1.1 502"


@only_http
def test_request_does_not_wait_for_another_route(serve, server):
    dead = Server(own_address())
    dead.close()
    bench = serve(dead, routes=(Route(host="y", backends=(dead.target().key,)),))
    request = GET.replace(b"x", b"y")
    bench.client().send(request)
    bench.settle()
    bench.advance(3)
    server.close()
    assert waits(bench, ask(bench))
    client = bench.client()
    client.send(request)
    assert bench.read(client, 12) == b"HTTP/1.1 502"


def test_client_that_closed_is_not_tried_again(serve, server):
    bench = serve()
    server.close()
    client = ask(bench)
    assert waits(bench, client)
    client.close()
    bench.settle()
    restarted = bench.server(host=server.host, port=server.port)
    bench.advance(1)
    assert bench.is_quiet(restarted.listening)


def test_later_restart_of_a_quiet_backend_is_hidden_too(serve, server):
    bench = serve()
    server.close()
    assert waits(bench, ask(bench))
    bench.advance(3)
    bench.advance(600)
    assert waits(bench, ask(bench))


def test_backend_limit_bounds_the_waiting_clients(serve, server):
    bench = serve(backend_limit=BackendLimit(connections=5, waiting=1))
    server.close()
    assert [waits(bench, ask(bench)) for _ in range(2)] == [True, False]
