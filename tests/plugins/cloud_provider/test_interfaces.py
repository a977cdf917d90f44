"""An edit of a pool's interface reaches the Services that are not served yet."""

import pytest
from anyio import sleep
from tests.support.k8s.cloud_provider import change, cluster_with, providing, put_pools, put_service, service, show

from kubevip_cloud_provider._allocation.claim import INTERFACE
from kubevip_k8s.options import POOL_INTERFACE
from kubevip_source_k8s._objects.service import Rules, request_of
from kubevip_source_k8s._objects.status import WRITTEN

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]

POOL = {"range_global": "10.0.0.1-10.0.0.9"}


def list_interfaces(cluster, *names):
    return [request_of(service(cluster, f"shop/{name}"), Rules()).interface for name in names]


async def annotate(cluster, name, key, value):
    await change(cluster, f"shop/{name}", {"metadata": {"annotations": {key: value}}})


@pytest.mark.parametrize(("edit", "new"), [({"interface_global": "eth1"}, "eth1"), ({}, "auto")])
@pytest.mark.parametrize("annotates", [False, True])
async def test_only_a_waiting_service_follows_its_pool(edit, new, annotates):
    cluster = cluster_with(**POOL, interface_global="eth0")
    for name in ("served", "waiting", "wiped"):
        put_service(cluster, f"shop/{name}")
    put_service(cluster, "shop/with-own", annotations={INTERFACE: "eth0"})
    async with providing(cluster, annotate=annotates):
        show(cluster, "shop/served", "10.0.0.1")
        await annotate(cluster, "wiped", WRITTEN, "10.0.0.3 services")  # another controller has emptied its status
        put_pools(cluster, **POOL, **edit)
        await sleep(5)
        assert list_interfaces(cluster, "served", "waiting", "wiped", "with-own") == ["eth0", new, "eth0", "eth0"]

        await annotate(cluster, "served", INTERFACE if annotates else POOL_INTERFACE, None)
        assert list_interfaces(cluster, "served") == [new]


@pytest.mark.parametrize(("is_served", "interface"), [(True, "eth0"), (False, "eth1")])
async def test_services_with_one_address_agree(is_served, interface):
    cluster = cluster_with(**POOL, allow_share_global="true", interface_global="eth0")
    put_service(cluster, "shop/web")
    put_service(cluster, "shop/mail", ports=[{"port": 25}])
    async with providing(cluster):
        if is_served:
            show(cluster, "shop/web", "10.0.0.1")
            await sleep(1)
        put_pools(cluster, **POOL, allow_share_global="true", interface_global="eth1")
        await sleep(5)
    assert list_interfaces(cluster, "web", "mail") == [interface, interface]


async def test_new_key_moves_no_served_address():
    cluster = cluster_with(**POOL, allow_share_global="true")
    put_service(cluster, "shop/served")
    put_service(cluster, "shop/waiting")
    async with providing(cluster):
        show(cluster, "shop/served", "10.0.0.1")
        await sleep(1)
        put_pools(cluster, **POOL, allow_share_global="true", interface_global="eth1")
        await sleep(1)
        put_service(cluster, "shop/sharing", ports=[{"port": 25}], loadBalancerIP="10.0.0.1")
        await sleep(5)
    async with providing(cluster):
        assert list_interfaces(cluster, "served", "sharing", "waiting") == ["auto", "auto", "eth1"]
        await annotate(cluster, "served", INTERFACE, "eth1")
        assert list_interfaces(cluster, "served") == ["eth1"]


async def test_annotation_that_was_removed_between_two_providers_returns():
    cluster = cluster_with(**POOL, interface_global="eth1")
    put_service(cluster, "shop/web")
    async with providing(cluster):
        show(cluster, "shop/web", "10.0.0.1")
    await annotate(cluster, "web", POOL_INTERFACE, None)
    async with providing(cluster):
        assert list_interfaces(cluster, "web") == ["eth1"]


async def test_first_pools_give_their_interface_to_older_services():
    cluster = cluster_with()
    put_service(cluster, "shop/migrated")
    show(cluster, "shop/migrated", "10.0.0.1")
    put_service(cluster, "shop/restored", annotations={WRITTEN: "10.0.0.2 services"})
    async with providing(cluster):
        put_pools(cluster, **POOL, interface_global="eth1")
        await sleep(5)
    assert list_interfaces(cluster, "migrated", "restored") == ["eth1", "eth1"]
