"""A node's copy of the cluster outlives its process: Services are served while the API is away."""

from __future__ import annotations

import json
from contextlib import asynccontextmanager
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Any

import pytest
from anyio import create_task_group, sleep
from tests.support.k8s.metallb import NAMESPACE, make, pool, put
from tests.support.k8s.objects import endpoint_slice, service
from tests.support.k8s.source import Following
from tests.support.waiting import until_thread_is_done

from kubevip_k8s import ENDPOINT_SLICES, ENDPOINTS, NODES, SERVICES
from kubevip_k8s.options import PoolPlaces
from kubevip_k8s.testing import Drop, Fail, FakeCluster, Stall
from kubevip_source_k8s._cluster.disk_cache import SAVE_SECONDS, DiskCache, make_cached_reflector
from kubevip_source_k8s._cluster.services_source import ServicesSource
from kubevip_source_k8s._config import Balance, EndpointsFrom, K8sSourceConfig, NodeState
from kubevip_source_k8s._objects.copies import lines_of, read_copies
from kubevip_source_k8s._objects.node import NodeInfo

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]

AWAY = {"when": lambda request: True, "times": 10_000}


@pytest.fixture
def cluster() -> FakeCluster:
    cluster = FakeCluster()
    cluster.put(SERVICES, service("web"))
    cluster.put(SERVICES, service("www", ip="192.168.0.81", policy="Local"))
    cluster.put(ENDPOINT_SLICES, endpoint_slice("www", "10.0.0.1"))
    return cluster


@asynccontextmanager
async def following(cluster: FakeCluster, folder: Path, **config: Any) -> AsyncGenerator[Following]:
    api = cluster.api()
    disk_cache = DiskCache(folder / "cluster.jsonl", api)
    settings = K8sSourceConfig(**config)
    running = Following(ServicesSource(api, settings, node="n1", rng=Random(1), disk_cache=disk_cache))
    async with create_task_group() as tg:
        tg.start_soon(running.source.run, running.feed)
        yield running
        tg.cancel_scope.cancel()


async def until_addresses(source: Following, *addresses: str) -> None:
    await until_thread_is_done(lambda: source.published.value and source.addresses == list(addresses))


async def remembered(folder: Path) -> None:
    """Wait until the newest state is in the file."""
    await sleep(SAVE_SECONDS + 1)
    await until_thread_is_done((folder / "cluster.jsonl").exists)


@pytest.mark.parametrize("fault", [Drop(), Stall(), Fail(status=401), Fail(status=403), Fail(status=429)])
async def test_node_serves_what_it_knew_while_the_api_is_away(cluster: FakeCluster, tmp_path: Path, fault: Any) -> None:
    async with following(cluster, tmp_path) as before:
        await until_addresses(before, "192.168.0.80", "192.168.0.81")
        await remembered(tmp_path)
    cluster.fail(fault, **AWAY)
    async with following(cluster, tmp_path) as after:
        await until_addresses(after, "192.168.0.80", "192.168.0.81")
        cluster.delete(SERVICES, "shop", "web")
        cluster.heal()
        await until_addresses(after, "192.168.0.81")


async def test_memory_keeps_a_copy_that_is_not_listed_yet(cluster: FakeCluster, tmp_path: Path) -> None:
    """A node that starts without the API recalls one collection after the other, and may end in between."""
    file, api = tmp_path / "cluster.jsonl", cluster.api()
    async with following(cluster, tmp_path) as before:
        await until_addresses(before, "192.168.0.80", "192.168.0.81")
        await remembered(tmp_path)
    disk_cache = DiskCache(file, api)
    await disk_cache.load()
    file.unlink()
    async with create_task_group() as tg:
        tg.start_soon(disk_cache.run, [make_cached_reflector(api, ENDPOINT_SLICES, dict, Random(1), disk_cache)])
        disk_cache.touch()
        await until_thread_is_done(file.exists)
        tg.cancel_scope.cancel()
    assert "10.0.0.1" in file.read_text()


async def test_node_remembers_where_a_service_leads(cluster: FakeCluster, tmp_path: Path) -> None:
    async with following(cluster, tmp_path, balance=Balance.KUBEVIP) as before:
        await until_thread_is_done(lambda: before.published.value and len(before.balancers) == 2)
        await remembered(tmp_path)
        known = before.balancers
    cluster.fail(Drop(), **AWAY)
    async with following(cluster, tmp_path, balance=Balance.KUBEVIP) as after:
        await until_thread_is_done(lambda: after.published.value and after.balancers == known)


async def test_damaged_memory_is_as_good_as_none(cluster: FakeCluster, tmp_path: Path) -> None:
    (tmp_path / "cluster.jsonl").write_text('{"format": 1}\n[1]\n')
    async with following(cluster, tmp_path) as source:
        await until_addresses(source, "192.168.0.80", "192.168.0.81")


@pytest.mark.parametrize("text", ["", "[]", '{"format": 2}', '{"format": 1}\n[["a", "b"], {}]', "{"])
def test_lines_of_another_kind_are_refused(text: str) -> None:
    with pytest.raises(ValueError, match=r"."):
        read_copies(text.splitlines())


async def test_node_starts_with_the_pools_that_it_knew(cluster, tmp_path):
    """Also where a kind of MetalLB is not installed, of which there is no copy."""
    put(cluster, pool("p", "192.168.0.80/32"), make("L2Advertisement", "l", interfaces=["eth1"]))
    cluster.fail(Fail(status=404), when=lambda it: it.path.endswith("/bgppeers"))
    pools = PoolPlaces(metallb=NAMESPACE)
    async with following(cluster, tmp_path, pools=pools) as source:
        await until_addresses(source, "192.168.0.80", "192.168.0.81")
        await remembered(tmp_path)
        await until_thread_is_done(lambda: "eth1" in (tmp_path / "cluster.jsonl").read_text())
        before = source.now
    cluster.heal()
    cluster.fail(Fail(status=503), **AWAY)
    async with following(cluster, tmp_path, pools=pools) as source:
        await until_addresses(source, "192.168.0.80", "192.168.0.81")
        assert source.now.parts["192.168.0.80"] == before.parts["192.168.0.80"]


async def test_restart_remembers_endpoints_in_the_place_of_slices(cluster: FakeCluster, tmp_path: Path) -> None:
    subsets = [{"addresses": [{"ip": "10.0.0.1", "nodeName": "n1"}]}]
    cluster.put(ENDPOINTS, {"metadata": {"namespace": "shop", "name": "www"}, "subsets": subsets})
    cluster.fail(Fail(status=403), when=lambda it: "endpointslices" in it.path)
    async with following(cluster, tmp_path, endpoints=EndpointsFrom.AUTO) as source:
        await until_addresses(source, "192.168.0.80", "192.168.0.81")
        await until_thread_is_done(
            lambda: (file := tmp_path / "cluster.jsonl").exists() and "10.0.0.1" in file.read_text()
        )
    cluster.heal()
    cluster.fail(Drop(), **AWAY)
    async with following(cluster, tmp_path, endpoints=EndpointsFrom.AUTO) as source:
        await until_addresses(source, "192.168.0.80", "192.168.0.81")


async def test_saved_node_keeps_the_format_of_earlier_releases() -> None:
    saved = {"NetworkUnavailable": False, "cordoned": True, "excluded": True, "labels": {"a": "b"}, "annotations": {}}
    lines = [{"format": 1, "cluster": "c"}, {"path": "/api/v1/nodes", "version": "7"}, [["", "n1"], saved]]
    cluster, copies = read_copies(map(json.dumps, lines))
    assert copies[0].objects == {("", "n1"): NodeInfo(is_leaving=True, is_excluded=True, labels={"a": "b"})}
    assert list(map(json.loads, lines_of(cluster, copies))) == lines


async def test_cordon_outlasts_a_restart_without_the_api(cluster: FakeCluster, tmp_path: Path) -> None:
    cluster.put(NODES, {"metadata": {"name": "n1"}, "spec": {"unschedulable": True}})
    config = {"election": "raft", "drain_when": tuple(NodeState)}
    async with following(cluster, tmp_path, **config) as before:
        await until_addresses(before, "192.168.0.80", "192.168.0.81")
        await remembered(tmp_path)
    cluster.put(NODES, {"metadata": {"name": "n1"}})
    cluster.fail(Drop(), when=lambda request: True, times=20)
    async with following(cluster, tmp_path, **config) as after:
        await until_thread_is_done(lambda: after.source.status()["drained"] == "cordoned")
        await sleep(300)
        assert after.source.status()["drained"] == ""


async def test_node_from_the_disk_gets_time_to_become_ready(cluster: FakeCluster, tmp_path: Path) -> None:
    cluster.put(NODES, {"metadata": {"name": "n1"}})
    config = {"election": "raft", "drain_when": tuple(NodeState)}
    async with following(cluster, tmp_path, **config) as before:
        await until_addresses(before, "192.168.0.80", "192.168.0.81")
        await remembered(tmp_path)
    cluster.put(NODES, {"metadata": {"name": "n1"}, "status": {"conditions": [{"type": "Ready", "status": "Unknown"}]}})
    cluster.fail(Drop(), **AWAY)
    async with following(cluster, tmp_path, **config) as after:
        await until_addresses(after, "192.168.0.80", "192.168.0.81")
        await sleep(100)
        cluster.heal()
        await sleep(29)
        assert after.source.status()["drained"] == ""
        await sleep(40)
        assert after.source.status()["drained"] == "not ready"
