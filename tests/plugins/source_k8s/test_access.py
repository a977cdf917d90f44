"""A Service's address leads only to that Service, and only for the clients that it admits."""

from __future__ import annotations

from functools import cache
from ipaddress import ip_address, ip_interface

import pytest
from anyio import sleep
from tests.plugins.source_k8s.config_maps import WEB, follow, put
from tests.support.k8s.objects import endpoint_slice, service
from tests.support.k8s.source import following

from kubevip import Interface, Latest, Machine, Snapshot, structure
from kubevip._contract.snapshot import VipStatus
from kubevip._plugins.registry import PluginRegistry
from kubevip_daemon._config.resolve import resolve
from kubevip_firewall._config import PortFilterConfig
from kubevip_k8s import ENDPOINT_SLICES, EVENTS, NAMESPACES, SERVICES
from kubevip_k8s.testing import Fail, FakeCluster
from kubevip_source_k8s._cluster import firewall_agents
from kubevip_source_k8s._objects.service import SOURCES_ANNOTATION

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]

A, B = "192.168.0.80", "192.168.0.81"
OFFICE = "10.7.0.0/24"


@pytest.fixture
def cluster():
    cluster = FakeCluster()
    for name in ("shop", "blog"):
        cluster.put(NAMESPACES, {"metadata": {"name": name}})
    cluster.put(ENDPOINT_SLICES, endpoint_slice("web", "10.0.0.1"))
    return cluster


def with_ranges(found, *ranges):
    return found | {"spec": found["spec"] | {"loadBalancerSourceRanges": list(ranges)}}


def annotated(ranges):
    found = service()
    found["metadata"]["annotations"][SOURCES_ANNOTATION] = ranges
    return found


def share_values():
    return {"shared": cache(lambda name: Latest({}))}


async def read_filter(source):
    """Return the open ports by address, and the addresses that are filtered before NAT."""
    await sleep(5)
    (agent,) = (it for it in source.now.instances if it.name == "port-filter")
    config = structure(agent.section, PortFilterConfig)
    assert config.allow_ping
    ports = {str(address): sorted(set(listed) - {"udp/68"}) for address, listed in config.open.items()}
    return ports, list(map(str, config.before_nat))


async def read_ranges(source):
    """Return the source ranges of each load balancer."""
    await sleep(5)
    balancers = (it for part in source.now.parts.values() for it in part.load_balancers)
    return [it.options["tcp"].data["sourceRanges"] if it.options else [] for it in balancers]


async def test_filter_is_on_unless_it_is_turned_off(cluster):
    cluster.put(SERVICES, service())
    async with following(cluster) as source, following(cluster, only_service_ports=False) as unfiltered:
        source.hold(A)
        unfiltered.hold(A)
        assert await read_filter(source) == ({A: ["tcp/80"]}, [])
        assert unfiltered.now.agents == ()


@pytest.mark.parametrize(
    ("web", "before_nat"),
    [(with_ranges(service(), OFFICE), [A]), (annotated(OFFICE), [A]), (with_ranges(service(), "0.0.0.0/0"), [])],
)
async def test_source_ranges_close_node_ports_without_pools(cluster, web, before_nat):
    cluster.put(SERVICES, web)
    cluster.put(SERVICES, service("dns", ports=[{"name": "p", "port": 53, "protocol": "UDP"}]))
    cluster.put(SERVICES, service("other", ip=B))
    async with following(cluster) as source:
        source.hold(A, B)
        assert await read_filter(source) == ({A: ["tcp/80", "udp/53"], B: ["tcp/80"]}, before_nat)


async def test_all_ports_of_a_large_service_are_open(cluster):
    ports = [{"name": f"p{it}", "port": it, "protocol": "UDP"} for it in range(1000, 1300)]
    cluster.put(SERVICES, with_ranges(service(ports=ports), OFFICE))
    async with following(cluster) as source:
        source.hold(A)
        assert await read_filter(source) == ({A: [f"udp/{it}" for it in range(1000, 1300)]}, [A])


async def test_filter_recomputes_only_the_changed_address(cluster, monkeypatch):
    """A pass over all Services would delay raft's heartbeat."""
    for name, address in (("web", A), ("other", B)):
        cluster.put(SERVICES, service(name, ip=address) | {"status": {"loadBalancer": {"ingress": [{"ip": address}]}}})
    async with following(cluster, write_status=False) as source:
        source.status.set(
            Snapshot(vips=[VipStatus(name=it, address=ip_address(it), group="services") for it in (A, B)])
        )
        await sleep(5)
        calls, open_ports = [], firewall_agents.open_ports
        monkeypatch.setattr(firewall_agents, "open_ports", lambda it: calls.append(it) or open_ports(it))
        source.hold(A, B)
        await sleep(5)
        cluster.put(SERVICES, service("dns", ports=[{"name": "p", "port": 53, "protocol": "UDP"}]))
        assert await read_filter(source) == ({A: ["tcp/80", "udp/53"], B: ["tcp/80"]}, [])
        assert len(calls) == 1


async def test_port_of_a_clouds_probe_is_open(cluster):
    cluster.put(SERVICES, service())
    options = share_values()
    async with following(cluster, source_options=options) as source:
        source.hold(A)
        await sleep(5)
        options["shared"]("probed ports").set({"tcp/62500": True})
        assert await read_filter(source) == ({A: ["tcp/62500", "tcp/80"]}, [])


@pytest.mark.parametrize("name", ["api", A])
async def test_service_cannot_close_a_virtual_ip_of_the_file(cluster, name):
    cluster.put(SERVICES, service())
    async with following(cluster) as source:
        await source.until_addresses(A)
        ((vip,),) = (it.vips for it in source.now.parts.values())
        refusal = vip.places.problem("it is taken", "name" if name == A else "address")
        held = VipStatus(name=name, address=ip_address(A), group="api", is_held=True)
        source.status.set(Snapshot(vips=[held], config_problems=(refusal,)))
        assert await read_filter(source) == ({}, [])


async def test_two_sources_share_one_agent(cluster):
    cluster.put(SERVICES, service())
    cluster.put(SERVICES, with_ranges(service(ip=B, namespace="blog"), OFFICE))
    options = share_values()
    async with following(cluster, namespaces=("shop",), source_options=options) as first:
        await first.until_addresses(A)
        async with following(cluster, namespaces=("blog",), source_options=options) as second:
            first.hold(A, B)
            second.hold(A, B)
            assert await read_filter(first) == ({A: ["tcp/80"], B: ["tcp/80"]}, [B])
            assert second.now.agents == ()
        assert await read_filter(first) == ({A: ["tcp/80"]}, [])


async def test_node_without_the_firewall_serves_and_reports(cluster):
    cluster.put(SERVICES, service())
    async with following(cluster) as source:
        await source.until_addresses(A)
    origins = [it.origin for it in PluginRegistry.load().plugins[1:] if it.origin.distribution != "kubevip-firewall"]
    found = resolve([source.now], PluginRegistry.load(origins=origins))
    assert [it.name for it in found.vips] == [A]
    assert "port-filter" in str(found.problems[0])


async def test_deployment_filters_the_ports_of_its_entries(cluster):
    put(cluster, WEB)
    cluster.put(SERVICES, service() | {"status": {"loadBalancer": {"ingress": [{"ip": A}]}}})
    async with follow(cluster, write_status=False) as source:
        source.status.set(Snapshot(vips=[VipStatus(name=A, address=ip_address(A), group="services")]))
        assert await read_filter(source) == ({A: ["tcp/80"]}, [])  # on a standby too
        source.hold(A)
        put(cluster, WEB | {"port": 81})
        cluster.put(SERVICES, annotated(OFFICE))
        assert await read_filter(source) == ({A: ["tcp/81"]}, [A])
        cluster.put(SERVICES, service(annotations={"ignore-service-security": "true"}))
        assert await read_filter(source) == ({}, [])


async def test_deployment_follows_the_source_ranges(cluster):
    put(cluster, WEB)
    cluster.put(SERVICES, annotated(OFFICE))
    async with follow(cluster) as source:
        assert await read_ranges(source) == [[OFFICE]]
        assert len(source.published.value) == 1  # it has never served without them
        cluster.put(SERVICES, service())
        assert await read_ranges(source) == [[]]
        cluster.put(SERVICES, with_ranges(service(), "10.8.0.0/16"))
        assert await read_ranges(source) == [["10.8.0.0/16"]]
        cluster.delete(SERVICES, "shop", "web")  # its endpoints are still there
        assert await read_ranges(source) == [["10.8.0.0/16"]]
        assert source.source.status()["problems"] == []
    assert not cluster.list(EVENTS)


@pytest.mark.parametrize(("ranges", "proxy"), [("office", ""), (OFFICE, "envoy")])
async def test_deployment_refuses_all_if_it_cannot_enforce_ranges(cluster, ranges, proxy):
    put(cluster, WEB)
    cluster.put(SERVICES, annotated(ranges))
    async with follow(cluster, proxy=proxy) as source:
        source.hold(A)
        assert await read_filter(source) == ({A: []}, [A])
        assert source.balancers == {}
        assert source.source.status()["problems"][0].startswith("Service shop/web")
    assert [it["regarding"]["name"] for it in cluster.list(EVENTS) if it["reason"] == "Refused"] == ["web"]


async def test_deployment_waits_for_the_ranges_while_the_api_fails(cluster):
    put(cluster, WEB)
    cluster.put(SERVICES, annotated(OFFICE))
    cluster.fail(Fail(status=500), when=lambda request: "/services" in request.path)
    async with follow(cluster) as source:
        await sleep(20)
        assert not source.published.value
        cluster.heal()
        await source.until_addresses(A)
        assert await read_ranges(source) == [[OFFICE]]


async def test_deployment_reports_a_role_that_hides_the_ranges(cluster):
    put(cluster, WEB)
    cluster.fail(Fail(status=403), when=lambda request: "/services" in request.path)
    async with follow(cluster) as source:
        assert await read_ranges(source) == [[]]
        assert "source ranges" in source.source.status()["problems"][0]


@pytest.mark.parametrize(
    ("ingress", "ports"),
    [({"ip": A}, ["tcp/22", "tcp/80"]), ({"ip": A, "ipMode": "Proxy"}, ["tcp/80"]), ({"ip": B}, ["tcp/80"])],
)
async def test_deployment_opens_the_unlisted_ports_that_kube_proxy_serves(cluster, ingress, ports):
    put(cluster, WEB)
    web = service(ports=[{"name": f"p{it}", "port": it, "protocol": "TCP"} for it in (80, 22)])
    cluster.put(SERVICES, with_ranges(web, OFFICE) | {"status": {"loadBalancer": {"ingress": [ingress]}}})
    async with follow(cluster, write_status=False) as source:
        source.hold(A)
        assert await read_filter(source) == ({A: ports}, [A])


async def test_deployment_closes_node_ports_at_an_address_from_a_pool(cluster):
    put(cluster, WEB)
    allocated = {"type": "kubevip.io/Allocated", "status": "True", "message": A}
    cluster.put(SERVICES, service() | {"status": {"conditions": [allocated]}})
    async with follow(cluster) as source:
        source.hold(A)
        assert await read_filter(source) == ({A: ["tcp/80"]}, [A])


@pytest.mark.parametrize(
    ("announce", "device", "is_filtered"),
    [
        (("bgp",), "lo", False),
        (("route",), "eth0", False),
        (("bgp",), "kube-ipvs0", True),
        (("address", "bgp"), "lo", True),
    ],
)
async def test_service_cannot_close_an_address_that_another_program_assigns(
    cluster, monkeypatch, announce, device, is_filtered
):
    """With only a route, each node holds the Service's address, although it may be the control plane's."""

    async def run_at_once(function, limiter):  # virtual time does not wait for a thread
        return function()

    monkeypatch.setattr("anyio.to_thread.run_sync", run_at_once)
    cluster.put(SERVICES, service())
    interfaces = []
    options = {"machine": lambda: Machine(interfaces=tuple(interfaces))}
    async with following(cluster, announce=announce, source_options=options) as source:
        await source.until_addresses(A)
        source.hold(A)
        await sleep(100)
        assert await read_filter(source) == ({A: ["tcp/80"]}, [])
        interfaces.append(Interface(name=device, addresses=(ip_interface(A),)))
        ports, _ = await read_filter(source)
        assert (A in ports) == is_filtered
        assert any(A in it for it in source.source.status()["problems"]) != is_filtered


@pytest.mark.parametrize(
    ("announcer", "has_pools", "is_filtered"), [("cloud", True, True), ("cloud", False, False), ("arp", True, False)]
)
async def test_new_address_is_filtered_while_the_cloud_moves_it(cluster, announcer, has_pools, is_filtered):
    allocated = {"type": "kubevip.io/Allocated", "status": "True", "message": A}
    cluster.put(SERVICES, service() | {"status": {"conditions": [allocated]}})
    async with following(cluster, announce=("address", announcer), only_allocated=has_pools) as source:
        await source.until_addresses(A)
        source.status.set(Snapshot(vips=[VipStatus(name=A, address=ip_address(A), group="services")]))
        ports, _ = await read_filter(source)
        assert (A in ports) == is_filtered
