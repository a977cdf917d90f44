from __future__ import annotations

import json
from ipaddress import ip_address
from typing import Any

import pytest
from anyio import sleep
from tests.plugins.source_k8s.config_maps import WEB, follow, put
from tests.support.k8s.objects import endpoint_slice, service
from tests.support.k8s.source import Following, following

from kubevip import Health, Level, Snapshot
from kubevip._contract.snapshot import VipStatus
from kubevip_k8s import CONFIG_MAPS, ENDPOINT_SLICES, EVENTS, NAMESPACES, SERVICES
from kubevip_k8s.pools import ALLOCATED, IN_USE, condition_of
from kubevip_k8s.testing import Fail, FakeCluster
from kubevip_source_k8s._objects.status import WRITTEN, ingress_of

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]

OTHER = {"vip": "192.168.0.81", "port": 80, "type": "TCP", "uid": "u2", "serviceName": "other"}


@pytest.fixture
def cluster() -> FakeCluster:
    cluster = FakeCluster()
    cluster.put(NAMESPACES, {"metadata": {"name": "shop"}})
    return cluster


def reasons(cluster: FakeCluster) -> list[str]:
    found: Any = cluster.list(EVENTS)
    return [f"{it['reason']} {it['regarding']['kind']} {it['note']}" for it in found]


async def test_source_follows_the_entries_of_a_config_map(cluster: FakeCluster) -> None:
    put(cluster, WEB)
    async with follow(cluster) as running:
        await running.until_addresses("192.168.0.80")
        put(cluster, WEB, OTHER)
        await running.until_addresses("192.168.0.80", "192.168.0.81")
        put(cluster, {**WEB, "vip": "192.168.0.90"}, OTHER)
        await running.until_addresses("192.168.0.81", "192.168.0.90")
        put(cluster, OTHER)
        await running.until_addresses("192.168.0.81")


async def test_each_namespace_elects_on_its_own_lease(cluster: FakeCluster) -> None:
    put(cluster, WEB)
    async with follow(cluster) as running:
        await running.until_addresses("192.168.0.80")
        election, _ = running.now.instances
        assert (election.section.provider, election.section.data) == ("k8s", {"lease": "shop/plunder-lock"})
        assert [group.election for group in running.now.groups] == [election.name]


async def test_source_waits_for_a_missing_config_map(cluster: FakeCluster) -> None:
    async with follow(cluster) as running:
        await running.until_addresses()
        put(cluster, WEB)
        await running.until_addresses("192.168.0.80")


async def test_source_withdraws_when_the_config_map_is_deleted(cluster: FakeCluster) -> None:
    put(cluster, WEB)
    async with follow(cluster) as running:
        await running.until_addresses("192.168.0.80")
        cluster.delete(CONFIG_MAPS, "shop", "plndr")
        await running.until_addresses()


async def test_source_withdraws_after_a_deletion_it_did_not_see(cluster: FakeCluster) -> None:
    put(cluster, WEB)
    async with follow(cluster) as running:
        await running.until_addresses("192.168.0.80")
        cluster.fail(Fail(status=500))
        cluster.drop_watches()
        cluster.delete(CONFIG_MAPS, "shop", "plndr")
        await sleep(120)
        assert running.addresses == ["192.168.0.80"]
        cluster.heal()
        await running.until_addresses()


async def test_source_ignores_other_config_maps(cluster: FakeCluster) -> None:
    put(cluster, WEB)
    data = {"plndr-services": json.dumps({"services": [OTHER]})}
    cluster.put(CONFIG_MAPS, {"metadata": {"namespace": "shop", "name": "else"}, "data": data})
    cluster.put(CONFIG_MAPS, {"metadata": {"namespace": "bank", "name": "plndr"}, "data": data})
    async with follow(cluster) as running:
        await running.until_addresses("192.168.0.80")


async def test_entry_leads_to_the_port_that_its_service_names(cluster: FakeCluster) -> None:
    ports = [{"name": "metrics", "port": 9090}, {"name": "http", "port": 80}]
    cluster.put(SERVICES, service(ports=ports))
    slices = endpoint_slice("web", "10.0.0.1")
    slices["ports"].append({"name": "metrics", "port": 9100, "protocol": "TCP"})
    cluster.put(ENDPOINT_SLICES, slices)
    put(cluster, WEB)
    async with follow(cluster) as running:
        await running.until(lambda: running.balancers == {"shop/web:80/tcp": ["10.0.0.1:8080"]})


async def test_entry_gets_its_backends_back(cluster: FakeCluster) -> None:
    put(cluster, WEB)
    cluster.put(ENDPOINT_SLICES, endpoint_slice("web", "10.0.0.1"))
    async with follow(cluster) as running:
        await running.until(lambda: running.balancers == {"shop/web:80/tcp": ["10.0.0.1:8080"]})
        cluster.delete(ENDPOINT_SLICES, "shop", "web-abc")
        await running.until(lambda: running.balancers == {"shop/web:80/tcp": []})
        assert running.addresses == ["192.168.0.80"]
        cluster.put(ENDPOINT_SLICES, endpoint_slice("web", "10.0.0.2"))
        await running.until(lambda: running.balancers == {"shop/web:80/tcp": ["10.0.0.2:8080"]})


async def test_source_does_without_the_right_to_read_services(cluster: FakeCluster) -> None:
    put(cluster, WEB)
    cluster.put(ENDPOINT_SLICES, endpoint_slice("web", "10.0.0.1"))
    refused = Fail(status=403, reason="Forbidden")
    cluster.fail(refused, when=lambda request: "/services" in request.path)
    async with follow(cluster) as running:
        await running.until(lambda: running.balancers == {"shop/web:80/tcp": ["10.0.0.1:8080"]})


async def test_source_keeps_the_last_entries_when_json_is_broken(cluster: FakeCluster) -> None:
    put(cluster, WEB)
    async with follow(cluster) as running:
        await running.until_addresses("192.168.0.80")
        put(cluster, written='{"services": [')
        await sleep(5)
        assert running.addresses == ["192.168.0.80"]
        (refused,) = running.refused
        assert refused.startswith("ConfigMap shop/plndr: data.plndr-services: is not JSON: ")
        (reported,) = reasons(cluster)
        assert reported.startswith("Refused ConfigMap data.plndr-services: is not JSON: ")
        before = len(running.published.value)
        put(cluster, WEB)
        await running.until(lambda: len(running.published.value) == before + 1)
        assert running.addresses == ["192.168.0.80"]  # the same again, so that the refusal is over


async def test_source_keeps_the_last_good_state_of_a_broken_entry(cluster: FakeCluster) -> None:
    put(cluster, WEB)
    async with follow(cluster) as running:
        await running.until_addresses("192.168.0.80")
        put(cluster, {**WEB, "vip": "nonsense"}, OTHER)
        await running.until(lambda: sorted(running.addresses) == ["192.168.0.80", "192.168.0.81"])
        assert running.refused == []
        (problem,) = running.source.status()["problems"]
        assert problem.startswith("ConfigMap shop/plndr: data.plndr-services.services[0]: web: vip: expected")
        await sleep(5)
        assert [reported.split()[:2] for reported in reasons(cluster)] == [["Refused", "ConfigMap"]]


async def test_event_of_the_config_map_names_the_holder(cluster: FakeCluster) -> None:
    put(cluster, WEB)
    async with follow(cluster) as running:
        await running.until_addresses("192.168.0.80")
        running.hold("192.168.0.80")
        await sleep(5)
        assert reasons(cluster) == ["AddressHeld ConfigMap 192.168.0.80 is held by node n1"]


async def test_first_snapshot_has_all_entries(cluster: FakeCluster) -> None:
    put(cluster, WEB)
    cluster.put(SERVICES, service())
    cluster.put(ENDPOINT_SLICES, endpoint_slice("web", "10.0.0.1"))
    running: Following
    async with follow(cluster) as running:
        await running.until(lambda: True)
        assert running.balancers == {"shop/web:80/tcp": ["10.0.0.1:8080"]}


def ingress(cluster, name="web"):
    (found,) = (it for it in cluster.list(SERVICES) if it["metadata"]["name"] == name)
    return found.get("status", {}).get("loadBalancer", {}).get("ingress") or []


async def test_only_the_holder_writes_each_address_once(cluster):
    both = (WEB["vip"], "2001:db8::80")
    cluster.put(SERVICES, service(ip="", annotations={"loadbalancerIPs": ",".join(both)}))
    put(cluster, WEB, {**WEB, "port": 443, "uid": "u1:443"}, {**WEB, "vip": both[1], "uid": "u1:6"})
    async with follow(cluster) as running:
        await sleep(5)
        assert ingress(cluster) == []
        running.hold(*both)
        await sleep(5)
        assert ingress(cluster) == [{"ip": it, "ipMode": "Proxy"} for it in both]


@pytest.mark.parametrize(("written", "addresses"), [("{", 1), ('{"services": []}', 0)])
async def test_new_pod_clears_a_status_only_by_a_valid_list(cluster, written, addresses):
    cluster.put(SERVICES, service())
    put(cluster, WEB)
    async with follow(cluster) as running:
        running.hold(WEB["vip"])
        await sleep(5)
    assert len(ingress(cluster)) == 1
    put(cluster, written=written)
    async with follow(cluster):
        await sleep(30)
    assert len(ingress(cluster)) == addresses


async def test_status_follows_an_entry_to_another_service(cluster):
    for name in ("web", "other"):
        cluster.put(SERVICES, service(name))
    async with follow(cluster) as running:
        running.hold(WEB["vip"])
        for name, other in (("web", "other"), ("other", "web")):
            put(cluster, {**WEB, "serviceName": name})
            await sleep(5)
            assert (len(ingress(cluster, name)), ingress(cluster, other)) == (1, [])


@pytest.mark.parametrize(
    ("found", "config"),
    [
        (service(), {"write_status": False}),
        (service(ip="192.168.0.99"), {}),
        (service() | {"spec": service()["spec"] | {"type": "ClusterIP"}}, {}),
        (service() | {"status": {"loadBalancer": {"ingress": [{"ip": WEB["vip"]}]}}}, {}),
        (service(ip="") | {"status": {"loadBalancer": {"ingress": [{"ip": "192.168.0.99"}]}}}, {}),
    ],
    ids=["turned off", "another address", "another type", "written by the provider", "another load balancer"],
)
async def test_holder_leaves_other_statuses_alone(cluster, found, config):
    cluster.put(SERVICES, found)
    before = cluster.list(SERVICES)
    put(cluster, WEB)
    async with follow(cluster, **config) as running:
        running.hold(WEB["vip"])
        await sleep(30)
    assert cluster.list(SERVICES) == before


def put_services(cluster, count, network="10.1"):
    """Create or change Services and their entries, and return their addresses by name."""
    addresses = {f"web{it}": f"{network}.{it // 250}.{it % 250 + 1}" for it in range(count)}
    existing = {it["metadata"]["name"]: it for it in cluster.list(SERVICES)}
    for name, address in addresses.items():
        wanted = service(name, ip=address)
        cluster.put(SERVICES, existing.get(name, wanted) | {"spec": wanted["spec"]})
    put(cluster, *({"vip": address, "port": 80, "serviceName": name} for name, address in addresses.items()))
    return addresses


def shown(cluster):
    return {it["metadata"]["name"]: entry["ip"] for it in cluster.list(SERVICES) for entry in ingress_of(it)}


@pytest.mark.computing
async def test_holder_writes_a_thousand_changes_once_each(cluster):
    async with follow(cluster) as running:
        for network in ("10.1", "10.2"):
            addresses = put_services(cluster, 1000, network)
            await sleep(5)
            assert shown(cluster) == {}
            before = running.source.status()["requests"]
            running.hold(*addresses.values())
            await sleep(20)
            assert running.source.status()["requests"] - before == 1000
            assert shown(cluster) == addresses


async def test_writer_pauses_until_the_role_permits_statuses(cluster, caplog):
    addresses = put_services(cluster, 30)
    cluster.fail(Fail(status=403), when=lambda request: request.path.endswith("/status"))
    async with follow(cluster) as running:
        running.hold(*addresses.values())
        await sleep(120)
        status = running.source.status()
        assert status["requests"] < 25
        assert (bool(status["api"]), status["problems"]) == (True, [])
        assert [it.levelname for it in caplog.records].count("WARNING") == 1
        cluster.heal()
        await sleep(120)
        assert (shown(cluster), running.source.status()["api"]) == (addresses, "")


@pytest.mark.parametrize("status", [403, 500])
async def test_refused_status_is_shown_and_stops_no_other(cluster, status):
    addresses = put_services(cluster, 3)
    cluster.fail(Fail(status=status), when=lambda request: request.path.endswith("/web0/status"))
    async with follow(cluster) as running:
        running.hold(*addresses.values())
        await sleep(5)
        assert set(shown(cluster)) == {"web1", "web2"}
        (problem,) = running.source.status()["problems"]
        assert "shop/web0" in problem


@pytest.mark.parametrize("written", [None, "{"])
async def test_other_changes_do_not_reset_a_backoff(cluster, caplog, written):
    cluster.put(SERVICES, service())
    put(cluster, WEB)
    cluster.fail(Fail(), when=lambda request: request.path.endswith("/status"))
    async with follow(cluster) as running:
        running.hold(WEB["vip"])
        await sleep(1)
        put(cluster, WEB, written=written)
        caplog.clear()
        for number in range(1, 250):
            cluster.put(ENDPOINT_SLICES, endpoint_slice("web", f"10.0.0.{number}"))
            await sleep(0.02)
    assert [it for it in caplog.records if it.module == "status_writer"] == []


async def assert_statuses_settle(cluster):
    await sleep(5)
    before = cluster.list(SERVICES)
    await sleep(5)
    assert cluster.list(SERVICES) == before


async def test_source_keeps_the_status_of_another_config_map(cluster):
    cluster.put(SERVICES, service())
    put(cluster, WEB)
    async with follow(cluster, election="a") as first, follow(cluster, election="b", config_map="other") as second:
        first.hold(WEB["vip"])
        second.hold(leads=True)
        await assert_statuses_settle(cluster)
    assert shown(cluster) == {"web": WEB["vip"]}


@pytest.mark.parametrize("is_first", [True, False])
@pytest.mark.parametrize("addresses", [[WEB["vip"]], [WEB["vip"], "2001:db8::80"]])
async def test_source_for_services_keeps_its_status(cluster, addresses, is_first):
    found = service(ip="", annotations={"loadbalancerIPs": ",".join(addresses)})
    found["spec"]["ipFamilies"] = ["IPv4", "IPv6"][: len(addresses)]
    cluster.put(SERVICES, found)
    put(cluster, WEB)
    async with following(cluster) as provider, follow(cluster) as deployment:
        for running in (provider, deployment) if is_first else (deployment, provider):
            running.hold(*addresses)
            await assert_statuses_settle(cluster)
    assert ingress(cluster) == [{"ip": it, "ipMode": "VIP"} for it in addresses]


async def test_holder_takes_over_a_status_that_was_emptied(cluster):
    cluster.put(SERVICES, service())
    put(cluster, WEB)
    async with follow(cluster) as deployment:
        async with following(cluster) as provider:
            provider.hold(WEB["vip"])
            deployment.hold(WEB["vip"])
            await sleep(5)
        cluster.put(SERVICES, cluster.list(SERVICES)[0] | {"status": {"loadBalancer": {}}})
        await sleep(5)
    assert ingress(cluster) == [{"ip": WEB["vip"], "ipMode": "Proxy"}]


@pytest.mark.parametrize(
    ("written", "later", "is_reported"),
    [
        (WEB["vip"], None, False),
        (OTHER["vip"], None, True),
        (OTHER["vip"], Health(), False),
        (OTHER["vip"], Health(is_in_use=True, down_reason="seen by a standby"), False),
    ],
)
async def test_only_a_new_address_is_reported_while_in_use(cluster, written, later, is_reported):
    emptied = service(ip="") | {
        "status": {"conditions": [{"type": ALLOCATED, "status": "True", "message": WEB["vip"]}]}
    }
    emptied["metadata"]["annotations"] = {WRITTEN: f"{written} provider"}
    cluster.put(SERVICES, emptied | {"status": emptied["status"] | {"loadBalancer": {"ingress": [{"ip": WEB["vip"]}]}}})
    put(cluster, WEB)
    async with follow(cluster) as running:
        for health in filter(None, (Health(level=Level.FAILED, is_in_use=True), later)):
            vip = VipStatus(name=WEB["vip"], address=ip_address(WEB["vip"]), group="services", health=health)
            running.status.set(Snapshot(vips=(vip,)))
            await sleep(5)
        cluster.put(SERVICES, emptied)
        await sleep(5)
    assert bool(condition_of(cluster.list(SERVICES)[0], IN_USE)) == is_reported


@pytest.mark.parametrize("start", [follow, following])
async def test_unused_writer_forgets_deleted_services(cluster, start):
    put_services(cluster, 1)
    async with start(cluster, write_status=False) as running:
        await sleep(5)
        cluster.delete(SERVICES, "shop", "web0")
        put(cluster)
        await sleep(5)
        assert not running.source._writer._dirty
