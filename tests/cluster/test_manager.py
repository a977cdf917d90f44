"""Manifests of kube-vip's shape with kubevip's image, on one node."""

import subprocess
import sys

import pytest
import yaml
from tests.cluster.cluster import CLIENT, MANIFESTS, TOOL, VIP, eventually, remove_static_pod

from kubevip_control_plane._manifest.wanted import DEFAULT_IMAGE

IMAGE = f"--image {DEFAULT_IMAGE.rpartition(':')[0]}"
SHOP_ADDRESS = "192.168.0.80"
TELL_SOURCE = """
import socket
socket.setdefaulttimeout(240)
connection, (source, _) = socket.create_server(("", 8099)).accept()
connection.sendall(source.encode())
"""


@pytest.fixture(scope="module")
def cluster(nodes):
    nodes.tool("create", 1, 0)
    # kubectl and the kubelet must not need the address while no kubevip runs.
    nodes.sh("n1", f"sed -i s/{VIP}/192.168.0.70/ /etc/kubernetes/{{admin,kubelet}}.conf; systemctl restart kubelet")
    return nodes


def kube_vip(cluster, arguments):
    """Run /kube-vip of the image, as installers do."""
    return cluster.kubectl(f"-n kube-system exec kube-vip-n1 -- /kube-vip {arguments}")


def test_static_pod_holds_the_address_and_balances(cluster):
    remove_static_pod(cluster)
    # A kubelet that has just restarted may kill the Pod, which then leaves its fence.
    eventually(lambda: cluster.sh("n1", "kubevip cleanup --instance kube-api"), "the end of its process")
    flags = f"--address {VIP} --controlplane --arp --leaderElection --enableLoadBalancer --enableNodeLabeling"
    cluster.sh("n1", f"kubevip manifest pod {flags} {IMAGE} >/root/kube-vip.yaml; mv /root/kube-vip.yaml {MANIFESTS}")
    assert cluster.holder(VIP) == "n1"
    eventually(lambda: cluster.get("node n1")["metadata"]["labels"].get("kube-vip.io/has-ip") == VIP, "the label")
    eventually(lambda: f"{VIP}:6443" in kube_vip(cluster, "status"), "the balancer")
    ask = f"curl --silent --insecure --max-time 5 https://{VIP}:6443/livez"
    eventually(lambda: cluster.sh("client", ask) == "ok", "an answer of the API server")
    assert cluster.get("-n kube-system lease plndr-cp-lock")["spec"]["holderIdentity"].startswith("n1_")


def test_daemonset_serves_a_service_with_egress(cluster):
    """It runs beside the static Pod, under kube-vip's role, with a read-only root."""
    cluster.kubectl("apply -f -", input=kube_vip(cluster, "manifest rbac"))
    flags = "--inCluster --taint --services --arp --servicesElection"
    daemonset = yaml.safe_load(kube_vip(cluster, f"manifest daemonset {flags} {IMAGE}"))
    daemonset["spec"]["template"]["spec"]["containers"][0]["securityContext"]["readOnlyRootFilesystem"] = True
    cluster.kubectl("apply -f -", input=yaml.dump(daemonset))
    cluster.sh("n1", "kubectl taint node n1 node-role.kubernetes.io/control-plane- || true")
    cluster.start_shop(1)
    metadata = {
        "name": "shop",
        "annotations": {"kube-vip.io/loadbalancerIPs": SHOP_ADDRESS, "kube-vip.io/egress": "true"},
    }
    spec = {
        "type": "LoadBalancer",
        "externalTrafficPolicy": "Local",
        "selector": {"app": "shop"},
        "ports": [{"port": 80}],
    }
    cluster.kubectl(
        "apply -f -", input=yaml.dump({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec})
    )
    assert cluster.address_of("shop") == SHOP_ADDRESS
    assert eventually(lambda: cluster.ask(SHOP_ADDRESS), "an answer")[0].startswith("shop-")
    with pytest.raises(OSError, match="curl"):
        cluster.sh("client", f"curl --silent --insecure --max-time 2 https://{SHOP_ADDRESS}:6443/livez")
    with subprocess.Popen(
        [TOOL, "exec", "client", sys.executable, "-c", TELL_SOURCE], env=cluster.environment
    ) as server:
        connect = f"exec deployment/shop -- socat -u TCP:{CLIENT}:8099 -"
        assert eventually(lambda: cluster.kubectl(connect), "a connection of the Pod") == SHOP_ADDRESS
        server.wait(60)
    assert "forbidden" not in cluster.kubectl("-n kube-system logs daemonset/kube-vip-ds")


def test_node_port_does_not_bypass_the_source_ranges(cluster):
    """There are no pools, so the NodePort is open at the address until the Service has source ranges."""
    cluster.check_only_the_service_answers(SHOP_ADDRESS)
    node_port = cluster.node_port_of("shop")
    assert cluster.is_open(SHOP_ADDRESS, node_port)
    cluster.kubectl("""patch service shop -p '{"spec": {"loadBalancerSourceRanges": ["198.51.100.0/24"]}}'""")
    eventually(lambda: not cluster.is_open(SHOP_ADDRESS, 80), "a refusal")
    assert not cluster.is_open(SHOP_ADDRESS, node_port)
    assert cluster.is_open(VIP, 6443)
