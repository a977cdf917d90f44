"""The checks `tcp`, `http` and `process`, against real sockets and processes."""

import os
import select
import shutil
import socket
import ssl
import subprocess
from contextlib import asynccontextmanager, suppress
from ipaddress import ip_address

import pytest
from anyio import (
    BrokenResourceError,
    EndOfStream,
    create_task_group,
    create_tcp_listener,
    fail_after,
    move_on_after,
    sleep_forever,
)
from anyio.streams.tls import TLSListener
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from tests.support.certificates import make_certificate
from tests.support.networks.ipv6 import has_ipv6_loopback

from kubevip import CheckResult, Machine, Outlook, Section, Target, VirtualIP, structure
from kubevip.errors import ConfigError
from kubevip.testing import check_health_check, free_port, make_host
from kubevip_checks.plugin import HTTP, PROCESS, TCP

pytestmark = pytest.mark.anyio

HERE = Target(address="127.0.0.1", port=0)
GOOD = CheckResult(is_good=True)


@pytest.fixture
def opened(tmp_path):
    def open_check(provider, **keys):
        return provider.open(structure(Section(provider="", data=keys), provider.config), make_host(tmp_path))

    return open_check


class Server:
    """Sends `answer` for each request; None: it stays silent."""

    def __init__(self, answer=b"HTTP/1.1 200 OK\r\n\r\n"):
        self.answer, self.port, self.requests = answer, free_port(), []

    async def _serve(self, stream):
        with suppress(BrokenResourceError, EndOfStream, ssl.SSLError):
            async with stream:
                self.requests.append(await stream.receive())
                if self.answer is None:
                    await sleep_forever()
                await stream.send(self.answer)

    @asynccontextmanager
    async def running(self, context=None):
        listener = await create_tcp_listener(local_host="127.0.0.1", local_port=self.port)
        if context is not None:
            listener = TLSListener(listener, context, standard_compatible=False)
        async with listener, create_task_group() as tg:
            tg.start_soon(listener.serve, self._serve)
            yield self
            tg.cancel_scope.cancel()


async def test_tcp_check_follows_the_port(opened):
    server = Server()
    async with opened(TCP, port=server.port) as check:
        assert (await check.probe(HERE)).reason == f"127.0.0.1:{server.port}: connection refused"
        async with server.running():
            assert await check.probe(HERE) == GOOD


@pytest.mark.parametrize(("address", "family"), [("127.0.0.2", socket.AF_INET), ("::1", socket.AF_INET6)])
async def test_tcp_check_fills_the_queue_of_a_local_service(opened, address, family):
    if address == "::1" and not has_ipv6_loopback():
        pytest.skip("no IPv6 here")
    with socket.create_server((address, 0), family=family) as server:
        async with opened(TCP, address=address, port=server.getsockname()[1]) as check:
            assert await check.probe(HERE) == GOOD
        server.settimeout(5)
        with server.accept()[0] as queued:
            assert queued.recv(1) == b""  # a service would log a reset as an error


async def test_tcp_check_of_another_address_stays_unseen(opened):
    """A stall of 200 ms lets the kernel send its delayed ACK, so one of several servers may see its check."""
    seen = 0
    for _ in range(3):
        with socket.create_server(("127.0.0.1", 0)) as server:
            # Linux delivers 0.0.0.0 locally, although it is no loopback address.
            async with opened(TCP, address="0.0.0.0", port=server.getsockname()[1]) as check:
                assert await check.probe(HERE) == GOOD
            poll = select.poll()
            poll.register(server, select.POLLIN)
            seen += len(poll.poll(0))
    assert seen <= 1


async def test_tcp_check_keeps_the_contract(opened):
    port, listeners = free_port(), []

    async def listen():
        listeners.append(await create_tcp_listener(local_host="127.0.0.1", local_port=port))

    await listen()
    await check_health_check(lambda: opened(TCP, port=port), spoil=lambda: listeners.pop().aclose(), mend=listen)
    await listeners.pop().aclose()


async def test_http_check_keeps_the_contract(opened):
    def answering(answer):
        async def change():
            server.answer = answer

        return change

    async with Server().running() as server:
        await check_health_check(
            lambda: opened(HTTP, port=server.port, path="/healthz?a=b", host="shop.example"),
            spoil=answering(b"HTTP/1.1 503 No\r\n\r\n"),
            mend=answering(server.answer),
            hang=answering(None),
        )
    assert server.requests[0].startswith(b"GET /healthz?a=b HTTP/1.1\r\nHost: shop.example\r\n")


@pytest.mark.parametrize(
    ("answer", "keys", "problem"),
    [
        (b"HTTP/1.0 302 Found\r\n\r\n", {}, ""),
        (b"HTTP/1.1 103 Hints\r\n\r\nHTTP/1.1 204 None\r\n\r\n", {}, ""),
        (b"HTTP/1.1 401 No\r\n\r\n", {"status": 401}, ""),
        (b"HTTP/1.1 200 OK\r\n\r\n", {"status": 204}, "status 200"),
        (b"SSH-2.0-OpenSSH\r\n\r\n", {}, "the answer is not HTTP"),
        (b"HTTP/1.1 200 OK\r\nX: " + b"x" * 200_000, {}, "the answer is not HTTP"),
        (b"HTTP/1.1 2", {}, "the connection ended without an answer"),
    ],
    ids=["redirect", "hints", "wanted", "unwanted", "ssh", "endless", "cut"],
)
async def test_http_check_judges_the_answer(opened, answer, keys, problem):
    async with Server(answer).running() as server, opened(HTTP, port=server.port, **keys) as check:
        result = await check.probe(HERE)
    assert (result.is_good, result.reason.partition("/: ")[2]) == (not problem, problem)


@pytest.mark.process
async def test_https_check_verifies_only_with_an_authority(opened, tmp_path):
    pair = make_certificate("a", "shop.example", key=Ed25519PrivateKey.generate(), is_ca=True)
    certificate, key = pair.write(tmp_path / "crt", tmp_path / "key")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)

    async def reason(**keys):
        async with opened(HTTP, port=server.port, tls=True, **keys) as check:
            return (await check.probe(HERE)).reason

    async with Server().running(context) as server:
        assert await reason() == ""
        assert await reason(caFile=str(certificate), host="shop.example") == ""
        assert "the certificate is refused" in await reason(caFile=str(certificate), host="other.example")
        assert "caFile /nowhere: no such file" in await reason(caFile="/nowhere")


@pytest.fixture
def start(tmp_path):
    """Start processes with a name that no other one has: it is longer than the kernel keeps, and has a ") " in it."""
    program, started = tmp_path / f"a) {os.getpid()}-is-too-long", []
    program.symlink_to(shutil.which("sleep"))

    def start_one():
        started.append(subprocess.Popen(["sleep", "60"], executable=program))
        return started[-1]

    start_one.name = program.name
    yield start_one
    for process in started:
        process.kill()
        process.wait()


@pytest.mark.process
async def test_process_check_keeps_the_contract(opened, start):
    running = [start()]

    async def kill():
        running[-1].kill()
        running[-1].wait()

    async def start_again():
        running.append(start())

    await check_health_check(lambda: opened(PROCESS, name=start.name), spoil=kill, mend=start_again)


@pytest.mark.process
async def test_process_check_notices_the_end_of_the_last_one(opened, start):
    processes = sorted((start(), start()), key=lambda it: it.pid)
    async with opened(PROCESS, name=start.name) as check:
        for process in processes:
            result = await check.probe(HERE)
            assert result == GOOD
            with move_on_after(0.05):
                await result.wait_until_stale()
                pytest.fail("it still runs")
            process.kill()  # and nobody reaps it
            with fail_after(10):
                await result.wait_until_stale()
        reason = f"no process is called {start.name}"
        assert await check.probe(HERE) == CheckResult(is_good=False, reason=reason, is_certain=True)


@pytest.mark.process
async def test_process_check_reads_the_pid_file_each_time(opened, start, tmp_path):
    file = tmp_path / "pid"
    async with opened(PROCESS, pidFile=str(file), immediate=False) as check:
        assert await check.probe(HERE) == CheckResult(is_good=False, reason=f"{file}: No such file or directory")
        file.write_text("-1")
        assert (await check.probe(HERE)).reason == f"{file} contains no process id"
        file.write_text(f"{(process := start()).pid}\n")
        assert await check.probe(HERE) == GOOD
        process.kill()
        process.wait()
        assert (await check.probe(HERE)).reason == f"process {process.pid} of {file} has ended"


@pytest.mark.parametrize(
    ("provider", "keys", "problem"),
    [
        (TCP, {}, 'missing required key "port"'),
        (HTTP, {"path": "/a\r\nb"}, "expected a path"),
        (HTTP, {"host": "a b"}, "expected a name"),
        (HTTP, {"status": 99}, "expected 200-599"),
        (HTTP, {"caFile": "/a"}, "also set `tls: true`"),
        (PROCESS, {}, "either name or pidFile"),
        (PROCESS, {"name": "/usr/sbin/nginx"}, "such as nginx"),
    ],
)
def test_check_refuses_bad_keys(opened, provider, keys, problem):
    with pytest.raises(ConfigError, match=problem):
        opened(provider, **keys)


def test_check_refuses_to_ask_the_virtual_ip():
    vip = VirtualIP(name="web", address=ip_address("192.0.2.75"), group="web")
    outlook = Outlook(node_name="n1", instance="test", machine=Machine(), vips=(vip,))
    (problem,) = TCP.describe(TCP.config(address=vip.address, port=80), outlook).problems
    assert problem.message.startswith("192.0.2.75 is a virtual IP")
