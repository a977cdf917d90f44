"""A Service affects no other, and keeps the address that its status has."""

from __future__ import annotations

from ipaddress import ip_address, ip_interface, ip_network

import pytest
from anyio import sleep
from tests.support.k8s.objects import endpoint_slice, service
from tests.support.k8s.source import following

from kubevip import Health, Level, Snapshot
from kubevip._contract.snapshot import VipStatus
from kubevip_k8s import ENDPOINT_SLICES, EVENTS, NAMESPACES, NODES, SERVICES
from kubevip_k8s.pools import ALLOCATED, IN_USE, condition_of, ingress_addresses
from kubevip_k8s.testing import Fail, FakeCluster, Stall
from kubevip_source_k8s._config import Balance, NodeState
from kubevip_source_k8s._objects.eligibility.subnets import Subnets
from kubevip_source_k8s._objects.node import EXCLUDED
from kubevip_source_k8s._objects.service import MAX_PORTS

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]

A, B, C = "192.168.0.80", "192.168.0.81", "10.0.0.80"
UDP = [{"name": "dns", "port": 53, "protocol": "UDP"}]


def cluster_of(*services):
    cluster = FakeCluster()
    for name in ("shop", "blog"):
        cluster.put(NAMESPACES, {"metadata": {"name": name}})
    for it in services:
        cluster.put(SERVICES, it)
    return cluster


def showing(found, *addresses):
    return {**found, "status": {"loadBalancer": {"ingress": [{"ip": it} for it in addresses]}}}


def shown(cluster, name="web", namespace="shop"):
    return [*map(str, ingress_addresses(cluster.get(SERVICES, namespace, name)))]


def notes(cluster, reason):
    return [it["note"] for it in cluster.list(EVENTS) if it["reason"] == reason]


def parts(running, kind):
    return [it for part in running.now.parts.values() for it in getattr(part, kind)]


async def test_older_service_takes_no_address_that_is_in_use():
    cluster = cluster_of(service("a-old", namespace="blog", ip=""))
    async with following(cluster) as running:
        cluster.put(SERVICES, service())
        running.hold(A)
        await sleep(2)
        cluster.put(SERVICES, service("a-old", namespace="blog"))
        await sleep(2)
        assert (shown(cluster), shown(cluster, "a-old", "blog")) == ([A], [])


async def test_service_has_no_claim_to_an_address_that_it_left():
    """The Service asks for an address that no node holds, so no node writes a new status."""
    cluster = cluster_of(service())
    async with following(cluster) as running:
        running.hold(A)
        await sleep(2)
        found = cluster.get(SERVICES, "shop", "web")
        cluster.put(SERVICES, {**found, "spec": {**found["spec"], "loadBalancerIP": B}})
        await sleep(2)
        assert shown(cluster) == []


async def test_namespaces_go_on_sharing_what_kube_vip_gave_them():
    cluster = cluster_of(showing(service(), A), showing(service(namespace="blog", ports=UDP), A))
    async with following(cluster) as running:
        running.hold(A)
        await sleep(2)
        assert running.source.status()["problems"] == []


@pytest.mark.parametrize(("networks", "held"), [((), []), ((ip_network("192.168.0.64/27"),), [A])])
async def test_status_of_others_counts_inside_addresses(networks, held):
    cluster = cluster_of(showing(service(ip=""), A), showing(service("far", ip=""), C))
    async with following(cluster, addresses=networks) as running:
        running.hold(*held, leads=True)
        await sleep(30)
        assert (running.addresses, shown(cluster), shown(cluster, "far")) == (held, [A], [C])


async def test_service_gets_one_new_address_of_a_family():
    both = {"loadbalancerIPs": f"{A},{B}"}
    async with following(cluster_of(service(annotations=both))) as running:
        await running.until_addresses(A)
    async with following(cluster_of(showing(service(annotations=both), A, B))) as running:
        await running.until_addresses(A, B)


async def test_service_that_names_a_device_leaves_the_common_group():
    named = service(namespace="blog", ip=B, annotations={"serviceInterface": "cali1"})
    cluster = cluster_of(service(), named)
    async with following(cluster, election="raft") as running:
        await sleep(2)
        assert {vip.name: vip.group for vip in parts(running, "vips")} == {A: "services", B: "services-cali1"}
        assert [group.name for group in running.now.groups] == ["services", "services-cali1"]
        cluster.delete(SERVICES, "blog", "web")
        await running.until_addresses(A)
        assert [group.name for group in running.now.groups] == ["services"]


async def test_device_of_a_service_moves_no_group_that_a_lease_elects():
    named = service(namespace="blog", ip=B, annotations={"serviceInterface": "cali1"})
    async with following(cluster_of(service(), named)) as running:
        await sleep(2)
        found = {vip.name: (vip.group, vip.moves_group) for vip in parts(running, "vips")}
        assert found == {A: ("services", True), B: ("services", False)}


@pytest.mark.parametrize(("wanted", "is_second"), [((A,), False), ((C,), True), ((C, A), False)])
async def test_node_without_the_subnet_is_second_choice(wanted, is_second):
    cluster = cluster_of(*(service(f"s{at}", ip=it) for at, it in enumerate(wanted)), service(ip="192.168.0.70"))
    async with following(cluster, election="raft") as running:
        running.source._on_subnets(Subnets(frozenset({ip_interface("192.168.0.70/24")})))
        await sleep(2)
        assert sorted(running.addresses) == sorted(wanted)
        assert [group.is_second_choice for group in running.now.groups] == [is_second]
        assert notes(cluster, "Refused") == ["192.168.0.70: node n1 has it as its own; choose another"]


async def test_local_service_shows_its_address_without_endpoints():
    cluster = cluster_of(service(policy="Local"))
    async with following(cluster, election="raft") as running:
        await running.until_addresses(A)
        assert [vip.group for vip in parts(running, "vips")] == ["services"]
        running.hold(A)
        await running.until_addresses()
        running.hold(leads=True)
        await sleep(60)
        assert (shown(cluster), running.addresses) == ([A], [])


async def test_address_leaves_a_node_whose_endpoints_terminate():
    cluster = cluster_of(service(policy="Local"))
    ending = endpoint_slice("web", "10.1.0.1")
    ending["endpoints"][0]["conditions"] = {"ready": False, "serving": True, "terminating": True}
    cluster.put(ENDPOINT_SLICES, ending)
    async with following(cluster, election="raft") as running:
        await running.until_addresses(A)
        assert [group.is_drained for group in parts(running, "groups")] == [False]
        cluster.put(ENDPOINT_SLICES, endpoint_slice("web", "10.1.0.2", name="other", node="n2"))
        await sleep(2)
        assert [group.is_drained for group in parts(running, "groups")] == [True]


@pytest.mark.parametrize(("value", "reason"), [("false", ""), ("0", ""), ("", "excluded"), ("true", "excluded")])
async def test_label_with_the_value_false_excludes_no_node(value, reason):
    cluster = cluster_of(service())
    cluster.put(NODES, {"metadata": {"name": "n1", "labels": {EXCLUDED: value}}})
    cluster.put(NODES, {"metadata": {"name": "n2", "labels": {EXCLUDED: "false"}}})
    async with following(cluster, election="raft", drain_when=(NodeState.EXCLUDED,)) as running:
        await sleep(5)
        assert running.source.status()["drained"] == reason


async def test_source_balances_a_limited_number_of_ports():
    ports = [{"name": f"p{port}", "port": port, "protocol": "TCP"} for port in range(1, 1101)]
    cluster = cluster_of(service(ports=ports))
    async with following(cluster, balance=Balance.KUBEVIP) as running:
        await sleep(2)
        assert (running.addresses, len(running.balancers)) == ([A], MAX_PORTS)
        assert notes(cluster, "Refused") == ["spec.ports: kubevip balances the first 100 ports only; split the Service"]


async def test_kube_proxy_gets_sctp_and_any_number_of_ports():
    ports = [{"name": f"p{port}", "port": port, "protocol": "SCTP"} for port in range(1, 1101)]
    async with following(cluster_of(service(ports=ports))) as running:
        await running.until_addresses(A)
        assert running.source.status()["problems"] == []


@pytest.mark.parametrize(("proxy", "masquerade", "events"), [("nft", [False], 0), ("", [], 1)])
async def test_local_pod_sees_the_client_or_an_event_says_why(proxy, masquerade, events):
    cluster = cluster_of(service(policy="Local"))
    cluster.put(ENDPOINT_SLICES, endpoint_slice("web", "10.1.0.1"))
    async with following(cluster, balance=Balance.KUBEVIP, proxy=proxy) as running:
        await sleep(15)
        (balancer,) = parts(running, "load_balancers")
        assert [it.data["masquerade"] for it in balancer.options.values()] == masquerade
        assert len(notes(cluster, "ClientAddressHidden")) == events


@pytest.mark.parametrize(
    ("balance", "policy", "events"),
    [(Balance.KUBEVIP, "Cluster", 1), (Balance.KUBEVIP, "Local", 0), (Balance.KUBE_PROXY, "Cluster", 0)],
)
async def test_event_says_that_traffic_distribution_is_ignored(balance, policy, events):
    web = service(policy=policy)
    web["spec"]["trafficDistribution"] = "PreferSameNode"
    cluster = cluster_of(web)
    async with following(cluster, balance=balance) as running:
        await sleep(15)
        assert len([note for note in notes(cluster, "Ignored") if "trafficDistribution" in note]) == events
        assert running.source.status()["problems"] == []


@pytest.mark.parametrize(("only_allocated", "word"), [(False, "with --pool"), (True, "the agent cloud-provider gives")])
async def test_waiting_service_is_told_who_gives_addresses(only_allocated, word):
    cluster = cluster_of(service(ip=""), service("quick", ip=""))
    async with following(cluster, only_allocated=only_allocated):
        await sleep(1)
        cluster.put(SERVICES, showing(service("quick", ip=""), B))
        await sleep(15)
    (event,) = cluster.list(EVENTS)
    assert (event["regarding"]["name"], word in event["note"]) == ("web", True)


@pytest.mark.parametrize("fault", [Fail(status=500), Fail(status=413), Stall()])
async def test_refused_status_delays_no_other(fault):
    refused = {f"s{at}": f"192.168.0.{at + 1}" for at in range(4)}
    cluster = cluster_of(*(service(name, namespace="blog", ip=it) for name, it in refused.items()))
    rule = cluster.fail(fault, when=lambda it: it.method == "PATCH" and "/blog/" in it.path)
    async with following(cluster) as running:
        running.hold(A, *refused.values())
        await sleep(100)
        cluster.put(SERVICES, service())
        await sleep(1)
        assert shown(cluster) == [A]
        assert rule.hits < 50
        cluster.heal()
        await sleep(100)
        assert [shown(cluster, name, "blog") for name in refused] == [[it] for it in refused.values()]
        assert running.source.status()["problems"] == []


@pytest.mark.parametrize(("is_given_up", "message"), [(False, A), (True, None)])
async def test_node_reports_an_address_that_stays_in_use(is_given_up, message):
    allocated = {"type": ALLOCATED, "status": "True", "message": A}
    cluster = cluster_of({**service(ip=""), "status": {"conditions": [allocated]}})
    async with following(cluster, only_allocated=True) as running:
        await running.until_addresses(A)
        health = Health(level=Level.FAILED, is_in_use=True)
        running.status.set(Snapshot(vips=(VipStatus(name=A, address=ip_address(A), group="services", health=health),)))
        await sleep(1)
        if is_given_up:
            running.hold(A)
        await sleep(5)
    found = cluster.get(SERVICES, "shop", "web")
    assert (condition_of(found, IN_USE).get("message"), condition_of(found, ALLOCATED)) == (message, allocated)


async def test_source_is_unready_until_it_has_read_the_services():
    cluster = cluster_of()
    cluster.fail(Fail(status=500, message="broken"))
    async with following(cluster) as running:
        await sleep(5)
        assert "broken" in running.source.status()["unready"]
        cluster.heal()
        await sleep(40)
        assert running.source.status()["unready"] == ""
