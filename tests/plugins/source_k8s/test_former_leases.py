"""Nodes that elect among themselves take addresses over from Pods that elect by Leases, and never hold beside them.

The old Pods are electors of `kubevip_election_k8s`, on the same cluster in memory.
"""

from __future__ import annotations

from contextlib import AsyncExitStack, asynccontextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Any

import pytest
from anyio import CancelScope, create_task_group, current_time, sleep
from tests.support.k8s.leases import LoopClock
from tests.support.k8s.objects import TAKES_PART, endpoint_slice, service
from tests.support.k8s.source import Following, following
from tests.support.waiting import until, until_thread_is_done

from kubevip import Candidacy, Host, Latest, Leading, Placement
from kubevip_election_k8s._config import LeaseConfig, Scope
from kubevip_election_k8s._election.instance import open_election
from kubevip_k8s import ENDPOINT_SLICES, LEASES, SERVICES
from kubevip_k8s.leases import RAFT_HOLDER, micro_time
from kubevip_k8s.options import PoolPlaces
from kubevip_k8s.testing import Drop, Fail, FakeCluster
from kubevip_source_k8s._cluster.disk_cache import SAVE_SECONDS, DiskCache
from kubevip_source_k8s._cluster.services_source import ServicesSource
from kubevip_source_k8s._config import K8sSourceConfig

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]

LEASE = "kube-system/plndr-svcs-lock"
CHANGED = {"election": "raft", "former_lease": LEASE}
STARTED = datetime(2026, 1, 1, tzinfo=UTC)
SHARED, LOCAL = "192.168.0.80", "192.168.0.81"


@pytest.fixture
def cluster() -> FakeCluster:
    cluster = FakeCluster()
    cluster.put(SERVICES, service("web", ip=SHARED))
    cluster.put(SERVICES, service("www", ip=LOCAL, policy="Local"))
    cluster.put(ENDPOINT_SLICES, endpoint_slice("www", "10.0.0.1"))
    return cluster


class OldPod:
    """A node that stands for a group by a Lease."""

    def __init__(self, cluster: FakeCluster, folder: Path, name: str, group: str = "services") -> None:
        scope = Scope.LEASE if group == "services" else Scope.SERVICE
        self.config = LeaseConfig(lease=LEASE, scope=scope)
        its = {"node_name": name, "instance": "x", "state_dir": folder, "incarnation": 1}
        self.host = Host(**its, rng=Random(name), will=lambda *will: lambda: None)
        self.api, self.group, self.until, self._scope = cluster.api(), group, 0.0, CancelScope()

    @property
    def holds(self) -> bool:
        return current_time() < self.until

    async def run(self) -> None:
        def report(now: object) -> None:
            self.until = now.valid_until if isinstance(now, Leading) else 0.0

        async with open_election(self.config, self.host, self.api, LoopClock()) as election:
            with self._scope:
                stands = {"fitness": Latest(100), "placement": Placement(), "grace_seconds": 1.0}
                await election.campaign(Candidacy(group=self.group, report=report, **stands))

    def stop(self) -> None:
        """Stop in good order: withdraw the address first, as the core does."""
        self.until = 0.0
        self._scope.cancel()


@asynccontextmanager
async def new_pod(cluster: FakeCluster, name: str = "n1", **more: Any) -> AsyncGenerator[Following]:
    """Run the source on a node that takes part in the election."""
    async with following(cluster, node=name, **CHANGED, **more) as node:
        node.status.set(TAKES_PART)
        yield node


def held(node: Following) -> list[str]:
    return sorted(node.addresses) if node.published.value else []


@pytest.mark.computing
async def test_rolling_update_never_has_two_holders(cluster: FakeCluster, tmp_path: Path) -> None:
    old = [OldPod(cluster, tmp_path, f"n{number}") for number in (1, 2, 3)]
    new = list[Following]()
    both = list[float]()

    async def look() -> None:
        while True:
            if any(it.holds for it in old) and any(SHARED in held(it) for it in new):
                both.append(current_time())
            await sleep(0.01)

    async with create_task_group() as tg, AsyncExitStack() as stack:
        for pod in old:
            tg.start_soon(pod.run)
        await until(lambda: any(it.holds for it in old), seconds=60)
        tg.start_soon(look)
        for pod in old:
            pod.stop()
            await sleep(3)
            new.append(await stack.enter_async_context(new_pod(cluster, pod.host.node_name)))
            await sleep(10)
        await until(lambda: all(SHARED in held(it) for it in new), seconds=5)
        tg.cancel_scope.cancel()
    assert both == []
    assert cluster.get(LEASES, "kube-system", "plndr-svcs-lock")["spec"]["holderIdentity"] == RAFT_HOLDER


async def test_node_leaves_the_lease_to_others_until_it_takes_part(cluster: FakeCluster) -> None:
    """Old Pods that could hold the addresses may still be there."""
    async with following(cluster, **CHANGED) as node:
        await sleep(60)
        assert held(node) == []
        assert cluster.list(LEASES) == ()
        node.status.set(TAKES_PART)
        await until(lambda: SHARED in held(node), seconds=5)


@pytest.mark.computing
async def test_old_pod_never_holds_again(cluster: FakeCluster, tmp_path: Path) -> None:
    """An old Pod that lost its node comes back a day later."""
    async with new_pod(cluster) as node, create_task_group() as tg:
        await until(lambda: SHARED in held(node), seconds=60)
        await sleep(24 * 3600)
        old = OldPod(cluster, tmp_path, "n9")
        tg.start_soon(old.run)
        await sleep(600)
        assert not old.holds
        tg.cancel_scope.cancel()


async def test_node_waits_until_a_dead_holder_has_lost_its_lease(cluster: FakeCluster) -> None:
    spec = {"holderIdentity": "n3_1-0123456789", "leaseDurationSeconds": 9, "renewTime": "2026-01-01T00:00:00.000000Z"}
    cluster.put(LEASES, {"metadata": {"namespace": "kube-system", "name": "plndr-svcs-lock"}, "spec": spec})
    async with new_pod(cluster) as node:
        await sleep(8)
        assert held(node) == [LOCAL]
        assert "kube-system/plndr-svcs-lock is held by n3" in node.source.status()["problems"][0]
        await until(lambda: SHARED in held(node), seconds=2)
        assert node.source.status()["problems"] == []


@pytest.mark.parametrize(("holder", "waits"), [("n3", True), ("n3_1-0123456789", False)])
async def test_node_gives_kube_vip_time_to_remove_addresses(cluster: FakeCluster, holder: str, waits: bool) -> None:
    metadata = {"namespace": "kube-system", "name": "plndr-svcs-lock"}
    cluster.put(LEASES, {"metadata": metadata, "spec": {"holderIdentity": holder, "leaseDurationSeconds": 15}})
    async with new_pod(cluster) as node:
        await sleep(5)
        cluster.put(LEASES, {"metadata": metadata, "spec": {"holderIdentity": "", "leaseDurationSeconds": 1}})
        await sleep(1.5)
        assert held(node) == ([] if waits else [SHARED, LOCAL])
        await until(lambda: held(node) == [SHARED, LOCAL], seconds=1)


async def test_node_says_so_when_it_may_not_read_the_lease(cluster: FakeCluster) -> None:
    cluster.fail(Fail(status=403), when=lambda request: "leases" in request.path, times=1000)
    async with new_pod(cluster) as node:
        await sleep(20)
        assert held(node) == []
        assert "plndr-svcs-lock cannot be taken over: " in node.source.status()["problems"][0]


@pytest.mark.computing
async def test_address_of_the_policy_local_is_taken_over_alone(cluster: FakeCluster, tmp_path: Path) -> None:
    """The address had a Lease of its own, which another node with an endpoint still holds."""
    old = OldPod(cluster, tmp_path, "n2", group=LOCAL)
    async with create_task_group() as tg:
        tg.start_soon(old.run)
        await until(lambda: old.holds, seconds=60)
        async with new_pod(cluster, former_local_leases=True) as node:
            await until(lambda: held(node) == [SHARED], seconds=60)
            await sleep(30)
            assert (held(node), old.holds) == ([SHARED], True)
            old.stop()
            await until(lambda: held(node) == [SHARED, LOCAL], seconds=1)
        tg.cancel_scope.cancel()


@pytest.mark.computing
async def test_deleted_lease_is_taken_again_at_once(cluster: FakeCluster) -> None:
    """An administrator deletes the Lease while the nodes hold its addresses."""
    async with new_pod(cluster) as node:
        await until(lambda: SHARED in held(node), seconds=60)
        cluster.delete(LEASES, "kube-system", "plndr-svcs-lock")
        await sleep(0.1)
        assert SHARED in held(node)
        assert cluster.get(LEASES, "kube-system", "plndr-svcs-lock")["spec"]["holderIdentity"] == RAFT_HOLDER


@pytest.mark.computing
@pytest.mark.parametrize("group", ["services", LOCAL])
async def test_elector_gets_the_lease_after_the_last_node(cluster, tmp_path, group):
    """The API is away for an hour, and one node stops; the elector has to wait through both."""
    async with create_task_group() as tg:
        async with new_pod(cluster, former_local_leases=True) as last:
            async with new_pod(cluster, "n2", former_local_leases=True):
                await until(lambda: held(last) == [SHARED, LOCAL], seconds=60)
                await sleep(10)
                old = OldPod(cluster, tmp_path, "n9", group)
                tg.start_soon(old.run)
                await sleep(10)
                back_at = current_time() + 3600
                cluster.fail(Drop(), when=lambda request: current_time() < back_at, times=10**6)
                await sleep(3700)
            await sleep(600)
            assert (old.holds, held(last)) == (False, [SHARED, LOCAL])
        await until(lambda: old.holds, seconds=20)
        tg.cancel_scope.cancel()


def put_lease(cluster, holder, seconds=15):
    spec = {
        "holderIdentity": holder,
        "leaseDurationSeconds": seconds,
        "renewTime": micro_time(STARTED + timedelta(seconds=current_time() % 10**6)),
    }
    cluster.put(LEASES, {"metadata": {"namespace": "kube-system", "name": "plndr-svcs-lock"}, "spec": spec})


async def renew(cluster, holder, seconds):
    for _ in range(seconds):
        put_lease(cluster, holder)
        await sleep(1)


@pytest.mark.parametrize("has_owner", [False, True])
async def test_elector_frees_the_lease_of_an_earlier_release(cluster, tmp_path, has_owner):
    """A Lease with an owner is of today's nodes, which may only be cut off from the API."""
    put_lease(cluster, RAFT_HOLDER, 2**31 - 1)
    if has_owner:
        found = cluster.get(LEASES, "kube-system", "plndr-svcs-lock")
        found["metadata"]["ownerReferences"] = [{"apiVersion": "v1", "kind": "ServiceAccount", "name": "a", "uid": "1"}]
        cluster.put(LEASES, found)
    old = OldPod(cluster, tmp_path, "n1")
    async with create_task_group() as tg:
        tg.start_soon(old.run)
        await sleep(14)
        assert not old.holds
        await sleep(6)
        assert old.holds is not has_owner
        tg.cancel_scope.cancel()


METALLB = {"pools": PoolPlaces(metallb="metallb-system")}


async def test_node_of_metallb_leaves_the_lease_to_kube_vip(cluster):
    """That kube-vip serves another class. It stops, and its Lease stays free for its return."""
    put_lease(cluster, "n3")
    async with new_pod(cluster, **METALLB) as node:
        await renew(cluster, "n3", 5)
        assert (held(node), node.source.status()["problems"]) == ([SHARED, LOCAL], [])
        put_lease(cluster, "", 1)
        await sleep(60)
        assert held(node) == [SHARED, LOCAL]
    assert not cluster.get(LEASES, "kube-system", "plndr-svcs-lock")["spec"].get("holderIdentity")


async def test_node_of_metallb_waits_for_pods_of_kubevip(cluster):
    put_lease(cluster, "n2_1-0123456789")
    async with new_pod(cluster, **METALLB) as node:
        await renew(cluster, "n2_1-0123456789", 30)
        put_lease(cluster, "", 1)
        await sleep(1)
        assert SHARED not in held(node)
        await renew(cluster, "n3_1-0123456789", 30)
        assert SHARED not in held(node)
        put_lease(cluster, "", 1)
        await until(lambda: SHARED in held(node), seconds=3)


async def test_node_of_metallb_frees_an_earlier_releases_lease(cluster, tmp_path):
    put_lease(cluster, RAFT_HOLDER, 2**31 - 1)
    async with new_pod(cluster, **METALLB) as node:
        await sleep(10)
        assert SHARED in held(node)
        assert cluster.get(LEASES, "kube-system", "plndr-svcs-lock")["spec"]["leaseDurationSeconds"] == 15


@asynccontextmanager
async def remembering(cluster: FakeCluster, folder: Path) -> AsyncGenerator[Following]:
    api = cluster.api()
    disk_cache = DiskCache(folder / "cluster.jsonl", api)
    config = K8sSourceConfig(**CHANGED)
    node = Following(ServicesSource(api, config, node="n1", rng=Random(1), disk_cache=disk_cache))
    async with create_task_group() as tg:
        node.status.set(TAKES_PART)
        tg.start_soon(node.source.run, node.feed)
        yield node
        tg.cancel_scope.cancel()


@pytest.mark.computing
async def test_node_without_the_api_knows_whose_the_lease_is(cluster: FakeCluster, tmp_path: Path) -> None:
    async with remembering(cluster, tmp_path) as node:
        await until_thread_is_done(lambda: SHARED in held(node))
        await sleep(SAVE_SECONDS + 1)
        file = tmp_path / "cluster.jsonl"
        await until_thread_is_done(lambda: file.exists() and RAFT_HOLDER in file.read_text())
    cluster.fail(Drop(), when=lambda request: True, times=10_000)
    async with remembering(cluster, tmp_path) as node:
        await until_thread_is_done(lambda: SHARED in held(node))
