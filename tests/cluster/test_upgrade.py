"""A rolling update from the manifests and the image of the last release, `kubevip:released`, and back."""

import pytest
from tests.cluster.cluster import KUBELET_PORT, SERVICES_STATE, VIP, eventually
from tests.cluster.last_release import SERVICES, import_release, released

NODES = ("n1", "n2", "n3")


def static_pod(node):
    return f"pod --vip {VIP}{' --first' if node == 'n1' else ''}"


@pytest.fixture(scope="module")
def cluster(nodes):
    nodes.tool("up", len(NODES))
    for node in NODES:
        import_release(nodes, node)
        write = "mkdir -p /etc/kubernetes/manifests; cat >/etc/kubernetes/manifests/kubevip.yaml"
        nodes.sh(node, write, input=released(nodes, node, static_pod(node)))
        nodes.tool("kubeadm", node, "first" if node == "n1" else "control-plane")
    nodes.kubectl("taint nodes --all node-role.kubernetes.io/control-plane-")
    nodes.kubectl("apply -f -", input=released(nodes, "n1", SERVICES))
    nodes.start_shop(2)
    nodes.kubectl("expose deployment shop --type LoadBalancer --port 80")
    nodes.wait_for_roll_out()
    return nodes


def test_static_pods_are_replaced_one_by_one(cluster):
    cluster.wait_for_voters(3)
    with cluster.watching("ping", VIP) as seen:
        for node in NODES:
            cluster.replace_static_pod(node, cluster.sh(node, f"kubevip manifest {static_pod(node)}"))
    assert seen["longest"] <= 2
    cluster.wait_for_voters(3)


def test_service_answers_during_the_upgrade(cluster):
    address = cluster.address_of("shop")
    eventually(lambda: cluster.ask(address), "an answer")
    assert cluster.is_open(address, KUBELET_PORT)
    with cluster.watching("http", address) as seen:
        cluster.sh("n1", f"kubevip manifest {SERVICES} | kubectl apply -f -")
        cluster.wait_for_roll_out()
        eventually(lambda: cluster.ask(address), "an answer")
    assert seen["longest"] <= 3
    cluster.wait_for_voters(3, SERVICES_STATE)
    (ingress,) = cluster.get("service shop")["status"]["loadBalancer"]["ingress"]
    assert (ingress["ip"], ingress["ipMode"]) == (address, "VIP")


def test_upgrade_closes_the_nodes_ports_at_the_service(cluster):
    address = cluster.address_of("shop")
    cluster.check_only_the_service_answers(address)
    assert not cluster.is_open(address, cluster.node_port_of("shop"))
    assert cluster.is_open(VIP, KUBELET_PORT)


def test_upgrade_mends_the_lease_and_the_service(cluster):
    lease = eventually(
        lambda: cluster.get("-n kube-system lease plndr-svcs-lock")["metadata"].get("ownerReferences"), "an owner"
    )
    assert [it["name"] for it in lease] == ["kubevip-services"]
    eventually(lambda: "finalizers" not in cluster.get("service shop")["metadata"], "no finalizer")
    assert "kube-vip.io/loadbalancerIPs" not in cluster.get("service shop")["metadata"]["annotations"]


def test_services_keep_their_addresses_on_the_way_back(cluster):
    """The release has never seen the second Service, and its Pods first run with today's configuration."""
    cluster.kubectl("expose deployment shop --name later --type LoadBalancer --port 80")
    before = [cluster.address_of(it) for it in ("shop", "later")]
    eventually(lambda: cluster.ask(before[1]), "an answer")
    with cluster.watching("http", before[1]) as seen:
        cluster.kubectl("-n kube-system rollout undo daemonset/kubevip-services")
        cluster.wait_for_roll_out()
        cluster.kubectl("apply -f -", input=released(cluster, "n1", SERVICES))
        cluster.wait_for_roll_out()
    assert seen["longest"] <= 3
    assert [cluster.address_of(it) for it in ("shop", "later")] == before
    cluster.wait_for_voters(3, SERVICES_STATE)


def test_static_pods_are_rolled_back_one_by_one(cluster):
    with cluster.watching("ping", VIP) as seen:
        for node in NODES:
            cluster.replace_static_pod(node, released(cluster, node, static_pod(node)))
    assert seen["longest"] <= 2
    cluster.wait_for_voters(3)
