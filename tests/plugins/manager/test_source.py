"""The source "manager" beside a cluster in memory: host name, balancer, labels and leftovers."""

from __future__ import annotations

import socket
import subprocess
from contextlib import asynccontextmanager
from ipaddress import ip_address, ip_interface
from pathlib import Path

import pytest
from anyio import create_task_group, sleep
from attrs import evolve
from tests.support.k8s.objects import service
from tests.support.k8s.source import Following

from kubevip import Interface, Machine, Section, Snapshot, structure
from kubevip._contract.snapshot import VipStatus
from kubevip.cli import read_machine
from kubevip.testing import make_host
from kubevip_k8s import LEASES, NAMESPACES, NODES, SERVICES
from kubevip_k8s.testing import Fail, FakeCluster
from kubevip_lab._network import sandbox
from kubevip_lab._network.network import DEVICE, open_network
from kubevip_manager._config import ManagerConfig
from kubevip_manager._node import leftovers
from kubevip_manager._node import source as source_module
from kubevip_manager._node.objects import HAS_IP
from kubevip_manager._node.source import ManagerSource

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]

API = "192.168.0.75"
WEB = "192.168.0.80"
CONTROL_PLANE = {"group": "api", "leases": ["kube-system/lock"]}
ROLE = {"node-role.kubernetes.io/control-plane": ""}


@pytest.fixture
def cluster():
    made = FakeCluster()
    made.put(NAMESPACES, {"metadata": {"name": "shop"}})
    return made


def node(name, address, labels=ROLE):
    addresses = [{"type": "InternalIP", "address": address}]
    return {"metadata": {"name": name, "labels": labels}, "status": {"addresses": addresses}}


def machine(*addresses, name="eth0"):
    return Machine(interfaces=(Interface(name=name, addresses=tuple(map(ip_interface, addresses))),))


def hold(told, *held):
    """Tell the source of the control plane's address and of a Service's, and which of them the node holds."""
    groups = {"api": API, "services": WEB}
    vips = [VipStatus(name=name, address=ip_address(it), group=name, is_held=it in held) for name, it in groups.items()]
    told.status.set(Snapshot(vips=vips))


@asynccontextmanager
async def running(cluster, directory, read_machine=Machine, **data):
    host = evolve(make_host(directory, node_name="n1"), machine=read_machine)
    told = Following(
        ManagerSource(cluster.api(), structure(Section(provider="manager", data=data), ManagerConfig), host)
    )
    async with create_task_group() as tg:
        hold(told)
        tg.start_soon(told.source.run, told.feed)
        yield told
        tg.cancel_scope.cancel()


async def test_address_follows_its_name_and_outlasts_dns(cluster, tmp_path, monkeypatch):
    records = ["2001:db8::1", "192.168.0.76", API]

    async def look_up(name, port, type):
        if not records:
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure")
        return [(0, 0, 0, "", (it, 0)) for it in records]

    monkeypatch.setattr(source_module, "getaddrinfo", look_up)
    async with running(cluster, tmp_path, group="api", hostName={"name": "api.example.com"}) as told:
        await told.until(lambda: [str(it.address) for it in told.now.vips] == [API])
        records.clear()
        await sleep(10)
        assert [str(it.address) for it in told.now.vips] == [API]
        assert [it["kind"] for it in told.source.status()["problem_details"]] == ["host-name"]
        records.append("192.168.0.77")
        await told.until(lambda: [str(it.address) for it in told.now.vips] == ["192.168.0.77"])
        assert told.source.status()["problem_details"] == []


async def test_balancer_follows_the_nodes_of_the_control_plane(cluster, tmp_path):
    async with running(cluster, tmp_path, **CONTROL_PLANE, balance={"port": 443}) as told:
        await told.until(lambda: told.now.load_balancers == ())
        for each in (node("n1", "192.168.0.11"), node("w1", "192.168.0.21", {}), node("n2", "192.168.0.12")):
            cluster.put(NODES, each)
        await sleep(5)
        (balancer,) = told.now.load_balancers
        assert (balancer.port, balancer.bind_to) == (443, ("api",))
        assert list(map(str, balancer.backends)) == ["192.168.0.11:6443", "192.168.0.12:6443"]


async def test_label_follows_kubevips_own_annotation(cluster, tmp_path):
    annotated = service(ip="")
    annotated["metadata"]["annotations"] = {"kubevip.io/loadBalancerIPs": WEB}
    cluster.put(SERVICES, annotated)
    cluster.put(NODES, node("n1", "192.168.0.11", {}))
    async with running(cluster, tmp_path, **CONTROL_PLANE, services={}, nodeLabels=True) as told:
        hold(told, WEB)
        await sleep(5)
        assert cluster.list(NODES)[0]["metadata"].get("labels") == {"service-provided.kube-vip.io/web.shop": WEB}


@pytest.mark.parametrize("may_patch", [True, False])
async def test_labels_move_to_the_holder(cluster, tmp_path, may_patch):
    """The holder before, n2, died. n3 has the label of another manifest."""
    provided = "service-provided.kube-vip.io/web.shop"
    if not may_patch:
        cluster.fail(Fail(status=403), when=lambda it: it.method == "PATCH")
    cluster.put(SERVICES, service())
    for name, labels in (("n1", {}), ("n2", {HAS_IP: API, provided: WEB}), ("n3", {HAS_IP: "192.168.9.9"})):
        cluster.put(NODES, node(name, "192.168.0.11", labels))

    def labels():
        return [it["metadata"].get("labels") or {} for it in cluster.list(NODES)]

    async with running(cluster, tmp_path, **CONTROL_PLANE, services={}, nodeLabels=True) as told:
        hold(told, API, WEB)
        await sleep(5)
        assert labels() == [{HAS_IP: API, provided: WEB}, {}, {HAS_IP: "192.168.9.9"}]
        cluster.delete(SERVICES, "shop", "web")
        await sleep(5)
        assert labels()[0] == {HAS_IP: API}
    await told.source.labels.remove_own()
    assert labels()[0] == {}


@pytest.mark.parametrize(
    ("found", "candidates"),
    [
        (machine("192.168.0.11/24", f"{API}/32"), [API]),
        (machine("192.168.0.11/24", f"{API}/24"), [API]),
        (machine("192.168.0.11/16", f"{API}/16"), []),
        (machine("192.168.0.11/24", "10.0.0.5/24"), []),
        (machine("192.168.0.11/32", "2001:db8::11/64"), []),
        (machine("2001:db8::75/128", "2001:db8::11/64"), ["2001:db8::75"]),
        (machine("10.96.0.1/32", f"{WEB}/32", name="kube-ipvs0"), []),
    ],
)
def test_only_an_additional_address_is_a_suspect(found, candidates):
    assert [str(it.address) for it in leftovers.find_candidates(found, [24]) if it.is_additional] == candidates


async def in_this_thread(function, *arguments, **options):  # virtual time would run away from a thread
    return function(*arguments)


async def test_leftover_goes_when_kube_vip_stops_renewing(cluster, tmp_path, monkeypatch):
    """A user's Service asks for the node's own address. Another address belongs to no Service."""
    here = ["192.168.0.11/32", f"{API}/32", f"{WEB}/32", "192.168.0.99/32"]

    monkeypatch.setattr(leftovers.to_thread, "run_sync", in_this_thread)
    monkeypatch.setattr(leftovers, "remove_address", lambda candidate: here.remove(f"{candidate.address}/32"))
    cluster.put(NODES, node("n1", "192.168.0.11"))
    cluster.put(SERVICES, service())
    cluster.put(SERVICES, service("greedy", ip="192.168.0.11"))
    async with running(cluster, tmp_path, lambda: machine(*here), **CONTROL_PLANE, services={}, leftovers={}):
        for second in range(30):
            spec = {"holderIdentity": "n1", "renewTime": f"2026-01-01T00:00:{second:02}.000000Z"}
            cluster.put(LEASES, {"metadata": {"namespace": "kube-system", "name": "lock"}, "spec": spec})
            await sleep(1)
        assert [ip_interface(it).ip for it in here] == list(map(ip_address, ["192.168.0.11", API, "192.168.0.99"]))
        await sleep(20)
        assert here == ["192.168.0.11/32", "192.168.0.99/32"]


@pytest.mark.parametrize(
    ("left", "device", "notes", "goes"),
    [
        (f"{WEB}/24", "eth1", {"vipHost": "n1"}, True),
        (f"{WEB}/32", "eth1", {"vipHost": "n1"}, True),
        (f"{WEB}/24", "eth1", {"vipHost": "n2"}, False),
        (f"{WEB}/32", "eth1", {}, False),
        (f"{WEB}/32", "vip-UID", {"loadbalancerIPs": "0.0.0.0"}, True),
        (f"{WEB}/32", "lan", {"loadbalancerIPs": "0.0.0.0", "macvlanName": "lan"}, True),
        (f"{WEB}/32", "vip-01234567", {"loadbalancerIPs": "0.0.0.0"}, False),
    ],
)
async def test_only_address_of_a_device_goes_if_it_was_kube_vips(
    cluster, tmp_path, monkeypatch, left, device, notes, goes
):
    removed = []
    monkeypatch.setattr(leftovers.to_thread, "run_sync", in_this_thread)
    monkeypatch.setattr(leftovers, "remove_address", removed.append)
    cluster.put(NODES, node("n1", "192.168.9.11"))
    cluster.put(SERVICES, service(annotations=notes) | {"status": {"loadBalancer": {"ingress": [{"ip": WEB}]}}})
    found = machine(left, name=device.replace("UID", cluster.list(SERVICES)[-1]["metadata"]["uid"][:8]))
    async with running(cluster, tmp_path, lambda: found, services={}, leftovers={"prefixes": [24]}):
        await sleep(5)
    assert bool(removed) == goes


@pytest.mark.netns
def test_kernel_removes_a_leftover_and_no_other_address():
    def body():
        with open_network() as network, network.add_host("n", ip_address("10.77.0.11")).entered():
            Path(f"/proc/sys/net/ipv6/conf/{DEVICE}/disable_ipv6").write_text("0")
            for left in map(ip_interface, ("10.77.0.75/24", "10.77.0.76/32", "fd77::75/128")):
                subprocess.run(["ip", "address", "add", str(left), "dev", DEVICE], check=True)
                candidate = leftovers.Candidate(left.ip, left.network.prefixlen, DEVICE)
                leftovers.remove_address(candidate)
                with pytest.raises(OSError, match="assign requested address"):
                    leftovers.remove_address(candidate)
            return [str(it.ip) for it in read_machine().interface(DEVICE).addresses if not it.is_link_local]

    assert sandbox.call(body) == ["10.77.0.11"]


@pytest.mark.parametrize(("on_loopback", "candidates"), [(False, []), (True, [API])])
def test_address_on_lo_is_a_suspect_only_on_request(on_loopback, candidates):
    found = machine("127.0.0.1/8", f"{API}/32", "::1/128", name="lo")
    assert [str(it.address) for it in leftovers.find_candidates(found, [], on_loopback=on_loopback)] == candidates
