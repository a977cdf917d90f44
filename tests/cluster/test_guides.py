"""The commands of control-plane.md and kubernetes.md, on three nodes of a control plane and a worker."""

import re
from datetime import datetime

import pytest
from tests.cluster.cluster import CLIENT, QUICK_START, SERVICES_STATE, VIP, documented, eventually, is_ready


@pytest.fixture(scope="module")
def cluster(nodes):
    nodes.tool("create", 3, 1)
    return nodes


def test_control_plane_of_three_answers_at_the_address(cluster):
    cluster.wait_for_voters(3)
    assert cluster.sh("client", f"curl --silent --insecure https://{VIP}:6443/readyz") == "ok"
    assert len(cluster.holders(VIP)) == 1
    assert cluster.kubectl("wait nodes --all --for condition=Ready --timeout 120s").count("condition met") == 4


def test_service_of_the_quick_start_answers(cluster):
    cluster.start_shop(1)
    cluster.sh("n1", QUICK_START)
    cluster.sh("n1", documented("how-to/install/kubernetes.md", "kubectl expose deployment shop"))
    address = cluster.address_of("shop")
    assert eventually(lambda: cluster.ask(address), "an answer")[0].startswith("shop-")
    assert cluster.holders(address) == ["n4"]  # kubeadm excludes the control plane


def test_pod_sees_the_client_under_the_policy_local(cluster):
    cluster.kubectl("""expose deployment shop --name local --type LoadBalancer --port 80 \
        --overrides '{"spec": {"externalTrafficPolicy": "Local"}}'""")
    address = cluster.address_of("local")
    assert CLIENT in eventually(lambda: cluster.ask(address), "an answer")[1]


def test_udp_service_answers(cluster):
    cluster.kubectl("expose deployment shop --name names --type LoadBalancer --port 53 --protocol UDP")
    line = f"echo | nc -u -w 1 {cluster.address_of('names')} 53"
    assert eventually(lambda: cluster.sh("n1", line), "an answer").startswith("shop-")


def test_manifest_applied_again_takes_effect_by_a_roll_out(cluster):
    cluster.wait_for_roll_out()
    before = cluster.status("n4", SERVICES_STATE)["config"]["text_digest"]
    cluster.sh("n1", QUICK_START.replace(" | ", " --last-resort --metrics | "))
    cluster.sh("n1", documented("reference/kubernetes.md", "kubectl -n kube-system rollout status"))
    template = cluster.get("-n kube-system daemonset kubevip-services")["spec"]["template"]
    digests = {cluster.status(node, SERVICES_STATE)["config"]["text_digest"] for node in cluster.nodes}
    assert digests == {template["metadata"]["annotations"]["kubevip.io/config-digest"]} != {before}


def test_pods_are_ready_soon_and_stay_within_their_requests(cluster):
    for pod in cluster.get("-n kube-system pods -l app.kubernetes.io/instance=kubevip-services")["items"]:
        started = pod["status"]["containerStatuses"][0]["state"]["running"]["startedAt"]
        (ready,) = (it["lastTransitionTime"] for it in pod["status"]["conditions"] if it["type"] == "Ready")
        seconds = (datetime.fromisoformat(ready) - datetime.fromisoformat(started)).total_seconds()
        print(f"{pod['metadata']['name']}: ready {seconds:.0f} s after its start")
        assert seconds <= 20
    for node in cluster.nodes:
        metrics = cluster.kubectl(f"get --raw /api/v1/nodes/{node}/proxy/metrics/resource")
        used = re.findall(r'^container_memory_working_set_bytes\{container="kubevip".*\} (\S+)', metrics, re.MULTILINE)
        print(f"{node}: {[round(float(it) / 2**20) for it in used]} MiB")
        assert 0 < max(map(float, used)) < 128 * 2**20


def test_both_pods_of_a_node_serve_metrics(cluster):
    with cluster.watching("ping", VIP) as seen:
        for node in ("n1", "n2", "n3"):
            cluster.replace_static_pod(node, cluster.sh(node, f"kubevip manifest pod --vip {VIP} --metrics"))
    assert seen["longest"] <= 1
    for port in (2112, 2114):
        assert "kubevip_" in cluster.sh("client", f"curl --silent --fail http://192.168.0.70:{port}/metrics")


def test_drained_node_gives_its_services_away(cluster):
    cluster.kubectl("taint nodes n1 n2 n3 node-role.kubernetes.io/control-plane-")
    cluster.kubectl("label node n2 node.kubernetes.io/exclude-from-external-load-balancers-")
    address = cluster.address_of("shop")
    with cluster.watching("ping", address) as seen:
        cluster.kubectl("drain n4 --ignore-daemonsets --timeout 120s")
        eventually(lambda: cluster.holders(address) == ["n2"], "the address on n2")
    assert seen["longest"] <= 1
    assert eventually(lambda: cluster.ask(address), "an answer")
    cluster.kubectl("uncordon n4")


def test_power_cut_costs_at_most_a_second(cluster):
    cluster.wait_for_voters(3)
    holder = cluster.holder(VIP)
    with cluster.watching("ping", VIP) as seen:
        cluster.tool("off", holder)
        eventually(lambda: cluster.sh("client", f"curl -sfk --max-time 2 https://{VIP}:6443/readyz"), "the API")
    assert 0 < seen["longest"] <= 1
    cluster.tool("on", holder)
    eventually(lambda: cluster.status(holder), f"kubevip on {holder}")
    cluster.wait_for_voters(3)
    eventually(lambda: is_ready(cluster.get(f"-n kube-system pod kubevip-{holder}")), "its Pod")


def test_power_cut_moves_a_service_within_a_second(cluster):
    cluster.wait_for_roll_out()
    cluster.wait_for_voters(3, SERVICES_STATE)
    address = cluster.address_of("shop")
    holder = cluster.holder(address)
    with cluster.watching("ping", address) as seen:
        cluster.tool("off", holder)
        cluster.holder(address)
    assert 0 < seen["longest"] <= 1
