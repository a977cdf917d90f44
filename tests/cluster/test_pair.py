"""The DaemonSet on a server and an agent: an upgrade from the last release, a power cut, and a rollback."""

import pytest
from tests.cluster.cluster import eventually
from tests.cluster.last_release import SERVICES, import_release, released

#: The time in which a pair replaces a node, according to the manual.
FAILOVER_SECONDS = 15


@pytest.fixture(scope="module")
def cluster(nodes):
    nodes.tool("create", 1, 1)
    for node in nodes.nodes:
        import_release(nodes, node)
    nodes.kubectl("apply -f -", input=released(nodes, "n1", SERVICES))
    nodes.kubectl("taint node n1 node-role.kubernetes.io/control-plane-")
    nodes.kubectl("cordon n2")  # so that the Service's Pod survives the power cut
    nodes.start_shop(1)
    nodes.kubectl("uncordon n2")
    nodes.kubectl("expose deployment shop --type LoadBalancer --port 80")
    nodes.wait_for_roll_out()
    return nodes


def wait_for_holder(cluster, node):
    """Wait until only `node` has the Service's address, and the Service answers. Return the address."""
    address = cluster.address_of("shop")
    eventually(lambda: cluster.holders(address) == [node] and cluster.ask(address), f"an answer through {node}")
    return address


def roll_out(cluster, manifest):
    """Apply a manifest, and return the longest outage. It pings, because kube-proxy answers HTTP without a holder."""
    address = wait_for_holder(cluster, "n2")
    with cluster.watching("ping", address) as seen:
        cluster.kubectl("apply -f -", input=manifest)
        cluster.wait_for_roll_out()
        assert wait_for_holder(cluster, "n2") == address
    return seen["longest"]


def test_service_answers_during_the_upgrade(cluster):
    assert roll_out(cluster, cluster.sh("n1", f"kubevip manifest {SERVICES}")) <= 3


def test_server_takes_over_after_the_agents_power_cut(cluster):
    with cluster.watching("ping", wait_for_holder(cluster, "n2")) as seen:
        cluster.tool("off", "n2")
        wait_for_holder(cluster, "n1")
    cluster.tool("on", "n2")
    wait_for_holder(cluster, "n2")
    pods = "-n kube-system pods -l app.kubernetes.io/instance=kubevip-services"
    cluster.kubectl(f"wait {pods} --for condition=Ready --timeout 240s")
    assert 0 < seen["longest"] <= FAILOVER_SECONDS


def test_service_answers_during_the_rollback(cluster):
    assert roll_out(cluster, released(cluster, "n1", SERVICES)) <= 3
