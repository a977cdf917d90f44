"""Groups that name their Leases, and the takeover from another program."""

from __future__ import annotations

from contextlib import AsyncExitStack
from types import SimpleNamespace

import pytest
from anyio import create_task_group, sleep
from tests.plugins.election_k8s.nodes import Stand, led
from tests.support.k8s.leases import LoopClock

from kubevip.testing import make_host
from kubevip_election_k8s._config import LeaseConfig, Scope
from kubevip_election_k8s._election.instance import open_election
from kubevip_k8s import LEASES, NAMESPACES
from kubevip_k8s.testing import FakeCluster

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]


BOTH = "192.0.2.1@other/kubevip-b,shop/kubevip-a"


@pytest.fixture
def cluster():
    made = FakeCluster()
    for name in ("shop", "other"):
        made.put(NAMESPACES, {"metadata": {"name": name}})
    return made


async def stand(stack, cluster, folder, name, group):
    host = make_host(folder, node_name=name, seed=int(name[1:]))
    opening = open_election(LeaseConfig(scope=Scope.NAMED), host, cluster.api(), LoopClock())
    made = Stand(SimpleNamespace(election=await stack.enter_async_context(opening)), group)
    tasks = await stack.enter_async_context(create_task_group())
    stack.callback(tasks.cancel_scope.cancel)
    tasks.start_soon(made.run)
    return made


def holders(cluster):
    found = (cluster.get(LEASES, "other", "kubevip-b"), cluster.get(LEASES, "shop", "kubevip-a"))
    return [it["spec"]["holderIdentity"].partition("_")[0] for it in found]


async def test_one_node_takes_all_leases_of_a_group(cluster, tmp_path):
    async with AsyncExitStack() as stack:
        stands = {name: await stand(stack, cluster, tmp_path, name, BOTH) for name in ("n1", "n2")}
        for _ in range(2):
            holder = await led(*stands.values())
            (name,) = (name for name, it in stands.items() if it is holder)
            assert holders(cluster) == [name, name]
            assert not holder.tenures[-1].needs_probes
            await stands.pop(name).stop()
        assert holders(cluster) == ["", ""]


async def test_group_waits_for_kube_vip_and_then_probes(cluster, tmp_path):
    """kube-vip holds one of two Leases. It releases before it removes its address."""
    spec = {"holderIdentity": "n9", "leaseDurationSeconds": 600, "leaseTransitions": 3}
    cluster.put(LEASES, {"metadata": {"namespace": "shop", "name": "kubevip-a"}, "spec": spec})
    async with AsyncExitStack() as stack:
        ours = await stand(stack, cluster, tmp_path, "n1", BOTH)
        assert (await ours.follows()).leader == "n9 (foreign)"
        await sleep(20)
        assert ours.tenures == []
        released = cluster.get(LEASES, "shop", "kubevip-a")
        released["spec"] |= {"holderIdentity": "", "leaseDurationSeconds": 1}
        await cluster.api().request("PUT", LEASES.path("shop", "kubevip-a"), body=released, timeout_seconds=1)
        assert (await ours.leads()).needs_probes
