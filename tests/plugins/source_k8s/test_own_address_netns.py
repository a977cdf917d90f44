"""Raft follows the address that the kubelet reports, unless that is a virtual IP."""

import subprocess

import anyio
import pytest
from tests.plugins.source_k8s.group_rig import ADDRESSES, Node, cluster_of, running

from kubevip_k8s import NODES
from kubevip_lab._network import sandbox
from kubevip_netfilter.devices import VIRTUAL_IP_METRIC

pytestmark = pytest.mark.netns

OLD = ADDRESSES["n1"]
NEW = "192.168.0.7"
LEASED = "valid_lft 900 preferred_lft 900"
VIRTUAL = f"{LEASED} metric {VIRTUAL_IP_METRIC}"

#: The machine's addresses while its kubelet reports NEW, and raft's address.
SITUATIONS = {
    "virtual IP": ([f"{OLD}/24", f"{NEW}/32 {VIRTUAL}"], OLD),
    "virtual IP with a prefix": ([f"{OLD}/24", f"{NEW}/24 {VIRTUAL}"], OLD),
    "only the virtual IP is left": ([f"{NEW}/32 {VIRTUAL}"], OLD),
    "virtual IP has moved away": ([f"{OLD}/24"], OLD),
    "IPVS": ([f"{OLD}/24", f"{NEW}/32 {VIRTUAL}", f"{NEW}/32 dev kube-ipvs0"], OLD),
    "IPVS, moved away": ([f"{OLD}/24", f"{NEW}/32 dev kube-ipvs0"], OLD),
    "renumbered": ([f"{NEW}/24"], NEW),
    "second address": ([f"{OLD}/24", f"{NEW}/24"], NEW),
    "host addresses from DHCP": ([f"{OLD}/32 {LEASED}", f"{NEW}/32 {LEASED}"], NEW),
}


async def start_with_report(cluster, directory, reported):
    status = {"addresses": [{"type": "InternalIP", "address": reported}]}
    cluster.put(NODES, {"metadata": {"name": "n1"}, "status": status})
    node = Node(cluster, directory, "n1")
    async with running(node):
        chosen = node.file["address"]
    other = Node(cluster, directory, "n2")
    async with running(other):
        assert set(other.file["join"]) == {reported, chosen}  # a new node has to find this one
    return chosen


def list_choices(directory, assigned, reports):
    """Start the agent once for each report, in a new network namespace with these addresses."""

    async def start_all():
        cluster = cluster_of("n1", "n2")
        return [await start_with_report(cluster, directory, it) for it in reports]

    def body():
        subprocess.run(["ip", "link", "add", "kube-ipvs0", "type", "bridge"], check=True)
        for address in assigned:
            subprocess.run(["ip", "address", "add", "dev", "lo", *address.split()], check=True)
        return anyio.run(start_all)

    return sandbox.call(body)


@pytest.mark.parametrize(("assigned", "chosen"), SITUATIONS.values(), ids=SITUATIONS)
def test_agent_chooses_the_address_after_restarts(tmp_path, assigned, chosen):
    assert list_choices(tmp_path, assigned, [OLD, NEW, NEW]) == [OLD, chosen, chosen]


def test_first_start_takes_any_address(tmp_path):
    assert list_choices(tmp_path, [f"{OLD}/24", f"{NEW}/32 {VIRTUAL}"], [NEW, OLD]) == [NEW, OLD]


def test_node_is_renumbered_after_a_wrong_report(tmp_path):
    assert list_choices(tmp_path, [f"{OLD}/24", "10.0.0.1/24"], [OLD, NEW, "10.0.0.1"]) == [OLD, OLD, "10.0.0.1"]
