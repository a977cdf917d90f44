"""The bytes between a client and its backend; real sockets, the worker's loop turned by hand."""

from __future__ import annotations

import gc
import os
import random
import select
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Literal

import pytest
from tests.support.proxies.tcp_bench import Server, TcpBench, is_readable, reset

from kubevip_dataplane._worker.resources import BUFFER_BYTES
from kubevip_dataplane.worker import End, encode_header

Make = Callable[..., TcpBench]


def _exchange(bench: TcpBench, one: socket.socket, other: socket.socket, sizes: tuple[int, int], seed: int) -> None:
    """Send random bytes both ways at once, with pauses of the readers, and compare; then both half-closes."""
    rng = random.Random(seed)
    sent = [rng.randbytes(size) for size in sizes]
    ends = (one, other)
    done, heard, finished = [0, 0], [bytearray(), bytearray()], [False, False]

    def step() -> bool:
        for index in (0, 1):
            if done[index] < sizes[index]:
                with suppress(BlockingIOError):
                    piece = sent[index][done[index] : done[index] + rng.choice((1, 100, 5_000, 300_000))]
                    done[index] += ends[index].send(piece)
                if done[index] == sizes[index]:
                    ends[index].shutdown(socket.SHUT_WR)
            if rng.random() < 0.7 and not finished[index]:
                with suppress(BlockingIOError):
                    data = ends[1 - index].recv(rng.choice((10, 10_000, 1_000_000)))
                    heard[index] += data
                    finished[index] = not data
        return all(finished)

    bench.until(step)
    assert [bytes(data) for data in heard] == sent


@pytest.mark.parametrize(
    "sizes", [(1, 1), (100, 0), (BUFFER_BYTES, BUFFER_BYTES), (300_000, 10), (8 << 20, 3 << 20)], ids=str
)
def test_relay_passes_bytes_unchanged_in_both_directions(make_bench: Make, sizes: tuple[int, int]) -> None:
    server = Server()
    bench = make_bench([server])
    client, taken = bench.pair(server)
    if not all(sizes):
        taken.shutdown(socket.SHUT_WR)
        sizes = (sizes[0], 0)
        client.sendall(b"x" * sizes[0])
        client.shutdown(socket.SHUT_WR)
        assert bench.read(taken, sizes[0]) == b"x" * sizes[0]
    else:
        _exchange(bench, client, taken, sizes, seed=sum(sizes))
    bench.until(lambda: bench.connections() == 0)
    assert bench.listener.health()["traffic"] == {server.target().key: (0, 1, sum(sizes))}


def test_relay_acks_promptly_after_a_client_spoke_first(make_bench: Make) -> None:
    server = Server()
    bench = make_bench([server])
    (client := bench.client()).send(b"hi")
    taken = bench.taken(server)
    assert bench.read(taken, 2) == b"hi"
    taken.send(b"head")
    assert bench.read(client, 4) == b"head"
    (relayed,) = bench.listener._connections
    assert relayed._server.sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK), "or the body would wait 40 ms"


def test_relay_splices_bulk_and_copies_small_messages(make_bench: Make, monkeypatch: pytest.MonkeyPatch) -> None:
    calls: list[int] = []
    splice = os.splice

    def counting(*args: int, **kwargs: int) -> int:
        calls.append(1)
        return splice(*args, **kwargs)

    monkeypatch.setattr(os, "splice", counting)
    server = Server()
    bench = make_bench([server])
    client, taken = bench.pair(server)
    data = random.Random(1).randbytes(4 << 20)
    heard = bytearray()
    rest = memoryview(data)

    def step() -> bool:
        nonlocal rest
        with suppress(BlockingIOError):
            rest = rest[client.send(rest) :]
        with suppress(BlockingIOError):
            heard.extend(taken.recv(1 << 20))
        return len(heard) == len(data)

    bench.until(step)
    assert bytes(heard) == data
    assert calls
    bench.settle()
    for word in (b"one", b"two"):  # the first of them may still be spliced
        calls.clear()
        client.send(word)
        assert bench.read(taken, 3) == word
    assert not calls


def test_relay_copies_bulk_when_there_are_no_pipes(make_bench: Make, monkeypatch: pytest.MonkeyPatch) -> None:
    """No descriptors are left for a pipe: bytes are copied."""
    server = Server()
    bench = make_bench([server])
    monkeypatch.setattr(bench.resources.pipes, "take", lambda: None)
    client, taken = bench.pair(server)
    _exchange(bench, client, taken, (2 << 20, 2 << 20), seed=3)


def test_client_hears_a_server_that_speaks_first(make_bench: Make) -> None:
    server = Server()
    bench = make_bench([server])
    client, taken = bench.pair(server)
    taken.send(b"220 ready")
    assert bench.read(client, 9) == b"220 ready"


def test_client_gets_the_end_of_a_server_that_leaves_at_once(make_bench: Make) -> None:
    server = Server()
    bench = make_bench([server])
    client, taken = bench.pair(server)
    taken.close()
    assert bench.end_of(client) == "FIN"


def test_client_gets_the_answer_after_its_half_close(make_bench: Make) -> None:
    server = Server()
    bench = make_bench([server])
    client, taken = bench.pair(server)
    client.send(b"question")
    client.shutdown(socket.SHUT_WR)
    assert bench.read(taken, 8) == b"question"
    assert bench.end_of(taken) == "FIN"
    assert bench.is_quiet(client)
    taken.send(b"answer")
    assert bench.read(client, 6) == b"answer"
    taken.close()
    assert bench.end_of(client) == "FIN"
    bench.until(lambda: bench.connections() == 0)


def test_server_hears_the_client_after_its_half_close(make_bench: Make) -> None:
    server = Server()
    bench = make_bench([server])
    client, taken = bench.pair(server)
    taken.shutdown(socket.SHUT_WR)
    assert bench.end_of(client) == "FIN"
    client.send(b"more")
    assert bench.read(taken, 4) == b"more"
    client.close()
    assert bench.end_of(taken) == "FIN"
    bench.until(lambda: bench.connections() == 0)


def test_relay_passes_on_a_request_that_ended_early(make_bench: Make) -> None:
    """Bytes and FIN lie in the queue before the relay accepts."""
    server = Server()
    bench = make_bench([server])
    client = bench.client()
    client.send(b"early")
    client.shutdown(socket.SHUT_WR)
    taken = bench.taken(server)
    assert bench.read(taken, 5) == b"early"
    assert bench.end_of(taken) == "FIN"


def test_relay_passes_on_a_request_that_ended_during_tries(make_bench: Make) -> None:
    """The FIN was reported before there was a backend, and the kernel does not repeat that event."""
    from tests.support.proxies.tcp_bench import SilentServer

    silent, server = SilentServer(), Server()
    bench = make_bench([silent, server])
    client = bench.client()
    bench.settle()
    bench.advance(0.3)  # it is watched now
    client.send(b"early")
    client.shutdown(socket.SHUT_WR)
    bench.settle()
    bench.advance(1.0)
    taken = bench.taken(server)
    assert bench.read(taken, 5) == b"early"
    assert bench.end_of(taken) == "FIN"


def test_server_gets_the_reset_of_the_client(make_bench: Make) -> None:
    server = Server()
    bench = make_bench([server])
    client, taken = bench.pair(server)
    client.send(b"x")
    assert bench.read(taken, 1) == b"x"
    reset(client)
    assert bench.end_of(taken) == "RST"
    assert bench.connections() == 0


def test_client_gets_data_and_then_the_reset_of_the_server(make_bench: Make) -> None:
    server = Server()
    bench = make_bench([server])
    client, taken = bench.pair(server)
    taken.send(b"part")
    reset(taken)
    assert bench.read(client, 4) == b"part"
    assert bench.end_of(client) == "RST"


def test_connections_stay_when_another_backend_dies(make_bench: Make) -> None:
    dying, healthy = Server(), Server()
    bench = make_bench([dying, healthy])
    first, at_dying = bench.pair(dying)
    second, at_healthy = bench.pair(healthy)
    reset(at_dying)
    assert bench.end_of(first) == "RST"
    second.send(b"still")
    assert bench.read(at_healthy, 5) == b"still"


@pytest.mark.parametrize("who_reads_slowly", ["server", "client"])
def test_slow_reader_stops_its_sender_and_loses_nothing(make_bench: Make, who_reads_slowly: str) -> None:
    """The relay holds one buffer or one pipe, however much the sender has."""
    server = Server()
    bench = make_bench([server])
    client, taken = bench.pair(server)
    writer, reader = (client, taken) if who_reads_slowly == "server" else (taken, client)
    rng = random.Random(5)
    sent = bytearray()
    waits = 0
    while waits < 50:  # turns in a row in which the writer could send nothing
        piece = rng.randbytes(1 << 16)
        try:
            sent += piece[: writer.send(piece)]
            waits = 0
        except BlockingIOError:
            waits += 1
        bench.loop.turn(0.001)
    limit = 64 << 20  # far above the kernel's buffers for a socket, which depend on its settings
    assert len(sent) < limit
    writer.setblocking(False)
    writer.shutdown(socket.SHUT_WR)
    heard = bytearray()

    def step() -> bool:
        try:
            data = reader.recv(1 << 20)
        except BlockingIOError:
            return False
        heard.extend(data)
        return not data

    bench.until(step)
    assert heard == sent


def test_relay_frees_both_ends_when_a_waiting_sender_resets(make_bench: Make) -> None:
    server = Server()
    bench = make_bench([server])
    client, _taken = bench.pair(server)
    waits = 0
    while waits < 50:
        try:
            client.send(bytes(1 << 16))
            waits = 0
        except BlockingIOError:
            waits += 1
        bench.loop.turn(0.001)
    reset(client)
    bench.until(lambda: bench.connections() == 0)


def test_relay_goes_on_after_urgent_bytes(make_bench: Make) -> None:
    """A read stops before an urgent byte, so a short one does not mean that the socket is empty."""
    server = Server()
    bench = make_bench([server])
    client, taken = bench.pair(server)
    client.send(b"before")
    client.send(b"!", socket.MSG_OOB)
    client.send(b"after")
    assert bench.read(taken, 11) == b"beforeafter"


def test_relay_resets_idle_connections_only(make_bench: Make) -> None:
    """A reset, because an end would look as if the data were complete."""
    server = Server()
    bench = make_bench([server], idleSeconds=60.0)
    idle, at_idle = bench.pair(server)
    busy, at_busy = bench.pair(server)
    for _ in range(3):
        bench.advance(25.0)
        at_busy.send(b"x")
        assert bench.read(busy, 1) == b"x"
    assert bench.end_of(idle) == "RST"
    assert bench.end_of(at_idle) == "RST"
    busy.send(b"y")
    assert bench.read(at_busy, 1) == b"y"


@pytest.mark.process
def test_relay_keeps_a_quiet_connection_until_its_timeout(make_bench: Make) -> None:
    server = Server()
    bench = make_bench([server])
    client, taken = bench.pair(server)
    for _ in range(110):
        bench.advance(30.0)  # 55 minutes
    assert bench.is_quiet(client)
    taken.send(b"x")
    assert bench.read(client, 1) == b"x"


def test_sockets_have_keepalive_and_no_delay(make_bench: Make) -> None:
    server = Server()
    bench = make_bench([server], keepaliveSeconds=20.0)
    bench.pair(server)
    bench.advance(20.0)
    (connection,) = bench.listener._connections
    assert connection._server is not None
    for end in (connection._client, connection._server):
        sock = end.sock
        options = [
            sock.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE),
            sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE),
            sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT),
            sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY),
        ]
        assert options == [1, 20, 3, 1]


def test_relay_leaves_nothing_open_after_many_connections(make_bench: Make, request: pytest.FixtureRequest) -> None:
    server = Server()
    bench = make_bench([server])
    gc.collect()  # sockets that other tests left to the collector
    before = len(os.listdir("/proc/self/fd"))
    gc.disable()
    request.addfinalizer(gc.enable)
    for number in range(50):
        client, taken = bench.pair(server)
        client.send(b"x")
        assert bench.read(taken, 1) == b"x"
        (reset if number % 2 else socket.socket.close)(client)
        taken.close()
        bench.until(lambda: bench.connections() == 0)
    assert len(os.listdir("/proc/self/fd")) == before
    assert not any(isinstance(one, End) for one in gc.get_objects()), "left to the collector, which seldom comes"
    assert not bench.loop._sources.keys() - {bench.listener._acceptor.sock.fileno()}


def test_loop_drops_events_of_a_closed_descriptor(make_bench: Make) -> None:
    """Within one turn the end of one connection must not free a number that a new client then gets."""
    server = Server()
    bench = make_bench([server])
    pairs = [bench.pair(server) for _ in range(20)]
    for client, taken in pairs:  # ends of both sides are reported in the same turn as the new clients
        reset(client)
        reset(taken)
    fresh = [bench.client() for _ in range(20)]
    taken_fresh = [bench.taken(server) for _ in fresh]
    for number, sock in enumerate(fresh):
        sock.send(bytes([number]))
    assert sorted(bench.read(sock, 1) for sock in taken_fresh) == [bytes([number]) for number in range(20)]
    assert not any(is_readable(sock) for sock in fresh)
    assert select.EPOLLET  # Linux


@pytest.mark.parametrize("version", ["v1", "v2"])
def test_backend_is_told_of_the_client(make_bench: Make, version: Literal["v1", "v2"]) -> None:
    """From one proxy to the next, and the relayed bytes stay as they are."""
    server = Server()
    bench = make_bench([server], proxyProtocol=version, proxyProtocolFrom=["127.0.0.0/8"])
    client = bench.client()
    told = encode_header("v1", ("192.0.2.7", 40000), bench.place)
    client.send(told[:9])
    bench.settle()
    client.send(told[9:] + b"hello")
    taken = bench.taken(server)
    expected = encode_header(version, ("192.0.2.7", 40000), bench.place)
    assert bench.read(taken, len(expected) + 5) == expected + b"hello"


def test_proxy_that_names_no_client_is_left(make_bench: Make) -> None:
    bench = make_bench(proxyProtocolFrom=["127.0.0.0/8"])
    wrong, silent = bench.client(), bench.client()
    wrong.send(b"GET / HTTP/1.1\r\n")
    assert bench.end_of(wrong) in ("FIN", "RST")
    bench.settle()
    bench.advance(6.0)
    assert bench.end_of(silent) == "FIN"
