"""The settings that `kubevip manager` uses: a Lease for each Service, updates, egress and the filter of ports."""

from __future__ import annotations

from ipaddress import ip_address, ip_network

import pytest
from anyio import fail_after, sleep
from tests.support.k8s.objects import endpoint_slice, service
from tests.support.k8s.source import following

from kubevip import Health, Level, Snapshot
from kubevip._contract.snapshot import VipStatus
from kubevip_k8s import ENDPOINT_SLICES, ENDPOINTS, NAMESPACES, NODES, SERVICES
from kubevip_k8s.pools import ingress_addresses
from kubevip_k8s.testing import Fail, FakeCluster
from kubevip_source_k8s._cluster import firewall_agents
from kubevip_source_k8s._config import Balance, EndpointsFrom, PrefixLengths, Share
from kubevip_source_k8s._objects.service import Rules, request_of
from kubevip_source_k8s._objects.status import apply_patch

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]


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
        source.hold(A, B)
        await sleep(5)
        assert section(source, "port-filter")["open"] == {A: ["tcp/80", "tcp/81", "udp/68"]}


async def test_port_filter_looks_at_no_service_for_new_endpoints(monkeypatch):
    cluster = cluster_with(service())
    async with following(cluster, only_service_ports=True, balance=Balance.KUBEVIP) as source:
        await source.until_addresses(A)
        source.hold(A)
        await sleep(5)
        published, looks, open_ports = source.now, [], firewall_agents.open_ports
        monkeypatch.setattr(firewall_agents, "open_ports", lambda it: looks.append(it) or open_ports(it))
        cluster.put(ENDPOINT_SLICES, endpoint_slice("web", "10.0.0.1"))
        await source.until(lambda: source.now is not published)
        assert not looks
        cluster.put(SERVICES, service(ports=port(81)))
        await source.until(lambda: section(source, "port-filter")["open"] == {A: ["tcp/81", "udp/68"]})


@pytest.mark.parametrize(
    ("is_shown", "level", "is_filtered"),
    [(False, Level.GOOD, False), (True, Level.GOOD, True), (True, Level.FAILED, False)],
)
async def test_port_filter_spares_an_address_that_may_be_anothers(is_shown, level, is_filtered):
    """A Service that asks for the control plane's address must not close the port of the API."""
    asking = service() | {"status": {"loadBalancer": {"ingress": [{"ip": A}] * is_shown}}}
    async with following(cluster_with(asking), only_service_ports=True) as source:
        await source.until_addresses(A)
        standing = VipStatus(name=A, address=ip_address(A), group="services", health=Health(level=level))
        source.status.set(Snapshot(vips=[standing]))
        await sleep(5)
        assert bool(section(source, "port-filter")["open"]) == is_filtered


async def test_service_with_unread_ports_shares_no_held_address():
    listed = [{"name": f"p{it}", "port": it, "protocol": "TCP"} for it in (*range(7000, 7100), 6443)]
    cluster = cluster_with(service(ports=listed))
    async with following(cluster, share=Share(addresses=(ip_address(A),))) as source:
        source.hold(leads=True)
        await sleep(5)
        assert "fewer than 100 ports" in source.source.status()["problems"][0]
        assert not ingress_addresses(stored(cluster))


async def test_port_filter_closes_node_ports_of_given_addresses():
    listed = [{"name": f"p{it}", "port": it, "protocol": "TCP"} for it in range(1, 150)]
    both = [service(), service("many", ip=B, ports=listed)]
    for it, address in zip(both, (A, B), strict=True):
        it["status"] = {"conditions": [{"type": "kubevip.io/Allocated", "status": "True", "message": address}]}
    async with following(cluster_with(*both), only_service_ports=True, only_allocated=True) as source:
        await source.until(lambda: sorted(source.addresses) == [A, B])
        source.hold(A, B)
        await sleep(5)
        assert section(source, "port-filter")["beforeNat"] == [A, B]


def vips(source):
    return [vip for part in source.now.parts.values() for vip in part.vips]


def stored(cluster, name="web"):
    return next(it for it in cluster.list(SERVICES) if it["metadata"]["name"] == name)


@pytest.mark.parametrize("refused", ["", "endpointslices", "endpoints"])
async def test_source_reads_the_endpoints_that_it_may_read(refused):
    cluster = cluster_with(service(policy="Local", annotations={"egress": "true"}))
    cluster.fail(Fail(status=403), when=lambda it: it.path.endswith(f"/{refused}"))
    cluster.put(ENDPOINT_SLICES, endpoint_slice("web", "10.0.0.1"))
    subsets = [{"addresses": [{"ip": "10.0.0.2", "nodeName": "n1"}]}]
    cluster.put(ENDPOINTS, {"metadata": {"namespace": "shop", "name": "web"}, "subsets": subsets})
    async with following(cluster, endpoints=EndpointsFrom.AUTO, egress=True) as source:
        await source.until_addresses(A)
        source.hold(A)
        await sleep(60)
        assert section(source, "egress")["rules"][0]["sources"] == ["10.0.0.2" if "slices" in refused else "10.0.0.1"]
        assert (source.source.status()["problems"], source.source.status()["api"]) == ([], "")


async def test_source_reports_that_it_may_read_no_endpoints():
    cluster = cluster_with(service(policy="Local"), service("db", ip=B))
    cluster.fail(Fail(status=403), when=lambda it: "/endpoint" in it.path)
    async with following(cluster, endpoints=EndpointsFrom.AUTO) as source:
        await source.until_addresses(B)
        await sleep(5)
        assert "depend on them are left out" in source.source.status()["problems"][0]


async def test_addresses_get_the_prefix_of_their_family():
    async with following(cluster_with(service()), prefix_lengths=PrefixLengths(ipv4=24, ipv6=64)) as source:
        await source.until_addresses(A)
        assert str(vips(source)[0].subnet) == "192.168.0.0/24"


@pytest.mark.parametrize(
    ("devices", "chosen", "refused"),
    [
        (["", "eth1"], "eth1", 0),
        (["eth1", "", "eth1"], "eth1", 0),
        (["", ""], "eth0", 0),
        (["", "eth1", "eth2"], "eth1", 1),
    ],
)
async def test_services_share_unless_they_name_two_devices(devices, chosen, refused):
    each = [
        service(f"s{at}", ports=port(80 + at), annotations={"serviceInterface": it}) for at, it in enumerate(devices)
    ]
    async with following(cluster_with(*each), interface="eth0") as source:
        await source.until_addresses(A)
        assert (vips(source)[0].interface, len(source.source.status()["problems"])) == (chosen, refused)


@pytest.mark.parametrize("share", [Share(addresses=(ip_address(A),)), Share(group="api")])
async def test_service_shares_the_address_of_the_control_plane(share):
    """The address gets no second holder and no filter, and no Service gets the port of the API."""
    cluster = cluster_with(service(), service("greedy", ports=port(6443)))
    async with following(cluster, share=share, only_service_ports=True) as source:
        await sleep(5)
        source.status.set(Snapshot(vips=[VipStatus(name="api", address=ip_address(A), group="api")]))
        await sleep(5)
        assert (source.addresses, section(source, "port-filter")["open"]) == ([], {})
        assert [len(ingress_addresses(stored(cluster, it))) for it in ("web", "greedy")] == [1, 0]
        assert "already uses port 6443/TCP" in source.source.status()["problems"][0]


@pytest.mark.parametrize(("node", "warnings"), [("n1", 0), ("n2", 1)])
async def test_leader_holds_a_local_address_and_warns(node, warnings):
    cluster = cluster_with(service(policy="Local"))
    cluster.put(ENDPOINT_SLICES, endpoint_slice("web", "10.0.0.1", node=node))
    async with following(cluster, election="one", follow_local_pods=False) as source:
        await source.until_addresses(A)
        await sleep(5)
        assert vips(source)[0].group == "services"
        assert ["svc_election" in it for it in source.source.status()["problems"]] == [True] * warnings


async def test_holder_writes_its_name_into_the_service():
    cluster = cluster_with(service(annotations={"vipHost": "n2"}))
    async with following(cluster, write_holder=True, may_patch=False) as source:
        await source.until_addresses(A)
        source.hold(A)
        await sleep(5)
        assert stored(cluster)["metadata"]["annotations"]["kube-vip.io/vipHost"] == "n1"
        cluster.put(SERVICES, apply_patch(stored(cluster), {"spec": {"loadBalancerIP": None}}))
        await sleep(5)
        assert not stored(cluster)["metadata"].get("annotations")


@pytest.mark.parametrize(("address", "warnings"), [("0.0.0.0", 0), (A, 2)])
def test_annotations_of_dhcp_are_known_with_a_lease(address, warnings):
    asking = service(ip=address, annotations={"hwaddr": "00:00:6c:12:34:56", "loadbalancerHostname": "shop"})
    assert len(request_of(asking, Rules()).problems) == warnings


@pytest.mark.parametrize("limit", [{"only_allocated": True}, {"permitted": (ip_network("10.0.0.0/8"),)}])
def test_shared_address_needs_no_pool_and_no_network(limit):
    rules = Rules(shared=(ip_address(A),), **limit)
    assert [request_of(service(ip=it), rules).addresses for it in (A, B)] == [(ip_address(A),), ()]


async def test_service_loses_its_status_with_the_port_of_the_api():
    cluster = cluster_with(service())
    async with following(cluster, share=Share(addresses=(ip_address(A),))):
        await sleep(30)
        assert ingress_addresses(stored(cluster))
        cluster.put(SERVICES, apply_patch(stored(cluster), {"spec": {"ports": port(6443)}}))
        await sleep(2)
        assert not ingress_addresses(stored(cluster))
