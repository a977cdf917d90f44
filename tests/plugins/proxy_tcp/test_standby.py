"""A bound listener that stands by: workers may end at any time, and other programs may come to its port."""

from __future__ import annotations

import os
import signal
import socket
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

import pytest
from anyio import create_task_group, current_time, fail_after, sleep
from attrs import evolve
from tests.plugins.proxy_tcp.whole_proxy import (
    Reports,
    _connect,
    _has_ended,
    _is_served,
    _listener,
    _open,
    _pair,
    _pids,
)
from tests.plugins.proxy_tcp.whole_proxy import proxy as proxy
from tests.plugins.proxy_tcp.whole_proxy import server as server
from tests.support.proxies.bench import PATIENCE_SECONDS, Server
from tests.support.waiting import until

from kubevip import Listener, Standby, Tenure
from kubevip.abc import Proxy, SupportsStandby
from kubevip.errors import ProxyError
from kubevip_proxy_tcp._config import TcpConfig

pytestmark = [pytest.mark.anyio, pytest.mark.process]


@asynccontextmanager
async def _stand_by(proxy: Proxy, listener: Listener) -> AsyncGenerator[Standby]:
    assert isinstance(proxy, SupportsStandby)
    async with proxy.stand_by(evolve(listener, tenure=None), Reports()) as standby:
        yield standby


def _tenure() -> Tenure:
    return Tenure("api", 1, current_time() + 3600)


def _end(proxy: Proxy, number: signal.Signals) -> int:
    (pid,) = _pids(proxy)
    assert pid is not None
    os.kill(pid, number)
    return pid


async def _replaced(proxy: Proxy, pid: int) -> None:
    await until(lambda: _pids(proxy)[0] not in (None, pid))


async def test_standby_serves_after_its_worker_had_ended(proxy: Proxy, server: Server) -> None:
    listener = _listener(server)
    async with _stand_by(proxy, listener) as standby:
        before = _end(proxy, signal.SIGKILL)
        standby.listen(_tenure())  # before its end is known
        standby.relay()
        await _replaced(proxy, before)
        _is_served(listener, server)
        before = _end(proxy, signal.SIGKILL)
        await standby.close()
        await _replaced(proxy, before)
        standby.listen(_tenure())
        standby.relay()
        _is_served(listener, server)


async def test_standby_closes_when_its_worker_ends(proxy: Proxy, server: Server) -> None:
    listener = _listener(server)
    async with _stand_by(proxy, listener) as standby:
        standby.set_drain(3600)
        standby.listen(_tenure())
        standby.relay()
        client, _taken = _pair(listener, server)
        (before,) = _pids(proxy)
        assert before is not None
        with client, fail_after(PATIENCE_SECONDS):
            async with create_task_group() as tg:
                tg.start_soon(standby.close)
                await sleep(0.05)
                os.kill(before, signal.SIGKILL)
            _has_ended(client)
        with pytest.raises(ConnectionRefusedError):
            _connect(listener)
        await _replaced(proxy, before)
        standby.listen(_tenure())
        standby.relay()
        _is_served(listener, server)


@pytest.mark.parametrize("workers", [1, 3])
async def test_standby_refuses_a_port_that_was_taken_meanwhile(server: Server, workers: int) -> None:
    async with _open(TcpConfig(workers=workers)) as proxy:
        listener = _listener(server)
        async with _stand_by(proxy, listener) as standby:
            with socket.socket() as other:
                other.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                other.bind((str(listener.address), listener.port))
                other.listen()
                with pytest.raises(ProxyError, match=r"cannot listen on .*: address already in use"):
                    standby.listen(_tenure())
                standby.relay()  # changes nothing
            standby.listen(_tenure())
            standby.relay()
            _is_served(listener, server)


async def test_standby_notices_a_program_that_takes_its_port(proxy: Proxy, server: Server) -> None:
    listener = _listener(server)

    async def stand_by_beside_another() -> None:
        async with _stand_by(proxy, listener):
            with socket.create_server((str(listener.address), listener.port)):
                await sleep(PATIENCE_SECONDS)

    with pytest.raises(ProxyError, match="another process has begun to listen"):
        await stand_by_beside_another()
