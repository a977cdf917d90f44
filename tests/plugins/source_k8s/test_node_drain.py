"""A node that is cordoned, or excluded by its label, is drained for the groups of all Services."""

from __future__ import annotations

import pytest
from anyio import sleep
from tests.plugins.source_k8s.following import following
from tests.plugins.source_k8s.objects import endpoint_slice, service

from kubevip_k8s import ENDPOINT_SLICES, NODES, SERVICES
from kubevip_k8s.testing import Fail, FakeCluster
from kubevip_source_k8s._cluster.node_drain import EXCLUDED
from kubevip_source_k8s._config import K8sSourceConfig, Mode, NodeState

pytestmark = pytest.mark.anyio

BOTH = tuple(NodeState)


@pytest.fixture
def anyio_backend(virtual_time):
    return virtual_time


@pytest.fixture
def cluster():
    cluster = FakeCluster()
    cluster.put(SERVICES, service("web"))
    cluster.put(SERVICES, service("www", ip="192.168.0.81", policy="Local"))
    cluster.put(ENDPOINT_SLICES, endpoint_slice("www", "10.0.0.1"))
    return cluster


def node(name, state=""):
    labels = {EXCLUDED: ""} if state == "excluded" else {}
    return {"metadata": {"name": name, "labels": labels}, "spec": {"unschedulable": state == "cordoned"}}


async def drained(source):
    await sleep(2)
    return [group.is_drained for part in (source.now, *source.now.parts.values()) for group in part.groups]


@pytest.mark.parametrize(
    ("states", "own", "other", "is_drained"),
    [
        (BOTH, "cordoned", "", True),
        (BOTH, "excluded", "", True),
        (BOTH, "excluded", "excluded", False),
        (BOTH, "", "cordoned", False),
        ((NodeState.CORDONED,), "excluded", "", False),
        ((), "cordoned", "", False),
    ],
)
async def test_node_is_drained_while_its_object_says_so(cluster, states, own, other, is_drained):
    """Scenario 26."""
    cluster.put(NODES, node("n2", other))
    async with following(cluster, election="raft", drain_when=states) as source:
        assert await drained(source) == [False, False]
        cluster.put(NODES, node("n1", own))
        assert await drained(source) == [is_drained, is_drained]
        assert source.source.status()["drained"] == (own if is_drained else "")
        cluster.put(NODES, node("n1"))
        assert await drained(source) == [False, False]


async def test_source_serves_on_when_nodes_cannot_be_read(cluster):
    cluster.fail(Fail(status=403), when=lambda request: request.path == NODES.path(), times=1000)
    async with following(cluster, election="raft", drain_when=BOTH) as source:
        assert await drained(source) == [False, False]
        assert "drainWhen has no effect" in source.source.status()["problems"][0]


@pytest.mark.parametrize("more", [{"group": "api"}, {"mode": Mode.CONFIG_MAP}])
def test_source_drains_only_its_own_groups_of_services(more):
    with pytest.raises(ValueError, match="drainWhen: "):
        K8sSourceConfig(drain_when=BOTH, **more)
