"""Clients and servers that people use, with the proxy between them: curl, httpx, aiohttp and websockets."""

from __future__ import annotations

import hashlib
import os
import shutil
import subprocess
from contextlib import asynccontextmanager
from functools import partial
from io import BytesIO
from pathlib import Path
from typing import TYPE_CHECKING

import httpx
import pytest
import websockets
from aiohttp import ClientSession, TCPConnector, web
from anyio import create_task_group, to_thread

from kubevip import Backend, Listener
from kubevip.testing import free_port, make_host
from kubevip_proxy_http._config import HttpConfig
from kubevip_proxy_http.plugin import HTTP

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, AsyncIterator

pytestmark = [pytest.mark.anyio, pytest.mark.process, pytest.mark.on_asyncio]  # aiohttp runs on nothing else


async def _digest(request: web.Request) -> web.Response:
    """Answer with the digest of the body, however long it is."""
    digest = hashlib.sha256()
    async for piece in request.content.iter_chunked(65536):
        digest.update(piece)
    return web.Response(text=digest.hexdigest())


async def _stream(request: web.Request) -> web.StreamResponse:
    """Answer with chunks whose number the query says."""
    response = web.StreamResponse()
    await response.prepare(request)
    for number in range(int(request.query["chunks"])):
        await response.write(b"%06d" % number)
    return response


async def _echo(request: web.Request) -> web.WebSocketResponse:
    socket = web.WebSocketResponse()
    await socket.prepare(request)
    async for message in socket:
        await socket.send_bytes(message.data)
    return socket


@asynccontextmanager
async def _before(folder: Path, port: int) -> AsyncGenerator[int]:
    """Run the proxy before the server at `port`; return its own."""
    async with HTTP.open(HttpConfig(), make_host(folder)) as proxy:
        backends = (Backend(address="127.0.0.1", port=port),)
        listener = Listener(name="x", protocol="http", address=None, port=free_port(), backends=backends)
        async with proxy.serve(listener, lambda health: None):
            yield listener.port


@asynccontextmanager
async def _proxied(folder: Path) -> AsyncGenerator[str]:
    """Run the server and the proxy; return the URL of the proxy."""
    app = web.Application(client_max_size=1 << 30)
    app.add_routes([web.post("/digest", _digest), web.put("/digest", _digest), web.get("/stream", _stream)])
    app.add_routes([web.get("/echo", _echo)])
    runner = web.AppRunner(app)
    await runner.setup()
    try:
        site = web.TCPSite(runner, "127.0.0.1", port := free_port())
        await site.start()
        async with _before(folder, port) as own:
            yield f"http://127.0.0.1:{own}"
    finally:
        await runner.cleanup()


async def _pieces(body: bytes) -> AsyncIterator[bytes]:
    for start in range(0, len(body), 70_000):
        yield body[start : start + 70_000]


async def test_aiohttp_uploads_streams_and_speaks_websocket(tmp_path: Path) -> None:
    async with _proxied(tmp_path) as url, ClientSession(url, connector=TCPConnector(limit=20)) as session:

        async def upload(size: int, is_chunked: bool) -> None:
            body = os.urandom(size)
            async with session.post("/digest", data=_pieces(body) if is_chunked else BytesIO(body)) as response:
                assert await response.text() == hashlib.sha256(body).hexdigest()

        async def stream(chunks: int) -> None:
            async with session.get("/stream", params={"chunks": chunks}) as response:
                assert await response.read() == b"".join(b"%06d" % number for number in range(chunks))

        async with create_task_group() as tg:
            for size in (0, 1, 1000, 65_536, 300_000, 3_000_000):
                for is_chunked in (False, True):
                    tg.start_soon(upload, size, is_chunked)
            for chunks in range(0, 2000, 100):
                tg.start_soon(stream, chunks)
        async with session.ws_connect("/echo") as socket:
            for size in (1, 100_000):
                data = os.urandom(size)
                await socket.send_bytes(data)
                assert await socket.receive_bytes() == data


async def test_httpx_uploads_and_streams(tmp_path: Path) -> None:
    body = os.urandom(1_000_000)
    async with _proxied(tmp_path) as url, httpx.AsyncClient(base_url=url) as client:
        for content in (body, _pieces(body)):
            answer = await client.post("/digest", content=content)
            assert answer.text == hashlib.sha256(body).hexdigest()
        async with client.stream("GET", "/stream", params={"chunks": 1000}) as streamed:
            received = b"".join([piece async for piece in streamed.aiter_raw()])
        assert received == b"".join(b"%06d" % number for number in range(1000))


async def test_websockets_talks_through_the_proxy(tmp_path: Path) -> None:
    """Messages, pings and the reason of the end arrive."""

    async def echo(connection: websockets.ServerConnection) -> None:
        async for message in connection:
            await connection.send(message)

    async with websockets.serve(echo, "127.0.0.1", port := free_port()), _before(tmp_path, port) as own:
        async with websockets.connect(f"ws://127.0.0.1:{own}/") as socket:
            for message in ("a", os.urandom(500_000)):
                await socket.send(message)
                assert await socket.recv() == message
            assert await (await socket.ping()) >= 0
            await socket.close(reason="enough")
            assert (socket.close_code, socket.close_reason) == (1000, "enough")  # as the server says it again


@pytest.mark.skipif(shutil.which("curl") is None, reason="curl is not installed")
@pytest.mark.parametrize("options", [[], ["-H", "Expect: 100-continue"], ["-H", "Transfer-Encoding: chunked"], ["-0"]])
async def test_curl_uploads_a_file(tmp_path: Path, options: list[str]) -> None:
    file = tmp_path / "file"
    file.write_bytes(os.urandom(2_000_000))
    async with _proxied(tmp_path) as url:
        command = ["curl", "-sS", "--max-time", "30", *options, "-T", str(file), f"{url}/digest"]
        run = partial(subprocess.run, command, capture_output=True, text=True, check=True)
        result = await to_thread.run_sync(run)
        assert result.stdout == hashlib.sha256(file.read_bytes()).hexdigest()
