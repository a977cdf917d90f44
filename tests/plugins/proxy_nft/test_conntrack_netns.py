"""The connections that the kernel tracks: which ones the proxy lists and ends, and which ones it leaves alone."""

from __future__ import annotations

import socket
from contextlib import closing
from ipaddress import ip_address
from typing import Any

import anyio
import pytest
from attrs import evolve
from tests.support.proxies.nft_hosts import PORT, VIPS, Scene, ignore, listener, play, run, say, say_soon
from tests.support.waiting import until

from kubevip.abc import Proxy
from kubevip_proxy_nft._kernel.closer import ConnectionCloser
from kubevip_proxy_nft._rules.balanced import Balanced

pytestmark = pytest.mark.netns


def test_connections_of_many_listeners_are_listed_at_once() -> None:
    """Each listener gets the same list as alone: also one that drains, and its successor at the same place."""

    async def act(scene: Scene, proxy: Proxy) -> list[int]:
        tcp, udp = (Balanced(transport=number, address=VIPS[4], port=PORT) for number in (6, 17))
        asked = [(tcp, True), (tcp, True), (udp, True), (evolve(tcp, port=1), True), (tcp, False), (udp, False)]
        found = [-1] * len(asked)
        backend = scene.backend("a")
        async with proxy.serve(listener("tcp", 4, backend), ignore):
            closer = proxy._closer
            clients = [scene.connect(protocol, 4) for protocol in ("tcp", "tcp", "udp")]
            assert [say(client)[0] for client in clients] == ["a", "a", "r"]

            async def look(index: int, place: Balanced, is_translated: bool) -> None:
                found[index] = len(await closer.connections(place, is_translated=is_translated))

            async with anyio.create_task_group() as tg:
                for index, request in enumerate(asked):
                    tg.start_soon(look, index, *request)
            return found

    assert play(act) == [2, 2, 0, 0, 0, 1]


@pytest.mark.parametrize(("version", "is_bound"), [(4, True), (4, False), (6, False)])
def test_udp_client_gets_a_backend_that_comes_late(version: int, is_bound: bool) -> None:
    """It sends everything from one port. A flow to that port of another machine stays."""

    async def act(scene: Scene, proxy: Proxy) -> list[Any]:
        run("sysctl", "-w", f"net.ipv{version}.ip_nonlocal_bind=1")
        client, a, b = scene.connect("udp", version), scene.backend("a", version), scene.backend("b", version)
        first = say(client)
        with socket.socket(client.family, socket.SOCK_DGRAM) as other:
            other.sendto(b"?", (b.address, PORT))
        async with proxy.serve(listener("udp", version if is_bound else None, a, drain_seconds=0), ignore) as serving:
            await until(lambda: say_soon(client)[:1], "a")
            serving.set_backends([])
            await until(lambda: say_soon(client), "refused")
            serving.set_backends([b])
            await until(lambda: say_soon(client)[:1], "b")
        with closing(ConnectionCloser(None)) as closer:
            elsewhere = Balanced(transport=17, address=ip_address(b.address), port=PORT)
            return [first, len(await closer.connections(elsewhere, is_translated=False))]

    assert play(act) == ["refused", 1]


def test_connections_in_a_flowtable_end_with_their_listener() -> None:
    """Connections that another program translates stay out. A kernel without a flowtable balances all the same."""

    async def act(scene: Scene, proxy: Proxy) -> list[Any]:
        a = scene.backend("a")
        run(
            "nft",
            "table ip others {"
            f" chain a {{ type nat hook prerouting priority 0; tcp dport 81 dnat to {a.address}:{a.port}; }};"
            " chain b { type nat hook postrouting priority 100; ct status dnat masquerade; }; }",
        )
        with scene.client.entered():
            foreign = socket.create_connection((str(VIPS[4]), 81), 5)
        async with proxy.serve(listener("tcp", 4, a), ignore), proxy.serve(listener("udp", 4, a), ignore):
            clients = [scene.connect("tcp", 4), scene.connect("udp", 4), foreign]
            assert {say(client)[0] for client in clients * 3} == {"a"}
            if proxy._table.has_flowtable:
                assert run("cat", "/proc/net/nf_conntrack").count("[OFFLOAD]") == 2
        await until(lambda: say(clients[0]), "reset")
        await until(lambda: say_soon(clients[1]), "refused")
        return [say(foreign)[0]]

    assert play(act, flowtable=True) == ["a"]
