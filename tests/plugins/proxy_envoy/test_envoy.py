"""HTTP/2 and gRPC through Envoy, with real servers and clients; and the restart of an Envoy that ends."""

from __future__ import annotations

import gc
import os
import signal
import socket
from collections.abc import Mapping
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from ipaddress import ip_address
from pathlib import Path
from typing import TYPE_CHECKING, Any

import anyio
import httpx
import pytest
from aiohttp import web
from grpclib.client import Channel, StreamStreamMethod, UnaryUnaryMethod
from grpclib.const import Cardinality, Handler
from grpclib.encoding.base import CodecBase
from grpclib.exceptions import GRPCError, StreamTerminatedError
from grpclib.server import Server, Stream
from tests.support.certificates import Authority
from tests.support.waiting import until

from kubevip import Backend, BackendCheck, Duration, Listener, ListenerHealth
from kubevip.errors import ProxyError
from kubevip.testing import free_port, make_host, make_tenure
from kubevip_dataplane.options import BackendTls, Certificate, FrontTls
from kubevip_proxy_envoy._admin import Admin
from kubevip_proxy_envoy._config import EnvoyConfig, EnvoyOptions
from kubevip_proxy_envoy._files import Files
from kubevip_proxy_envoy.plugin import ENVOY

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator

pytest.importorskip("envoy", reason="there is no Envoy for this machine")
from tests.plugins.proxy_envoy import http3  # needs aioquic, which the same machines lack

pytestmark = [pytest.mark.anyio, pytest.mark.on_asyncio]  # grpclib runs on nothing else

#: The errors of grpclib when a connection ends; the last one if it ends at once.
GONE = (GRPCError, StreamTerminatedError, OSError, AttributeError)

CHECK = BackendCheck(type="tcp", interval=Duration(0.3), timeout=Duration(0.3), rise=1, fall=1)
OPTIONS = EnvoyOptions(http2=True)


class Plain(CodecBase):
    """Messages are bytes."""

    __content_subtype__ = "bytes"

    def encode(self, message: bytes, message_type: object) -> bytes:
        return message

    def decode(self, data: bytes, message_type: object) -> bytes:
        return data


class Echo:
    """A gRPC service that says its name before each message."""

    def __init__(self, name: bytes) -> None:
        self.name = name

    async def say(self, stream: Stream[bytes, bytes]) -> None:
        async for message in stream:
            await stream.send_message(self.name + message)

    def __mapping__(self) -> Mapping[str, Handler]:
        return {
            "/Echo/Say": Handler(self.say, Cardinality.UNARY_UNARY, bytes, bytes),
            "/Echo/Talk": Handler(self.say, Cardinality.STREAM_STREAM, bytes, bytes),
        }


@asynccontextmanager
async def grpc_server(name: bytes) -> AsyncGenerator[tuple[Backend, Server]]:
    server, port = Server([Echo(name)], codec=Plain()), free_port()
    await server.start("127.0.0.1", port)
    try:
        yield Backend(address="127.0.0.1", port=port), server
    finally:
        server.close()
        await server.wait_closed()
        gc.collect()  # now, so that no other test gets the warning that `may_drop_a_connection` allows


#: asyncio drops a connection unclosed that it accepted in the turn before its server closed, such as a health check.
#: The destructor of that connection then fails, too.
may_drop_a_connection = pytest.mark.filterwarnings(
    "ignore:unclosed:ResourceWarning",
    "ignore:.*_SelectorTransport.__del__:pytest.PytestUnraisableExceptionWarning",
)


async def say(port: int) -> bytes:
    """Return the name of the server that answers on a new connection; b"" if none does."""
    answers = [b""]

    async def ask() -> None:
        with suppress(*GONE):
            async with Channel("127.0.0.1", port, codec=Plain()) as channel:
                method: UnaryUnaryMethod[bytes, bytes] = UnaryUnaryMethod(channel, "/Echo/Say", bytes, bytes)
                answer: Any = await method(b"", timeout=5)
                answers.append(answer)

    async with anyio.create_task_group() as tg:  # a task of its own: grpclib cancels it when the connection ends
        tg.start_soon(ask)
    return answers[-1]


async def answered_by(port: int, *names: bytes) -> None:
    """Wait until `names` answer, and no other backend."""
    answers: set[bytes] = set()
    with anyio.move_on_after(20):
        while answers != {*names}:
            answers = {await say(port) for _ in range(6)}
    assert answers == {*names}


@pytest.mark.process
@may_drop_a_connection
async def test_grpc_goes_through_envoy(tmp_path: Path) -> None:
    """And a backend that ends is left out, and reported."""
    port, reports = free_port(), list[ListenerHealth]()
    async with AsyncExitStack() as stack:
        proxy = await stack.enter_async_context(ENVOY.open(EnvoyConfig(), make_host(tmp_path)))
        (a, ending), (b, _) = [await stack.enter_async_context(grpc_server(name)) for name in (b"a", b"b")]
        listener = Listener(
            name="x", protocol="http", address=None, port=port, backends=(a, b), options=OPTIONS, health_check=CHECK
        )
        serving = await stack.enter_async_context(proxy.serve(listener, reports.append))
        await answered_by(port, b"a", b"b")
        async with Channel("127.0.0.1", port, codec=Plain()) as channel:
            method: StreamStreamMethod[bytes, bytes] = StreamStreamMethod(channel, "/Echo/Talk", bytes, bytes)
            async with method.open(timeout=20) as talk:
                for word in (b"1", b"2"):
                    await talk.send_message(word)
                    heard = await talk.recv_message()
                    assert heard is not None
                    assert heard[1:] == word
                serving.set_backends((a, b, Backend(address="127.0.0.1", port=1)))  # the stream goes on
                await talk.send_message(b"3", end=True)
                assert await talk.recv_message() == heard[:1] + b"3"
        ending.close()
        await ending.wait_closed()
        await answered_by(port, b"b")
        await until(lambda: [one.is_up for one in reports[-1].backends], [False, True, False])
        assert reports[-1].backends[0].reason == "it failed its health check"


@pytest.mark.process
async def test_envoy_encrypts_on_both_sides(tmp_path: Path) -> None:
    authority, port, reports = Authority(tmp_path, has_key_usage=True), free_port(), list[ListenerHealth]()

    async def tell(request: web.Request) -> web.Response:
        return web.Response(text=f"{request.scheme} {'X-Forwarded-For' in request.headers}")

    app = web.Application()
    app.add_routes([web.get("/", tell)])
    runner = web.AppRunner(app)
    await runner.setup()
    site = web.TCPSite(runner, "127.0.0.1", behind := free_port(), ssl_context=authority.server("backend.example"))
    await site.start()
    backend = Backend(address="127.0.0.1", port=behind, url=f"https://127.0.0.1:{behind}")
    check = BackendCheck(type="https", ca_file=authority.file, interval=Duration(10.0), timeout=Duration(10.0))
    front = FrontTls(certificates=(Certificate(cert_file=authority.issue("front.example")),))
    for name, status in (("backend.example", 200), ("other.example", 503)):
        back = BackendTls(ca_file=authority.file, server_name=name)
        options = EnvoyOptions(tls=front, backend_tls=back, http3=True)
        listener = Listener(
            name="x", protocol="http", address=None, port=port, backends=(backend,), options=options, health_check=check
        )
        async with ENVOY.open(EnvoyConfig(), make_host(tmp_path)) as proxy, proxy.serve(listener, reports.append):
            async with httpx.AsyncClient(verify=authority.client(), http2=True) as client:
                said = await client.get(f"https://127.0.0.1:{port}/", extensions={"sni_hostname": "front.example"})
            assert (said.status_code, said.http_version) == (status, "HTTP/2"), said.text
            assert status != 200 or said.text == "https True"
            assert said.headers["alt-svc"] == f'h3=":{port}"; ma=86400'
            with anyio.fail_after(20):
                assert await http3.get(port, "front.example", authority.file) == (status, said.content)
    await runner.cleanup()


@pytest.mark.process
@may_drop_a_connection
async def test_envoy_is_started_again_when_it_is_killed(tmp_path: Path) -> None:
    port, reports = free_port(), list[ListenerHealth]()
    async with AsyncExitStack() as stack:
        proxy = await stack.enter_async_context(ENVOY.open(EnvoyConfig(), make_host(tmp_path)))
        a, _ = await stack.enter_async_context(grpc_server(b"a"))
        listener = Listener(name="x", protocol="http", address=None, port=port, backends=(a,), options=OPTIONS)
        await stack.enter_async_context(proxy.serve(listener, reports.append))
        await answered_by(port, b"a")
        pid = proxy.status()["envoy"]  # type: ignore[attr-defined]
        os.kill(pid, signal.SIGKILL)
        await until(lambda: any("Envoy exited (SIGKILL)" in report.problem for report in reports))
        await answered_by(port, b"a")
        assert reports[-1].problem == ""


@pytest.mark.process
async def test_new_holder_reports_its_failed_backends_again(tmp_path: Path) -> None:
    """The core forgets the last report when a tenure begins."""
    reports = list[ListenerHealth]()
    dead = (Backend(address="127.0.0.1", port=free_port()),)
    listener = Listener(name="x", protocol="http", address=None, port=free_port(), backends=dead, health_check=CHECK)
    async with ENVOY.open(EnvoyConfig(), make_host(tmp_path)) as proxy, proxy.stand_by(listener, reports.append) as it:
        await until(lambda: reports[-1].is_unusable)
        reports.clear()
        it.listen(make_tenure(seconds=3600))
        it.relay()
        assert reports[-1].is_unusable


async def test_missing_program_is_named(tmp_path: Path) -> None:
    with pytest.raises(ProxyError, match="/none is not an executable program"):
        async with ENVOY.open(EnvoyConfig(program=tmp_path / "none"), make_host(tmp_path)):
            pass


@pytest.mark.process
async def test_envoy_tells_when_the_port_for_http3_is_taken(tmp_path: Path, usual_log_of_envoy: None) -> None:
    authority, reports = Authority(tmp_path), list[ListenerHealth]()
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as taken:
        taken.bind(("127.0.0.1", port := free_port()))  # Envoy needs the same port of TCP
        front = FrontTls(certificates=(Certificate(cert_file=authority.issue("front.example")),))
        listener = Listener(
            name="x",
            protocol="http",
            address=ip_address("127.0.0.1"),
            port=port,
            backends=(Backend(address="127.0.0.1", port=1),),
            options=EnvoyOptions(tls=front, http3=True),
        )
        async with (
            ENVOY.open(EnvoyConfig(), make_host(tmp_path)) as proxy,
            proxy.serve(listener, reports.append) as serving,
        ):
            with anyio.fail_after(20):
                await until(lambda: reports and reports[-1].problem.startswith("http3: "))
            assert f"127.0.0.1:{port}" in reports[-1].problem
            taken.close()
            serving.set_backends((Backend(address="127.0.0.1", port=2),))
            await until(lambda: not reports[-1].problem.startswith("http3: "))


def test_http3_needs_tls():
    with pytest.raises(ValueError, match="http3: needs tls as well"):
        EnvoyOptions(http3=True)


@pytest.mark.process
@may_drop_a_connection
async def test_new_backends_leave_the_listeners_file_alone(tmp_path):
    host = make_host(tmp_path)
    async with ENVOY.open(EnvoyConfig(), host) as proxy, grpc_server(b"a") as (a, _), grpc_server(b"b") as (b, _):
        listener = Listener(name="x", protocol="http", address=None, port=free_port(), backends=(a,), options=OPTIONS)
        async with proxy.serve(listener, lambda _: None) as serving:
            (file,) = host.state_dir.glob("envoy-*/listeners.json")
            written_at = file.stat().st_mtime_ns
            serving.set_backends((b,))
            await until(lambda: say(listener.port), b"b")
            assert file.stat().st_mtime_ns == written_at


@pytest.mark.process
@may_drop_a_connection
async def test_envoy_may_read_a_listener_before_its_cluster(tmp_path: Path, monkeypatch) -> None:
    write, ports, held_back = Files.write, Admin.ports, []

    def write_clusters_late(files, name, content) -> None:
        if name == "clusters.json" and content["resources"]:
            held_back.append((files, name, content))
        else:
            write(files, name, content)

    def ask_and_write(admin):
        found = ports(admin)
        if held_back and (found or admin.refusals()):
            write(*held_back.pop())
        return found

    monkeypatch.setattr(Files, "write", write_clusters_late)
    monkeypatch.setattr(Admin, "ports", ask_and_write)
    async with ENVOY.open(EnvoyConfig(), make_host(tmp_path)) as proxy, grpc_server(b"a") as (a, _):
        listener = Listener(name="x", protocol="http", address=None, port=free_port(), backends=(a,), options=OPTIONS)
        async with proxy.serve(listener, lambda _: None):
            assert await say(listener.port) == b"a"
