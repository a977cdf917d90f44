"""The options for other clusters and installers, on one node of kubeadm that is given their files.

Its API server refuses anonymous requests, as theirs do. The kubelet cannot probe it then, so the probes are removed.
"""

import pytest
import yaml
from tests.cluster.cluster import MANIFESTS, VIP, documented, eventually, remove_static_pod

from kubevip_control_plane._installers import INSTALLERS
from kubevip_control_plane._manifest.wanted import DEFAULT_IMAGE

PKI = "/etc/kubernetes/pki"


@pytest.fixture(scope="module")
def cluster(nodes):
    nodes.tool("create", 1, 0)
    # kubectl and the kubelet must not need the address while no kubevip runs.
    nodes.sh("n1", f"sed -i s/{VIP}/192.168.0.70/ /etc/kubernetes/{{admin,kubelet}}.conf; systemctl restart kubelet")
    return nodes


def run_static_pod(cluster, options):
    """Run a Pod that holds the address. It has no state, as the one before may have had other keys."""
    remove_static_pod(cluster)
    cluster.sh("n1", f"rm -rf /var/lib/kubevip; kubevip manifest pod --vip {VIP} {options} >/root/kubevip.yaml")
    cluster.sh("n1", f"mv /root/kubevip.yaml {MANIFESTS}")


def wait_until_well(cluster):
    def is_well():
        groups = cluster.status("n1")["groups"]
        return groups and groups[0]["is_leading"] and groups[0]["fitness"] and not groups[0]["problem"]

    eventually(is_well, "a holder whose health check passes")
    assert cluster.holder(VIP) == "n1"


def keys_in_container(cluster):
    """Return the private keys of the cluster that the container on the network sees."""
    find = "find /etc/kubernetes /var/lib/rancher /var/lib/k0s -name '*.key' 2>/dev/null || true"
    return eventually(
        lambda: [cluster.kubectl(f'-n kube-system exec kubevip-n1 -c kubevip -- sh -c "{find}"')], "exec"
    )[0]


def edit_api_server(cluster, change):
    pod = yaml.safe_load(cluster.sh("n1", f"cat {MANIFESTS}/kube-apiserver.yaml"))
    (container,) = pod["spec"]["containers"]
    for probe in ("livenessProbe", "readinessProbe", "startupProbe"):
        container.pop(probe, None)
    container["command"].append(change)
    cluster.sh("n1", f"cat >/root/new.yaml; mv /root/new.yaml {MANIFESTS}/kube-apiserver.yaml", input=yaml.dump(pod))


def test_pod_elects_by_a_lease_without_seeing_any_key(cluster):
    run_static_pod(cluster, "--election k8s")
    wait_until_well(cluster)
    assert keys_in_container(cluster) == ""


def test_pod_runs_without_the_key_of_the_ca(cluster):
    cluster.sh("n1", f"mv {PKI}/ca.key /root")
    try:
        run_static_pod(cluster, f"--first --shared-key {PKI}/sa.key")
        wait_until_well(cluster)
    finally:
        cluster.sh("n1", f"mv /root/ca.key {PKI}")


@pytest.fixture(scope="module")
def closed(cluster):
    """The cluster with the files of all installers, and without anonymous requests."""
    for installer in filter(lambda it: it.client, INSTALLERS.values()):
        for source, targets in (
            ("ca.crt", (installer.ca_cert, installer.client.ca_cert)),
            ("ca.key", (installer.ca_key, installer.client.ca_key)),
        ):
            cluster.sh("n1", "; ".join(f"install -D -m 600 {PKI}/{source} {target}" for target in targets))
    edit_api_server(cluster, "--anonymous-auth=false")
    ask = "curl -sk -o /dev/null -w %{http_code} https://127.0.0.1:6443/readyz"
    eventually(lambda: cluster.sh("n1", ask) == "401" and cluster.kubectl("get --raw /readyz"), "the new API server")
    return cluster


@pytest.mark.parametrize("installer", ["k3s", "k0s"])
def test_check_logs_in_with_a_certificate_of_its_own(closed, installer):
    run_static_pod(closed, f"--first --installer {installer}")
    wait_until_well(closed)
    assert keys_in_container(closed) == ""


def test_pod_gets_its_lease_by_the_manifest_that_it_writes(closed):
    run_static_pod(closed, "--election k8s --installer rke2")
    eventually(lambda: closed.kubectl("apply -f /var/lib/rancher/rke2/server/manifests"), "rights")  # as rke2 would
    wait_until_well(closed)
    assert keys_in_container(closed) == ""


def test_daemonset_of_talos_checks_with_its_token(closed):
    remove_static_pod(closed)
    line = documented("how-to/install/control-plane.md", "kubevip manifest daemonset --installer talos")
    closed.sh("n1", line.replace("registry.example", DEFAULT_IMAGE.rpartition("/")[0]))
    wait_until_well(closed)
    closed.kubectl("-n kube-system delete daemonset kubevip-control-plane --cascade=foreground")


def test_pod_asks_the_api_server_at_another_port(closed):
    run_static_pod(closed, "--first --installer k3s --api-port 7443")
    eventually(lambda: ":7443/readyz" in str(closed.status("n1")["groups"]), "a check that fails")
    edit_api_server(closed, "--secure-port=7443")
    wait_until_well(closed)
