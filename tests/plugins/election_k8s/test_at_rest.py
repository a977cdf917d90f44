"""The requests of an election at rest, in half an hour of virtual time, as kubernetes.md counts them."""

from __future__ import annotations

from collections import Counter
from contextlib import AsyncExitStack
from typing import TYPE_CHECKING, Any, cast

import pytest
from anyio import create_task_group, sleep
from tests.plugins.election_k8s.nodes import CONFIG, Node
from tests.support.k8s.leases import LoopClock

from kubevip.testing import make_host
from kubevip_election_k8s._election.instance import open_election
from kubevip_k8s.testing import FakeCluster

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]

SPAN = 1800


class Counted:
    """A node's way to the API, which counts the requests."""

    def __init__(self, cluster: FakeCluster) -> None:
        self._api = cluster.api()
        self.asked: Counter[str] = Counter()

    async def request(self, method: str, path: str, **more: Any) -> Any:
        self.asked[method] += 1
        return await self._api.request(method, path, **more)

    def watch(self, path: str, **more: Any) -> Any:
        self.asked["watch"] += 1
        return self._api.watch(path, **more)


@pytest.mark.computing
async def test_holder_renews_each_second_and_followers_only_watch(tmp_path: Path) -> None:
    cluster = FakeCluster()
    async with AsyncExitStack() as stack:
        ways = {name: Counted(cluster) for name in ("n1", "n2", "n3")}
        for seed, (name, way) in enumerate(ways.items()):
            host, clock = make_host(tmp_path, node_name=name, seed=seed), LoopClock()
            election = await stack.enter_async_context(open_election(CONFIG, host, way, clock))
            tasks = await stack.enter_async_context(create_task_group())
            stack.callback(tasks.cancel_scope.cancel)
            stand = Node(name, election, cast("Any", way), clock, tasks).stand()
            await (stand.leads() if name == "n1" else stand.follows())
        await sleep(60)
        for way in ways.values():
            way.asked.clear()
        await sleep(SPAN)
        assert SPAN - 10 <= ways["n1"].asked.pop("PUT") <= SPAN + 1  # both ends of it included
        for way in ways.values():
            assert set(way.asked) == {"GET", "watch"}  # a list and a watch
            assert SPAN / 600 - 1 <= way.asked["watch"] <= SPAN / 300
            assert way.asked["GET"] == way.asked["watch"]
