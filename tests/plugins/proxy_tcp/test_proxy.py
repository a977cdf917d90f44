"""The listeners of the whole proxy: real workers, real sockets. Both event loops."""

from __future__ import annotations

import socket
import subprocess
import sys
from ipaddress import ip_address
from typing import Any

import pytest
from anyio import CancelScope, create_task_group, current_time, fail_after, sleep
from anyio.lowlevel import checkpoint
from tests.plugins.proxy_tcp.whole_proxy import (
    Reports,
    _backend,
    _connect,
    _is_reset,
    _is_served,
    _listener,
    _next_of,
    _open,
    _pair,
)
from tests.plugins.proxy_tcp.whole_proxy import proxy as proxy
from tests.plugins.proxy_tcp.whole_proxy import server as server
from tests.support.networks.ipv6 import has_ipv6_loopback
from tests.support.proxies.bench import PATIENCE_SECONDS, Server
from tests.support.waiting import until

from kubevip import Backend, Tenure
from kubevip.abc import Proxy
from kubevip.errors import ProxyError

pytestmark = [pytest.mark.anyio, pytest.mark.process]


async def test_proxy_listens_while_it_is_entered(proxy: Proxy, server: Server) -> None:
    listener, reports = _listener(server), Reports()
    async with proxy.serve(listener, reports):
        _is_served(listener, server)
        assert (await reports.until(lambda health: bool(health.backends))).problem == ""
    with pytest.raises(ConnectionRefusedError):
        _connect(listener)


async def test_clients_are_served_that_came_before_the_worker_ran(server: Server) -> None:
    """Taking leadership does not wait for a process to start."""
    async with _open() as proxy:
        listener = _listener(server)
        async with proxy.serve(listener, Reports()):
            _is_served(listener, server)


async def test_proxy_listens_on_an_address_that_is_not_there_yet(proxy: Proxy, server: Server) -> None:
    """IP_FREEBIND and IPV6_FREEBIND; documentation addresses, on no machine."""
    for address in (ip_address("192.0.2.9"), ip_address("2001:db8::9")):
        listener = _listener(server, address=address, port=6443, is_bound=True)
        async with proxy.serve(listener, Reports()):
            pass


@pytest.mark.parametrize("host", ["127.0.0.1", "::1"])
async def test_proxy_listens_on_both_families(proxy: Proxy, server: Server, host: str) -> None:
    if host == "::1" and not has_ipv6_loopback():
        pytest.skip("no IPv6 here")
    listener = _listener(server, address=None)
    async with proxy.serve(listener, Reports()):
        _is_served(listener, server, host)


async def test_proxy_listens_on_ipv4_when_there_is_no_ipv6(
    proxy: Proxy, server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    make = socket.socket

    def without_ipv6(family: int = socket.AF_INET, *arguments: Any, **keywords: Any) -> socket.socket:
        if family == socket.AF_INET6:
            raise OSError(97, "Address family not supported by protocol")
        return make(family, *arguments, **keywords)

    listener = _listener(server, address=None)
    monkeypatch.setattr("kubevip_dataplane._control.listening.socket.socket", without_ipv6)
    async with proxy.serve(listener, Reports()):
        monkeypatch.undo()
        _is_served(listener, server, "127.0.0.1")


async def test_proxy_names_the_process_that_has_its_port(proxy: Proxy) -> None:
    listener = _listener()
    with socket.create_server((str(listener.address), listener.port)):
        with pytest.raises(ProxyError) as caught:
            async with proxy.serve(listener, Reports()):
                pass
    place = f"{listener.address}:{listener.port}"
    assert str(caught.value) == (
        f"load balancer 'test' cannot listen on {place}/tcp: another load balancer of this kubevip listens on {place}; "
        "stop it or choose another port"
    )


async def test_proxy_names_the_process_that_has_the_port_everywhere(proxy: Proxy) -> None:
    code = "import socket; s = socket.create_server(('0.0.0.0', 0)); print(s.getsockname()[1], flush=True); input()"
    other = subprocess.Popen([sys.executable, "-c", code], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)  # noqa: ASYNC220 -- it prints at once
    assert other.stdin is not None
    assert other.stdout is not None
    with other:
        port = int(other.stdout.readline())
        try:
            with pytest.raises(ProxyError, match=rf"\(pid {other.pid}\) listens on \*:{port}; stop it"):
                async with proxy.serve(_listener(port=port), Reports()):
                    pass
        finally:
            other.stdin.close()


async def test_proxy_refuses_a_bound_listener_after_its_tenure(proxy: Proxy) -> None:
    listener = _listener(tenure=Tenure("api", 1, current_time() - 0.001))
    with pytest.raises(ProxyError, match="no longer leads group 'api'"):
        async with proxy.serve(listener, Reports()):
            pass


async def test_proxy_resets_connections_when_a_bound_listener_is_left(proxy: Proxy, server: Server) -> None:
    """Clients are reset while the address is still there; also when cancelled."""
    listener = _listener(server, is_bound=True)
    pairs: list[tuple[socket.socket, socket.socket]] = []
    with CancelScope() as scope:
        async with proxy.serve(listener, Reports()):
            pairs = [_pair(listener, server) for _ in range(100)]
            scope.cancel()
            await checkpoint()
    for client, taken in pairs:
        client.setblocking(False)
        with client, pytest.raises(ConnectionResetError):
            client.recv(1)  # it is reset already; its backend is next
        with pytest.raises(ConnectionResetError):
            taken.recv(1)


async def test_proxy_drains_an_unbound_listener_that_is_left(proxy: Proxy, server: Server) -> None:
    listener = _listener(server, drain_seconds=3600.0)
    left: list[bool] = []

    async def serve() -> None:
        with scope:
            async with proxy.serve(listener, Reports()):
                entered.append(True)
                await sleep(3600)
        left.append(True)

    scope, entered = CancelScope(), list[bool]()
    async with create_task_group() as tg:
        tg.start_soon(serve)
        await until(lambda: bool(entered))
        client, taken = _pair(listener, server)
        scope.cancel()
        await sleep(0.02)
        with pytest.raises(ConnectionRefusedError):
            _connect(listener)
        client.send(b"x")
        assert taken.recv(1) == b"x"
        assert not left
        client.close()
        taken.close()
        await until(lambda: bool(left))


async def test_proxy_drains_as_long_as_it_is_told_to(proxy: Proxy, server: Server) -> None:
    """Also that of a bound listener that is removed while its address stays."""
    listener = _listener(server, is_bound=True)
    serving: list[Any] = []
    left: list[bool] = []

    async def serve() -> None:
        with scope:
            async with proxy.serve(listener, Reports()) as entered:
                serving.append(entered)
                await sleep(3600)
        left.append(True)

    scope = CancelScope()
    async with create_task_group() as tg:
        tg.start_soon(serve)
        await until(lambda: bool(serving))
        client, taken = _pair(listener, server)
        serving[0].set_drain(3600.0)
        scope.cancel()
        await sleep(0.02)
        client.send(b"x")
        assert taken.recv(1) == b"x"
        assert not left
        serving[0].set_drain(0.0)
        await until(lambda: bool(left))
        with client, pytest.raises(ConnectionResetError):
            client.recv(1)


async def test_successor_listens_while_its_predecessor_drains(proxy: Proxy, server: Server) -> None:
    listener = _listener(server)
    async with create_task_group() as tg:
        scope, entered = CancelScope(), list[bool]()

        async def serve() -> None:
            with scope:
                async with proxy.serve(listener, Reports()):
                    entered.append(True)
                    await sleep(3600)

        tg.start_soon(serve)
        await until(lambda: bool(entered))
        client, taken = _pair(listener, server)
        scope.cancel()
        await sleep(0.02)
        async with proxy.serve(listener, Reports()):
            _is_served(listener, server)
            client.send(b"x")
            assert taken.recv(1) == b"x"
        client.close()
        taken.close()


async def test_connections_stay_when_another_listener_closes(proxy: Proxy, server: Server) -> None:
    kept = _listener(server)
    async with proxy.serve(kept, Reports()):
        client, taken = _pair(kept, server)
        for _ in range(3):
            other = _listener(server)
            async with proxy.serve(other, Reports()):
                _is_served(other, server)
        with client:
            client.send(b"x")
            assert taken.recv(1) == b"x"
            client.close()
            taken.close()


async def test_listener_uses_new_backends_while_it_runs(proxy: Proxy, server: Server) -> None:
    new = Server()
    listener = _listener(server, drain_seconds=0.0)
    async with proxy.serve(listener, Reports()) as serving:
        client, _taken = _pair(listener, server)
        serving.set_backends([_backend(new)])
        with client, pytest.raises(ConnectionResetError):
            client.recv(1)
        _is_served(listener, new)
        serving.set_backends([])
        await until(lambda: _is_reset(listener))
        serving.set_backends([_backend(server)])
        await until(lambda: not _is_reset(listener))
        server.listening.accept()[0].close()
        _is_served(listener, server)
    new.close()


async def test_connections_stay_when_their_backend_rests(proxy: Proxy, server: Server) -> None:
    other = Server()
    listener, reports = _listener(server, drain_seconds=0.0), Reports()
    async with proxy.serve(listener, reports) as serving:
        client, taken = _pair(listener, server)
        serving.set_backends([Backend(address=server.host, port=server.port, weight=0), _backend(other)])
        with fail_after(PATIENCE_SECONDS):
            while await _next_of(listener, server, other) is not other:
                pass  # the worker does not have the new backends yet
        assert [await _next_of(listener, server, other) for _ in range(3)] == [other] * 3
        client.send(b"x")
        assert taken.recv(1) == b"x"
        await reports.until(
            lambda health: [(it.backend.weight, it.connections) for it in health.backends][:1] == [(0, 1)]
        )
        serving.set_backends([_backend(other)])
        with client, pytest.raises(ConnectionResetError):
            client.recv(1)
    other.close()


async def test_health_tells_of_connections_and_backends(proxy: Proxy, server: Server) -> None:
    gone = Server()
    gone.close()
    listener, reports = _listener(gone, server, drain_seconds=0.0), Reports()
    async with proxy.serve(listener, reports) as serving:
        client, taken = _pair(listener, server)
        health = await reports.until(lambda health: health.connections == 1 and not health.backends[0].is_up)
        assert [(one.backend, one.is_up, one.reason) for one in health.backends] == [
            (_backend(gone), False, "connection refused"),
            (_backend(server), True, ""),
        ]
        assert (health.accepted, health.connect_errors) == (1, 1)
        down, up = (one.since for one in health.backends)
        assert up is None
        assert down is not None
        await reports.until(lambda health: health.connections == 1)
        assert reports.last.backends[0].since == down
        assert health.problem == ""
        client.close()
        taken.close()
        await reports.until(lambda health: health.connections == 0)
        serving.set_backends([_backend(gone)])
        await reports.until(lambda health: health.problem == "its only backend is down")
        serving.set_backends([])
        await reports.until(lambda health: health.problem == "it has no backends: clients are refused")


async def test_listener_finds_backends_by_name(proxy: Proxy, server: Server) -> None:
    listener, reports = _listener(), Reports()
    async with proxy.serve(listener, reports) as serving:
        serving.set_backends(
            [Backend(address="localhost", port=server.port), Backend(address="no-such-host.invalid", port=1)]
        )
        await reports.until(
            lambda health: (
                (server.host, "localhost") in [(one.backend.address, one.backend.host) for one in health.backends]
                and health.backends[-1].reason.startswith("its name cannot be resolved")
            )
        )
        _is_served(listener, server)
