"""The cloud provider against a cluster in memory."""

import json
from random import Random

import pytest
from anyio import sleep
from tests.support.k8s.cloud_provider import (
    Late,
    addresses,
    cluster_with,
    providing,
    put_pools,
    put_service,
    reason,
    service,
)

from kubevip_cloud_provider._allocation.entries import MAX_ENTRIES
from kubevip_cloud_provider._cluster import view
from kubevip_k8s import CONFIG_MAPS, EVENTS, NODES, SERVICES
from kubevip_k8s.testing import Delay, Drop, Fail
from kubevip_source_k8s._objects.entries import read_entries

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]

TWO_PORTS = [{"name": "web", "port": 80, "protocol": "TCP"}, {"name": "dns", "port": 53, "protocol": "UDP"}]


def entries(cluster, namespace):
    found = cluster.get(CONFIG_MAPS, namespace, "plndr")
    return json.loads(found["data"]["plndr-services"])["services"] if found else []


def notes(cluster):
    return {event["note"] for event in cluster.list(EVENTS)}


async def test_service_gets_its_address_where_consumers_look():
    cluster = cluster_with(cidr_shop="192.168.0.200/29", interface_shop="eth1")
    put_service(cluster, "shop/web", ports=TWO_PORTS)
    async with providing(cluster, annotate=True) as agent:
        found = service(cluster, "shop/web")
        assert "loadBalancerIP" not in found["spec"]
        assert found["metadata"]["annotations"] == {
            "kube-vip.io/loadbalancerIPs": "192.168.0.200",
            "kube-vip.io/serviceInterface": "eth1",
        }
        assert addresses(cluster, "shop/web") == "192.168.0.200"
        uid = found["metadata"]["uid"]
        assert entries(cluster, "shop") == [
            {"vip": "192.168.0.200", "port": 80, "type": "TCP", "uid": uid, "serviceName": "web"},
            {"vip": "192.168.0.200", "port": 53, "type": "UDP", "uid": f"{uid}:53/UDP/4", "serviceName": "web"},
        ]
        read = read_entries(cluster.get(CONFIG_MAPS, "shop", "plndr"), with_udp=True)  # as `mode: configmap` does
        assert (len(read.requests), read.problems) == (2, ())
        assert notes(cluster) == {"has the address 192.168.0.200"}
        assert agent.status()["services"] == 1
        version = found["metadata"]["resourceVersion"]
        await sleep(120)
        assert service(cluster, "shop/web")["metadata"]["resourceVersion"] == version  # no further write


async def test_service_is_told_why_it_waits_until_pools_are_there():
    cluster = cluster_with()
    put_service(cluster, "shop/web")
    async with providing(cluster):
        why = "namespace shop has no pool: add cidr-shop or cidr-global to the ConfigMap of pools"
        assert reason(cluster, "shop/web") == why
        assert notes(cluster) == {why}
        put_pools(cluster, cidr_global="192.168.0.200/29")
        await sleep(2)
        assert addresses(cluster, "shop/web") == "192.168.0.200"


async def test_pools_of_todays_kube_vip_count_as_well():
    cluster = cluster_with(cidr_blog="10.0.0.8/32")
    put_pools(cluster, "kubevip", cidr_global="192.168.0.200/29", cidr_blog="10.0.0.9/32")
    put_service(cluster, "shop/a")
    put_service(cluster, "blog/a")
    async with providing(cluster, entries=False):
        assert addresses(cluster, "shop/a", "blog/a") == ["192.168.0.200", "10.0.0.8"]
        assert cluster.get(CONFIG_MAPS, "shop", "plndr") is None


async def test_address_is_released_when_the_service_is_deleted():
    cluster = cluster_with(cidr_global="192.168.0.200/32")
    put_service(cluster, "shop/a")
    async with providing(cluster):
        put_service(cluster, "blog/b")
        await sleep(2)
        assert addresses(cluster, "shop/a", "blog/b") == ["192.168.0.200", ""]
        assert "the pool cidr-global has no free IPv4 address" in reason(cluster, "blog/b")
        assert "finalizers" not in service(cluster, "shop/a")["metadata"]
        await cluster.api().request("DELETE", SERVICES.path("shop", "a"), timeout_seconds=1)
        await sleep(2)
        assert service(cluster, "shop/a") is None
        assert entries(cluster, "shop") == []
        assert addresses(cluster, "blog/b") == "192.168.0.200"
        put_service(cluster, "shop/c")
        spec = {"type": "ClusterIP", "ports": [{"port": 80}]}
        cluster.put(SERVICES, {**service(cluster, "blog/b"), "spec": spec})
        await sleep(4)
        assert addresses(cluster, "blog/b", "shop/c") == ["", "192.168.0.200"]
        found = service(cluster, "blog/b")
        assert "finalizers" not in found["metadata"]
        assert not found["metadata"].get("annotations")


async def test_address_leaves_one_list_before_it_enters_another():
    cluster = cluster_with(cidr_global="192.168.0.200/32")
    put_service(cluster, "shop/a")
    async with providing(cluster):
        put_service(cluster, "blog/b")
        await sleep(2)
        cluster.fail(Delay(seconds=3), when=lambda it: it.path.endswith("/shop/configmaps/plndr"))
        cluster.delete(SERVICES, "shop", "a")
        while not addresses(cluster, "blog/b"):
            await sleep(0.05)
        assert entries(cluster, "shop") == []


async def test_service_deleted_unseen_frees_its_address():
    cluster = cluster_with(cidr_shop="192.168.0.200/31")
    put_service(cluster, "shop/a")
    put_service(cluster, "shop/b")
    async with providing(cluster):
        before = addresses(cluster, "shop/a", "shop/b")
    await cluster.api().request("DELETE", SERVICES.path("shop", "a"), timeout_seconds=1)
    put_service(cluster, "shop/z")
    async with providing(cluster):
        assert service(cluster, "shop/a") is None
        assert addresses(cluster, "shop/z", "shop/b") == before
        assert [entry["serviceName"] for entry in entries(cluster, "shop")] == ["b", "z"]


async def test_requested_address_is_refused_and_left_as_written():
    cluster = cluster_with(cidr_shop="192.168.0.200/29")
    cluster.put(
        NODES,
        {
            "metadata": {"name": "n1"},
            "status": {
                "addresses": [
                    {"type": "InternalIP", "address": "192.168.0.201"},
                    {"type": "Hostname", "address": "n1"},
                ]
            },
        },
    )
    put_service(cluster, "shop/a", loadBalancerIP="192.168.0.201")
    put_service(cluster, "shop/b", annotations={"kube-vip.io/loadbalancerIPs": "192.168.1.1"})
    put_service(cluster, "shop/c", loadBalancerIP="192.168.0.203")
    async with providing(cluster):
        assert addresses(cluster, "shop/a", "shop/b", "shop/c") == ["", "", "192.168.0.203"]
        assert reason(cluster, "shop/a") == "192.168.0.201 is in use by node n1"
        assert reason(cluster, "shop/b").startswith("192.168.1.1 is outside the pool cidr-shop")
        assert service(cluster, "shop/b")["metadata"]["annotations"] == {"kube-vip.io/loadbalancerIPs": "192.168.1.1"}
        assert len(entries(cluster, "shop")) == 1


async def test_address_stays_as_somebody_spelt_it():
    """Else a tool that keeps applying the manifest and the provider would undo each other's writes."""
    cluster = cluster_with(cidr_shop="192.168.0.200/29,fd00::/64")
    spelt = {"annotations": {"kube-vip.io/loadbalancerIPs": "FD00::0001, 192.168.0.201"}, "loadBalancerIP": "fd00:0::1"}
    put_service(cluster, "shop/a", ipFamilies=["IPv4", "IPv6"], ipFamilyPolicy="PreferDualStack", **spelt)
    async with providing(cluster):
        found = service(cluster, "shop/a")
        assert addresses(cluster, "shop/a") == "192.168.0.201,fd00::1"
        assert found["metadata"]["annotations"] == spelt["annotations"]
        assert found["spec"]["loadBalancerIP"] == spelt["loadBalancerIP"]


async def test_addresses_of_the_first_cloud_provider_are_kept():
    """That provider wrote the addresses only into the ConfigMap of the namespace, or into the specification."""
    cluster = cluster_with(cidr_shop="192.168.0.200/29")
    put_service(cluster, "shop/a")
    put_service(cluster, "shop/b")
    put_service(cluster, "shop/c", loadBalancerIP="192.168.0.200")
    put_service(cluster, "shop/d")
    uid, other = (service(cluster, name)["metadata"]["uid"] for name in ("shop/b", "shop/d"))
    old = [
        {"vip": "192.168.0.205", "port": 80, "type": "TCP", "uid": uid, "serviceName": "b"},
        {"vip": "192.168.0.201", "port": 80, "type": "TCP", "uid": "gone", "serviceName": "e"},
        {"vip": "192.168.9.9", "port": 80, "type": "TCP", "uid": other, "serviceName": "d"},
        {"vip": "192.168.0.99", "port": 80, "serviceName": "by-hand"},
    ]
    text = json.dumps({"services": old})
    cluster.put(CONFIG_MAPS, {"metadata": {"namespace": "shop", "name": "plndr"}, "data": {"plndr-services": text}})
    async with providing(cluster):
        assert addresses(cluster, "shop/a", "shop/b", "shop/c") == ["192.168.0.202", "192.168.0.205", "192.168.0.200"]
        assert addresses(cluster, "shop/d") == "192.168.0.201"  # its old address is in no pool
        assert [entry["serviceName"] for entry in entries(cluster, "shop")] == ["by-hand", "a", "b", "c", "d"]


async def test_change_counts_while_the_cluster_is_taken_over(monkeypatch):
    cluster = cluster_with(cidr_shop="192.168.0.0/24")
    for at in range(view.SLICE + 1):
        put_service(cluster, f"shop/s{at:03}")

    async def change_in_the_pause():
        cluster.delete(SERVICES, "shop", "s000")
        put_service(cluster, "shop/s001", loadBalancerIP="192.168.0.99")
        put_service(cluster, "shop/new")
        await sleep(1)

    monkeypatch.setattr(view, "checkpoint", change_in_the_pause)
    async with providing(cluster) as agent:
        assert addresses(cluster, "shop/s001", "shop/new", "shop/s002")[0] == "192.168.0.99"
        assert agent.status()["services"] == view.SLICE + 1


@pytest.mark.computing
async def test_list_that_cannot_be_written_holds_up_nobody(caplog):
    """Neither a list that may not be changed nor a full one delays a Service; each is logged once."""
    cluster = cluster_with(cidr_global="192.168.0.0/24")
    refused = Fail(status=422, reason="Invalid", message="the field is immutable")
    cluster.fail(
        refused, when=lambda it: it.method != "GET" and it.path.startswith("/api/v1/namespaces/shop/configmaps")
    )
    many = [{"name": f"p{port}", "port": port, "protocol": "TCP"} for port in range(1, MAX_ENTRIES + 2)]
    put_service(cluster, "shop/a")
    put_service(cluster, "blog/a", ports=many)
    async with providing(cluster):
        put_service(cluster, "shop/b")
        await cluster.api().request("DELETE", SERVICES.path("shop", "a"), timeout_seconds=1)
        await sleep(5)
        assert service(cluster, "shop/a") is None
        assert all(addresses(cluster, "shop/b", "blog/a"))
        assert len(entries(cluster, "blog")) == MAX_ENTRIES
    reported = [it.getMessage() for it in caplog.records if "does not list all addresses" in it.getMessage()]
    assert sorted(line.partition(": ")[2] for line in reported) == [
        "422 Invalid: the field is immutable",
        "it has room for 5000 ports, and the oldest Services come first",
    ]


async def test_conflict_is_tried_again_from_a_fresh_read():
    cluster = cluster_with(cidr_global="192.168.0.200/29")
    conflict = Fail(status=409, reason="Conflict", message="the object has been modified")
    for path in ("/services/", "/configmaps/plndr", "/configmaps/kubevip-reservations"):
        cluster.fail(conflict, when=lambda it, path=path: it.method != "GET" and path in it.path, times=1)
    put_service(cluster, "shop/a")
    async with providing(cluster):
        put_service(cluster, "shop/b")
        await sleep(20)
        assert addresses(cluster, "shop/a", "shop/b") == ["192.168.0.200", "192.168.0.201"]
        assert len(entries(cluster, "shop")) == 2


@pytest.mark.parametrize("is_carried_out", [True, False])
async def test_lost_answers_give_no_address_twice(is_carried_out):
    cluster = cluster_with(cidr_global="192.168.0.200/29")
    cluster.fail(Drop(is_carried_out=is_carried_out), when=lambda it: it.method in ("PATCH", "PUT", "POST"), times=6)
    names = [f"shop/{at}" for at in "abcd"]
    for name in names:
        put_service(cluster, name)
    async with providing(cluster, settle=120) as agent:
        assert sorted(addresses(cluster, *names)) == [f"192.168.0.20{at}" for at in range(4)]
        assert len(entries(cluster, "shop")) == 4
        assert agent.problem == ""


async def test_missing_right_is_reported_and_recovers():
    cluster = cluster_with(cidr_global="192.168.0.200/29")
    forbidden = Fail(status=403, reason="Forbidden", message="may not")
    rule = cluster.fail(forbidden, when=lambda it: it.method == "PUT" or it.method == "POST")
    put_service(cluster, "shop/a")
    async with providing(cluster) as agent:
        assert agent.problem == (
            "ConfigMap kube-system/kubevip-reservations is missing; apply the manifest again: 403 Forbidden: may not"
        )
        assert agent.reports[-1].reason == agent.problem
        assert addresses(cluster, "shop/a") == ""
        cluster.heal()
        await sleep(60)
        assert addresses(cluster, "shop/a") == "192.168.0.200"
        assert agent.reports[-1].reason == ""
    assert rule.hits > 1


async def test_two_cloud_providers_never_give_an_address_twice():
    cluster = cluster_with(cidr_global="192.168.0.200/27")
    names = []
    async with providing(cluster, seed=1), providing(cluster, seed=2), providing(cluster, seed=3):
        for at in range(20):
            names.append(f"{'shop' if at % 2 else 'blog'}/s{at}")
            put_service(cluster, names[-1])
            await sleep(0.05 * (at % 3))
        await sleep(60)
        given = addresses(cluster, *names)
        assert all(given)
        assert len(set(given)) == 20


@pytest.mark.computing
@pytest.mark.parametrize("seed", range(2))
async def test_no_address_is_given_twice_whatever_fails(seed):
    """Three cloud providers at once, Services that come and go, slow and lost answers."""
    rng = Random(seed)
    cluster = cluster_with(cidr_global="192.168.0.208/28")
    cluster.fail(Delay(seconds=0.7), when=lambda it: rng.random() < 0.1)
    cluster.fail(Drop(is_carried_out=True), when=lambda it: it.method != "GET" and rng.random() < 0.05)
    cluster.fail(Drop(), when=lambda it: it.method != "GET" and rng.random() < 0.05)
    names = [f"{namespace}/s{at}" for namespace in ("shop", "blog") for at in range(8)]
    late = [Late(cluster.api(), rng) for _ in range(3)]
    async with (
        providing(cluster, seed=1, settle=0, api=late[0]),
        providing(cluster, seed=2, settle=0, api=late[1]),
        providing(cluster, seed=3, settle=0, api=late[2]),
    ):
        for _ in range(80):
            name = rng.choice(names)
            if service(cluster, name) is None:
                put_service(cluster, name)
            elif rng.random() < 0.5:
                cluster.delete(SERVICES, *name.split("/"))  # whatever finalizers it has
            else:
                found = service(cluster, name)
                found["spec"]["type"] = "ClusterIP" if found["spec"]["type"] == "LoadBalancer" else "LoadBalancer"
                cluster.put(SERVICES, found)
            await sleep(rng.random())
            given = [found for name in names if service(cluster, name) and (found := addresses(cluster, name))]
            assert len(set(given)) == len(given)
        cluster.heal()
        await sleep(120)
        there = [name for name in names if (it := service(cluster, name)) and it["spec"]["type"] == "LoadBalancer"]
        given = addresses(cluster, *there)
        assert all(given)
        assert len(set(given)) == len(there)
