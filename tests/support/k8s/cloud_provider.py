"""A cloud provider that runs on a fake cluster, on virtual time."""

from contextlib import asynccontextmanager
from random import Random

from anyio import create_task_group, sleep

from kubevip_cloud_provider._allocation.claim import Rules, read_claim
from kubevip_cloud_provider._cluster.agent import CloudProvider
from kubevip_cloud_provider._config import CloudProviderConfig
from kubevip_k8s import CONFIG_MAPS, MERGE_PATCH, NAMESPACES, SERVICES
from kubevip_k8s.pools import ALLOCATED
from kubevip_k8s.testing import FakeCluster


def cluster_with(**keys):
    """Return a cluster with namespaces and the ConfigMap of pools; `cidr_shop` is the key cidr-shop."""
    cluster = FakeCluster()
    for name in ("shop", "blog", "kube-system"):
        cluster.put(NAMESPACES, {"metadata": {"name": name}})
    if keys:
        put_pools(cluster, **keys)
    return cluster


def put_pools(cluster, name="plndr", /, **keys):
    data = {key.replace("_", "-"): value for key, value in keys.items()}
    cluster.put(CONFIG_MAPS, {"metadata": {"namespace": "kube-system", "name": name}, "data": data})


def put_service(cluster, name, **spec):
    namespace, name = name.split("/")
    ports = spec.pop("ports", [{"port": 80, "protocol": "TCP"}])
    annotations = spec.pop("annotations", {})
    metadata = {"namespace": namespace, "name": name, "annotations": annotations}
    cluster.put(SERVICES, {"metadata": metadata, "spec": {"type": "LoadBalancer", "ports": ports, **spec}})


def service(cluster, name):
    return cluster.get(SERVICES, *name.split("/"))


def show(cluster, name, *shown):
    """Write addresses into the status of a Service, as any load balancer does."""
    found = service(cluster, name)
    found.setdefault("status", {})["loadBalancer"] = {"ingress": [{"ip": address} for address in shown]}
    cluster.put(SERVICES, found)


async def change(cluster, name, patch):
    """Patch a Service as its user does, and give the cloud provider time."""
    path = SERVICES.path(*name.split("/"))
    await cluster.api().request("PATCH", path, body=patch, content_type=MERGE_PATCH, timeout_seconds=1)
    await sleep(3)


def addresses(cluster, *names):
    """Return the addresses that each Service was given."""
    found = [",".join(map(str, read_claim(service(cluster, name), Rules()).given)) for name in names]
    return found if len(names) != 1 else found[0]


def reason(cluster, name):
    """Return why a Service has no address."""
    conditions = service(cluster, name).get("status", {}).get("conditions", [])
    return next((it["message"] for it in conditions if it["type"] == ALLOCATED and it["status"] == "False"), "")


@asynccontextmanager
async def providing(cluster, *, seed=1, api=None, settle=10, status=None, **config):
    """Run a cloud provider; it has handled the existing Services when the block begins."""
    agent = CloudProvider(
        api or cluster.api(), CloudProviderConfig(**config), node="n1", rng=Random(seed), status=status
    )
    reports = []
    async with create_task_group() as tg:
        tg.start_soon(agent.run, reports.append)
        await sleep(settle)
        agent.reports = reports
        yield agent
        tg.cancel_scope.cancel()


class Late:
    """An API whose watches deliver each event after another delay, so that no two clients have the same view."""

    def __init__(self, api, rng, seconds=2.0):
        self._api, self._rng, self._seconds = api, rng, seconds
        self.request = api.request

    @asynccontextmanager
    async def watch(self, path, **more):
        async with self._api.watch(path, **more) as events:
            yield self._later(events)

    async def _later(self, events):
        async for event in events:
            await sleep(self._rng.random() * self._seconds)
            yield event
