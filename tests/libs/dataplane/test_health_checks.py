"""A backend that fails its health check gets no clients, from whichever worker; both proxies, with real processes."""

from __future__ import annotations

from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
from anyio import BrokenResourceError, EndOfStream, connect_tcp, create_task_group, create_tcp_listener, move_on_after
from anyio.abc import SocketAttribute, SocketStream

from kubevip import Backend, BackendCheck, Duration, Listener, ListenerHealth
from kubevip.testing import free_port, make_host
from kubevip_proxy_http._config import HttpConfig
from kubevip_proxy_http.plugin import HTTP
from kubevip_proxy_tcp._config import TcpConfig
from kubevip_proxy_tcp.plugin import TCP

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator

pytestmark = [pytest.mark.anyio, pytest.mark.on_asyncio]  # the code under test runs in the workers


CHECK = BackendCheck(type="http", path="/healthz", interval=Duration(0.3), timeout=Duration(0.3), rise=1, fall=2)


class WebServer:
    """Answers with its name, and answers health checks as the test sets."""

    def __init__(self, name: str) -> None:
        self.name, self.status = name, 200
        self.backend = Backend(address="127.0.0.1", port=1)

    async def serve(self, stream: SocketStream) -> None:
        async with stream:
            with suppress(BrokenResourceError, EndOfStream):  # on a busy machine a check may have timed out
                request = await stream.receive()
                status = self.status if request.startswith(b"GET /healthz ") else 200
                head = f"HTTP/1.1 {status} x\r\nContent-Length: 1\r\nConnection: close\r\n\r\n"
                await stream.send(head.encode() + self.name.encode())


@asynccontextmanager
async def web_server(name: str) -> AsyncGenerator[WebServer]:
    server = WebServer(name)
    async with await create_tcp_listener(local_host="127.0.0.1") as listener, create_task_group() as tg:
        server.backend = Backend(address="127.0.0.1", port=listener.extra_attributes[SocketAttribute.local_port]())
        tg.start_soon(listener.serve, server.serve)
        yield server
        tg.cancel_scope.cancel()


async def ask(port: int) -> str:
    """Return the name of the backend that answers on a new connection; "" if none does."""
    answer = b""
    try:
        async with await connect_tcp("127.0.0.1", port) as stream:
            await stream.send(b"GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
            while True:
                answer += await stream.receive()
    except OSError, EndOfStream, BrokenResourceError:
        return answer[-1:].decode() if b" 200 " in answer else ""


async def answered_by(port: int, *names: str) -> None:
    """Wait until `names` answer, and no other backend."""
    answers: set[str] = set()
    with move_on_after(20):
        while answers != {*names}:
            answers = {await ask(port) for _ in range(8)}
    assert answers == {*names}


@pytest.mark.process
@pytest.mark.parametrize(("provider", "config"), [(TCP, TcpConfig(workers=2)), (HTTP, HttpConfig(workers=2))])
async def test_ill_backend_gets_no_clients(provider: Any, config: object, tmp_path: Path) -> None:
    """When all are ill, clients are refused at once."""
    port, reports = free_port(), list[ListenerHealth]()
    async with AsyncExitStack() as stack:
        proxy = await stack.enter_async_context(provider.open(config, make_host(tmp_path)))
        a, b = [await stack.enter_async_context(web_server(name)) for name in "ab"]
        listener = Listener(
            name="x", protocol="tcp", address=None, port=port, backends=(a.backend, b.backend), health_check=CHECK
        )
        await stack.enter_async_context(proxy.serve(listener, reports.append))
        await answered_by(port, "a", "b")
        a.status = 503
        await answered_by(port, "b")
        ill, well = reports[-1].backends
        assert (ill.is_up, ill.reason, well.is_up) == (False, "it answered 503", True)
        b.status = 500
        await answered_by(port, "")
        assert reports[-1].problem == "all its 2 backends are down"
        a.status = b.status = 200
        await answered_by(port, "a", "b")
        assert reports[-1].problem == ""
