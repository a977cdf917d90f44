"""kubevip comes, serves and leaves, by the commands of kubernetes.md."""

import json
import subprocess
from contextlib import contextmanager

import pytest
from tests.cluster.cluster import TOOL, documented, eventually
from tests.support.k8s.helm import HELM, write_chart

from kubevip_k8s.testing.real import find_program

INSTALL = documented("how-to/install/kubernetes.md", "helm upgrade --install kubevip")
BY_MANIFEST = documented("how-to/install/kubernetes.md", "kubevip manifest daemonset --services --pool")
ELECTOR = "-kubeconfig $KUBECONFIG -namespace kube-system -name plndr-svcs-lock -identity other"
LEASE = "-n kube-system lease plndr-svcs-lock"


@pytest.fixture(scope="module")
def cluster(nodes, tmp_path_factory):
    assert HELM is not None, "`make apiserver` builds helm"
    nodes.tool("create", 1, 1)
    chart = write_chart(tmp_path_factory.mktemp("chart"))
    for file, place in ((chart, f"/root/{chart.name}"), (HELM, "/usr/local/bin/helm")):
        with open(file, "rb") as content:
            nodes.sh("n1", f"cat >{place}; chmod +x {place}", stdin=content)
    nodes.start_shop(1)
    return nodes


def at_home(cluster, line):
    return cluster.sh("n1", f"cd /root; {line}")


def serve(cluster):
    cluster.sh("n1", documented("how-to/install/kubernetes.md", "kubectl expose deployment shop"))
    address = cluster.address_of("shop")
    assert eventually(lambda: cluster.ask(address), "an answer")[0].startswith("shop-")
    return address


def holder_of_lease(cluster):
    return cluster.kubectl(f"get {LEASE} --ignore-not-found -o jsonpath={{.spec.holderIdentity}}")


@contextmanager
def other_elector(cluster):
    """Let client-go's elector, which kube-vip has, stand for the Lease while the body runs."""
    with open(find_program("elector"), "rb") as content:
        cluster.sh("n1", "cat >/root/elector; chmod +x /root/elector", stdin=content)
    command = [TOOL, "exec", "n1", "bash", "-c", f"/root/elector {ELECTOR} & read -r; kill $!; wait"]
    with subprocess.Popen(command, env=cluster.environment, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL):
        yield


def check_removal(cluster, address):
    """The Lease goes to the other elector, no node has address or table, and the Service can be deleted."""
    eventually(lambda: holder_of_lease(cluster) == "other", "another holder of the Lease")
    eventually(
        lambda: not cluster.get("-n kube-system pods -l app.kubernetes.io/instance=kubevip-services")["items"], "no Pod"
    )
    assert cluster.holders(address) == []
    assert "kube_svc" not in "".join(cluster.sh(node, "nft list tables") for node in cluster.nodes)
    cluster.kubectl("delete service shop --timeout 30s")


def test_chart_keeps_the_address_through_upgrade_and_rollback(cluster):
    at_home(cluster, INSTALL)
    address = serve(cluster)
    cluster.wait_for_roll_out()
    cluster.check_only_the_service_answers(address)
    with cluster.watching("http", address):
        for line in (f"{INSTALL} --set metrics=true --set lastResort=true", "helm -n kube-system rollback kubevip"):
            at_home(cluster, line)
            cluster.wait_for_roll_out()
            assert eventually(lambda: cluster.ask(address), "an answer")
            assert (cluster.address_of("shop"), bool(cluster.holder(address))) == (address, True)


def test_uninstalled_chart_leaves_lease_and_service_free(cluster):
    address = cluster.address_of("shop")
    eventually(lambda: holder_of_lease(cluster) == "kubevip-raft", "the nodes' Lease")
    with other_elector(cluster):
        at_home(cluster, documented("how-to/install/kubernetes.md", "helm -n kube-system uninstall"))
        check_removal(cluster, address)


def test_pods_by_a_lease_serve_after_pods_by_raft(cluster):
    cluster.sh("n1", BY_MANIFEST)
    address = serve(cluster)
    cluster.wait_for_roll_out()
    with cluster.watching("http", address):
        cluster.sh("n1", BY_MANIFEST.replace(" | ", " --election k8s | "))
        cluster.wait_for_roll_out()
        eventually(lambda: holder_of_lease(cluster).startswith("n"), "a node as the holder")
        cluster.holder(address)
        eventually(lambda: cluster.ask(address), "an answer")
    cluster.sh("n1", documented("how-to/install/kubernetes.md", "kubectl -n kube-system patch secret"))
    cluster.sh("n1", BY_MANIFEST)
    cluster.wait_for_roll_out()
    eventually(lambda: holder_of_lease(cluster) == "kubevip-raft" and cluster.ask(address), "an answer by raft")


def test_deleted_manifest_takes_its_lease_along(cluster):
    """The rights go before the Pods, so Kubernetes has to delete the Lease."""
    address = cluster.address_of("shop")
    cluster.sh("n1", BY_MANIFEST.replace("kubectl apply", "kubectl delete"))
    eventually(lambda: not holder_of_lease(cluster), "no Lease")
    cleaned = eventually(
        lambda: cluster.sh("n1", documented("how-to/install/kubernetes.md", "kubevip uninstall")), "the Pods' end"
    )
    assert cleaned == "Service default/shop: cleaned\n"
    assert "kubevip.io" not in json.dumps(cluster.get("service shop"))
    with other_elector(cluster):
        check_removal(cluster, address)
