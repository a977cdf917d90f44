"""A node whose observer is asked over HTTP, as Prometheus, a kubelet and clients with bad manners do."""

from __future__ import annotations

import socket
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager
from http.client import HTTPConnection
from ipaddress import IPv4Address
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from anyio import to_thread
from attrs import frozen
from prometheus_client.parser import text_string_to_metric_families as parse

from kubevip import Desired, Group, Host, Instance, Kind, Provider, Section, VirtualIP
from kubevip.testing import FakeAnnouncer, Recorder, RunningApp, free_port, running_app
from kubevip_metrics._observer import Pages
from kubevip_metrics.plugin import METRICS
from kubevip_observing import server

pytestmark = [pytest.mark.anyio, pytest.mark.on_asyncio]


@pytest.fixture(autouse=True)
def patience(monkeypatch: pytest.MonkeyPatch) -> None:
    """A busy machine may keep a client of a test waiting."""
    monkeypatch.setattr(server, "REQUEST_SECONDS", 60.0)


@frozen
class NoConfig:
    pass


@asynccontextmanager
async def open_announcer(config: NoConfig, host: Host) -> AsyncGenerator[Any]:
    yield FakeAnnouncer(Recorder())


BGP: Provider[NoConfig, Any] = Provider(name="bgp", summary="A fake", config=NoConfig, open=open_announcer)
API = VirtualIP(name="api", address=IPv4Address("192.0.2.1"), group="api", announcers=("bgp",))


@asynccontextmanager
async def node(state_dir: Path, port: int) -> AsyncGenerator[RunningApp]:
    section = Section(provider="metrics", data={"listen": f"127.0.0.1:{port}"})
    desired = Desired(
        instances=(Instance(kind=Kind.OBSERVER, name="metrics", section=section),),
        groups=(Group(name="api", election="single"),),
        vips=(API,),
    )
    async with running_app(desired, state_dir=state_dir, announcers=[BGP], observers=[METRICS]) as app:
        yield app


def is_up(status: Any) -> bool:
    is_open = {it.name for it in status.services if it.state == "open"} >= {"metrics", "bgp", "single"}
    return is_open and any(vip.is_held for vip in status.vips)


def get(port: int, path: str, method: str = "GET") -> tuple[int, str]:
    connection = HTTPConnection("127.0.0.1", port, timeout=10)
    connection.request(method, path)
    answer = connection.getresponse()
    return answer.status, answer.read().decode()


async def aside(call: Callable[..., Any], *args: Any) -> Any:
    return await to_thread.run_sync(call, *args)


async def test_node_serves_metrics_and_probes(tmp_path: Path) -> None:
    port = free_port()
    async with node(tmp_path, port) as app:
        await app.wait_until(is_up)
        code, text = await aside(get, port, "/metrics?x=1")
        values = {sample.name: sample.value for family in parse(text) for sample in family.samples}
        assert code == 200
        assert values["kubevip_vip_held"] == values["kubevip_group_leading"] == 1
        assert await aside(get, port, "/livez") == (200, "ok\n")
        assert await aside(get, port, "/readyz") == (200, "ok\n")


async def test_silent_voter_fails_only_the_readiness_probe() -> None:
    async def status():
        return {"elections": [{"name": "raft", "silent_seconds_left": 9}]}

    pages = Pages(None, status)
    answers = [await pages.answer(SimpleNamespace(path=path)) for path in ("/readyz", "/livez")]
    assert [it.status for it in answers] == [503, 200]


async def test_server_says_which_pages_there_are(tmp_path: Path) -> None:
    port = free_port()
    async with node(tmp_path, port) as app:
        await app.wait_until(is_up)
        assert await aside(get, port, "/") == (404, "there are /metrics, /livez and /readyz\n")
        assert await aside(get, port, "/metrics", "POST") == (405, "")


async def test_taken_port_is_told_and_harms_no_address(tmp_path: Path) -> None:
    port = free_port()
    with socket.create_server(("127.0.0.1", port)):
        async with node(tmp_path, port) as app:
            status = await app.wait_until(
                lambda status: any(vip.is_held for vip in status.vips) and any(it.problem for it in status.services)
            )
    problems = [it.problem for it in status.services if it.name == "metrics"]
    assert problems == [
        f"metrics: cannot listen on 127.0.0.1 port {port}: another program listens there; change listen"
    ]
