"""The code of a Pod runs with the objects and rights of its manifest: they are enough, and it needs each verb."""

import copy
from pathlib import Path
from random import Random

import pytest
import yaml
from anyio import create_task_group, sleep
from tests.support.k8s.cloud_provider import addresses, cluster_with, providing, put_pools, put_service, service
from tests.support.k8s.metallb import NAMESPACE, put
from tests.support.k8s.permissions import KINDS, manifest, without_one
from tests.support.k8s.source import following
from tests.support.waiting import until_thread_is_done

from kubevip import Latest
from kubevip_k8s import CONFIG_MAPS, LEASES, NODES, SECRETS, SERVICES, ApiError, Forbidden
from kubevip_k8s.options import PoolPlaces
from kubevip_k8s.testing import Fail
from kubevip_source_k8s._config import K8sGroupConfig
from kubevip_source_k8s._group.agent import GroupAgent

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]

POOL = ("--pool", "global=192.168.0.200/29")
#: `manifest daemonset --services` with `POOL`, as it was released.
RELEASED = Path(__file__).with_name("released.yaml")
RESOURCES = {**KINDS, "ConfigMap": CONFIG_MAPS, "Secret": SECRETS}
LEASE = "plndr-svcs-lock"


class Recording:
    """An API that records the verbs and paths of all requests, and the forbidden ones."""

    def __init__(self, api):
        self._api, self.calls, self.forbidden = api, [], []

    async def request(self, method, path, **more):
        self.calls.append((method, path, more))
        try:
            return await self._api.request(method, path, **more)
        except Forbidden:
            self.forbidden.append((method, path, more.get("query", {}).get("fieldSelector")))
            raise

    def watch(self, path, **more):
        self.calls.append(("WATCH", path, more))
        return self._api.watch(path, **more)


def install(objects):
    """Return a cluster with the objects of a manifest, and the API as its Pods see it."""
    cluster = cluster_with()
    addressed = {"addresses": [{"type": "InternalIP", "address": "192.168.0.70"}]}
    cluster.put(NODES, {"metadata": {"name": "n1"}, "status": addressed})
    put(cluster)
    for it in objects:
        if it["kind"] in RESOURCES:
            cluster.put(RESOURCES[it["kind"]], copy.deepcopy(it))
    return cluster, cluster.api(cluster.service_account_token("kube-system", "kubevip-services"))


async def run_pod(objects, folder, *, entries, selects=True, **pools):
    """Found the group, take the Lease over, give and serve two addresses, and let one go; return the requests."""
    cluster, api = install(objects)
    api, reports = Recording(api), []
    config = K8sGroupConfig(file=folder / "group.json")
    group = GroupAgent(api, config, node="n1", rng=Random(1), shared=lambda _: Latest({}))
    a, b = "shop/a", "shop/b"
    put_service(cluster, a)
    if selects:
        put_pools(
            cluster, pool_x="{addresses: [10.0.0.1], serviceAllocation: {namespaceSelectors: [{matchLabels: {a: b}}]}}"
        )
    async with (
        create_task_group() as tg,
        providing(cluster, api=api, entries=entries, **pools) as agent,
        following(
            api, pools=PoolPlaces(**pools), only_allocated=True, group="services", former_lease=f"kube-system/{LEASE}"
        ) as source,
    ):
        tg.start_soon(group.run, reports.append)
        await until_thread_is_done(lambda: reports)
        put_service(cluster, b, externalTrafficPolicy="Local")
        source.hold("192.168.0.200")
        await sleep(30)
        assert addresses(cluster, a, b) == ["192.168.0.200", "192.168.0.201"]
        assert service(cluster, a)["status"]["loadBalancer"]["ingress"][0]["ip"] == "192.168.0.200"
        cluster.put(LEASES, {"metadata": {"namespace": "kube-system", "name": LEASE}, "spec": {}})  # released
        if entries:  # another writer comes between
            cluster.fail(Fail(status=409, reason="Conflict"), when=lambda it: it.path.endswith("/plndr"), times=1)
        await cluster.api().request("DELETE", SERVICES.path("shop", "a"), timeout_seconds=1)
        await sleep(30)
        assert (service(cluster, a), agent.problem, reports[-1].reason) == (None, "", "")
        assert (cluster.get(CONFIG_MAPS, "shop", "plndr") is not None) is entries
        tg.cancel_scope.cancel()
    return api


async def is_enough(objects, calls):
    """Return whether the rights among `objects` permit all these requests."""
    _, api = install(objects)
    for method, path, more in calls:
        try:
            if method == "WATCH":
                async with api.watch(path, **more):
                    continue
            await api.request(method, path, **{**more, "each": None})
        except Forbidden:
            return False
        except ApiError:
            continue
    return True


@pytest.mark.parametrize("options", [(), ("--namespace-lists",)], ids=["default", "lists"])
async def test_cloud_provider_needs_no_more_rights_than_granted(options, tmp_path):
    api = await run_pod([*manifest(*POOL, *options).values()], tmp_path, entries=bool(options))
    assert api.forbidden == []


@pytest.mark.computing
@pytest.mark.parametrize("options", [(), ("--namespace-lists",)], ids=["default", "lists"])
async def test_pod_needs_each_verb_that_the_manifest_grants(options, tmp_path):
    """Only Pods that elect by the Lease get it by name; they have this account until they are replaced."""
    objects = [*manifest(*POOL, *options).values()]
    api = await run_pod(objects, tmp_path, entries=bool(options))
    unused = [right for right, less in without_one(objects) if await is_enough(less, api.calls)]
    assert unused == [f"get leases ['{LEASE}']"]


@pytest.mark.computing
async def test_pod_needs_exactly_the_rights_of_the_option_metallb(tmp_path):
    """Only Pods that elect by the Lease write it; they have this account until they are replaced."""
    objects = [*manifest(*POOL, "--metallb").values()]
    api = await run_pod(objects, tmp_path, entries=False, metallb=NAMESPACE)
    unused = [right for right, less in without_one(objects) if await is_enough(less, api.calls)]
    assert (api.forbidden, unused) == ([], [f"{it} leases ['{LEASE}']" for it in ("create", "get", "update", "patch")])


async def test_pod_works_with_the_rights_of_a_released_manifest(tmp_path):
    """These rights lack the Secret, the reservations, and the ConfigMap of today's `--pool`."""
    api = await run_pod([*yaml.safe_load_all(RELEASED.read_text())], tmp_path, entries=True, selects=False)
    assert {selector for _, _, selector in api.forbidden} == {"metadata.name=kubevip-pools"}
