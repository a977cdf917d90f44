"""The status store: the items' rows are in the next snapshot, and waiters hear of changes in bundles."""

from __future__ import annotations

from ipaddress import IPv4Address
from itertools import pairwise

import pytest
from anyio import create_task_group, current_time, sleep

from kubevip import Snapshot
from kubevip._contract.snapshot import GroupStatus, ServiceStatus, VipStatus
from kubevip._runtime.status_store import PUBLISH_SECONDS, StatusStore

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]


def make_board() -> StatusStore:
    return StatusStore(node="n1", instance="test")


async def test_store_publishes_changes_that_come_together_once() -> None:
    store = make_board()
    published = list[tuple[float, Snapshot]]()

    async def watch() -> None:
        seen: Snapshot | None = None
        while True:
            seen = await store.published.wait_for_change(seen)
            published.append((current_time(), seen))

    async with create_task_group() as tg:
        tg.start_soon(store.run)
        tg.start_soon(watch)
        await sleep(1)
        published.clear()
        for number in range(50):
            store.config_digest = f"{number}"
            store.touch()
        await sleep(1)
        assert [snapshot.config_digest for _, snapshot in published] == ["49"]
        tg.cancel_scope.cancel()


async def test_store_publishes_the_last_change_of_a_burst() -> None:
    store = make_board()
    times = list[float]()
    digests = list[str]()

    async def watch() -> None:
        seen: Snapshot | None = None
        while True:
            seen = await store.published.wait_for_change(seen)
            times.append(current_time())
            digests.append(seen.config_digest)

    async with create_task_group() as tg:
        tg.start_soon(store.run)
        await sleep(1)
        tg.start_soon(watch)
        for number in range(100):
            store.config_digest = f"{number}"
            store.touch()
            await sleep(0.017)
        await sleep(1)
        tg.cancel_scope.cancel()
    assert digests[-1] == "99"
    gaps = [after - before for before, after in pairwise(times[1:])]
    assert min(gaps) >= PUBLISH_SECONDS - 1e-6
    assert len(times) < 25


async def test_snapshot_names_the_leader_as_holder_elsewhere() -> None:
    store = make_board()
    store.groups["api"] = lambda: GroupStatus(name="api", election="raft", leader="n3")
    address = IPv4Address("192.0.2.1")
    store.vips["api4"] = VipStatus(name="api4", address=address, group="api")
    store.vips["web"] = VipStatus(name="web", address=address, group="web", is_held=True)
    store.vips["old"] = VipStatus(name="old", address=address, group="unknown")
    assert [(vip.name, vip.holder) for vip in store.snapshot().vips] == [("api4", "n3"), ("web", "n1"), ("old", None)]


async def test_snapshot_tells_what_differs_from_an_earlier_one() -> None:
    store = make_board()
    address = IPv4Address("192.0.2.1")
    for number in range(100):
        store.vips[f"v{number}"] = VipStatus(name=f"v{number}", address=address, group="all")
    before = store.snapshot()
    store.vips["v7"] = held = VipStatus(name="v7", address=address, group="all", is_held=True)
    store.vips.remove("v9")
    after = store.snapshot()
    assert after.vips_since(before) == {"v7": held, "v9": None}
    assert [vip.is_held for vip in before.vips] == [False] * 100  # the earlier snapshot is unchanged
    assert [vip.name for vip in after.vips] == [f"v{number}" for number in range(100) if number != 9]
    assert len(after.vips_since(Snapshot())) == 99


async def test_snapshot_lists_agents_apart_from_services() -> None:
    store = make_board()
    for kind in ("agent", "proxy"):
        store.services[kind, "x"] = ServiceStatus(kind=kind, name="x", provider="x", state="open")
    snapshot = store.snapshot()
    assert [service.kind for service in snapshot.services] == ["proxy"]
    assert [agent.kind for agent in snapshot.agents] == ["agent"]
