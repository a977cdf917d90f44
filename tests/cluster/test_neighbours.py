"""Without any setting the Pods keep their addresses beside Pods that spin. MINUTES=... shortens the hour."""

import os
from datetime import UTC, datetime

import pytest
from tests.cluster.cluster import SERVICES_STATE, SHOP, VIP, documented, pause

MINUTES = float(os.environ.get("MINUTES", "60"))
#: Three nodes share one or two processors here, so a request buys a fraction of what it buys on a real node.
SPINNERS = f"""
apiVersion: apps/v1
kind: DaemonSet
metadata: {{name: spin}}
spec:
  selector: {{matchLabels: {{app: spin}}}}
  template:
    metadata: {{labels: {{app: spin}}}}
    spec:
      containers:
      - name: spin
        image: {SHOP}
        command: [sh, -c, "while :; do :; done"]
        resources: {{requests: {{cpu: 50m}}}}
"""


@pytest.fixture(scope="module")
def cluster(nodes):
    """One API server, so that a small machine bears it; but all three nodes vote for its address."""
    nodes.tool("create", 1, 2)
    for node in ("n2", "n3"):
        for file in ("/etc/kubernetes/pki/ca.key", "/etc/kubernetes/pki/ca.crt"):
            nodes.sh(node, f"cat >{file}", input=nodes.sh("n1", f"cat {file}"))
        nodes.sh(node, documented("how-to/install/control-plane.md", "mkdir"))
        nodes.sh(node, documented("how-to/install/control-plane.md", f"kubevip manifest pod --vip {VIP} >"))
    nodes.kubectl("taint nodes n1 node-role.kubernetes.io/control-plane-")
    nodes.sh(
        "n1", "kubevip manifest daemonset --services --pool default=192.168.0.200/29 --last-resort | kubectl apply -f -"
    )
    nodes.start_shop(1)
    nodes.kubectl("expose deployment shop --type LoadBalancer --port 80")
    nodes.wait_for_roll_out()
    nodes.wait_for_voters(3)
    nodes.wait_for_voters(3, SERVICES_STATE)
    nodes.kubectl("apply -f -", input=SPINNERS)
    nodes.wait_for_roll_out("daemonset/spin")
    return nodes


def test_no_ping_is_lost_beside_spinning_pods(cluster):
    with cluster.watching("ping", VIP) as api, cluster.watching("ping", cluster.address_of("shop")) as service:
        print(f"begins at {datetime.now(UTC):%X}")
        pause(60 * MINUTES)
    assert (api["outages"], service["outages"]) == ([], [])


def test_power_cut_costs_at_most_a_second(cluster):
    service, holder = cluster.address_of("shop"), cluster.holder(VIP)
    with cluster.watching("ping", VIP) as api, cluster.watching("ping", service) as shop:
        cluster.tool("off", holder)
        pause(5)
    assert 0 < api["longest"] <= 1
    assert shop["longest"] <= 1
