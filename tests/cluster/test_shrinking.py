"""A scale-down: three control plane nodes and a worker become one node, and both addresses keep answering."""

import time

import pytest
from tests.cluster.cluster import QUICK_START, SERVICES_STATE, VIP, documented, eventually

GUIDE = "how-to/install/control-plane.md"


@pytest.fixture(scope="module")
def cluster(nodes):
    nodes.tool("create", 3, 1)
    nodes.kubectl("taint node n1 node-role.kubernetes.io/control-plane-")
    nodes.kubectl("cordon n4")  # so that the Service's Pod runs on the node that stays
    nodes.start_shop(1)
    nodes.kubectl("uncordon n4")
    nodes.sh("n1", QUICK_START.replace(" | ", " --last-resort | "))
    nodes.kubectl("expose deployment shop --type LoadBalancer --port 80")
    nodes.wait_for_roll_out()
    nodes.wait_for_voters(3)
    nodes.wait_for_voters(3, SERVICES_STATE)
    # For up to 25 s, kube-proxy still sends new connections to the removed API servers, at random. Each costs a
    # timeout, so chance would decide how long the recovery takes.
    nodes.sh("n1", "iptables -t nat -I OUTPUT -p tcp -d 10.96.0.1 -j DNAT --to-destination 192.168.0.70:6443")
    return nodes


def test_control_plane_shrinks_to_one_node(cluster):
    with cluster.watching("ping", VIP) as seen:
        for node in ("n3", "n2"):
            cluster.sh(node, documented(GUIDE, "rm /etc/kubernetes/manifests/kubevip.yaml"))
            cluster.sh(node, documented(GUIDE, "while [ -S"), timeout=240)
            cluster.sh(node, documented(GUIDE, "kubeadm reset"))
            cluster.tool("off", node)
            eventually(lambda node=node: cluster.kubectl(f"delete node {node}"), f"the deletion of {node}")
    assert seen["longest"] <= 2
    assert cluster.holders(VIP) == ["n1"]
    assert cluster.sh("client", f"curl --silent --insecure https://{VIP}:6443/livez") == "ok"


def test_service_returns_after_its_holder_is_deleted(cluster):
    address = cluster.address_of("shop")
    eventually(lambda: cluster.holders(address) == ["n4"], "the address on the worker")
    cluster.tool("off", "n4")
    cluster.kubectl("delete node n4")
    deleted_at = time.monotonic()
    assert eventually(lambda: cluster.ask(address), "an answer")[0].startswith("shop-")
    seconds = time.monotonic() - deleted_at
    print(f"{address} answers {seconds:.1f} s after the deletion")
    assert seconds <= 15
    assert cluster.holders(address) == ["n1"]


def test_last_node_serves_both_addresses_after_a_power_cut(cluster):
    address = cluster.address_of("shop")
    cluster.tool("off", "n1")
    cluster.tool("on", "n1")
    eventually(lambda: cluster.sh("client", f"curl -sfk --max-time 2 https://{VIP}:6443/readyz"), "the API")
    assert eventually(lambda: cluster.ask(address), "an answer")[0].startswith("shop-")
