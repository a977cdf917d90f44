"""The last Event of a Service says whether its address has a holder."""

from __future__ import annotations

from ipaddress import ip_address
from typing import Any

import pytest
from anyio import sleep
from tests.support.k8s.objects import endpoint_slice, service
from tests.support.k8s.source import following

from kubevip import Snapshot
from kubevip._contract.snapshot import GroupStatus
from kubevip_k8s import ENDPOINT_SLICES, EVENTS, NAMESPACES, NODES, SERVICES
from kubevip_k8s.testing import FakeCluster
from kubevip_source_k8s._config import NodeState
from kubevip_source_k8s._objects.node import EXCLUDED

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]

VIP = "192.168.0.80"


@pytest.fixture
def cluster() -> FakeCluster:
    cluster = FakeCluster()
    cluster.put(NAMESPACES, {"metadata": {"name": "shop"}})
    return cluster


def events(cluster: FakeCluster) -> list[str]:
    found: Any = cluster.list(EVENTS)
    in_order = sorted(found, key=lambda it: int(it["metadata"]["resourceVersion"]))
    return [f"{it['reason']}: {it['note']}" for it in in_order]


def led_by(leader: str | None) -> Snapshot:
    return Snapshot(groups=(GroupStatus(name="services", election="raft", leader=leader),))


def explaining(reasons: dict[str, str]) -> dict[str, Any]:
    """Return the arguments of a source whose election gives these reasons, by group."""
    return {"election": "raft", "source_options": {"why_nobody_leads": lambda _, group: reasons.get(group, "")}}


async def test_each_outage_and_its_end_is_reported(cluster: FakeCluster) -> None:
    cluster.put(SERVICES, service())
    async with following(cluster, **explaining({"services": "no quorum"})) as node:
        for leader, seconds in [(None, 4), ("n3", 10), (None, 60), ("n3", 60), (None, 10), ("n2", 10)]:
            node.status.set(led_by(leader))
            await sleep(seconds)
    outage = f"NoHolder: {VIP} has no known holder: no quorum"
    held = f"AddressHeld: {VIP} is held by node "
    assert events(cluster) == [outage, f"{held}n3", outage, f"{held}n2"]
    described = sorted(cluster.list(EVENTS), key=lambda it: it["metadata"]["name"])  # as `kubectl describe` lists them
    assert [f"{it['reason']}: {it['note']}" for it in described] == events(cluster)


async def test_outage_is_reported_although_its_reason_keeps_changing(cluster: FakeCluster) -> None:
    cluster.put(SERVICES, service())
    reasons: dict[str, str] = {}
    async with following(cluster, **explaining(reasons)) as node:
        node.status.set(led_by(None))
        for reason in ("no quorum", "the election is closed", "a new epoch starts"):
            reasons["services"] = reason
            await sleep(4)
        node.status.set(led_by("n2"))
        await sleep(10)
    kinds = [it.partition(":")[0] for it in events(cluster)]
    assert (kinds[0], kinds[-1]) == ("NoHolder", "AddressHeld")


async def test_local_service_is_told_why_no_node_holds_it(cluster: FakeCluster) -> None:
    shown = {"status": {"loadBalancer": {"ingress": [{"ip": VIP}]}}}
    cluster.put(SERVICES, service(policy="Local") | shown)
    reasons = {VIP: "no candidate"}
    async with following(cluster, **explaining(reasons)):
        await sleep(20)
        cluster.put(ENDPOINT_SLICES, endpoint_slice("web", "10.0.0.1", node="n9"))
        await sleep(20)
        reasons.clear()
        await sleep(20)
    outage = f"NoHolder: {VIP} has no known holder: "
    assert events(cluster) == [
        f"{outage}externalTrafficPolicy is Local, and no node has a ready endpoint",
        f"{outage}no candidate; externalTrafficPolicy is Local, so kubevip has to run on a node with an endpoint (n9)",
        f"AddressHeld: {VIP} is held again",
    ]


async def test_excluded_node_reports_that_no_other_is_left(cluster: FakeCluster) -> None:
    cluster.put(SERVICES, service())
    cluster.put(NODES, {"metadata": {"name": "n1", "labels": {EXCLUDED: ""}}})
    cluster.put(NODES, {"metadata": {"name": "n2"}})
    settings = {"drain_when": (NodeState.EXCLUDED,), "last_resort": False, "spread": True}
    async with following(cluster, **explaining({"services+80": "no candidate"}), **settings):
        await sleep(20)
    assert events(cluster) == [f"NoHolder: {VIP} has no known holder: no candidate"]


async def test_rate_limit_delays_reports_and_drops_none(cluster: FakeCluster) -> None:
    for number in range(40):
        cluster.put(SERVICES, service(f"web{number}", ip=str(ip_address(VIP) + number)))
    async with following(cluster, **explaining({})) as node:
        for leader in (None, "n2"):
            node.status.set(led_by(leader))
            await sleep(60)
        assert node.source.status()["events_dropped"] == 0
    assert [it.partition(":")[0] for it in events(cluster)] == ["NoHolder"] * 40 + ["AddressHeld"] * 40
