"""The settings that `kubevip manager` uses: a Lease for each Service, updates, egress and the filter of ports."""

from __future__ import annotations

import pytest
from anyio import fail_after, sleep
from tests.plugins.source_k8s.following import following
from tests.plugins.source_k8s.objects import endpoint_slice, service

from kubevip_k8s import ENDPOINT_SLICES, NAMESPACES, NODES, SERVICES
from kubevip_k8s.testing import FakeCluster
from kubevip_source_k8s._objects.service import Rules, request_of
from kubevip_source_k8s._objects.status import apply_patch

pytestmark = pytest.mark.anyio


@pytest.fixture
def anyio_backend(virtual_time):
    return virtual_time


A, B = "192.168.0.80", "192.168.0.81"


def groups(source):
    return sorted(group.name for part in source.now.parts.values() for group in part.groups)


def section(source, name):
    return next(it.section.data for it in source.now.instances if it.name == name)


def port(number):
    return [{"name": "p", "port": number, "protocol": "TCP"}]


def cluster_with(*services):
    cluster = FakeCluster()
    for name in ("shop", "zother"):
        cluster.put(NAMESPACES, {"metadata": {"name": name}})
    for each in services:
        cluster.put(SERVICES, each)
    return cluster


async def test_address_needs_the_leases_of_all_its_services():
    """A Service of another namespace is refused the address, and cannot block it with its own Lease."""
    cluster = cluster_with(service("web"), service("db", ip=B, annotations={"leaseName": "infra/common"}))
    async with following(cluster, election="named", lease_per_service=True) as source:
        await source.until(lambda: groups(source) == [f"{A}@shop/kubevip-web", f"{B}@infra/common"])
        cluster.put(SERVICES, service("zz", namespace="zother", ports=port(82)))
        cluster.put(SERVICES, service("www", ports=port(81)))
        await source.until(lambda: groups(source)[0] == f"{A}@shop/kubevip-web,shop/kubevip-www")
        cluster.delete(SERVICES, "shop", "www")
        await source.until(lambda: groups(source)[0] == f"{A}@shop/kubevip-web")


async def test_source_updates_the_status_without_patches():
    cluster = cluster_with(service(annotations={"vipHost": "n2"}))
    async with following(cluster, may_patch=False) as source:
        await source.until_addresses(A)
        source.hold(A)
        with fail_after(60):
            while not (found := cluster.get(SERVICES, "shop", "web"))["status"].get("loadBalancer"):
                await sleep(0.1)
    assert found["status"]["loadBalancer"]["ingress"] == [{"ip": A, "ipMode": "VIP"}]
    assert found["metadata"]["annotations"].keys() == {"kube-vip.io/vipHost", "kubevip.io/status-written"}
    assert "PATCH" not in {it.method for it in cluster.requests}


def test_applied_patch_keeps_the_conditions_of_others():
    value = {"status": {"conditions": [{"type": "a"}, {"type": "b"}], "loadBalancer": {"ingress": [{"ip": A}]}}}
    patch = {"status": {"conditions": [{"type": "b", "message": "new"}], "loadBalancer": {"ingress": None}}}
    wanted = {"conditions": [{"type": "a"}, {"type": "b", "message": "new"}], "loadBalancer": {}}
    assert apply_patch(value, patch) == {"status": wanted}


async def test_egress_rules_follow_the_holder_and_the_pods():
    asked = {"egress": "true", "egress-destination-ports": "tcp:443, udp:53", "egress-denied-networks": "10.9.0.1/16"}
    cluster = cluster_with(service(policy="Local", annotations=asked))
    for number in (0, 1):
        cluster.put(NODES, {"metadata": {"name": f"n{number}"}, "spec": {"podCIDRs": [f"10.244.{number}.0/24"]}})
    cluster.put(ENDPOINT_SLICES, endpoint_slice("web", "10.244.1.5"))
    cluster.put(ENDPOINT_SLICES, endpoint_slice("web", "10.244.0.5", name="far", node="n0"))
    async with following(cluster, egress=True) as source:

        def sources():
            return [it["sources"] for it in section(source, "egress")["rules"]]

        await source.until_addresses(A)
        assert sources() == []
        source.hold(A)
        await source.until(lambda: bool(sources()))
        rule = {"address": A, "sources": ["10.244.1.5"], "ports": ["tcp/443", "udp/53"], "allowed": []}
        rule |= {"denied": ["10.9.0.0/16"], "internal": False}
        assert section(source, "egress") == {"rules": [rule], "cluster": ["10.244.0.0/23"]}
        cluster.put(ENDPOINT_SLICES, endpoint_slice("web", "10.244.1.6", name="new"))
        cluster.delete(ENDPOINT_SLICES, "shop", "web-abc")
        await source.until(lambda: sources() == [["10.244.1.6"]])
        source.hold()
        await source.until(lambda: sources() == [])


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("egress-destination-ports", "icmp:1"),
        ("egress-destination-ports", "tcp:70000"),
        ("egress-destination-ports", ",".join(["80"] * 33)),
        ("egress-allowed-networks", "office"),
    ],
)
def test_bad_egress_annotation_costs_only_the_egress(name, value):
    request = request_of(service(annotations={"egress": "true", name: value}), Rules(has_egress=True))
    assert (request.egress, list(map(str, request.addresses))) == (None, [A])
    assert [name in it.message for it in request.problems] == [True]


async def test_port_filter_gets_the_ports_of_all_sharers():
    unfiltered = service("db", ip=B, annotations={"ignore-service-security": "true"})
    async with following(
        cluster_with(service(), service("www", ports=port(81)), unfiltered), only_service_ports=True
    ) as source:
        await source.until(lambda: sorted(source.addresses) == [A, B])
        assert section(source, "port-filter") == {"open": {A: ["tcp/80", "tcp/81", "udp/68"]}}
