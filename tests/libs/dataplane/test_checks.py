"""The health checks of backends and their results; real sockets, time set by hand."""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import pairwise
from typing import Any

import pytest
from tests.support.proxies.bench import Server, SilentServer, is_readable

from kubevip import BackendCheck, CheckStep
from kubevip_dataplane._worker.checks import PROBES_PER_SECOND, Checker, RateLimiter
from kubevip_dataplane._worker.probe import ExpectedResponse
from kubevip_dataplane.options import wire_check
from kubevip_dataplane.worker import Loop, ProbeSettings, Target


class CheckBench:
    """Backends, and a checker for them."""

    def __init__(self, *servers: Server, **wire: Any) -> None:
        self.time = 1000.0
        self.loop = Loop(lambda: self.time)
        self.servers, self.told = servers, 0
        given = {"type": "tcp", "path": "/", "status": None, "caFile": None, "intervalSeconds": 2.0}
        asked = {**given, "timeoutSeconds": 1.0, "rise": 2, "fall": 3, **wire}
        self.checker = Checker(self.loop, RateLimiter(self.loop), asked, self.tell)
        targets = [server.target() for server in servers]
        for target in targets:
            target.is_unchecked = True
        self.checker.set_targets(targets)

    def tell(self) -> None:
        self.told += 1

    def until(self, is_done: Callable[[], bool]) -> None:
        for _ in range(10_000):
            if is_done():
                return
            self.loop.turn(0.001)
        raise AssertionError("it does not happen")

    def next_probe(self, server: Server) -> socket.socket:
        """Let time pass until `server` is asked, and return the connection."""
        while not is_readable(server.listening):
            self.time += 0.1
            self.loop.turn(0.002)
        taken, _ = server.listening.accept()
        taken.setblocking(False)
        server.taken.append(taken)
        return taken

    def request(self, taken: socket.socket) -> bytes:
        received = bytearray()

        def is_complete() -> bool:
            with suppress(BlockingIOError):
                received.extend(taken.recv(4096))
            return received.endswith(b"\r\n\r\n")

        self.until(is_complete)
        return bytes(received)

    def lose_probe(self, server):
        """Let the next check of `server` find no route."""
        backend = self.checker._backends[server.target().key]
        if backend._probe is not None:
            self.next_probe(server)
            backend._probe.end(None)
        failed_at = backend.failed_at
        backend.target.address = ("255.255.255.255", 1)  # the kernel refuses it, and sends nothing
        while backend.failed_at == failed_at:
            self.time += 0.1
            self.loop.turn(0.002)
        backend.target.address = (server.host, server.port)

    def answer(self, server: Server, *answers: bytes | None) -> None:
        """Answer the next checks with `answers`. None loses the probe."""
        for answer in answers:
            if answer is None:
                self.lose_probe(server)
                continue
            taken = self.next_probe(server)
            self.request(taken)
            taken.send(answer)
            taken.close()
            for _ in range(5):
                self.loop.turn(0.002)


@pytest.fixture
def make_bench() -> Iterator[Callable[..., CheckBench]]:
    made: list[CheckBench] = []

    def make(*servers: Server, **wire: Any) -> CheckBench:
        made.append(CheckBench(*servers, **wire))
        return made[-1]

    yield make
    for bench in made:
        bench.checker.stop()
        for server in bench.servers:
            server.close()


GOOD, BAD = b"HTTP/1.1 204 No Content\r\n\r\n", b"HTTP/1.1 503 x\r\nContent-Length: 0\r\n\r\n"
NOTHING = None


def test_backend_that_answers_badly_is_down(make_bench: Callable[..., CheckBench]) -> None:
    """After `fall` answers, until `rise` good ones."""
    ill = Server()
    bench = make_bench(ill, type="http", path="/healthz")
    taken = bench.next_probe(ill)
    assert bench.request(taken).startswith(b"GET /healthz HTTP/1.1\r\nHost: 127.0.0.1\r\n")
    taken.send(GOOD)
    bench.answer(ill, BAD, BAD)
    assert bench.checker.down() == {}
    bench.answer(ill, BAD)
    assert bench.checker.down() == {ill.target().key: "it answered 503"}
    assert bench.told == 2  # that it passed, and that it fell
    bench.answer(ill, GOOD)
    assert bench.checker.down() != {}
    bench.answer(ill, GOOD)
    assert bench.checker.down() == {}


def test_backend_is_unconfirmed_until_it_passes_after_a_failure(make_bench: Callable[..., CheckBench]) -> None:
    first, second = Server(), Server()
    bench = make_bench(first, second, type="http", fall=1, timeoutSeconds=60.0)
    bench.answer(first, GOOD)
    bench.answer(second, GOOD)
    assert bench.checker.list_unconfirmed() == []
    bench.answer(first, BAD)
    assert bench.checker.list_unconfirmed() == [second.target().key]
    bench.checker.take_results()
    bench.answer(second, GOOD)
    assert (bench.checker.take_results(), bench.checker.list_unconfirmed()) == ({second.target().key: ""}, [])


@pytest.mark.parametrize("next_answer", [GOOD, BAD])
def test_backend_that_rises_first_waits_for_the_other(make_bench, next_answer):
    first, second = Server(), Server()
    bench = make_bench(first, second, type="http", rise=1, fall=1, timeoutSeconds=60.0)
    bench.answer(first, NOTHING)
    bench.answer(second, NOTHING, GOOD)
    assert bench.checker.list_unconfirmed() == [second.target().key]
    bench.answer(first, next_answer, next_answer, next_answer)
    bench.answer(second, GOOD)
    assert bench.checker.list_unconfirmed() == []


def test_second_outage_does_not_confirm_the_backend_that_rose_first(make_bench):
    first, second = Server(), Server()
    bench = make_bench(first, second, type="http", rise=1, fall=1, timeoutSeconds=60.0)
    bench.answer(first, NOTHING)
    bench.answer(second, NOTHING, GOOD)
    bench.answer(first, NOTHING, NOTHING)
    assert bench.checker.list_unconfirmed() == [second.target().key]


def test_backend_that_outlasted_a_short_outage_waits_for_the_other(make_bench):
    first, second = Server(), Server()
    bench = make_bench(first, second, type="http", fall=2, timeoutSeconds=60.0)
    bench.answer(second, GOOD)
    bench.answer(first, GOOD, NOTHING, NOTHING)
    bench.answer(second, NOTHING, GOOD)
    assert bench.checker.list_unconfirmed() == [second.target().key]


def test_failure_just_after_the_outage_confirms_nothing(make_bench):
    """The kernel may still be waiting for the answer to an ARP request that was lost."""
    first, second = Server(), Server()
    bench = make_bench(first, second, type="http", rise=1, fall=1, timeoutSeconds=60.0, intervalSeconds=0.3)
    bench.answer(first, NOTHING)
    bench.answer(second, NOTHING, GOOD)
    bench.answer(first, NOTHING)
    bench.answer(second, GOOD)
    assert bench.checker.list_unconfirmed() == [second.target().key]


def test_lost_probe_does_not_wait_for_the_interval_of_a_dead_backend(make_bench):
    dead, standby = Server(), Server()
    bench = make_bench(dead, standby, type="http", timeoutSeconds=60.0, downSeconds=600.0)
    bench.answer(dead, BAD)
    bench.answer(standby, GOOD, NOTHING, GOOD)
    returned_at = bench.time
    bench.answer(dead, BAD)
    bench.answer(standby, GOOD)
    assert (bench.time - returned_at < 5, bench.checker.list_unconfirmed()) == (True, [])


def test_lost_probe_keeps_a_down_interval_that_is_shorter(make_bench):
    dead, standby = Server(), Server()
    bench = make_bench(dead, standby, type="http", timeoutSeconds=600.0, intervalSeconds=10.0, downSeconds=1.0)
    bench.answer(dead, BAD)
    bench.answer(standby, GOOD, NOTHING, GOOD)
    returned_at = bench.time
    bench.answer(dead, BAD, BAD, BAD)
    assert bench.time - returned_at < 3


@pytest.mark.parametrize("refusal", [BAD, b""])
def test_promoted_standby_waits_for_no_other_backend(make_bench, refusal):
    primary, standby, replica = Server(), Server(), Server()
    bench = make_bench(primary, standby, replica, type="http", rise=1, fall=1, timeoutSeconds=60.0)
    bench.answer(replica, BAD)
    bench.answer(standby, BAD)
    bench.answer(primary, GOOD, GOOD)
    bench.answer(standby, BAD, BAD)
    bench.answer(primary, BAD)
    bench.answer(standby, refusal, GOOD)
    assert bench.checker.list_unconfirmed() == []


def test_former_primary_that_returns_with_the_network_waits_for_the_active_backend(make_bench):
    former, active = Server(), Server()
    bench = make_bench(former, active, type="http", rise=1, fall=1, timeoutSeconds=60.0)
    bench.answer(former, BAD)
    bench.answer(active, GOOD, GOOD)
    bench.answer(former, BAD, BAD)
    bench.answer(active, NOTHING)
    bench.answer(former, NOTHING, GOOD)
    assert bench.checker.list_unconfirmed() == [former.target().key]


def test_backend_that_rises_first_after_a_second_outage_waits_for_the_other(make_bench):
    first, second = Server(), Server()
    bench = make_bench(first, second, type="http", rise=1, fall=1, timeoutSeconds=60.0)
    bench.answer(second, NOTHING)
    bench.answer(first, NOTHING, GOOD, NOTHING)
    bench.answer(second, NOTHING, NOTHING, GOOD)
    assert bench.checker.list_unconfirmed() == [second.target().key]


@pytest.mark.parametrize(
    ("kind", "status", "answer", "reason"),
    [
        ("http", 200, GOOD, "it answered 204"),
        ("http", None, b"SSH-2.0\r\n", "it does not answer in HTTP/1.1"),
        ("http", None, b"", "it ended the connection without an answer"),
    ],
)
def test_first_bad_answer_counts(
    make_bench: Callable[..., CheckBench], kind: str, status: int | None, answer: bytes, reason: str
) -> None:
    server = Server()
    bench = make_bench(server, type=kind, status=status)
    bench.answer(server, answer)
    bench.until(lambda: bench.told > 0)
    assert bench.checker.down() == {server.target().key: reason}


def test_backends_that_do_not_accept_are_down(make_bench: Callable[..., CheckBench]) -> None:
    refusing, silent, well = Server(), SilentServer(), Server()
    refusing.stop()
    bench = make_bench(refusing, silent, well)
    for _ in range(60):
        bench.time += 0.1
        bench.loop.turn(0.002)
    assert bench.checker.down() == {
        refusing.target().key: "connection refused",
        silent.target().key: "no answer within 1 s",
    }


def test_no_backend_passes_while_the_ca_file_is_missing(make_bench: Callable[..., CheckBench]) -> None:
    bench = make_bench(Server(), type="tls", caFile="/nowhere/ca.crt")
    bench.until(lambda: bench.told > 0)
    assert [*bench.checker.down().values()] == ["the TLS files for this backend cannot be used"]
    assert "/nowhere/ca.crt cannot be used" in bench.checker.problem


def test_backends_are_asked_in_turn_when_there_are_many() -> None:
    """The checks per second are bounded for any number of backends, and each backend has its turn."""
    now, asked = 1000.0, list[int]()
    loop = Loop(lambda: now)
    pace = RateLimiter(loop)
    for number in range(3 * PROBES_PER_SECOND):
        pace.call(lambda number=number: asked.append(number))
    counts: list[int] = []
    for _ in range(300):
        now += 0.01
        loop.turn(0)
        counts.append(len(asked))
    assert counts[99] == pytest.approx(PROBES_PER_SECOND, rel=0.05)
    assert asked == list(range(3 * PROBES_PER_SECOND))


def test_check_begins_with_the_proxy_header(make_bench: Callable[..., CheckBench]) -> None:
    """But not on another port, where another program answers."""
    server, agent = Server(), Server()
    bench = make_bench(server, type="http", proxyProtocol="v1")
    taken = bench.next_probe(server)
    line = f"PROXY TCP4 127.0.0.1 127.0.0.1 {taken.getpeername()[1]} {server.port}\r\n"
    assert bench.request(taken).startswith(line.encode() + b"GET / ")
    bench = make_bench(Server(), type="http", proxyProtocol="v1", port=agent.port)
    bench.servers += (agent,)
    assert bench.request(bench.next_probe(agent)).startswith(b"GET / ")


def test_all_backends_are_checked_at_once_after_a_start(make_bench: Callable[..., CheckBench]) -> None:
    """Until its first check each backend counts as up, also a replica that must get no client."""
    bench = make_bench(Server(), Server(), Server(), type="http", intervalSeconds=60.0)
    bench.until(lambda: all(is_readable(server.listening) for server in bench.servers))


def test_answer_that_stays_open_without_the_text_is_bad(make_bench: Callable[..., CheckBench]) -> None:
    server = Server()
    bench = make_bench(server, sendHex=b"ROLE\r\n\r\n".hex(), expectHex=b"master".hex())
    taken = bench.next_probe(server)
    assert bench.request(taken) == b"ROLE\r\n\r\n"
    taken.send(b"slave")
    bench.loop.turn(1)
    bench.time += 1.0
    bench.until(lambda: bench.told > 0)
    assert bench.checker.down() == {server.target().key: "its answer lacks 'master'"}


@pytest.mark.parametrize(
    ("answer", "while_open", "at_the_end"),
    [
        (b"HTTP/1.1 200 OK\r\n\r\nall ready", "", ""),
        (b"HTTP/1.1 103 x\r\n\r\nHTTP/1.1 200 OK\r\n\r\nready", "", ""),
        (b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nrea\r\n2;a\r\ndy\r\n", "", ""),
        (b"HTTP/1.1 200 OK\r\nState: ready\r\n\r\n", None, "its answer lacks 'ready'"),
        (b"HTTP/1.1 503 x\r\n\r\nready", "it answered 503", "it answered 503"),
        (b"HTTP/1.1 2", None, "it does not answer in HTTP/1.1"),
    ],
)
def test_expected_text_is_searched_in_the_body(answer: bytes, while_open: str | None, at_the_end: str) -> None:
    expectation = ExpectedResponse(is_http=True, status=None, text=b"ready")
    assert [expectation.evaluate(answer, is_complete=it) for it in (False, True)] == [while_open, at_the_end]


@pytest.mark.parametrize(
    ("keys", "said"),
    [
        ({"type": "tcp", "port": 0}, "expected a port"),
        ({"type": "tcp", "host": "a"}, "host is for tls, http and https, not for tcp"),
        ({"type": "http", "host": "a\r\nB: c"}, "expected a host"),
        ({"type": "http", "send": "a"}, "send: expected a whole request"),
        ({"type": "http", "path": "/a", "send": "GET / HTTP/1.0\r\n\r\n"}, "excludes path and method"),
        ({"type": "http", "then": (CheckStep(send="a"),)}, "then is for tcp and tls"),
        ({"type": "tcp", "expect_pattern": "("}, "expectPattern: expected a regular expression"),
        ({"type": "tcp", "expect_pattern": "a", "expect": "a"}, "expectPattern excludes expect"),
        ({"type": "tcp", "connect_timeout": 0}, "connectTimeout: expected 10ms-1h"),
        ({"type": "tcp", "retry_interval": 0}, "retryInterval: expected 100ms-1h"),
        ({"type": "tcp", "send": "a", "send_hex": "61"}, "not both"),
        ({"type": "tcp", "expect_hex": "6"}, "pairs of hexadecimal digits"),
        ({"type": "tcp", "expect": ""}, "1-4096 bytes"),
    ],
)
def test_check_that_cannot_work_is_refused(keys: dict[str, Any], said: str) -> None:
    with pytest.raises(ValueError, match=said):
        BackendCheck(**keys)


@pytest.mark.parametrize(
    "answer",
    [
        b"HTTP/1.0 200\nServer: nc\n\nfine",
        b"HTTP/1.1 100 Continue\n\nHTTP/1.1 404 x\nTransfer-Encoding: chunked\n\n2\nfi\n2\r\nne\r\n0\n\n",
    ],
)
def test_check_accepts_bare_line_feeds_and_a_range(answer: bytes) -> None:
    check = BackendCheck(type="http", status="200-404", expect="fine")
    assert ProbeSettings(wire_check(check)).expectation.evaluate(answer, is_complete=True) == ""


def test_connect_timeout_ends_before_a_long_timeout(make_bench):
    dead, slow = SilentServer(), Server()
    bench = make_bench(dead, slow, **wire_check(BackendCheck(type="http", connect_timeout=1, timeout=10)))
    taken = bench.next_probe(slow)
    bench.request(taken)
    bench.time += 1.1
    bench.until(lambda: bench.checker.down() == {dead.target().key: "no connection within 1 s"})
    bench.time += 8
    bench.loop.turn(0)
    assert slow.target().key not in bench.checker.down()
    bench.time += 1
    bench.until(lambda: slow.target().key in bench.checker.down())


def test_pause_follows_the_state_of_the_backend(make_bench):
    server = Server()
    check = BackendCheck(type="http", interval=5, retry_interval=1, down_interval=3, timeout=60, rise=2, fall=2)
    bench, times = make_bench(server, **wire_check(check)), []
    for answer in (GOOD, BAD, BAD, GOOD, GOOD, GOOD):
        bench.answer(server, answer)
        times.append(bench.time)
    assert [round(after - before) for before, after in pairwise(times)] == [5, 1, 3, 1, 5]


def test_check_of_http_sends_a_given_request(make_bench):
    server = Server()
    check = BackendCheck(type="http", send="POST /up HTTP/1.0\r\nHost: ${backend}\r\n\r\n")
    bench = make_bench(server, **wire_check(check))
    assert bench.request(bench.next_probe(server)) == b"POST /up HTTP/1.0\r\nHost: 127.0.0.1:%d\r\n\r\n" % server.port


@pytest.mark.parametrize(("last", "reason"), [(b"250 b", ""), (b"550 220", "its answer does not match expectPattern")])
def test_dialogue_waits_for_each_answer(make_bench, last, reason):
    server = Server()
    steps = (CheckStep(send="HELO\r\n\r\n", expect_pattern="^2"), CheckStep(expect="b"), CheckStep(send="QUIT"))
    bench = make_bench(server, **wire_check(BackendCheck(type="tcp", expect="220", then=steps)))
    taken = bench.next_probe(server)
    bench.loop.turn(0.002)
    assert not is_readable(taken)
    taken.send(b"220 a")
    assert bench.request(taken) == b"HELO\r\n\r\n"
    taken.send(last)
    taken.shutdown(socket.SHUT_WR)
    bench.until(lambda: bench.told and is_readable(taken))
    assert (bench.checker.take_results(), taken.recv(9)) == ({server.target().key: reason}, b"" if reason else b"QUIT")


@pytest.mark.parametrize("name", ["family", "is_drained", "is_unchecked"])
def test_plugin_can_set_the_released_attributes_of_a_target(name):
    target = Target("a", "192.0.2.1", 80)
    setattr(target, name, 1)
    assert getattr(target, name) == 1


def test_port_check_does_not_reach_the_application(make_bench):
    """A stall of 200 ms lets the kernel send its delayed ACK, so one of several servers may see its check."""
    seen = 0
    for _ in range(3):
        bench = make_bench(server := Server())
        bench.until(lambda bench=bench: bench.told)
        assert bench.checker.take_results() == {server.target().key: ""}
        seen += is_readable(server.listening)
    assert seen <= 1
