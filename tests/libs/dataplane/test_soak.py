"""Backends that flap, clients that give up at any moment and workers that are killed, for a while: nothing has grown.

A few seconds by default; KUBEVIP_SOAK_SECONDS=600 suits a change of the relay.
"""

from __future__ import annotations

import os
import socket
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Any

import anyio
import pytest
from anyio.abc import SocketAttribute
from tests.support.proxies.soak import SECONDS, kill, size

from kubevip import Backend, Listener, ListenerHealth
from kubevip.testing import free_port, make_host
from kubevip_proxy_http._config import HttpConfig
from kubevip_proxy_http.plugin import HTTP
from kubevip_proxy_tcp._config import TcpConfig
from kubevip_proxy_tcp.plugin import TCP

if TYPE_CHECKING:
    from anyio.abc import SocketStream

CLIENTS = 20

pytestmark = [
    pytest.mark.anyio,
    pytest.mark.timeout(SECONDS + 60),
    pytest.mark.on_asyncio,  # the code under test runs in the worker
]

BODY = bytes(200_000)
ANSWER = b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % len(BODY) + BODY
GONE = (OSError, anyio.EndOfStream, anyio.BrokenResourceError, anyio.ClosedResourceError)


def reset(stream: SocketStream) -> None:
    """Let the connection end with a RST when it is closed."""
    raw = stream.extra(SocketAttribute.raw_socket)
    raw.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, b"\x01\0\0\0\0\0\0\0")


async def serve(stream: SocketStream) -> None:
    async with stream:
        with suppress(*GONE):
            while await stream.receive():
                await stream.send(ANSWER)


async def flap(port: int, rng: Random) -> None:
    """Start and stop a backend again and again; connected clients are cut off."""
    while True:
        with anyio.move_on_after(rng.uniform(0.05, 0.5)), suppress(OSError):
            listener = await anyio.create_tcp_listener(local_host="127.0.0.1", local_port=port)
            async with listener:
                await listener.serve(serve)
        await anyio.sleep(rng.uniform(0, 0.2))


async def annoy(port: int, rng: Random) -> None:
    """Ask, and leave at any moment, in any way."""
    while True:
        with suppress(*GONE):
            async with await anyio.connect_tcp("127.0.0.1", port) as stream:
                request = b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"
                await stream.send(request[: rng.choice((5, len(request), len(request)))])
                with anyio.move_on_after(rng.choice((0, 0.01, 0.2))):
                    while True:
                        await stream.receive()
                if rng.random() < 0.5:
                    reset(stream)


@pytest.mark.process
@pytest.mark.parametrize(("provider", "config"), [(TCP, TcpConfig()), (HTTP, HttpConfig())])
async def test_proxy_leaks_nothing_under_chaos(provider: Any, config: object, tmp_path: Path) -> None:
    reports, rng = list[ListenerHealth](), Random(1)
    backends = tuple(Backend(address="127.0.0.1", port=free_port()) for _ in range(3))
    listener = Listener(name="x", protocol="tcp", address=None, port=free_port(), backends=backends)
    async with AsyncExitStack() as stack:
        proxy = await stack.enter_async_context(provider.open(config, make_host(tmp_path)))
        serving = await stack.enter_async_context(proxy.serve(listener, reports.append))
        (pid,) = proxy.status()["workers"]

        async def chaos(part: float, *, has_kills: bool = False) -> None:
            """Run the chaos for a part of the time, then wait until no client is left."""
            serving.set_backends(backends)
            with anyio.move_on_after(SECONDS * part):
                async with anyio.create_task_group() as tg:
                    for backend in backends:
                        tg.start_soon(flap, backend.port, Random(rng.random()))
                    for _ in range(CLIENTS):
                        tg.start_soon(annoy, listener.port, Random(rng.random()))
                    if has_kills:
                        tg.start_soon(kill, proxy, Random(rng.random()))
            serving.set_backends(())  # connections that wait for a request are closed
            with anyio.fail_after(60):
                while proxy.status()["workers"] == [None] or reports[-1].connections or reports[-1].backends:
                    await anyio.sleep(0.05)
            await anyio.sleep(0.1)

        await chaos(1 / 4)
        files, megabytes = size(pid)
        await chaos(2 / 4)
        files_after, megabytes_after = size(pid)
        assert files_after <= files + 2 * 64, "pipes that wait for the next body are all that may be more"
        assert megabytes_after <= megabytes + 8, "a short run has not touched all before"
        assert proxy.status()["workers"] == [pid], "it is still the same"
        files, megabytes = size(os.getpid())
        await chaos(1 / 4, has_kills=True)
        files_after, megabytes_after = size(os.getpid())
        assert proxy.status()["workers"] != [pid]
        assert files_after <= files + 2, "what a worker had in this process went with it"
        assert megabytes_after <= megabytes + 8
