"""kubevip comes into a cluster and leaves it again, by the real helm and kubectl, against the real API server.

The test is the kubelet: it starts the Pod that the DaemonSet describes. No garbage collector runs here.
"""

import json
import socket
import subprocess
import sys
from functools import partial

import pytest
import yaml
from tests.integration.metallb.resources import create, define
from tests.support import lab_hosts
from tests.support.k8s.api_servers import find_kubectl
from tests.support.k8s.helm import helm_command, needs_helm, write_chart
from tests.support.k8s.lab_cluster import bad, cluster_of, configure, manifests, run_pods, service, stop
from tests.support.k8s.metallb import NAMESPACE, RESOURCES, make, pool

from kubevip_k8s import CONFIG_MAPS, LEASES, NAMESPACES, NODES, SECRETS, SERVICES, Resource
from kubevip_k8s.testing import SERVICE_ACCOUNTS
from kubevip_lab._network import sandbox

pytestmark = [pytest.mark.netns, pytest.mark.slow, pytest.mark.apiserver, pytest.mark.kubectl, pytest.mark.long]

eventually = partial(lab_hosts.eventually, seconds=120.0)
DAEMON_SETS = Resource(group="apps", plural="daemonsets", kind="DaemonSet")
FIRST, PINNED = "10.77.0.96", "10.77.0.101"
NAME, LEASE = "kubevip-services", "plndr-svcs-lock"


def on_client(network, folder, program, *words):
    """Run an administrator's command on the client, and return its output."""
    command = [*program, *map(str, words), f"--kubeconfig={folder}/api/kubeconfig"]
    process = network.hosts["client"].start(command, output=subprocess.PIPE)
    text = process.communicate(timeout=120)[0].decode()
    assert process.returncode == 0, text
    return text


def kubectl_of(folder):
    return [find_kubectl(), f"--cache-dir={folder}/cache"]


def installed(kubectl):
    return [kubectl.get(CONFIG_MAPS, "lb", NAME), kubectl.get(DAEMON_SETS, "lb", NAME)]


def prepare_pod(network, plan, folder, kubectl):
    """Prepare the Pod of the DaemonSet that the cluster has in the namespace lb."""
    known = [{"type": "InternalIP", "address": str(plan.nodes["n1"])}]
    kubectl.create(NODES, "", {"metadata": {"name": "n1"}, "status": {"addresses": known}})
    subject = run_pods(network, plan, folder, kubectl, installed(kubectl)[1], NAME, POD_NAMESPACE="lb")
    subject.daemons["n1"].arguments += ["--config", str(folder / "n1.yaml")]
    configure(folder, subject, "n1", installed(kubectl))
    return subject


def addresses(lab):
    return [it for it in lab_hosts.addresses(lab.network.hosts["n1"]) if it in (FIRST, PINNED)]


@needs_helm
def test_chart_keeps_the_address_until_it_is_uninstalled(tmp_path):
    """An earlier release has left its Lease. Helm applies on the server's side, where fields have owners."""
    chart, helm = write_chart(tmp_path / "chart"), helm_command(tmp_path, "--namespace=lb")
    pools = f"--set=pools.global={FIRST}/29"
    web = {"apiVersion": "v1", "kind": "Service", **service("web", ("http", 80), type="LoadBalancer")}

    def install(network, plan, kubectl):
        on_client(network, tmp_path, helm, "install", "kubevip", chart, "--create-namespace", pools)
        spec = {"holderIdentity": "kubevip-raft", "leaseDurationSeconds": 2**31 - 1}
        kubectl.create(LEASES, "lb", {"metadata": {"name": LEASE}, "spec": spec})
        return prepare_pod(network, plan, tmp_path, kubectl)

    def body():
        with cluster_of(1, tmp_path, install) as (lab, subject, kubectl):
            run, daemon = partial(on_client, lab.network, tmp_path), subject.daemons["n1"]

            def apply_service(**metadata):
                (tmp_path / "web.json").write_text(json.dumps(web | {"metadata": {"name": "web", **metadata}}))
                run(kubectl_of(tmp_path), "-n", "shop", "apply", "--server-side", "-f", tmp_path / "web.json")

            def key():
                return kubectl.get(SECRETS, "lb", NAME).get("data")

            def lease():
                return kubectl.get(LEASES, "lb", LEASE)

            def roll_out():
                assert stop(daemon) == 0
                configure(tmp_path, subject, "n1", installed(kubectl))
                daemon.start()
                eventually(lambda: addresses(lab) == [PINNED], "the address")
                assert (key(), kubectl.ingress("web")[0]["ip"]) == (first_key, PINNED)

            apply_service()
            assert eventually(lambda: kubectl.ingress("web"), "a status")[0]["ip"] == FIRST
            apply_service(annotations={"kube-vip.io/loadbalancerIPs": PINNED})
            eventually(lambda: (kubectl.ingress("web") or [{}])[0].get("ip") == PINNED, "the pinned address")
            (owner,) = eventually(lambda: lease()["metadata"].get("ownerReferences"), "an owner")
            assert owner["uid"] == kubectl.get(SERVICE_ACCOUNTS, "lb", NAME)["metadata"]["uid"]
            first_key = key()
            eventually(lambda: "port_filter" in lab_hosts.output(daemon.host, "nft", "list", "tables"), "the filter")

            run(helm, "upgrade", "kubevip", chart, pools, "--set=onlyServicePorts=false")
            assert key() == first_key
            roll_out()
            assert "onlyServicePorts: false" in installed(kubectl)[0]["data"]["config.yaml"]
            run(helm, "rollback", "kubevip")
            assert "onlyServicePorts: true" in installed(kubectl)[0]["data"]["config.yaml"]
            roll_out()
            (tmp_path / "again.yaml").write_text(run(helm, "get", "manifest", "kubevip"))
            run(kubectl_of(tmp_path), "replace", "-f", tmp_path / "again.yaml")
            assert eventually(key, "a key") == first_key
            assert addresses(lab) == [PINNED]
            trouble = [line for line in daemon.last_lines(1000) if bad(line)]

            run(helm, "uninstall", "kubevip")
            assert (stop(daemon), addresses(lab)) == (0, [])
            left = run(kubectl_of(tmp_path), "get", "-A", "-o", "name", "sa,secrets,cm,roles,clusterroles,ds")
            assert "kubevip" not in left
            assert "finalizers" not in kubectl.get(SERVICES, "shop", "web")["metadata"]
            return trouble, run([sys.executable, "-m", "kubevip"], "uninstall").splitlines()

    assert sandbox.call(body) == [[], ["Service shop/web: cleaned", f"Lease lb/{LEASE}: deleted"]]


def test_kustomize_moves_namespace_and_image(tmp_path):
    """It moves the rights in MetalLB's namespace, too. A server of the node does not answer at the address."""
    printed = manifests("daemonset", "--services", "--metallb")
    image = printed[-1]["spec"]["template"]["spec"]["containers"][0]["image"].rpartition(":")[0]
    (folder := tmp_path / "kustomized").mkdir()
    (folder / "all.yaml").write_text(yaml.safe_dump_all(printed))
    images = [{"name": image, "newName": "registry.example/kubevip"}]
    (folder / "kustomization.yaml").write_text(
        json.dumps({"resources": ["all.yaml"], "namespace": "lb", "images": images})
    )

    def install(network, plan, kubectl):
        for name in ("lb", NAMESPACE):
            kubectl.create(NAMESPACES, "", {"metadata": {"name": name}})
        for kind in ("IPAddressPool", "L2Advertisement"):
            define(kubectl, RESOURCES[kind])
        create(kubectl, pool("lan", f"{FIRST}/32"), make("L2Advertisement", "all"))
        on_client(network, tmp_path, kubectl_of(tmp_path), "apply", "-k", folder)
        return prepare_pod(network, plan, tmp_path, kubectl)

    def body():
        with cluster_of(1, tmp_path, install) as (lab, _, kubectl):
            (container,) = installed(kubectl)[1]["spec"]["template"]["spec"]["containers"]
            kubectl.create(SERVICES, "shop", service("web", ("http", 80), type="LoadBalancer"))
            eventually(lambda: addresses(lab) == [FIRST], "the address")
            node = lab.network.hosts["n1"]
            with node.entered(), socket.create_server(("", 22)):
                eventually(lambda: is_closed(lab.client, FIRST), "a closed port")
                eventually(lambda: not is_closed(lab.client, str(node.address)), "the node's own port")
            return container["image"].rpartition(":")[0], container["imagePullPolicy"]

    assert sandbox.call(body) == ["registry.example/kubevip", "IfNotPresent"]


def is_closed(client, address):
    with client.entered(), socket.socket() as probe:
        probe.settimeout(2)
        return probe.connect_ex((address, 22)) != 0
