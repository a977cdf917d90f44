"""Services' addresses leave a Node that stays not ready, and ignore the usual short interruptions."""

import subprocess

import pytest
from tests.cluster.cluster import SERVICES_STATE, VIP, eventually, is_ready, pause

from kubevip import FitnessScale

API_SERVER = "/etc/kubernetes/manifests/kube-apiserver.yaml"


@pytest.fixture(scope="module")
def cluster(nodes):
    nodes.tool("create", 1, 2)
    nodes.kubectl("taint nodes n1 node-role.kubernetes.io/control-plane-")
    nodes.sh("n1", "kubevip manifest daemonset --services --pool default=192.168.0.200/29 | kubectl apply -f -")
    nodes.start_shop(3)
    nodes.kubectl("expose deployment shop --type LoadBalancer --port 80")
    nodes.wait_for_roll_out()
    nodes.wait_for_voters(3, SERVICES_STATE)
    return nodes


@pytest.fixture
def address(cluster):
    eventually(lambda: list_ready(cluster) == cluster.nodes, "ready Nodes")
    address = cluster.address_of("shop")
    eventually(lambda: cluster.ask(address), "an answer")
    return address


def list_ready(cluster):
    return [it["metadata"]["name"] for it in cluster.get("nodes")["items"] if is_ready(it)]


def list_drained(cluster):
    statuses = {node: cluster.status(node, SERVICES_STATE) for node in cluster.nodes}
    return [
        node
        for node, status in statuses.items()
        if any(it["fitness"] < FitnessScale.SERVES_ALL for it in status["groups"])
    ]


def test_restart_of_the_kubelet_moves_nothing(cluster, address):
    holder = cluster.holder(address)
    with cluster.watching("http", address) as seen:
        cluster.sh(holder, "systemctl stop kubelet")
        eventually(lambda: holder not in list_ready(cluster), "a Node that is not ready")
        cluster.sh(holder, "systemctl start kubelet")
        pause(40)
    assert cluster.holders(address) == [holder]
    assert seen["longest"] <= 2.5


def test_outage_of_the_api_server_moves_nothing(cluster, address):
    """The outage is so long that all clients reach their longest backoff, and return at different times."""
    holder = cluster.holder(address)
    with cluster.watching("http", address) as seen:
        cluster.sh("n1", f"mv {API_SERVER} /root")
        eventually(lambda: not cluster.sh("n1", "ss -Hltn sport = :6443"), "a stopped API server")
        pause(90)
        cluster.sh("n1", f"mv /root/kube-apiserver.yaml {API_SERVER}")
        pause(120)
    assert cluster.holders(address) == [holder]
    assert seen["longest"] <= 2.5


def test_address_leaves_a_node_whose_kubelet_stays_down(cluster, address):
    holder = cluster.holder(address)
    cluster.sh(holder, "systemctl stop kubelet")
    eventually(lambda: cluster.holders(address) not in ([], [holder]), "another holder")
    assert list_drained(cluster) == [holder]
    eventually(lambda: cluster.ask(address), "an answer")
    cluster.sh(holder, "systemctl start kubelet")
    eventually(lambda: not list_drained(cluster), "no drained node")


def test_cordon_moves_an_address_only_within_its_subnet(cluster):
    """At first only n2 is in the subnet of the pool."""
    subprocess.run(cluster.on_router("ip", "address", "add", "192.168.1.1/24", "dev", "lan"), check=True)
    cluster.sh("n2", "ip address add 192.168.1.71/24 dev eth0")
    cluster.kubectl("delete service shop")
    cluster.sh("n1", "kubevip manifest daemonset --services --pool default=192.168.1.200/29 | kubectl apply -f -")
    cluster.kubectl("expose deployment shop --type LoadBalancer --port 80")
    address = cluster.address_of("shop")
    assert address.startswith("192.168.1.")
    eventually(lambda: list_drained(cluster) == ["n3"], "one worker outside the subnet")  # n1 is excluded
    eventually(lambda: cluster.holders(address) == ["n2"] and cluster.ask(address), "an answer from n2")
    with cluster.watching("http", address) as seen:
        cluster.kubectl("cordon n2")
        eventually(lambda: "n2" in list_drained(cluster), "the cordon")
        pause(25)
    assert cluster.holders(address) == ["n2"]
    assert seen["longest"] <= 2.5

    cluster.sh("n3", "ip address add 192.168.1.72/24 dev eth0")
    eventually(lambda: cluster.holders(address) == ["n3"] and cluster.ask(address), "an answer from n3")
    cluster.kubectl("uncordon n2")
    eventually(lambda: "n2" not in list_drained(cluster), "the end of the cordon")


def test_addresses_stay_up_while_no_node_is_ready(cluster, address):
    with cluster.watching("ping", address) as seen:
        for node in cluster.nodes:
            cluster.sh(node, "systemctl stop kubelet")
        eventually(lambda: list_drained(cluster) == ["n2", "n3"], "only drained workers")  # n1 is excluded
        pause(5)
    assert len(cluster.holders(address)) == 1
    assert seen["longest"] <= 1.5
    assert cluster.holders(VIP) == ["n1"]
    assert [it["fitness"] for it in cluster.status("n1")["groups"]] == [100]
