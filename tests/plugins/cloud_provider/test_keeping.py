"""Services keep their addresses, users' fields stay as written, and no Service takes another's address."""

import pytest
from anyio import sleep
from tests.support.k8s.cloud_provider import (
    addresses,
    change,
    cluster_with,
    providing,
    put_pools,
    put_service,
    reason,
    service,
    show,
)

from kubevip_cloud_provider._allocation.claim import ADDRESSES, INTERFACE, Rules, read_claim
from kubevip_cloud_provider._cluster.view import SKIP_SECONDS
from kubevip_k8s import CONFIG_MAPS, SERVICES
from kubevip_k8s.options import POOL_INTERFACE
from kubevip_k8s.pools import IN_USE, asks_for_dhcp, condition_of
from kubevip_k8s.testing import Fail, Stall
from kubevip_source_k8s._objects.kept import kept_service
from kubevip_source_k8s._objects.service import Rules as SourceRules
from kubevip_source_k8s._objects.service import request_of

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]

POOL = "192.168.0.200/30"
UDP = [{"port": 80, "protocol": "UDP"}]


async def report_in_use(cluster, name):
    found = service(cluster, name)
    found["status"]["conditions"].append({"type": IN_USE, "status": "True", "message": addresses(cluster, name)})
    cluster.put(SERVICES, found)
    await sleep(3)


async def test_service_keeps_the_address_of_another_load_balancer():
    """Inside the pool and outside, and shared without allow-share, even by two namespaces."""
    cluster = cluster_with(cidr_global=POOL)
    put_service(cluster, "blog/a-new")
    before = {"shop/inside": "192.168.0.200", "shop/outside": "10.0.0.1", "shop/x": "10.0.0.2", "blog/x": "10.0.0.2"}
    for name, address in before.items():
        pin = {"loadBalancerIP": address} if name == "shop/outside" else {}
        put_service(cluster, name, **pin, **({"ports": UDP} if name == "blog/x" else {}))
        show(cluster, name, address)
    for _ in ("arrives", "restarts"):
        async with providing(cluster):
            assert addresses(cluster, *before, "blog/a-new") == [*before.values(), "192.168.0.201"]


@pytest.mark.parametrize(
    ("away", "back"),
    [
        ({"spec": {"type": "ClusterIP"}}, {"spec": {"type": "LoadBalancer"}}),
        (
            {"metadata": {"annotations": {"kube-vip.io/ignore": "true"}}},
            {"metadata": {"annotations": {"kube-vip.io/ignore": None}}},
        ),
    ],
)
async def test_pinned_address_comes_back_after_a_pause(away, back):
    cluster = cluster_with(cidr_global=POOL)
    put_service(cluster, "shop/a", annotations={ADDRESSES: "192.168.0.202"})
    put_service(cluster, "shop/b", loadBalancerIP="192.168.0.203")
    put_service(cluster, "shop/c")
    names = ("shop/a", "shop/b", "shop/c")
    async with providing(cluster):
        for name in names:
            await change(cluster, name, away)
        left = [service(cluster, name)["metadata"].get("annotations", {}).get(ADDRESSES) for name in names]
        assert left == ["192.168.0.202", None, None]
        for name in names:
            await change(cluster, name, back)
        assert addresses(cluster, *names) == ["192.168.0.202", "192.168.0.203", "192.168.0.200"]


async def test_service_follows_what_its_user_writes():
    cluster = cluster_with(cidr_global=POOL)
    put_service(cluster, "shop/a")
    async with providing(cluster, annotate=True):
        await change(cluster, "shop/a", {"spec": {"loadBalancerIP": "192.168.0.201"}})
        assert service(cluster, "shop/a")["metadata"]["annotations"] == {ADDRESSES: "192.168.0.201"}
        await change(cluster, "shop/a", {"metadata": {"annotations": {ADDRESSES: "192.168.0.202"}}})
        await sleep(60)
        assert addresses(cluster, "shop/a") == "192.168.0.202"


async def test_provider_writes_no_annotation_that_users_write():
    """An earlier release has served "old". Its device stays named, for the nodes that still run that release."""
    cluster = cluster_with(cidr_global=POOL, interface_global="eth1")
    put_service(cluster, "shop/old")
    async with providing(cluster, annotate=True):
        pass
    put_service(cluster, "shop/new")
    async with providing(cluster):
        found = [service(cluster, name) for name in ("shop/old", "shop/new")]
    assert [it["metadata"]["annotations"] for it in found] == [{INTERFACE: "eth1"}, {POOL_INTERFACE: "eth1"}]
    requests = [request_of(kept_service(it), SourceRules()) for it in found]
    assert [(str(*it.addresses), it.interface) for it in requests] == [
        ("192.168.0.200", "eth1"),
        ("192.168.0.201", "eth1"),
    ]


async def test_provider_annotates_until_kube_vip_has_left():
    cluster, detail = cluster_with(cidr_global=POOL), {"waits_for_kube_vip": True}
    put_service(cluster, "shop/web")

    async def status():
        return {"services": [{"kind": "source", "provider": "k8s", "detail": detail}]}

    async with providing(cluster, status=status, settle=60):
        assert service(cluster, "shop/web")["metadata"]["annotations"] == {ADDRESSES: "192.168.0.200"}
        detail["waits_for_kube_vip"] = False
        await sleep(60)
        assert not service(cluster, "shop/web")["metadata"].get("annotations")
        assert addresses(cluster, "shop/web") == "192.168.0.200"


def test_field_that_an_earlier_release_wrote_is_no_request():
    def asked(*managers):
        fields = [{"manager": it, "fieldsV1": {"f:spec": {"f:loadBalancerIP": {}}}} for it in managers]
        found = {"metadata": {"managedFields": fields}, "spec": {"type": "LoadBalancer", "loadBalancerIP": "10.0.0.1"}}
        return bool(read_claim(found, Rules()).asked)

    assert [asked("kubevip"), asked("kubevip", "kubectl"), asked()] == [False, True, True]


async def test_address_that_another_machine_has_is_skipped():
    cluster = cluster_with(cidr_global=POOL)
    put_service(cluster, "shop/a")
    put_service(cluster, "shop/pinned", loadBalancerIP="192.168.0.203")
    async with providing(cluster):
        await report_in_use(cluster, "shop/a")
        await report_in_use(cluster, "shop/pinned")
        put_service(cluster, "shop/b")
        await sleep(3)
        assert addresses(cluster, "shop/a", "shop/b", "shop/pinned") == ["192.168.0.201", "192.168.0.202", ""]
        assert not condition_of(service(cluster, "shop/a"), IN_USE)
        assert reason(cluster, "shop/pinned") == "192.168.0.203 is in use by another machine, which answers for it"
        await sleep(SKIP_SECONDS)
        assert addresses(cluster, "shop/a", "shop/pinned") == ["192.168.0.201", "192.168.0.203"]


async def test_answer_counts_neither_behind_a_pod_nor_once_published():
    cluster = cluster_with(cidr_global=POOL)
    put_service(cluster, "shop/a", annotations={"kube-vip.io/serviceInterface": "cali1"})
    put_service(cluster, "shop/b")
    async with providing(cluster):
        before = addresses(cluster, "shop/a", "shop/b")
        show(cluster, "shop/b", before[1])
        await report_in_use(cluster, "shop/a")
        await report_in_use(cluster, "shop/b")
        assert addresses(cluster, "shop/a", "shop/b") == before


async def test_external_ips_are_the_last_choice_and_empty_no_pool():
    cluster = cluster_with(cidr_shop="192.168.0.200/31")
    put_service(cluster, "blog/a", type="ClusterIP", externalIPs=["192.168.0.200"])
    put_service(cluster, "shop/a")
    put_service(cluster, "shop/b")
    async with providing(cluster):
        assert addresses(cluster, "shop/a", "shop/b") == ["192.168.0.201", "192.168.0.200"]


@pytest.mark.parametrize(("app", "given"), [("dns", "192.168.0.201"), ("other", "")])
async def test_local_services_share_with_the_same_selector(app, given):
    cluster = cluster_with(cidr_global=POOL)
    local = {"loadBalancerIP": "192.168.0.201", "externalTrafficPolicy": "Local"}
    put_service(cluster, "shop/a", selector={"app": "dns"}, **local)
    put_service(cluster, "shop/b", selector={"app": app}, ports=UDP, **local)
    async with providing(cluster):
        assert addresses(cluster, "shop/a", "shop/b") == ["192.168.0.201", given]


async def test_pin_joins_an_unpinned_service_only_with_allow_share():
    cluster = cluster_with(cidr_global=POOL)
    put_service(cluster, "shop/a")
    async with providing(cluster):
        put_service(cluster, "shop/b", loadBalancerIP="192.168.0.200", ports=UDP)
        await sleep(3)
        assert reason(cluster, "shop/b").endswith("allow-share-shop: true would let both have it")


@pytest.mark.parametrize("fault", [Fail(status=500), Fail(status=403), Stall()])
async def test_refused_service_delays_no_other(fault):
    cluster = cluster_with(cidr_global="192.168.0.0/24")
    cluster.fail(fault, when=lambda it: it.method == "PATCH" and "/blog/" in it.path)
    refused = [f"blog/s{at}" for at in range(4)]
    for name in refused:
        put_service(cluster, name)
    async with providing(cluster, settle=100) as agent:
        put_service(cluster, "shop/a")
        await sleep(0.5)
        assert addresses(cluster, "shop/a")
        assert (agent.problem, len(agent.status()["problems"])) == ("", 4)
        cluster.heal()
        await sleep(100)
        assert len({*addresses(cluster, *refused, "shop/a")} - {""}) == 5


async def test_pools_of_the_manifest_add_to_those_that_are_there():
    cluster = cluster_with(cidr_blog="10.0.0.8/32", cidr_global="10.0.0.9/32")
    put_pools(cluster, "kubevip-pools", cidr_global=POOL)
    put_service(cluster, "shop/a")
    put_service(cluster, "blog/a")
    async with providing(cluster):
        assert addresses(cluster, "shop/a", "blog/a") == ["192.168.0.200", "10.0.0.8"]


async def test_reservation_keeps_the_labels_of_the_manifest():
    cluster = cluster_with(cidr_global=POOL)
    metadata = {"namespace": "kube-system", "name": "kubevip-reservations", "labels": {"a": "b"}}
    cluster.put(CONFIG_MAPS, {"metadata": metadata})
    put_service(cluster, "shop/a")
    async with providing(cluster):
        found = cluster.get(CONFIG_MAPS, "kube-system", "kubevip-reservations")
    assert "192.168.0.200" in found["data"]["addresses"]
    assert found["metadata"]["labels"] == {"a": "b"}


async def test_service_that_asks_for_dhcp_gives_its_address_back():
    cluster = cluster_with(cidr_global="192.168.0.200")
    put_service(cluster, "shop/a")
    put_service(cluster, "shop/b")
    async with providing(cluster):
        await change(cluster, "shop/a", {"spec": {"loadBalancerIP": "0.0.0.0"}})
        assert addresses(cluster, "shop/a", "shop/b") == ["", "192.168.0.200"]
        assert asks_for_dhcp(service(cluster, "shop/a"))
