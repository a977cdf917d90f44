"""Health checks over UDP; real sockets and a real name server, time set by hand."""

import socket
import subprocess

import pytest
from tests.support.networks.pair import find_program
from tests.support.proxies.bench import is_readable
from tests.support.waiting import wait_until

from kubevip import BackendCheck
from kubevip.testing import free_port
from kubevip_dataplane._worker.checks import Checker, RateLimiter
from kubevip_dataplane.options import wire_check
from kubevip_dataplane.worker import Loop, Target


def probe(port, respond=lambda: None, **keys):
    """Return the result of one check. `respond` acts as the server, and returns True to let the timeout pass."""
    now = [0.0]
    loop = Loop(lambda: now[0])
    checker = Checker(loop, RateLimiter(loop), wire_check(BackendCheck(interval=60, **keys)), lambda: None)
    target = Target("b", "127.0.0.1", port)
    target.is_unchecked = True
    checker.set_targets([target])

    def step():
        loop.turn(0.01)
        now[0] += bool(respond())
        return checker.take_results()

    try:
        return wait_until(step)["b"]
    finally:
        checker.stop()


@pytest.mark.parametrize(
    ("keys", "response", "reason"),
    [
        ({"type": "udp", "send": "ping", "expect": "pong"}, b"a pong", ""),
        ({"type": "udp", "send": "ping", "expect": "pong"}, b"no", "its answer lacks 'pong'"),
        ({"type": "udp", "send": "ping", "expect": "pong"}, None, "no answer within 1 s"),
        ({"type": "udp", "send": "ping"}, None, ""),
        ({"type": "dns"}, None, "no answer within 1 s"),
    ],
)
def test_response_decides(keys, response, reason):
    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind(("127.0.0.1", 0))

        def respond():
            if is_readable(server):
                _, client = server.recvfrom(99)
                return response is None or not server.sendto(response, client)
            return False

        assert probe(server.getsockname()[1], respond, **keys) == reason


def test_echo_is_no_name_server():
    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind(("127.0.0.1", 0))
        turns = []

        def respond():
            if is_readable(server):
                turns.append(server.sendto(*server.recvfrom(99)))
                return False
            return bool(turns)

        assert probe(server.getsockname()[1], respond, type="dns") == "no answer within 1 s"


@pytest.mark.parametrize("keys", [{"type": "udp", "send": "x"}, {"type": "dns"}])
def test_closed_port_fails(keys):
    assert probe(free_port(), **keys) == "connection refused"


@pytest.mark.process
def test_name_server_is_judged_by_its_answer():
    port = free_port()
    command = [find_program("dnsmasq"), "-d", "-C", "/dev/null", "--no-resolv", "--no-hosts", f"--port={port}"]
    command += ["--bind-interfaces", "--listen-address=127.0.0.1", "--local=/test/", "--host-record=x.test,192.0.2.9"]
    with subprocess.Popen(command, stderr=subprocess.DEVNULL) as server:
        try:
            wait_until(lambda: probe(port, type="dns"), "")
            assert probe(port, type="dns", query="x.test", expect_hex="c0000209") == ""
            assert probe(port, type="dns", query="x.test.", query_type="AAAA", expect_hex="c0000209")
            assert probe(port, type="dns", query="y.test") == "it answered NXDOMAIN"
            assert probe(port, type="dns", query="example.org") == "it answered REFUSED"
        finally:
            server.terminate()


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ({"type": "udp"}, "needs send"),
        ({"type": "dns", "send": "x"}, "makes its own query"),
        ({"type": "dns", "query": "a..b"}, "expected a name like"),
        ({"type": "tcp", "query": "a"}, "query is for dns, not for tcp"),
        ({"type": "dns", "connect_timeout": 1}, "not for dns"),
    ],
)
def test_bad_check_is_refused(keys, message):
    with pytest.raises(ValueError, match=message):
        BackendCheck(**keys)
