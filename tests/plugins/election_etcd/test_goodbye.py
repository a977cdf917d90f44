"""The parent process of a dead node revokes its lease, with the standard library alone."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from anyio import create_task_group, current_time, to_thread
from attrs import evolve
from tests.plugins.election_etcd.nodes import Node, opened
from tests.support.servers.etcd_members import Member
from tests.support.waiting import until

from kubevip import Following
from kubevip.testing import free_port, make_host
from kubevip_election_etcd._config import EtcdConfig
from kubevip_election_etcd._driver.election import open_instance
from kubevip_election_etcd._will import goodbye
from kubevip_keeper._wills import FIRST_NOTICE

pytestmark = [pytest.mark.anyio, pytest.mark.etcd, pytest.mark.on_asyncio]

Wills = dict[tuple[int, str], bytes | None]


def carry_out(payload: bytes) -> None:
    """Run a will as the keeper does: the part before the first yield, then the rest."""
    will = goodbye.say(payload)
    next(will)
    with pytest.raises(StopIteration):
        next(will)


async def left_by(folder: Path, options: dict[str, Any], then: Callable[[bytes], Any]) -> None:
    """Let a node hold the group, and call `then` with the will that it has left."""
    wills: Wills = {}

    def leave(order: int, function: str, payload: bytes | None) -> None:
        assert order >= FIRST_NOTICE
        wills[order, function] = payload

    (folder / "n0").mkdir()
    host = evolve(make_host(folder / "n0", node_name="n0"), will=leave)
    async with open_instance(EtcdConfig(prefix=f"/{folder.name}", **options), host) as election:
        node = Node("n0", election)
        async with create_task_group() as tg:
            tg.start_soon(node.stand)
            await until(node.leads, seconds=10)
            (payload,) = wills.values()
            assert payload is not None
            await then(payload)
            tg.cancel_scope.cancel()
    assert list(wills.values()) == [None]


@pytest.mark.timed
async def test_will_of_a_dead_node_lets_its_successor_hold(etcd_server: Member, tmp_path: Path) -> None:
    async def die(payload: bytes) -> None:
        async with opened(tmp_path, etcd_server.url, "n1") as (successor,), create_task_group() as tg:
            tg.start_soon(successor.stand)
            await until(lambda: successor.now.get("api"), Following(leader="n0"), seconds=10)
            began = current_time()
            await to_thread.run_sync(carry_out, payload)
            await until(successor.leads, seconds=10)
            assert current_time() - began < 2  # of five
            tg.cancel_scope.cancel()

    await left_by(tmp_path, {"endpoints": etcd_server.url}, die)


async def test_will_goes_to_another_endpoint_when_one_is_gone(etcd_server: Member, tmp_path: Path) -> None:
    async def die(payload: bytes) -> None:
        will = json.loads(payload)
        first = will["endpoints"][0]
        will["endpoints"] = [first | {"port": free_port()}, first]
        await to_thread.run_sync(carry_out, json.dumps(will).encode())
        with pytest.raises(OSError, match="refused to revoke the lease, or it had ended"):
            await to_thread.run_sync(carry_out, payload)

    await left_by(tmp_path, {"endpoints": etcd_server.url}, die)


def test_will_needs_the_standard_library_only() -> None:
    module = goodbye.FUNCTION.partition(":")[0]
    code = f"import sys, {module}; print(*sorted(set(sys.modules) & {{'anyio', 'attrs', 'kubevip', 'h2', 'asyncio'}}))"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True, timeout=60)
    assert done.stdout.split() == []
