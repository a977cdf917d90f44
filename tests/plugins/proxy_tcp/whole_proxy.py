"""The whole proxy for tests: the control process's side here, real workers, real sockets."""

from __future__ import annotations

import random
import socket
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import asynccontextmanager
from ipaddress import ip_address
from pathlib import Path
from typing import Any, cast

import pytest
from anyio import current_time
from tests.support.proxies.bench import PATIENCE_SECONDS, Server, is_readable, own_address
from tests.support.waiting import until

from kubevip import Backend, Host, Listener, ListenerHealth, Tenure
from kubevip.abc import Proxy
from kubevip.testing import free_port
from kubevip_proxy_tcp._config import TcpConfig
from kubevip_proxy_tcp.plugin import TCP


class Reports:
    """The reports of a proxy on one listener."""

    def __init__(self) -> None:
        self.all: list[ListenerHealth] = []

    def __call__(self, health: ListenerHealth) -> None:
        self.all.append(health)

    @property
    def last(self) -> ListenerHealth:
        return self.all[-1]

    async def until(self, test: Callable[[ListenerHealth], bool]) -> ListenerHealth:
        await until(lambda: bool(self.all) and test(self.last))
        return self.last


@asynccontextmanager
async def _open(config: TcpConfig | None = None) -> AsyncGenerator[Proxy]:
    host = Host(
        node_name="n1",
        instance="test",
        state_dir=Path("/nonexistent"),
        rng=random.Random(1),
        will=lambda order, function, payload: None,
    )
    async with TCP.open(config or TcpConfig(), host) as proxy:
        yield proxy


@pytest.fixture
async def proxy() -> AsyncIterator[Proxy]:
    async with _open() as opened:
        yield opened


@pytest.fixture
def server() -> Any:
    made = Server()
    yield made
    made.close()


def _pids(proxy: Proxy) -> list[int | None]:
    return [worker.pid for worker in cast("Any", proxy)._pool.workers]


def _backend(server: Server) -> Backend:
    return Backend(address=server.host, port=server.port)


def _listener(*servers: Server, is_bound: bool = False, **fields: Any) -> Listener:
    address = fields.pop("address", ip_address(own_address()))
    tenure = Tenure("api", 1, current_time() + 3600) if is_bound else None
    made: dict[str, Any] = {
        "name": "test",
        "protocol": "tcp",
        "address": address,
        "port": fields.get("port") or free_port(str(address) if address is not None else "127.0.0.1"),
        "backends": tuple(map(_backend, servers)),
        "tenure": tenure,
        **fields,
    }
    return Listener(**made)


def _connect(listener: Listener, host: str | None = None) -> socket.socket:
    return socket.create_connection((host or str(listener.address), listener.port), timeout=PATIENCE_SECONDS)


def _pair(listener: Listener, server: Server) -> tuple[socket.socket, socket.socket]:
    client = _connect(listener)
    server.listening.settimeout(PATIENCE_SECONDS)
    taken, _ = server.listening.accept()
    taken.settimeout(PATIENCE_SECONDS)
    server.taken.append(taken)
    return client, taken


async def _next_of(listener: Listener, *servers: Server) -> Server:
    """Return the server that a new client is led to."""
    with _connect(listener):
        await until(lambda: any(is_readable(server.listening) for server in servers))
        found = next(server for server in servers if is_readable(server.listening))
        found.listening.accept()[0].close()
        return found


def _is_served(listener: Listener, server: Server, host: str | None = None) -> None:
    """Pass a byte each way through a new connection."""
    with _connect(listener, host) as client:
        server.listening.settimeout(PATIENCE_SECONDS)
        taken, _ = server.listening.accept()
        with taken:
            taken.settimeout(PATIENCE_SECONDS)
            client.send(b"?")
            assert taken.recv(1) == b"?"
            taken.send(b"!")
            assert client.recv(1) == b"!"


def _is_reset(listener: Listener) -> bool:
    """Whether a new client is reset instead of being given a backend, which here never speaks first."""
    try:
        with _connect(listener) as client:
            client.settimeout(0.1)
            client.recv(1)
    except ConnectionResetError:  # perhaps before connect() has returned
        return True
    except TimeoutError:
        return False
    raise AssertionError("somebody said something")


def _exists(pid: int | None) -> bool:
    return Path(f"/proc/{pid}").exists()


def _resident_kilobytes(pid: int | None) -> int:
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return int(next(line for line in lines if line.startswith("RssAnon")).split()[1])


def _is_alive(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except FileNotFoundError:
        return False


def _has_ended(client: socket.socket) -> None:
    """Read the end that the kernel gives to a client when its worker is killed."""
    try:
        assert client.recv(1) == b""
    except ConnectionResetError:
        pass
