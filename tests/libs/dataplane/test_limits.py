"""A limit for each backend, clients that wait for room, and slow starts; both proxies."""

from __future__ import annotations

import socket
from collections import Counter
from collections.abc import Callable, Generator, Sequence

import pytest
from tests.libs.dataplane.clients import answer, ask
from tests.support.proxies.bench import Bench, Server, is_readable, reset
from tests.support.proxies.http_bench import GET, OK, HttpBench
from tests.support.proxies.tcp_bench import TcpBench

from kubevip import Duration
from kubevip_dataplane.options import BackendLimit
from kubevip_dataplane.worker import BUSY, RETRY_SECONDS, Backends, Target
from kubevip_proxy_http._config import Route

Make = Callable[..., Bench]

LIMIT = BackendLimit(connections=1, waiting=2, timeout=Duration(5.0))


@pytest.fixture
def benches() -> Generator[list[Bench]]:
    made: list[Bench] = []
    yield made
    for bench in made:
        bench.close()


@pytest.fixture(params=["tcp", "http"])
def make(request: pytest.FixtureRequest, benches: list[Bench]) -> Make:
    def make_bench(servers: Sequence[Server], limit: BackendLimit) -> Bench:
        if request.param == "http":
            bench: Bench = HttpBench(servers, backend_limit=limit)
        else:
            bench = TcpBench(servers, backendLimit=limit.wire(1))
        benches.append(bench)
        return bench

    return make_bench


def next_taken(bench: Bench, server: Server, taken: socket.socket) -> socket.socket:
    """Return the connection that brings the next client: in HTTP the same one."""
    return taken if isinstance(bench, HttpBench) else bench.taken(server)


def test_clients_are_served_in_order_when_there_is_room(make: Make) -> None:
    server = Server()
    bench = make([server], LIMIT)
    first, second, third = ask(bench), ask(bench), ask(bench)
    taken = bench.taken(server)
    bench.settle()
    assert (bench.connections(), bench.listener.health()["waiting"]) == (3, 2)
    for client in (first, second, third):
        assert not is_readable(server.listening)
        answer(bench, client, taken)
        if client is not third:
            taken = next_taken(bench, server, taken)
    assert bench.listener.health()["waiting"] == 0


def test_client_is_turned_away_when_it_finds_no_room(make: Make) -> None:
    bench = make([Server()], LIMIT)
    _first, second, third = ask(bench), ask(bench), ask(bench)
    bench.until(lambda: bench.listener.health()["waiting"] == 2)
    fourth = ask(bench)
    reason = b"all backends are busy, and 2 clients may wait\n"
    assert turned_away(bench, fourth, reason)
    bench.advance(4.9)
    assert bench.is_quiet(second)
    bench.advance(0.2)
    assert turned_away(bench, second, b"no backend had free capacity within 5 s\n")
    assert turned_away(bench, third, b"no backend had free capacity within 5 s\n")


def turned_away(bench: Bench, client: socket.socket, reason: bytes) -> bool:
    if isinstance(bench, HttpBench):
        said = bench.receive(client, reason)
        return said.startswith(b"HTTP/1.1 503 ")
    return bench.end_of(client) == "RST"


def test_client_that_waits_leaves_its_place(make: Make) -> None:
    server = Server()
    bench = make([server], LIMIT)
    first, second, third = ask(bench), ask(bench), ask(bench)
    taken = bench.taken(server)
    bench.until(lambda: bench.listener.health()["waiting"] == 2)
    reset(second)
    bench.until(lambda: bench.listener.health()["waiting"] == 1)
    answer(bench, first, taken)
    answer(bench, third, next_taken(bench, server, taken))


def test_client_that_waits_gets_a_backend_that_is_added(make: Make) -> None:
    server, added = Server(), Server()
    bench = make([server], LIMIT)
    ask(bench)
    second = ask(bench)
    bench.taken(server)
    bench.until(lambda: bench.listener.health()["waiting"] == 1)
    bench.listener.set_backends([server.target(), added.target()], 0.0)
    answer(bench, second, bench.taken(added))
    added.close()


def test_busy_route_delays_no_other(benches: list[Bench]) -> None:
    servers = [Server(), Server()]
    route = Route(path="/api", backends=(servers[1].target().key,))
    bench = HttpBench(servers, backend_limit=LIMIT, routes=(route,))
    benches.append(bench)
    ask(bench)
    ask(bench)
    bench.until(lambda: bench.listener.health()["waiting"] == 1)
    client = bench.client()
    client.send(GET.replace(b"/", b"/api", 1))
    taken = bench.taken(servers[1])
    bench.receive(taken, b"\r\n\r\n")
    taken.send(OK)
    bench.read(client, len(OK))


def targets(keys: str) -> list[Target]:
    return [Target(key, f"192.0.2.{index}", 80) for index, key in enumerate(keys, 1)]


def shares(backends: Backends, now: float) -> Counter[str]:
    chosen = [backends.choose(now) for _ in range(220)]
    return Counter(one.key for one in chosen if one is not None)


def test_backends_are_busy_when_all_that_are_up_are_full() -> None:
    a, b, c = targets("abc")
    backends = Backends([a, b, c], most_each=2)
    backends.failed(c, "refused", 0.0)
    a.connections = 2
    assert {backends.choose(0.0) for _ in range(4)} == {b}
    assert backends.choose(0.0, [b]) is BUSY
    b.connections = 2
    assert backends.choose(0.0) is BUSY
    assert backends.choose(RETRY_SECONDS) is c
    assert backends.choose(0.0, [a, b, c]) is None


@pytest.mark.parametrize("how", ["added", "refused", "ill"])
def test_backend_begins_slowly_when_it_comes_up(how: str) -> None:
    a, b = targets("ab")
    backends = Backends([a] if how == "added" else [a, b], slow_seconds=10.0)
    match how:
        case "added":
            backends.replace([a, b])
        case "refused":
            backends.failed(b, "refused", 0.0)
            backends.answered(b)
        case _:
            _, ill = targets("ab")
            ill.illness = "it answered 503"
            backends.replace([a, ill])
            backends.replace(targets("ab"))
    assert shares(backends, 50.0)["b"] == pytest.approx(20, abs=1), "a tenth of what the other one gets"
    assert shares(backends, 55.0)["b"] == pytest.approx(73, abs=2), "half"
    backends.replace([a, b])
    assert shares(backends, 55.0)["b"] == pytest.approx(73, abs=2)
    assert shares(backends, 60.0)["b"] == pytest.approx(110, abs=1)


def test_backends_begin_at_once_when_their_listener_does() -> None:
    assert shares(Backends(targets("ab"), slow_seconds=10.0), 0.0)["b"] == 110


def test_limit_that_makes_no_sense_is_refused() -> None:
    with pytest.raises(ValueError, match=r"connections: .* got 0; waiting: .* got -1; timeout: expected more than 0 s"):
        BackendLimit(connections=0, waiting=-1, timeout=Duration(0.0))
