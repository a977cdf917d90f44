"""The Pods of `kubevip manifest per-namespace`, each with its own account and capabilities, beside kube-proxy."""

import os
import subprocess
import sys
from contextlib import ExitStack

import pytest
from tests.support import lab_hosts
from tests.support.k8s.kube_proxy import kube_proxies
from tests.support.k8s.lab_cluster import (
    BACKENDS,
    OTHER_VIP,
    VIP,
    addresses,
    bad,
    cluster_of,
    get,
    manifests,
    run_pods,
    service,
    slice_of,
)
from tests.support.lab_hosts import eventually

from kubevip_k8s import CONFIG_MAPS, ENDPOINT_SLICES, SERVICES
from kubevip_k8s.testing.http import write_kubeconfig
from kubevip_lab._network import sandbox
from kubevip_lab._network.daemon import Daemon
from kubevip_lab._subjects.api_server import ADDRESS, PORT

pytestmark = [pytest.mark.netns, pytest.mark.slow, pytest.mark.apiserver, pytest.mark.kubeproxy]


def make_agent_pod(controller, host, kubectl, directory):
    """Return a Pod of the cloud provider or of starboard, with its files in a new `directory`."""
    spec = controller["spec"]["template"]["spec"]
    (container,) = spec["containers"]
    directory.mkdir()
    config = kubectl.get(CONFIG_MAPS, "kube-system", controller["metadata"]["name"])["data"]["config.yaml"]
    (directory / "config.yaml").write_text(config)
    token = kubectl.token("kube-system", spec["serviceAccountName"])
    write_kubeconfig(directory / "login", f"https://{ADDRESS}:{PORT}", token, authority=kubectl.authority.read_bytes())
    variables = {it["name"]: it.get("value") for it in container["env"]}
    variables |= {"NODE_NAME": host.name, "POD_NAMESPACE": "kube-system"}
    variables |= {"KUBEVIP_STATE_DIR": str(directory), "KUBECONFIG": str(directory / "login")}
    added = "".join(f",+{it.lower()}" for it in container["securityContext"]["capabilities"].get("add", ()))
    command = [sys.executable, "-m", "kubevip_keeper", *container["args"], "--config", str(directory / "config.yaml")]
    arguments = ["setpriv", f"--bounding-set=-all{added}", "--inh-caps=-all", *command]
    return Daemon(host=host, arguments=arguments, log=directory / "log", environment=os.environ | variables)


def is_ready(pod):
    probe = [sys.executable, "-m", "kubevip", "status", "--ready"]
    return subprocess.run(probe, env=pod.environment, capture_output=True, check=False).returncode == 0


def test_service_gets_an_address_and_survives_its_node(tmp_path):
    printed = manifests("per-namespace", "--pool", f"shop={VIP}/31")
    provider, starboard, deployment = (it for it in printed if "spec" in it)

    def make(network, plan, kubectl):
        kubectl.apply(printed)
        return run_pods(network, plan, tmp_path, kubectl, deployment, "kubevip-configmap")

    def body():
        with cluster_of(2, tmp_path, make) as (lab, subject, kubectl), ExitStack() as stack:
            hosts = [lab.network.hosts[name] for name in lab.nodes]
            stack.enter_context(kube_proxies(hosts, "iptables", tmp_path / "api/kubeconfig", kubectl, tmp_path))
            pods = list(subject.daemons.values())
            for host in hosts:
                for controller in (provider, starboard):
                    pod = make_agent_pod(controller, host, kubectl, tmp_path / f"pod{len(pods)}")
                    stack.callback(pod.kill)
                    pod.start()
                    pods.append(pod)
            eventually(lambda: all(map(is_ready, pods)), "ready Pods", seconds=90)

            kubectl.create(SERVICES, "shop", service("web", ("http", 80), type="LoadBalancer"))
            kubectl.create(ENDPOINT_SLICES, "shop", slice_of("web", "http", BACKENDS["b1"]))
            assert eventually(lambda: kubectl.ingress("web"), "a status") == [{"ip": VIP, "ipMode": "Proxy"}]
            assert eventually(lambda: get(lab.client, 80), "an answer") == "b1"
            kubectl.change(ENDPOINT_SLICES, "shop", "web-x1", slice_of("web", "http", BACKENDS["b2"]))
            eventually(lambda: get(lab.client, 80) == "b2", "the new endpoint")
            (holder,) = filter(addresses, hosts)
            rules = ("nft", "list", "ruleset", "inet")
            eventually(lambda: "kubevip_pools_kube_star" in lab_hosts.output(holder, *rules), "the rules of starboard")
            assert [line for pod in pods for line in pod.last_lines(1000) if bad(line)] == []

            for pod in pods:
                if pod.host is holder:
                    pod.kill()
            assert eventually(lambda: get(lab.client, 80), "a failover") == "b2"
            kubectl.change(SERVICES, "shop", "web", {"spec": {"loadBalancerIP": OTHER_VIP}})
            eventually(lambda: kubectl.ingress("web") == [{"ip": OTHER_VIP, "ipMode": "Proxy"}], "the new address")
            assert eventually(lambda: get(lab.client, 80, OTHER_VIP), "an answer at the new address") == "b2"

    sandbox.call(body)
