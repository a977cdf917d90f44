"""Two ways to a first Service, as the manual writes them: three commands, and a Deployment in each namespace.

`cluster prepare` has run the first of the three commands, `make image`.
"""

import os
import subprocess

import pytest
from tests.cluster.cluster import CLIENT, SHOP, TOOL, documented, eventually
from tests.support.checkout import ROOT

from kubevip_control_plane._manifest.wanted import DEFAULT_IMAGE

TUTORIAL = "how-to/install/kubernetes.md"
NAMESPACE_ADDRESS = "192.168.0.200"
#: The nodes have no sshd, and only the cluster's own network reaches the API.
PROGRAMS = {
    "ssh": f'node=${{2#root@}}; shift 2; exec "{TOOL}" exec "$node" sh -c "$*"',
    "kubectl": f'exec "{TOOL}" exec n1 kubectl "$@"',
}


@pytest.fixture(scope="module")
def cluster(nodes):
    nodes.tool("create", 1, 2)
    return nodes


@pytest.fixture
def in_clone(cluster, tmp_path):
    """Return a function that runs the tutorial's command with a given beginning, as on a workstation."""
    for name, text in PROGRAMS.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{text}\n")
        (tmp_path / name).chmod(0o755)
    variables = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "ARCHIVE": str(cluster.folder / "images/kubevip.tar")}
    variables |= {"MAKEFLAGS": "", "ARGS": ""}  # those of `make test-cluster`

    def run(beginning):
        command = ["bash", "-o", "pipefail", "-c", documented(TUTORIAL, beginning)]
        subprocess.run(command, cwd=ROOT, env=cluster.environment | variables, check=True, timeout=600)

    return run


def test_three_commands_give_a_service_its_address(cluster, in_clone):
    for node in ("n2", "n3"):  # the static Pod of n1 needs the image
        cluster.sh(node, f"ctr -n k8s.io images rm {DEFAULT_IMAGE}")
    in_clone("make load-image")
    in_clone("make deploy")
    cluster.start_shop(1)
    in_clone("kubectl expose")
    assert cluster.address_of("shop") == "192.168.0.96"
    assert eventually(lambda: cluster.ask("192.168.0.96"), "an answer")[0].startswith("shop-")
    cluster.check_only_the_service_answers("192.168.0.96")
    assert not cluster.is_open("192.168.0.96", cluster.node_port_of("shop"))


def test_clean_up_of_the_tutorial_removes_the_address(cluster, in_clone):
    in_clone("kubectl delete")
    in_clone(".venv/bin/kubevip manifest")
    pods = "-n kube-system pods -l app.kubernetes.io/instance=kubevip-services"
    eventually(lambda: not cluster.get(pods)["items"], "the end of the Pods")
    assert cluster.holders("192.168.0.96") == []


def test_deployment_of_a_namespace_serves_its_service(cluster):
    # The web server runs on n1, and kubevip's Deployments on the workers, so that a power cut hits only kubevip.
    cluster.kubectl("cordon n1")
    cluster.kubectl("create namespace shop")
    cluster.kubectl(f"-n shop create deployment web --image {SHOP} --replicas 0")
    template = '{"spec": {"nodeName": "n1", "terminationGracePeriodSeconds": 1}}'
    cluster.kubectl(f"""-n shop patch deployment web -p '{{"spec": {{"replicas": 1, "template": {template}}}}}'""")

    page = (ROOT / "docs/how-to/install/kubernetes.md").read_text()
    cluster.sh("n1", page.partition("## A ConfigMap in a namespace")[2].split("```")[1])

    assert cluster.address_of("web -n shop") == NAMESPACE_ADDRESS
    assert eventually(lambda: cluster.ask(NAMESPACE_ADDRESS), "an answer")[0].startswith("web-")
    cluster.wait_for_roll_out("-n kube-system deployment/kubevip-cloud-provider")
    cluster.wait_for_roll_out("-n kube-system daemonset/kubevip-starboard")
    cluster.wait_for_roll_out("-n shop deployment/kubevip-configmap")
    holder = cluster.holder(NAMESPACE_ADDRESS)
    rules = "nft list table inet kubevip_pools_kube_star"
    eventually(lambda: NAMESPACE_ADDRESS in cluster.sh(holder, rules), "the rules of starboard")


def test_deployment_closes_the_nodes_ports(cluster):
    cluster.check_only_the_service_answers(NAMESPACE_ADDRESS)


@pytest.mark.parametrize(
    "patch",
    [
        '{"metadata": {"annotations": {"service.beta.kubernetes.io/load-balancer-source-ranges": "RANGE"}}}',
        '{"spec": {"loadBalancerSourceRanges": ["RANGE"]}}',
    ],
    ids=["annotation", "spec"],
)
def test_deployment_admits_only_the_source_ranges(cluster, patch):
    def is_served():
        return bool(cluster.sh("client", f"curl -sf --max-time 3 http://{NAMESPACE_ADDRESS}/cgi-bin/who || true"))

    cluster.kubectl(f"-n shop patch service web -p '{patch.replace('RANGE', '198.51.100.0/24')}'")
    eventually(lambda: not is_served(), "a refusal")
    assert not cluster.is_open(NAMESPACE_ADDRESS, cluster.node_port_of("web -n shop"))
    cluster.kubectl(f"-n shop patch service web -p '{patch.replace('RANGE', f'{CLIENT}/32')}'")
    eventually(is_served, "an answer")


def test_deployment_follows_the_endpoints(cluster):
    before = cluster.ask(NAMESPACE_ADDRESS)[0]
    cluster.kubectl(f"-n shop delete pod {before}")
    assert eventually(lambda: cluster.ask(NAMESPACE_ADDRESS), "an answer")[0] != before


def test_other_pod_takes_over_after_a_power_cut(cluster):
    with cluster.watching("http", NAMESPACE_ADDRESS) as seen:
        cluster.tool("off", cluster.holder(NAMESPACE_ADDRESS))
        eventually(lambda: cluster.ask(NAMESPACE_ADDRESS), "an answer")
    assert 0 < seen["longest"] <= 15
