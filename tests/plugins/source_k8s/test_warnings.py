"""A Service that does not get what it asks for has a Warning."""

from ipaddress import ip_address

import pytest
from anyio import sleep
from tests.plugins.source_k8s.config_maps import WEB, follow, put
from tests.support.k8s.objects import endpoint_slice, service
from tests.support.k8s.source import following

from kubevip import Snapshot
from kubevip._contract.snapshot import GroupStatus
from kubevip_k8s import ENDPOINT_SLICES, EVENTS, NAMESPACES, SERVICES
from kubevip_k8s.pools import ingress_addresses
from kubevip_k8s.testing import FakeCluster
from kubevip_source_k8s._objects.eligibility.subnets import Subnets

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]

VIP = "192.168.0.80"
FEW_AND_MANY = [30, pytest.param(1000, marks=[pytest.mark.computing, pytest.mark.long])]


@pytest.fixture
def cluster():
    cluster = FakeCluster()
    cluster.put(NAMESPACES, {"metadata": {"name": "shop"}})
    return cluster


def list_warned(cluster, reason):
    events = [it for it in cluster.list(EVENTS) if (it["type"], it["reason"]) == ("Warning", reason)]
    return [it["regarding"]["name"] for it in events if it["regarding"]["kind"] == "Service"]


def put_pods(cluster, name, node):
    cluster.put(ENDPOINT_SLICES, endpoint_slice(name, *(["10.0.0.1"] if node else []), node=node))


def share_address(cluster, node, *, policy="Local", address=VIP, suffix=""):
    """Let `web`, whose Pod is on n1, share an address with `mail`, whose Pod is on `node`."""
    cluster.put(SERVICES, service(f"web{suffix}", ip=address, policy="Local"))
    cluster.put(SERVICES, service(f"mail{suffix}", ip=address, policy=policy, ports=[{"port": 25}]))
    put_pods(cluster, f"web{suffix}", "n1")
    put_pods(cluster, f"mail{suffix}", node)


def elect(running, holder, addresses=(VIP,)):
    groups = [GroupStatus(name=it, election="raft", is_leading=holder == "n1", leader=holder) for it in addresses]
    running.status.set(Snapshot(groups=tuple(groups)))


@pytest.mark.parametrize(
    ("node", "policy", "warned"),
    [("n2", "Local", ["mail"]), ("n1", "Local", []), ("", "Local", []), ("n2", "Cluster", [])],
)
async def test_holder_warns_of_endpoints_on_other_nodes(cluster, node, policy, warned):
    share_address(cluster, node, policy=policy)
    async with following(cluster, election="raft") as running:
        elect(running, "n1")
        await sleep(14.9)
        assert list_warned(cluster, "NoLocalEndpoints") == []
        await sleep(5)
        assert list_warned(cluster, "NoLocalEndpoints") == warned


@pytest.mark.parametrize(("web_nodes", "warned"), [(["n1", "n2"], []), (["n1"], ["mail"])])
async def test_anycast_node_warns_only_if_it_gets_traffic(cluster, web_nodes, warned, monkeypatch):
    monkeypatch.setattr(Subnets, "lack", lambda self, address: True)  # a routed address, which demotes all nodes alike
    share_address(cluster, "n2")
    slices = [endpoint_slice("web", f"10.0.0.{node[1]}", node=node) for node in web_nodes]
    cluster.put(ENDPOINT_SLICES, {**slices[0], "endpoints": [it["endpoints"][0] for it in slices]})
    async with following(cluster, election="anycast", announce=("address", "bgp")) as running:
        group = GroupStatus(name=VIP, election="anycast", is_leading=True, has_many_holders=True)
        running.status.set(Snapshot(groups=(group,)))
        await sleep(20)
    assert list_warned(cluster, "NoLocalEndpoints") == warned


async def test_pods_that_are_briefly_apart_cause_no_warning(cluster):
    share_address(cluster, "n1")
    async with following(cluster, election="raft") as running:
        for holder, node in [("n1", "n2"), ("n1", "n1"), ("n1", "n2"), ("n2", "n2"), ("n1", "n2")]:
            elect(running, holder)
            put_pods(cluster, "mail", node)
            await sleep(12)
    assert list_warned(cluster, "NoLocalEndpoints") == []


@pytest.mark.parametrize("count", FEW_AND_MANY)
async def test_each_service_without_local_endpoints_is_warned(cluster, count):
    addresses = [f"10.8.{number // 200}.{1 + number % 200}" for number in range(count)]
    for number, address in enumerate(addresses):
        share_address(cluster, "n2", address=address, suffix=number)
    async with following(cluster, election="raft") as running:
        elect(running, "n1", addresses)
        await sleep(5)
        cluster.delete(SERVICES, "shop", "mail0")
        await sleep(20 + count)
    assert sorted(list_warned(cluster, "NoLocalEndpoints")) == sorted(f"mail{it}" for it in range(1, count))


@pytest.mark.parametrize("ingress", [[{"ip": "192.168.0.70"}], [{"hostname": "lb.example"}], []])
@pytest.mark.parametrize("open_source", [following, follow], ids=["services", "configmap"])
async def test_second_controller_is_repaired_and_reported(cluster, open_source, ingress):
    put(cluster, WEB)
    overwritten = service() | {"status": {"loadBalancer": {"ingress": ingress}}}
    cluster.put(SERVICES, overwritten)
    async with open_source(cluster) as running:
        running.hold(VIP)
        await sleep(5)
        desired = running.now
        for warned in ([], ["web"], ["web"]):  # a previous controller may write once more when it stops
            cluster.put(SERVICES, overwritten)
            await sleep(5)
            assert ingress_addresses(cluster.get(SERVICES, "shop", "web")) == (ip_address(VIP),)
            assert list_warned(cluster, "StatusOverwritten") == warned
        assert running.now == desired
        assert not running.source.status().get("unready")


@pytest.mark.parametrize(("addresses", "seconds"), [([VIP, "192.168.0.81"] * 3, 5), ([VIP] * 3, 4000)])
async def test_edits_and_rare_repairs_are_no_second_controller(cluster, addresses, seconds):
    async with following(cluster) as running:
        running.hold(*addresses)
        for address in addresses:
            cluster.put(SERVICES, service(ip=address))
            await sleep(seconds)
            assert ingress_addresses(cluster.get(SERVICES, "shop", "web")) == (ip_address(address),)
    assert list_warned(cluster, "StatusOverwritten") == []


@pytest.mark.parametrize(
    ("name", "meant"),
    [
        ("kubevip.io/loadbalancerIPs", "kube-vip.io/loadbalancerIPs"),
        ("kubevip.io/adress-pool", "kubevip.io/address-pool"),
        ("kubevip.io/serviceInterface", "kube-vip.io/serviceInterface"),
        ("kube-vip.io/loadBalancerIPs", "kubevip.io/loadBalancerIPs"),
        ("kubevip.io/colour", ""),
    ],
)
async def test_misspelt_annotation_is_named(cluster, name, meant):
    web = service()
    valid = {"kubevip.io/loadBalancerIPs": VIP, "kubevip.io/pool-interface": "e0", "kubevip.io/allow-shared-ip": "a"}
    web["metadata"]["annotations"] = {name: "x", "example.com/colour": "x", **valid}
    cluster.put(SERVICES, web)
    async with following(cluster) as running:
        running.hold(VIP)
        await sleep(10)
        assert running.addresses == [VIP]
        assert bool(running.source.status()["problems"]) == name.startswith("kube-vip.io/")
    (note,) = (it["note"] for it in cluster.list(EVENTS) if it["type"] == "Warning")
    assert name in note
    assert meant in note
    assert note.count(".io/") == 1 + bool(meant)


async def test_missing_endpoints_are_logged_once_without_events(cluster, caplog):
    share_address(cluster, "n2")
    async with following(cluster, election="raft", events=False) as running:
        elect(running, "n1")
        await sleep(60)
    assert caplog.text.count("Service shop/mail") == 1
    assert not cluster.list(EVENTS)
