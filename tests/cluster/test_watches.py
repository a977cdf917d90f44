"""A client that only waits learns of a power cut: `kubectl get --watch` through the address of the control plane."""

import subprocess
from time import monotonic

import pytest
from tests.cluster.cluster import TOOL, VIP, eventually, pause


@pytest.fixture(scope="module")
def cluster(nodes):
    nodes.tool("create", 3, 0)
    return nodes


def test_watch_ends_within_two_seconds_of_a_power_cut(cluster):
    cluster.wait_for_voters(3)
    holder = cluster.holder(VIP)
    client = next(node for node in cluster.nodes if node != holder)
    line = f"kubectl --kubeconfig /etc/kubernetes/admin.conf --server https://{VIP}:6443 get namespaces --watch"
    command = [TOOL, "exec", client, *line.split()]
    with subprocess.Popen(command, env=cluster.environment, stdout=subprocess.PIPE, text=True) as watch:
        try:
            assert watch.stdout.readline().startswith("NAME")
            eventually(lambda: count_listed(cluster, client), "the holder's list")
            pause(10)  # a busy holder lists less often than each second
            assert watch.poll() is None
            began = monotonic()
            with subprocess.Popen([TOOL, "off", holder], env=cluster.environment):
                watch.wait(60)
                took = monotonic() - began
        finally:
            watch.kill()
    print(f"the watch ended {took:.2f} s after the power cut began")
    assert took <= 2


def count_listed(cluster, node):
    return sum(it["detail"].get("listed_connections", 0) for it in cluster.status(node)["services"])
