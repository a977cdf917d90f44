"""The worker processes of the whole proxy: their ends, signals and limits. Both event loops."""

from __future__ import annotations

import os
import resource
import signal
import socket
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
from anyio import CancelScope, sleep
from anyio.lowlevel import checkpoint
from tests.plugins.proxy_tcp.whole_proxy import (
    Reports,
    _connect,
    _exists,
    _has_ended,
    _is_alive,
    _is_served,
    _listener,
    _open,
    _pair,
    _pids,
    _resident_kilobytes,
)
from tests.plugins.proxy_tcp.whole_proxy import proxy as proxy
from tests.plugins.proxy_tcp.whole_proxy import server as server
from tests.support.proxies.bench import PATIENCE_SECONDS, Server
from tests.support.waiting import until

from kubevip import Duration
from kubevip.abc import Proxy
from kubevip.errors import ProxyError
from kubevip.testing import free_port
from kubevip_proxy_tcp._config import TcpConfig, TcpOptions

pytestmark = [pytest.mark.anyio, pytest.mark.process]


async def test_clients_wait_while_a_killed_worker_is_replaced(proxy: Proxy, server: Server) -> None:
    listener, reports = _listener(server), Reports()
    async with proxy.serve(listener, reports):
        client, _taken = _pair(listener, server)
        (before,) = _pids(proxy)
        assert before is not None
        os.kill(before, signal.SIGKILL)
        with client:
            _has_ended(client)
        await until(lambda: not _is_alive(before))
        late = _connect(listener)  # with or without a worker, it is never refused
        await until(lambda: _pids(proxy)[0] not in (None, before))
        with late:
            server.listening.settimeout(PATIENCE_SECONDS)
            taken, _ = server.listening.accept()
            taken.send(b"x")
            assert late.recv(1) == b"x"
            taken.close()
        assert any("SIGKILL" in health.problem for health in reports.all)
        await reports.until(lambda health: health.problem == "")


async def test_pool_replaces_a_worker_that_hangs(server: Server) -> None:
    async with _open() as proxy:
        listener, reports = _listener(server), Reports()
        async with proxy.serve(listener, reports):
            client, _taken = _pair(listener, server)
            await reports.until(lambda health: health.connections == 1)
            (stuck,) = _pids(proxy)
            assert stuck is not None
            os.kill(stuck, signal.SIGSTOP)
            await until(lambda: _pids(proxy)[0] not in (None, stuck))
            with client:
                _has_ended(client)
            _is_served(listener, server)
            assert any("killed: it stopped responding" in health.problem for health in reports.all)
            (replacement,) = _pids(proxy)
            await sleep(0.8)  # three pings, which it answers
            assert _pids(proxy) == [replacement]


async def test_listener_closes_while_its_worker_hangs(proxy: Proxy, server: Server) -> None:
    listener = _listener(server, is_bound=True)
    async with proxy.serve(listener, Reports()):
        client, _taken = _pair(listener, server)
        (stuck,) = _pids(proxy)
        assert stuck is not None
        os.kill(stuck, signal.SIGSTOP)
    assert not _is_alive(stuck)
    with client:
        _has_ended(client)
    with pytest.raises(ConnectionRefusedError):
        _connect(listener)


async def test_workers_ignore_signals_of_the_process_group(proxy: Proxy, server: Server) -> None:
    listener = _listener(server)
    async with proxy.serve(listener, Reports()):
        (pid,) = _pids(proxy)
        assert pid is not None
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1):
            os.kill(pid, number)
        _is_served(listener, server)
        assert _pids(proxy) == [pid]


async def test_workers_have_normal_priority(server: Server) -> None:
    before = os.getpriority(os.PRIO_PROCESS, 0)
    try:
        os.setpriority(os.PRIO_PROCESS, 0, -5)
    except PermissionError:
        pytest.skip("raising a priority is not permitted here")
    try:
        async with _open() as proxy:
            listener = _listener(server)
            async with proxy.serve(listener, Reports()):
                _is_served(listener, server)
                (pid,) = _pids(proxy)
                assert pid is not None
                assert os.getpriority(os.PRIO_PROCESS, pid) == 0
    finally:
        os.setpriority(os.PRIO_PROCESS, 0, before)


async def test_workers_end_when_the_proxy_closes(server: Server) -> None:
    async with _open() as proxy:
        await until(lambda: _pids(proxy)[0] is not None)
        (pid,) = _pids(proxy)
        assert pid is not None
    assert not _exists(pid)


async def test_workers_reset_connections_when_all_is_cancelled(server: Server) -> None:
    listener = _listener(server, is_bound=True)
    with CancelScope() as scope:
        async with _open() as proxy, proxy.serve(listener, Reports()):
            client, _taken = _pair(listener, server)
            (pid,) = _pids(proxy)
            scope.cancel()
            await checkpoint()
    with client, pytest.raises(ConnectionResetError):
        client.recv(1)
    assert not _exists(pid)


_CONTROL = """
import random, sys
from pathlib import Path
import anyio
from kubevip import Backend, Host, Listener
from kubevip_proxy_tcp._config import TcpConfig
from kubevip_proxy_tcp.plugin import TCP

async def main():
    host = Host(node_name="n1", instance="test", state_dir=Path("/"), rng=random.Random(), will=lambda *_: None)
    async with TCP.open(TcpConfig(workers=2), host) as proxy:
        backends = (Backend(address="127.0.0.1", port=int(sys.argv[1])),)
        listener = Listener(name="x", protocol="tcp", address=None, port=int(sys.argv[2]), backends=backends)
        async with proxy.serve(listener, lambda health: None):
            print(*proxy.status()["workers"], flush=True)
            await anyio.sleep_forever()

anyio.run(main)
"""


@pytest.mark.on_asyncio
async def test_workers_end_when_the_control_process_is_killed(server: Server) -> None:
    """This includes a stopped worker, which would not read the end of its connection."""
    port = free_port("127.0.0.1")
    command = [sys.executable, "-c", _CONTROL, str(server.port), str(port)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as control:  # noqa: ASYNC220 -- it prints at once
        assert control.stdout is not None
        pids = [int(pid) for pid in control.stdout.readline().split()]
        assert len(pids) == 2
        clients: list[socket.socket] = []
        try:
            for _ in range(8):
                clients.append(socket.create_connection(("127.0.0.1", port), timeout=PATIENCE_SECONDS))
                server.listening.settimeout(PATIENCE_SECONDS)
                server.taken.append(server.listening.accept()[0])
            os.kill(pids[0], signal.SIGSTOP)
        finally:
            control.kill()
        await until(lambda: not any(map(_is_alive, pids)))
        for client in clients:
            with client:
                _has_ended(client)
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(("127.0.0.1", port))


async def test_pool_tries_again_when_a_worker_cannot_start(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kubevip_dataplane._control.workers.pool.FIRST_PAUSE_SECONDS", 0.01)
    async with _open() as proxy:
        pool = cast("Any", proxy)._pool
        await until(lambda: _pids(proxy)[0] is not None)
        good, pool.command = pool.command, ("-P", "-c", "raise SystemExit(3)")
        listener, reports = _listener(server), Reports()
        async with proxy.serve(listener, reports):
            (pid,) = _pids(proxy)
            assert pid is not None
            os.kill(pid, signal.SIGKILL)
            await reports.until(lambda health: "exit status 3" in health.problem)
            client = _connect(listener)
            pool.command = good
            with client:
                while not await _accepted(server):
                    pass


async def _accepted(server: Server) -> bool:
    await sleep(0.01)
    server.listening.setblocking(False)
    try:
        server.listening.accept()[0].close()
    except BlockingIOError:
        return False
    return True


@pytest.mark.on_asyncio  # only the worker has them
async def test_listener_keeps_a_thousand_idle_connections(proxy: Proxy, server: Server) -> None:
    listener, reports = _listener(server), Reports()
    async with proxy.serve(listener, reports):
        pairs = [_pair(listener, server) for _ in range(1000)]
        await reports.until(lambda health: health.connections == 1000)
        (pid,) = _pids(proxy)
        assert _resident_kilobytes(pid) < 32_000
        for client, taken in pairs:
            taken.send(b"x")
            assert client.recv(1) == b"x"
            client.close()
            taken.close()
        await reports.until(lambda health: health.connections == 0)


async def test_clients_wait_while_there_are_no_descriptors(proxy: Proxy, server: Server) -> None:
    """No client is refused or reset, and nothing spins."""
    listener, reports = _listener(server, drain_seconds=0.0), Reports()
    async with proxy.serve(listener, reports):
        _is_served(listener, server)
        (pid,) = _pids(proxy)
        assert pid is not None
        await reports.until(lambda health: health.connections == 0)
        open_now = len(os.listdir(f"/proc/{pid}/fd"))
        resource.prlimit(pid, resource.RLIMIT_NOFILE, (open_now + 9, 4096))
        clients = [_connect(listener) for _ in range(20)]
        health = await reports.until(lambda health: "too many open files" in health.problem)
        before = _cpu_seconds(pid)
        await sleep(0.5)
        assert _cpu_seconds(pid) - before < 0.25
        assert 1 <= health.connections < 20
        resource.prlimit(pid, resource.RLIMIT_NOFILE, (4096, 4096))
        server.listening.settimeout(PATIENCE_SECONDS)
        for _ in clients:
            taken, _ = server.listening.accept()
            server.taken.append(taken)
            taken.send(b"x")
        for client in clients:
            with client:
                assert client.recv(1) == b"x"
        await reports.until(lambda health: health.problem == "")


def _cpu_seconds(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


async def test_workers_share_a_port(server: Server) -> None:
    async with _open(TcpConfig(workers=3)) as proxy:
        listener, reports = _listener(server), Reports()
        async with proxy.serve(listener, reports):
            pairs = [_pair(listener, server) for _ in range(60)]
            await reports.until(lambda health: health.connections == 60)
            sharing = {
                index
                for index, report in next(iter(cast("Any", proxy)._pool.hosted.values()))._reports.items()
                if report.connections
            }
            assert len(sharing) == 3
            with pytest.raises(ProxyError, match="another load balancer of this kubevip"):
                async with proxy.serve(listener, Reports()):
                    pass
            for client, taken in pairs:
                client.close()
                taken.close()


async def test_worker_gets_the_options_of_its_listener(proxy: Proxy, server: Server) -> None:
    options = TcpOptions(idle_timeout=Duration(0.2))
    listener = _listener(server, options=options)
    async with proxy.serve(listener, Reports()):
        client, _taken = _pair(listener, server)
        with client, pytest.raises(ConnectionResetError):
            client.recv(1)


async def test_proxy_refuses_options_of_another_provider(proxy: Proxy) -> None:
    with pytest.raises(ProxyError, match="options of another provider"):
        async with proxy.serve(_listener(options=SimpleNamespace()), Reports()):
            pass
