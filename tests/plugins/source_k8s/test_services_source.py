from __future__ import annotations

from ipaddress import ip_network
from typing import TYPE_CHECKING, Any, cast

import pytest
from anyio import sleep
from tests.support.k8s.objects import endpoint_slice, service
from tests.support.k8s.source import following

from kubevip import Place, Problem, Snapshot, structure
from kubevip._contract.snapshot import GroupStatus
from kubevip_k8s import ENDPOINT_SLICES, EVENTS, NAMESPACES, NODES, SERVICES
from kubevip_k8s.testing import Delay, Fail, FakeCluster
from kubevip_proxy_nft._config import NftOptions
from kubevip_proxy_tcp._config import TcpOptions
from kubevip_source_k8s._config import Balance

if TYPE_CHECKING:
    from kubevip_k8s.testing import Request

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]


@pytest.fixture
def cluster() -> FakeCluster:
    cluster = FakeCluster()
    cluster.put(NAMESPACES, {"metadata": {"name": "shop"}})
    return cluster


def ingress(cluster: FakeCluster, name: str = "web") -> list[dict[str, Any]]:
    found: Any = cluster.get(SERVICES, "shop", name)
    return (found.get("status", {}).get("loadBalancer") or {}).get("ingress") or []


def notes(cluster: FakeCluster) -> dict[str, str]:
    """The events by their notes: reason and object."""
    found: Any = cluster.list(EVENTS)
    return {it["note"]: f"{it['reason']} {it['regarding']['kind']} {it['regarding']['name']}" for it in found}


def is_status_patch(request: Request) -> bool:
    return request.method == "PATCH" and request.path.endswith("/status")


async def test_source_follows_services(cluster: FakeCluster) -> None:
    cluster.put(SERVICES, service())
    async with following(cluster) as running:
        await running.until_addresses("192.168.0.80")
        cluster.put(SERVICES, service("other", ip="192.168.0.81"))
        await running.until_addresses("192.168.0.80", "192.168.0.81")
        cluster.put(SERVICES, service(ip="192.168.0.90"))
        await running.until_addresses("192.168.0.81", "192.168.0.90")
        cluster.delete(SERVICES, "shop", "other")
        await running.until_addresses("192.168.0.90")


async def test_source_publishes_an_empty_cluster(cluster: FakeCluster) -> None:
    async with following(cluster) as running:
        await running.until_addresses()
        assert running.now.groups[0].election == running.now.instances[0].name


async def test_source_reads_the_named_namespaces_only(cluster: FakeCluster) -> None:
    for namespace, ip in (("shop", "192.168.0.1"), ("bank", "192.168.0.2"), ("kitchen", "192.168.0.3")):
        cluster.put(SERVICES, service(namespace=namespace, ip=ip))
    async with following(cluster, namespaces=("shop", "bank")) as running:
        await running.until(lambda: sorted(running.addresses) == ["192.168.0.1", "192.168.0.2"])


async def test_source_follows_endpoints_when_kubevip_balances(cluster: FakeCluster) -> None:
    cluster.put(SERVICES, service())
    cluster.put(ENDPOINT_SLICES, endpoint_slice("web", "10.0.0.1"))
    async with following(cluster, balance=Balance.KUBEVIP) as running:
        await running.until(lambda: running.balancers == {"shop/web:80/tcp": ["10.0.0.1:8080"]})
        cluster.put(ENDPOINT_SLICES, endpoint_slice("web", "10.0.0.1", "10.0.0.2"))
        await running.until(lambda: running.balancers == {"shop/web:80/tcp": ["10.0.0.1:8080", "10.0.0.2:8080"]})
        cluster.delete(ENDPOINT_SLICES, "shop", "web-abc")
        await running.until(lambda: running.balancers == {"shop/web:80/tcp": []})


@pytest.mark.parametrize(("proxy", "tcp"), [("", TcpOptions), ("nft", NftOptions)])
async def test_proxies_are_told_of_the_clients_of_a_service(cluster: FakeCluster, proxy: str, tcp: type) -> None:
    """The proxies get the Service's session affinity and source ranges, for TCP and for UDP."""
    value = service()
    value["spec"]["ports"].append({"name": "dns", "port": 53, "protocol": "UDP"})
    value["spec"] |= {"sessionAffinity": "ClientIP", "loadBalancerSourceRanges": ["10.0.0.0/8"]}
    cluster.put(SERVICES, value)
    async with following(cluster, balance=Balance.KUBEVIP, proxy=proxy) as running:
        await running.until_addresses("192.168.0.80")
        balancers = [balancer for part in running.now.parts.values() for balancer in part.load_balancers]
        reported: dict[str, Any] = {it.protocol: dict(it.options) for it in balancers}
        for protocol, kind in (("tcp", tcp), ("udp", NftOptions)):
            ((name, section),) = reported[protocol].items()
            assert name == section.provider == {TcpOptions: "tcp", NftOptions: "nft"}[kind]
            options = structure(section, kind)
            assert (options.client_affinity, options.source_ranges) == (True, (ip_network("10.0.0.0/8"),))


@pytest.mark.parametrize(("proxy", "tcp_options"), [("", []), ("nft", [False])])
async def test_endpoints_of_a_service_need_no_local_socket(cluster: FakeCluster, proxy: str, tcp_options) -> None:
    """A port for UDP gets no option, because its proxy may be a third party's."""
    value = service()
    value["spec"]["ports"].append({"name": "dns", "port": 53, "protocol": "UDP"})
    cluster.put(SERVICES, value)
    endpoints = endpoint_slice("web", "10.1.0.1")
    endpoints["ports"].append({"name": "dns", "port": 53, "protocol": "UDP"})
    cluster.put(ENDPOINT_SLICES, endpoints)
    async with following(cluster, balance=Balance.KUBEVIP, proxy=proxy) as running:
        await running.until_addresses("192.168.0.80")
        await sleep(1)
        tcp, udp = [balancer for part in running.now.parts.values() for balancer in part.load_balancers]
        assert [structure(it, NftOptions).require_local_socket for it in tcp.options.values()] == tcp_options
        assert (udp.options, [it.is_checked for it in (*tcp.backends, *udp.backends)]) == ({}, [True, False])


def node_with(*addresses: str) -> dict[str, Any]:
    """Return the node n1 as a kubelet reports it."""
    listed = [{"type": "InternalIP", "address": it} for it in addresses]
    return {"metadata": {"name": "n1"}, "status": {"addresses": listed}}


async def test_source_warns_when_the_kubelet_takes_a_virtual_ip(cluster: FakeCluster) -> None:
    cluster.put(SERVICES, service())
    cluster.put(NODES, node_with("192.168.0.11"))
    async with following(cluster) as running:
        await running.until_addresses("192.168.0.80")
        running.hold("192.168.0.80")
        await sleep(30)
        assert running.source.status()["problems"] == []
        cluster.put(NODES, node_with("192.168.0.80"))
        await sleep(700)
        assert running.source.status()["problems"] == [
            "the kubelet of node n1 reports the virtual IP 192.168.0.80 (InternalIP) as the node's own address; start "
            "it with --node-ip and the address that stays. On Talos, exclude the virtual IPs in "
            "machine.kubelet.nodeIP.validSubnets"
        ]


async def test_warning_about_the_kubelet_comes_and_goes_soon(cluster: FakeCluster) -> None:
    async with following(cluster) as running:
        for held, reported, count in [(["80"], "11", 0), (["80", "7"], "7", 1), ([], "11", 0)]:
            running.hold(*(f"192.168.0.{it}" for it in held))
            await sleep(10)
            cluster.put(NODES, node_with(f"192.168.0.{reported}"))
            await sleep(21)
            assert len(running.source.status()["problems"]) == count


async def test_first_snapshot_has_the_endpoints(cluster: FakeCluster) -> None:
    cluster.put(SERVICES, service())
    cluster.put(ENDPOINT_SLICES, endpoint_slice("web", "10.0.0.1"))
    async with following(cluster, balance=Balance.KUBEVIP) as running:
        await running.until(lambda: True)
        assert running.balancers == {"shop/web:80/tcp": ["10.0.0.1:8080"]}


async def test_source_reads_endpoints_only_when_needed(cluster: FakeCluster) -> None:
    cluster.put(SERVICES, service())
    async with following(cluster) as running:
        await running.until_addresses("192.168.0.80")
        await sleep(5)
        assert [watch.selection.resource for watch in cluster.watches] == [SERVICES]
        cluster.put(ENDPOINT_SLICES, endpoint_slice("local", "10.0.0.1"))
        cluster.put(SERVICES, service("local", ip="192.168.0.81", policy="Local"))
        await running.until_addresses("192.168.0.80", "192.168.0.81")


async def test_node_stands_for_a_local_service_with_an_endpoint(cluster: FakeCluster) -> None:
    cluster.put(SERVICES, service(policy="Local"))
    cluster.put(ENDPOINT_SLICES, endpoint_slice("web", "10.0.0.1", node="n2"))
    async with following(cluster, node="n1") as one, following(cluster, node="n2") as two:
        await one.until_addresses()
        await two.until_addresses("192.168.0.80")
        cluster.put(ENDPOINT_SLICES, endpoint_slice("web", "10.0.0.1", node="n1"))
        await one.until_addresses("192.168.0.80")
        await two.until_addresses()


def is_about_endpoints(request: Request) -> bool:
    return "endpointslices" in request.path


async def test_source_publishes_changes_before_endpoints_are_listed(cluster: FakeCluster) -> None:
    cluster.put(SERVICES, service())
    cluster.fail(Delay(seconds=3), when=is_about_endpoints)
    async with following(cluster) as running:
        await running.until_addresses("192.168.0.80")
        cluster.put(ENDPOINT_SLICES, endpoint_slice("local", "10.0.0.1"))
        cluster.put(SERVICES, service("local", ip="192.168.0.81", policy="Local"))
        cluster.put(SERVICES, service("other", ip="192.168.0.82"))
        cluster.delete(SERVICES, "shop", "web")
        await running.until_addresses("192.168.0.82", seconds=1)
        await running.until_addresses("192.168.0.82", "192.168.0.81", seconds=5)


async def test_unreadable_endpoints_hold_back_only_who_needs_them(cluster: FakeCluster) -> None:
    cluster.put(SERVICES, service())
    cluster.put(SERVICES, marked(name="local", ip="192.168.0.81", policy="Local"))
    cluster.put(ENDPOINT_SLICES, endpoint_slice("local", "10.0.0.1"))
    cluster.fail(Fail(status=403, reason="Forbidden"), when=is_about_endpoints)
    async with following(cluster) as running:
        await running.until_addresses("192.168.0.80")
        running.hold("192.168.0.80")
        cluster.put(SERVICES, service("other", ip="192.168.0.82"))
        await running.until_addresses("192.168.0.80", "192.168.0.82")
        await sleep(60)
        assert running.source.status()["problems"] == [
            "source k8s: EndpointSlices of the cluster cannot be read, so Services that depend on them are left out: "
            "403 Forbidden: injected"
        ]
        assert notes(cluster)["its endpoints cannot be read: 403 Forbidden: injected"] == "LeftOut Service local"
        assert ingress(cluster, "local") != []  # it is still ours: nothing is taken back
        cluster.heal()
        await running.until_addresses("192.168.0.80", "192.168.0.82", "192.168.0.81")
        await sleep(1)
        assert running.source.status()["problems"] == []


async def test_service_keeps_its_state_until_endpoints_are_known(cluster: FakeCluster) -> None:
    cluster.put(SERVICES, service())
    cluster.put(ENDPOINT_SLICES, endpoint_slice("web", "10.0.0.1"))
    cluster.fail(Delay(seconds=3), when=is_about_endpoints)
    async with following(cluster) as running:
        await running.until_addresses("192.168.0.80")
        cluster.put(SERVICES, service(policy="Local"))
        await running.until(lambda: any(part.groups for part in running.now.parts.values()))
        assert all(any(part.vips for part in desired.parts.values()) for desired in running.published.value)


async def test_unreadable_namespace_does_not_delay_the_others(cluster: FakeCluster) -> None:
    cluster.put(SERVICES, service())
    cluster.put(SERVICES, service(namespace="bank", ip="192.168.0.2"))
    cluster.fail(Fail(status=403, reason="Forbidden"), when=lambda request: "/namespaces/bank/" in request.path)
    async with following(cluster, namespaces=("shop", "bank")) as running:
        await running.until_addresses("192.168.0.80")
        assert running.source.status()["problems"] == [
            "source k8s: Services in namespace bank cannot be read, so they get no addresses: 403 Forbidden: injected"
        ]
        cluster.heal()
        await running.until_addresses("192.168.0.80", "192.168.0.2")
        await sleep(1)
        assert running.source.status()["problems"] == []


async def test_source_publishes_nothing_when_it_may_read_nothing(cluster: FakeCluster) -> None:
    """An empty snapshot would withdraw the addresses that the source had before its restart."""
    cluster.fail(Fail(status=403, reason="Forbidden"))
    async with following(cluster) as running:
        await sleep(60)
        assert running.published.value == ()


async def test_source_keeps_everything_while_the_api_is_away(cluster: FakeCluster) -> None:
    cluster.put(SERVICES, service())
    async with following(cluster) as running:
        await running.until_addresses("192.168.0.80")
        cluster.fail(Fail(status=500))
        cluster.drop_watches()
        await sleep(300)
        assert running.addresses == ["192.168.0.80"]
        assert running.source.status()["api"]
        cluster.put(SERVICES, service("other", ip="192.168.0.81"))
        cluster.delete(SERVICES, "shop", "web")
        cluster.heal()
        await running.until_addresses("192.168.0.81")


async def test_source_follows_a_cluster_restored_from_a_backup(cluster: FakeCluster) -> None:
    """The server's versions go back, and a watch from a later version gets no events."""
    cluster.put(SERVICES, service())
    async with following(cluster) as running:
        await running.until_addresses("192.168.0.80")
        backup = cluster.save()
        for ip in ("192.168.0.90", "192.168.0.91", "192.168.0.92"):
            cluster.put(SERVICES, service(ip=ip))
            await running.until_addresses(ip)
        cluster.fail(Fail(status=503))
        cluster.restore(backup)
        await sleep(30)
        assert running.addresses == ["192.168.0.92"]
        cluster.heal()
        await running.until_addresses("192.168.0.80")
        cluster.put(SERVICES, service(ip="192.168.0.85"))
        await running.until_addresses("192.168.0.85")


async def test_source_publishes_nothing_for_an_irrelevant_change(cluster: FakeCluster) -> None:
    cluster.put(SERVICES, service())
    async with following(cluster) as running:
        await running.until_addresses("192.168.0.80")
        cluster.put(SERVICES, {**service(), "metadata": {**service()["metadata"], "labels": {"new": "label"}}})
        await sleep(5)
        assert len(running.published.value) == 1


@pytest.mark.computing
async def test_source_publishes_a_thousand_changes_together(cluster: FakeCluster) -> None:
    async with following(cluster) as running:
        await running.until_addresses()
        for number in range(1000):
            cluster.put(SERVICES, service(f"s{number}", ip=f"10.1.{number // 250}.{number % 250 + 1}"))
        await running.until(lambda: len(running.addresses) == 1000)
        assert len(running.published.value) < 10


async def test_only_the_holder_writes_the_status(cluster: FakeCluster) -> None:
    cluster.put(SERVICES, service())
    async with following(cluster, node="n1") as one, following(cluster, node="n2") as two:
        await one.until_addresses("192.168.0.80")
        await two.until_addresses("192.168.0.80")
        await sleep(5)
        assert ingress(cluster) == []
        one.hold("192.168.0.80")
        await sleep(5)
        assert ingress(cluster) == [{"ip": "192.168.0.80", "ipMode": "VIP"}]
        assert notes(cluster) == {"192.168.0.80 is held by node n1": "AddressHeld Service web"}
        two_requests = two.source.status()["requests"]
        await sleep(5)
        assert two.source.status()["requests"] == two_requests


async def test_last_event_names_the_holder_when_an_address_returns(cluster: FakeCluster) -> None:
    cluster.put(SERVICES, service())
    async with following(cluster, node="n1") as one, following(cluster, node="n2") as two:
        await one.until_addresses("192.168.0.80")
        await two.until_addresses("192.168.0.80")
        for at, (holder, other) in enumerate([(one, two), (two, one), (one, two), (two, one)]):
            other.hold()
            holder.hold("192.168.0.80", since=1000.0 + at)
            await sleep(5)
        found: Any = cluster.list(EVENTS)
        reported = sorted((int(it["metadata"]["resourceVersion"]), it["note"][-2:]) for it in found)
        assert [node for _, node in reported] == ["n1", "n2", "n1", "n2"]


async def test_status_says_proxy_when_kubevip_balances(cluster: FakeCluster) -> None:
    cluster.put(SERVICES, service())
    async with following(cluster, balance=Balance.KUBEVIP) as running:
        await running.until_addresses("192.168.0.80")
        running.hold("192.168.0.80")
        await sleep(5)
        assert ingress(cluster) == [{"ip": "192.168.0.80", "ipMode": "Proxy"}]


async def test_holder_corrects_the_status_of_a_service(cluster: FakeCluster) -> None:
    cluster.put(SERVICES, {**service(), "status": {"loadBalancer": {"ingress": [{"ip": "192.168.0.11"}]}}})
    async with following(cluster) as running:
        await running.until_addresses("192.168.0.80")
        running.hold("192.168.0.80")
        await sleep(5)
        assert [it["ip"] for it in ingress(cluster)] == ["192.168.0.80"]
        cluster.put(
            SERVICES, {**service(ip="192.168.0.90"), "status": (cluster.get(SERVICES, "shop", "web") or {})["status"]}
        )
        await running.until_addresses("192.168.0.90")
        running.hold("192.168.0.90")
        await sleep(5)
        assert [it["ip"] for it in ingress(cluster)] == ["192.168.0.90"]


SHOWN = {"loadBalancer": {"ingress": [{"ip": "192.168.0.80", "ipMode": "VIP"}]}}


def marked(status: Any = SHOWN, *, source: str = "kube-system/plndr-svcs-lock", **more: Any) -> dict[str, Any]:
    """Return a Service whose status a node of `source` has written, before or elsewhere."""
    value = {**service(**more), "status": status}
    value["metadata"]["annotations"]["kubevip.io/status-written"] = f"192.168.0.80 {source}"
    return value


def mark(cluster: FakeCluster) -> str | None:
    found: Any = cluster.get(SERVICES, "shop", "web")
    return cast("str | None", found["metadata"].get("annotations", {}).get("kubevip.io/status-written"))


NOT_OURS: dict[str, Any] = {"annotations": {"ignore": "true"}}


async def test_leader_clears_the_status_of_a_service_it_lost(cluster: FakeCluster) -> None:
    cluster.put(SERVICES, service())
    async with following(cluster) as running:
        await running.until_addresses("192.168.0.80")
        running.hold("192.168.0.80")
        await sleep(5)
        assert mark(cluster) == "192.168.0.80 kube-system/plndr-svcs-lock"
        cluster.put(SERVICES, marked(**NOT_OURS))
        await running.until_addresses()
        running.hold(leads=True)
        await sleep(5)
        assert ingress(cluster) == []
        assert mark(cluster) is None


async def test_leader_clears_a_status_from_before_its_start(cluster: FakeCluster) -> None:
    """No node holds the address, and this node has never held it."""
    cluster.put(SERVICES, marked(**NOT_OURS))
    cluster.put(SERVICES, service("other", ip="192.168.0.81"))
    async with following(cluster, node="n1") as one, following(cluster, node="n2") as two:
        await one.until_addresses("192.168.0.81")
        await two.until_addresses("192.168.0.81")
        one.hold(leads=False)
        two.hold(leads=False)
        await sleep(60)
        assert ingress(cluster) != []
        one.hold("192.168.0.81")
        await sleep(5)
        assert ingress(cluster) == []


async def test_leader_clears_the_status_of_a_refused_service(cluster: FakeCluster) -> None:
    cluster.put(SERVICES, marked(ip="127.0.0.1"))
    async with following(cluster) as running:
        await running.until_addresses()
        running.hold(leads=True)
        await sleep(5)
        assert ingress(cluster) == []


async def test_local_service_without_endpoints_keeps_its_status(cluster: FakeCluster) -> None:
    """The address is its own still, and answers as soon as a node has an endpoint."""
    cluster.put(SERVICES, marked(policy="Local"))
    async with following(cluster) as running:
        await running.until_addresses()
        running.hold(leads=True)
        await sleep(60)
        assert [it["ip"] for it in ingress(cluster)] == ["192.168.0.80"]


@pytest.mark.parametrize("source", ["kube-system/another", ""])
async def test_leader_keeps_the_status_of_another_load_balancer(cluster: FakeCluster, source: str) -> None:
    cluster.put(SERVICES, marked(source=source, **NOT_OURS))
    async with following(cluster) as running:
        await running.until_addresses()
        running.hold(leads=True)
        await sleep(60)
        assert [it["ip"] for it in ingress(cluster)] == ["192.168.0.80"]


async def test_each_node_clears_a_status_once_when_nobody_leads(cluster: FakeCluster) -> None:
    """Clearing it again could go on for ever, against a node that is configured otherwise."""
    cluster.put(SERVICES, marked(**NOT_OURS))
    async with following(cluster) as running:
        await running.until_addresses()
        await sleep(5)
        assert ingress(cluster) != []  # a leader elsewhere would have been first
        await sleep(10)
        assert ingress(cluster) == []
        cluster.put(SERVICES, marked(**NOT_OURS))
        await sleep(60)
        assert ingress(cluster) != []


async def test_service_keeps_its_status_when_it_is_ours_again(cluster: FakeCluster) -> None:
    cluster.put(SERVICES, marked(**NOT_OURS))
    for number in range(200):
        cluster.put(SERVICES, service(f"s{number}", ip=f"10.1.0.{number + 1}"))
    async with following(cluster) as running:
        await running.until(lambda: len(running.addresses) == 200)
        running.hold("10.1.0.1", leads=False)
        cluster.put(SERVICES, marked())
        running.hold("10.1.0.1", leads=True)
        before = len(cluster.requests)
        await running.until(lambda: len(running.addresses) == 201)
        await sleep(5)
        patched = [it.path for it in list(cluster.requests)[before:] if is_status_patch(it)]
        assert [path for path in patched if "/web/" in path] == []


async def test_status_is_cleared_again_after_a_conflict(
    cluster: FakeCluster,
) -> None:
    cluster.put(SERVICES, service())
    async with following(cluster) as running:
        await running.until_addresses("192.168.0.80")
        running.hold("192.168.0.80")
        await sleep(5)
        cluster.fail(Fail(status=409, reason="Conflict"), when=is_status_patch, times=1)
        value = marked(**NOT_OURS)
        cluster.put(SERVICES, value)
        await running.until_addresses()
        running.hold(leads=True)
        await sleep(5)
        assert [it["ip"] for it in ingress(cluster)] == ["192.168.0.80"]
        value["metadata"]["labels"] = {"a": "b"}
        cluster.put(SERVICES, value)
        await sleep(5)
        assert ingress(cluster) == []


async def test_status_is_written_again_after_a_conflict(cluster: FakeCluster) -> None:
    cluster.put(SERVICES, service())
    cluster.fail(Fail(status=409, reason="Conflict"), when=is_status_patch, times=1)
    async with following(cluster) as running:
        await running.until_addresses("192.168.0.80")
        running.hold("192.168.0.80")
        await sleep(5)
        assert ingress(cluster) == []
        value = service()
        value["metadata"]["labels"] = {"a": "b"}
        cluster.put(SERVICES, value)
        await sleep(5)
        assert [it["ip"] for it in ingress(cluster)] == ["192.168.0.80"]


async def test_holder_seldom_retries_a_forbidden_status(cluster: FakeCluster) -> None:
    cluster.put(SERVICES, service())
    cluster.fail(Fail(status=403, reason="Forbidden"), when=is_status_patch)
    async with following(cluster) as running:
        await running.until_addresses("192.168.0.80")
        running.hold("192.168.0.80")
        await sleep(5)
        before: Any = running.source.status()["requests"]
        await sleep(600)
        after: Any = running.source.status()["requests"]
        assert after - before < 30
        assert running.addresses == ["192.168.0.80"]


async def test_status_and_events_can_be_switched_off(cluster: FakeCluster) -> None:
    cluster.put(SERVICES, service(annotations={"egress": "true"}))
    async with following(cluster, write_status=False, events=False) as running:
        await running.until_addresses("192.168.0.80")
        running.hold("192.168.0.80")
        await sleep(5)
        assert ingress(cluster) == []
        assert notes(cluster) == {}


async def test_broken_service_does_not_disturb_the_others(cluster: FakeCluster) -> None:
    cluster.put(SERVICES, service("bad", ip="127.0.0.1"))
    cluster.put(SERVICES, service())
    async with following(cluster, node="n1") as one, following(cluster, node="n2") as two:
        await one.until_addresses("192.168.0.80")
        await two.until_addresses("192.168.0.80")
        await sleep(5)
        note = "spec.loadBalancerIP: 127.0.0.1 is a loopback address, which no other machine can reach"
        assert notes(cluster) == {note: "Refused Service bad"}
        assert one.source.status()["problems"] == [f"Service shop/bad: {note}"]
        cluster.put(SERVICES, service("bad", ip="192.168.0.81"))
        await one.until_addresses("192.168.0.80", "192.168.0.81")
        assert one.source.status()["problems"] == []


async def test_service_is_told_when_the_core_leaves_it_out(cluster: FakeCluster) -> None:
    cluster.put(SERVICES, service())
    async with following(cluster) as running:
        await running.until_addresses("192.168.0.80")
        problems = [("Service shop/web", "load balancer 'x' is left out: no proxy"), ("a", "b")]
        found = tuple(Problem(place=Place(file=file), message=message) for file, message in problems)
        running.status.set(Snapshot(config_problems=found))
        await sleep(5)
        assert notes(cluster) == {"load balancer 'x' is left out: no proxy": "LeftOut Service web"}


@pytest.mark.parametrize(("bookmark_seconds", "reopened_seconds"), [(60.0, 300), (1e9, 75)], ids=["usual", "silent"])
async def test_source_asks_little_in_an_hour_at_rest(
    cluster: FakeCluster, bookmark_seconds: float, reopened_seconds: int
) -> None:
    """A server sends no bookmarks of a kind of which nothing has changed since it started."""
    cluster.bookmark_seconds = bookmark_seconds
    for number in range(100):
        cluster.put(SERVICES, service(f"s{number}", ip=f"10.1.0.{number + 1}"))
    async with following(cluster, balance=Balance.KUBEVIP) as running:
        await running.until(lambda: len(running.addresses) == 100)
        await sleep(60)
        before: Any = running.source.status()["requests"]
        await sleep(3600)
        after: Any = running.source.status()["requests"]
        assert 2 * 3600 / (2 * reopened_seconds) - 2 <= after - before <= 2 * 3600 / reopened_seconds


async def test_first_subgroup_stands_for_the_group_in_clearing(cluster: FakeCluster) -> None:
    cluster.put(SERVICES, marked(source="group services", ip=""))
    async with following(cluster, election="raft", spread=True) as node:
        for leading, expected in (("services+2", 1), ("services+1", 0)):
            names = ("services+2", "services+1")
            groups = tuple(GroupStatus(name=it, election="raft", is_leading=it == leading) for it in names)
            node.status.set(Snapshot(groups=groups))
            await sleep(60)
            assert len(ingress(cluster)) == expected


@pytest.mark.parametrize("is_in_daemon_set", [False, True])
async def test_source_has_unknown_connections_reset(cluster, monkeypatch, is_in_daemon_set):
    cluster.put(SERVICES, service())
    if is_in_daemon_set:
        monkeypatch.setenv("KUBEVIP_MANIFEST_NAMESPACE", "kube-system")
    async with following(cluster, reset_unknown=None if is_in_daemon_set else True) as node:
        cluster.put(SERVICES, service("www", ip="192.168.0.81"))
        await node.until_addresses("192.168.0.80", "192.168.0.81")
        (agent,) = (it for it in node.now.instances if it.name == "port-filter")
        assert agent.section.data["resetUnknown"] == ["192.168.0.80", "192.168.0.81"]
