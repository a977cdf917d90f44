"""`kubevip manifest daemonset --services --pool`: a Service gets an address that answers, and nothing stays of it."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
from tests.integration.services.pool import POOL, make_daemonset
from tests.support import lab_hosts
from tests.support.k8s.lab_cluster import BACKENDS, Kubectl, bad, cluster_of, get, service, slice_of, status
from tests.support.lab_hosts import eventually

from kubevip_k8s import CONFIG_MAPS, ENDPOINT_SLICES, SERVICES
from kubevip_lab._network import sandbox
from kubevip_lab._subjects.kubevip import Kubevip, prepare_kubevip

if TYPE_CHECKING:
    from collections.abc import Callable

pytestmark = [pytest.mark.netns, pytest.mark.slow]


def test_service_has_an_address_that_answers(tmp_path: Path) -> None:
    """The objects of the manifest, with their rights, on two nodes."""

    def body() -> dict[str, Any]:
        seen: dict[str, Any] = {}
        with cluster_of(2, tmp_path, make_daemonset(tmp_path)) as (lab, subject, kubectl):
            hosts = [lab.network.hosts[name] for name in lab.nodes]

            def held() -> list[str]:
                return [address for host in hosts for address in lab_hosts.addresses(host) if address in POOL]

            def create(name: str) -> None:
                kubectl.create(SERVICES, "shop", service(name, ("http", 80), type="LoadBalancer"))
                kubectl.create(ENDPOINT_SLICES, "shop", slice_of(name, "http", BACKENDS["b1"]))

            create("web")
            seen["web"] = eventually(lambda: kubectl.ingress("web"), "a status")
            seen["answer"] = eventually(lambda: get(lab.client, 80, POOL[0]), "an answer")
            create("blog")
            eventually(lambda: get(lab.client, 80, POOL[1]), "an answer for the other Service")
            create("late")
            eventually(lambda: kubectl.told("AddressPending", "has no free IPv4 address"), "an Event")

            stolen = {"metadata": {"annotations": {"kube-vip.io/loadbalancerIPs": POOL[0]}}}
            kubectl.change(SERVICES, "shop", "late", stolen)
            eventually(lambda: kubectl.told("AddressRefused", f"{POOL[0]} is in use by Service shop/web"), "a refusal")
            seen["late"] = kubectl.ingress("late")

            kubectl.delete(SERVICES, "shop", "web")
            seen["passed on"] = eventually(lambda: kubectl.ingress("late"), "the address of the deleted Service")
            for name in ("blog", "late"):
                kubectl.delete(SERVICES, "shop", name)
            eventually(lambda: not held(), "no address left")
            seen["trouble"] = [line for it in subject.daemons.values() for line in it.last_lines(1000) if bad(line)]
        return seen

    assert sandbox.call(body) == {
        "web": [{"ip": POOL[0], "ipMode": "Proxy"}],
        "answer": "b1",
        "late": None,
        "passed on": [{"ip": POOL[0], "ipMode": "Proxy"}],
        "trouble": [],
    }


def make_without_file(directory: Path) -> Callable[[Any, Any, Kubectl], Kubevip]:
    """Run the command that needs no configuration, with pools in a ConfigMap of another name."""

    def make(network: Any, plan: Any, kubectl: Kubectl) -> Kubevip:
        subject = prepare_kubevip(network, plan, directory, config=directory / "none")
        for node, daemon in subject.daemons.items():
            options = ["--plugins", "k8s,arp,tcp,cloud-provider,starboard", "--node", node]
            options += ["--state-dir", str(subject.state[node])]
            daemon.arguments = [sys.executable, "-m", "kubevip_keeper", "run", *options]
            daemon.environment |= {"KUBECONFIG": f"{directory}/api/kubeconfig", "KUBEVIP_CONFIG_MAP": "mine"}
        return subject

    return make


@pytest.mark.long
def test_service_has_an_address_without_any_file(tmp_path: Path) -> None:
    """KUBECONFIG and the names of the plugins are enough; both agents read the same pools."""

    def body() -> dict[str, Any]:
        with cluster_of(1, tmp_path, make_without_file(tmp_path), is_fake=True) as (lab, subject, kubectl):
            kubectl.create(CONFIG_MAPS, "kube-system", {"metadata": {"name": "mine"}, "data": {"cidr-shop": POOL[0]}})
            kubectl.create(SERVICES, "shop", service("web", ("http", 80), type="LoadBalancer"))
            kubectl.create(ENDPOINT_SLICES, "shop", slice_of("web", "http", BACKENDS["b1"]))
            answer = eventually(lambda: get(lab.client, 80, POOL[0]), "an answer")
            agents = {agent["name"]: agent["detail"] for agent in status(subject)["agents"]}
        return {
            "answer": answer,
            "pools": agents["cloud-provider"]["pools"],
            "networks": agents["starboard"]["networks"],
        }

    assert sandbox.call(body) == {"answer": "b1", "pools": 1, "networks": 1}
