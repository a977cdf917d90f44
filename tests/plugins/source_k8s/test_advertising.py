"""Which node announces an address of a named pool, in which group, and how."""

import json
from ipaddress import ip_address, ip_interface

import pytest
from anyio import sleep
from tests.support.k8s.cloud_provider import cluster_with, put_pools
from tests.support.k8s.metallb import NAMESPACE, PEER, make, pool, put, selecting
from tests.support.k8s.objects import endpoint_slice, service
from tests.support.k8s.source import following

from kubevip._plugins.registry import PluginRegistry
from kubevip_daemon._config.resolve import resolve
from kubevip_k8s import ENDPOINT_SLICES, NODES, SERVICES
from kubevip_k8s.options import PoolPlaces
from kubevip_k8s.pools import LEASED
from kubevip_k8s.testing import Fail
from kubevip_source_k8s._config import Balance
from kubevip_source_k8s._objects.eligibility.subnets import Subnets

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]

ADDRESS = "192.168.0.80"
POOL, ROUTER = pool("p", "192.168.0.80/28"), make("BGPPeer", "r", **PEER)
METALLB = {"pools": PoolPlaces(metallb=NAMESPACE)}


def cluster_of(*objects, **more):
    cluster = cluster_with()
    put(cluster, *objects)
    label(cluster, rack="a")
    found = service(**more)
    found["metadata"]["labels"] = {"app": "web"}
    cluster.put(SERVICES, found)
    return cluster


def label(cluster, **labels):
    cluster.put(NODES, {"metadata": {"name": "n1", "labels": labels}})


async def resolved(source):
    """Return the source's snapshot as the core resolves it, which must find no problem."""
    await sleep(3)
    found = resolve([source.now], PluginRegistry.load())
    assert found.problems == ()
    return found


async def test_only_selected_nodes_stand_for_an_address():
    cluster = cluster_of()
    text = json.dumps({"addresses": [ADDRESS], "nodeSelectors": selecting(rack="b"), "interfaces": ["eth1"]})
    put_pools(cluster, pool_dmz=text)
    async with following(cluster, pools=PoolPlaces()) as source:
        assert (await resolved(source)).vips == ()
        assert not any(it.parts for it in source.published.value)
        label(cluster, rack="b")
        (vip,) = (await resolved(source)).vips
    assert (vip.group, vip.interface, vip.announcers) == (ADDRESS, "eth1", ("address", "arp"))


@pytest.mark.parametrize(
    ("advertisements", "expected"),
    [
        ([make("L2Advertisement", "l")], ("services", ("address", "arp"), "auto")),
        (
            [make("L2Advertisement", "l", serviceSelectors=selecting(app="web"))],
            ("services", ("address", "arp"), "auto"),
        ),
        ([make("L2Advertisement", "l", serviceSelectors=selecting(app="db"))], ("services", (), "auto")),
        ([], ("services", (), "auto")),
        ([make("BGPAdvertisement", "b")], ("services-anycast", ("address", "bgp"), "lo")),
        ([make("BGPAdvertisement", "b", nodeSelectors=selecting(rack="b"))], None),
        ([make("BGPAdvertisement", "b", peers=["elsewhere"])], None),
        (
            [make("BGPAdvertisement", "b"), make("L2Advertisement", "l")],
            ("services", ("address", "arp", "bgp"), "auto"),
        ),
    ],
)
async def test_advertisements_choose_group_and_announcers(advertisements, expected):
    elsewhere = make("BGPPeer", "elsewhere", **PEER, nodeSelectors=selecting(rack="b"))
    async with following(cluster_of(POOL, ROUTER, elsewhere, *advertisements), **METALLB) as source:
        vips = (await resolved(source)).vips
    assert [(it.group, it.announcers, it.interface) for it in vips] == ([expected] if expected else [])


@pytest.mark.parametrize(("policy", "group", "length"), [("Cluster", "services-anycast", 28), ("Local", ADDRESS, None)])
async def test_routes_have_the_attributes_of_each_advertisement(policy, group, length):
    cluster = cluster_of(
        *(POOL, ROUTER, make("Community", "c", communities=[{"name": "big", "value": "large:1:2:3"}])),
        make("BGPAdvertisement", "a", communities=["big", "1:2"], localPref=50),
        make("BGPAdvertisement", "b", aggregationLength=28),
        policy=policy,
    )
    cluster.put(ENDPOINT_SLICES, endpoint_slice("web", "10.1.0.1"))
    async with following(cluster, **METALLB) as source:
        found = await resolved(source)
    options = found.vips[0].options["bgp"]
    assert (options.communities, options.local_preference, options.peers) == (("1:2:3", "1:2"), 50, ("r",))
    assert [it.aggregation_length for it in options.also] == [length]
    assert [(it.name, it.has_many_holders) for it in found.groups] == [(group, True)]


async def test_source_waits_for_objects_that_it_may_not_read():
    cluster = cluster_of(POOL)
    cluster.fail(Fail(status=403), when=lambda it: it.path.endswith("/l2advertisements"))
    async with following(cluster, **METALLB) as source:
        await sleep(10)
        assert source.published.value == ()
        assert source.source.status()["api"]
        cluster.heal()
        await source.until_addresses(ADDRESS)


def test_node_chooses_the_device_with_the_subnet():
    subnets = Subnets(interfaces=frozenset({("a", ip_interface("10.0.0.1/24")), ("b", ip_interface("10.0.1.1/24"))}))
    chosen = [subnets.choose_interface(ip_address(it), ("x", "a", "b")) for it in ("10.0.1.9", "10.0.2.9")]
    assert chosen == ["b", "a"]
    assert subnets.choose_interface(ip_address("10.0.1.9"), ("x", "y")) == "x"


@pytest.mark.parametrize(("key", "ports"), [("k", 2), ("other", 1)])
async def test_namespaces_share_an_address_by_key(key, ports):
    cluster = cluster_with()
    for port, (namespace, own) in enumerate((("blog", "k"), ("shop", key)), 80):
        found = service(namespace=namespace, ip="", ports=[{"port": port}])
        found["metadata"]["annotations"] = {"metallb.io/allow-shared-ip": own, "metallb.io/loadBalancerIPs": ADDRESS}
        cluster.put(SERVICES, found)
    async with following(cluster, balance=Balance.KUBEVIP) as source:
        await source.until_addresses(ADDRESS)
        assert len(source.balancers) == ports


@pytest.mark.parametrize("only_allocated", [False, True])
async def test_source_serves_the_address_of_a_lease(only_allocated):
    cluster = cluster_with()
    cluster.put(SERVICES, found := service(ip="0.0.0.0"))
    async with following(cluster, only_allocated=only_allocated) as source:
        await source.until_addresses()
        for status, addresses in (("True", [ADDRESS]), ("False", [])):
            condition = {"type": LEASED, "status": status, "message": json.dumps({"address": ADDRESS})}
            cluster.put(SERVICES, {**found, "status": {"conditions": [condition]}})
            await source.until_addresses(*addresses)


@pytest.mark.parametrize("election", ["raft", "anycast"])
@pytest.mark.parametrize(
    ("web", "mail", "is_second_choice"),
    [("n1 n2", "n1 n2", False), ("n1 n2", "n1", False), ("n1 n2", "n2", True), ("n1", "n2", False)],
)
async def test_node_is_second_choice_while_another_serves_more_services(election, web, mail, is_second_choice):
    """The node is not drained: the other one may run no kubevip, or no advertisement may select it."""
    cluster = cluster_with()
    for port, (name, nodes) in enumerate((("web", web), ("mail", mail)), 80):
        cluster.put(SERVICES, service(name, policy="Local", ports=[{"name": "http", "port": port}]))
        for node in nodes.split():
            cluster.put(ENDPOINT_SLICES, endpoint_slice(name, f"10.1.{node[1]}.{port}", name=name + node, node=node))
    async with following(cluster, election=election, interface="lo") as source:
        await source.until_addresses(ADDRESS)
        await sleep(3)
        groups = [group for part in source.now.parts.values() for group in part.groups]
    assert [(it.is_drained, it.is_second_choice) for it in groups] == [(False, is_second_choice)]
