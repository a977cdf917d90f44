"""`kubevip run` beside an API server, as its manifests and kubernetes.md say: what is written there is served.

The API server is a process on a host of the lab: a real one where its programs are found, else that of
`kubevip_k8s.testing`. Both know rights, and kubevip has there those that `kubevip manifest` gives to it.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from tests.support import lab_hosts
from tests.support.k8s.lab_cluster import (
    BACKENDS,
    OTHER_VIP,
    VIP,
    Kubectl,
    addresses,
    bad,
    cluster_of,
    get,
    manifests,
    run_daemonset,
    run_pods,
    service,
    slice_of,
    status,
    stop,
)
from tests.support.lab_hosts import eventually

from kubevip.control import Client
from kubevip_k8s import CONFIG_MAPS, ENDPOINT_SLICES, LEASES, SERVICES
from kubevip_k8s.testing.http import write_kubeconfig
from kubevip_lab._network import sandbox
from kubevip_lab._network.host import Host
from kubevip_lab._subjects.api_server import ADDRESS, PORT
from kubevip_lab._subjects.kubevip import Kubevip, prepare_kubevip

pytestmark = [pytest.mark.netns, pytest.mark.slow]

NOTHING: dict[str, object] = {"addresses": [], "sockets": "", "tables": ""}


def entries(*listed: dict[str, Any]) -> dict[str, Any]:
    """Return the data of the ConfigMap."""
    return {"data": {"plndr-services": json.dumps({"services": listed})}}


def entry(port: int, name: str = "web", vip: str = VIP) -> dict[str, Any]:
    return {"vip": vip, "port": port, "type": "TCP", "uid": f"uid-of-{name}", "serviceName": name}


def left_behind(host: Host) -> dict[str, object]:
    """Return what a node has of what kubevip makes on it; all of it false when nothing is left."""
    sockets = lab_hosts.output(host, "ss", "-Hltn")
    return {
        "addresses": addresses(host),
        "sockets": sockets,
        "tables": lab_hosts.output(host, "nft", "list", "ruleset"),
    }


def make_pod(directory: Path) -> Callable[[Any, Any, Kubectl], Kubevip]:
    """Do what `kubevip manifest deployment --namespace shop` says: rights, arguments, variables, no file."""

    def make(network: Any, plan: Any, kubectl: Kubectl) -> Kubevip:
        printed = manifests("deployment", "--namespace", "shop")
        kubectl.apply(printed)
        return run_pods(network, plan, directory, kubectl, printed[-1], "kubevip-configmap")

    return make


@pytest.mark.long
def test_cluster_serves_the_entries_of_a_config_map(tmp_path: Path) -> None:
    """The Deployment of the manifest, with its rights and without a file; nothing is left of what goes."""

    def body() -> dict[str, Any]:
        seen: dict[str, Any] = {}
        with cluster_of(1, tmp_path, make_pod(tmp_path)) as (lab, subject, kubectl):
            node = lab.network.hosts["n1"]
            seen["instance"] = eventually(lambda: status(subject)["instance"], "the daemon")
            seen["nothing yet"] = addresses(node)
            kubectl.create(SERVICES, "shop", service("web", ("http", 80), ("admin", 81)))
            web = slice_of("web", "http", BACKENDS["b1"])
            web["ports"].append({"name": "admin", "port": 1, "protocol": "TCP"})
            kubectl.create(ENDPOINT_SLICES, "shop", web)
            kubectl.create(CONFIG_MAPS, "shop", {"metadata": {"name": "plndr"}, **entries(entry(80))})
            seen["balanced"] = eventually(lambda: get(lab.client, 80), "an answer")
            seen["lease"] = kubectl.get(LEASES, "shop", "plunder-lock")["spec"]["holderIdentity"].startswith("n1")

            ready = [{"addresses": [BACKENDS["b2"]], "conditions": {"ready": True}}]
            kubectl.change(ENDPOINT_SLICES, "shop", "web-x1", {"endpoints": ready})
            seen["another backend"] = eventually(lambda: (now := get(lab.client, 80)) != "b1" and now, "b2")
            seen["held"] = addresses(node)

            kubectl.change(SERVICES, "shop", "web", {"spec": service("web", ("http", 8000))["spec"]})
            kubectl.change(CONFIG_MAPS, "shop", "plndr", entries(entry(8000)))
            seen["another port"] = eventually(lambda: get(lab.client, 8000), "an answer at the new port")
            eventually(lambda: len(status(subject)["listeners"]) == 1, "one listener")

            kubectl.change(CONFIG_MAPS, "shop", "plndr", {"data": {"plndr-services": "{"}})
            seen["no JSON"] = eventually(lambda: kubectl.told("Refused", "JSON"), "an Event")
            seen["still"] = get(lab.client, 8000)

            kubectl.change(CONFIG_MAPS, "shop", "plndr", entries())
            eventually(lambda: left_behind(node) == NOTHING, "nothing left of an entry that went")
            seen["refused"] = status(subject)["config"]["refused"]

            kubectl.change(CONFIG_MAPS, "shop", "plndr", entries(entry(8000), entry(8000, "shop", OTHER_VIP)))
            eventually(lambda: sorted(addresses(node)) == [VIP, OTHER_VIP], "both addresses")
            kubectl.delete(CONFIG_MAPS, "shop", "plndr")
            eventually(lambda: left_behind(node) == NOTHING, "nothing left of a ConfigMap that is deleted")

            kubectl.create(CONFIG_MAPS, "shop", {"metadata": {"name": "plndr"}, **entries(entry(8000))})
            seen["again"] = eventually(lambda: get(lab.client, 8000), "an answer")
            daemon = subject.daemons["n1"]
            seen["exit"] = stop(daemon)
            seen["of a daemon that stopped"] = left_behind(node)
            seen["released"] = kubectl.get(LEASES, "shop", "plunder-lock")["spec"].get("holderIdentity", "")
            seen["trouble"] = [line for line in daemon.last_lines(1000) if bad(line)]
        return seen

    seen = sandbox.call(body)
    assert "data.plndr-services: is not JSON" in seen.pop("no JSON")[0]
    assert seen == {
        "instance": "shop",
        "nothing yet": [],
        "balanced": "b1",
        "lease": True,
        "another backend": "b2",
        "held": [VIP],
        "another port": "b2",
        "still": "b2",
        "refused": None,
        "again": "b2",
        "exit": 0,
        "of a daemon that stopped": NOTHING,
        "released": "",
        "trouble": [],
    }


def make_services(directory: Path, more: str = "") -> Callable[[Any, Any, Kubectl], Kubevip]:
    """Write the file of kubernetes.md, and a kubeconfig with the rights of `kubevip manifest rbac`."""

    def make(network: Any, plan: Any, kubectl: Kubectl) -> Kubevip:
        kubectl.apply(manifests("rbac"))
        kubeconfig = directory / "services.conf"
        token = kubectl.token("kube-system", "kubevip")
        write_kubeconfig(kubeconfig, f"https://{ADDRESS}:{PORT}", token, authority=kubectl.authority.read_bytes())
        file = directory / "config.yaml"
        file.write_text(f"""\
apiVersion: kubevip/v1
sources:
  k8s: {{mode: services, addresses: [10.77.0.96/28], kubeconfig: {kubeconfig}{more}}}
""")
        subject = prepare_kubevip(network, plan, directory, config=file)
        for daemon in subject.daemons.values():
            daemon.arguments = ["k8s,arp,tcp" if it == "raft,arp,tcp" else it for it in daemon.arguments]
            daemon.arguments.remove("--insecure")
        return subject

    return make


def test_service_keeps_its_address_when_its_holder_stops(tmp_path: Path) -> None:
    """Two nodes with the file of the documentation; kubevip balances."""

    def body() -> dict[str, Any]:
        seen: dict[str, Any] = {}
        with cluster_of(2, tmp_path, make_services(tmp_path, ", balance: kubevip")) as (lab, subject, kubectl):
            hosts = [lab.network.hosts[name] for name in lab.nodes]

            def holders() -> list[str]:
                return [host.name for host in hosts if VIP in addresses(host)]

            def are_clean() -> bool:
                return all(left_behind(host) == NOTHING for host in hosts)

            asked = {"annotations": {"kube-vip.io/loadbalancerIPs": VIP}}
            kubectl.create(SERVICES, "shop", service("web", ("http", 80), type="LoadBalancer", metadata=asked))
            kubectl.create(ENDPOINT_SLICES, "shop", slice_of("web", "http", BACKENDS["b1"]))
            seen["balanced"] = eventually(lambda: get(lab.client, 80), "an answer")
            seen["status"] = eventually(lambda: kubectl.ingress("web"), "a status")
            (before,) = holders()
            (first,) = (node for node in lab.nodes if node != before)
            Client(subject.state[before]).request("move", {"group": "services", "to": first})
            eventually(lambda: holders() == [first], "another holder, alone")
            seen["goes on there"] = eventually(lambda: get(lab.client, 80), "an answer of the other")
            eventually(lambda: kubectl.told("AddressHeld", f"by node {first}"), "an Event of the other")

            seen["exit"] = stop(subject.daemons[first])
            eventually(lambda: holders() == [before], "the first holder, alone")
            seen["goes on"] = eventually(lambda: get(lab.client, 80), "an answer of the other")
            seen["status goes on"] = kubectl.ingress("web")
            seen["of the first"] = left_behind(lab.network.hosts[first])

            kubectl.create(
                SERVICES, "shop", service("far", ("http", 80), type="LoadBalancer", loadBalancerIP="10.1.1.1")
            )
            seen["not permitted"] = eventually(lambda: kubectl.told("Refused"), "an Event")
            seen["its status"] = kubectl.ingress("far")

            kubectl.change(SERVICES, "shop", "web", {"spec": {"type": "ClusterIP"}})
            eventually(lambda: not kubectl.ingress("web"), "an empty status")
            eventually(are_clean, "nothing left of a Service that went")
            kubectl.change(SERVICES, "shop", "web", {"spec": {"type": "LoadBalancer"}})
            seen["again"] = eventually(lambda: get(lab.client, 80), "an answer")
            eventually(lambda: kubectl.ingress("web"), "a status")
            kubectl.delete(SERVICES, "shop", "web")
            eventually(are_clean, "nothing left of a Service that is deleted")
            seen["told"] = all(kubectl.told("AddressHeld", f"{VIP} is held by node {node}") for node in lab.nodes)
            seen["trouble"] = [line for it in subject.daemons.values() for line in it.last_lines(1000) if bad(line)]
        return seen

    seen = sandbox.call(body)
    (refusal,) = seen.pop("not permitted")
    assert "10.1.1.1 is outside the networks that this source may use (10.77.0.96/28)" in refusal
    shown = [{"ip": VIP, "ipMode": "Proxy"}]
    assert seen == {
        "balanced": "b1",
        "status": shown,
        "goes on there": "b1",
        "exit": 0,
        "goes on": "b1",
        "status goes on": shown,
        "of the first": NOTHING,
        "its status": None,
        "again": "b1",
        "told": True,
        "trouble": [],
    }


@pytest.mark.long
def test_service_waits_for_an_address_that_a_neighbour_has(tmp_path: Path) -> None:
    """It came after the first takeover, and the second node leads in a later term."""

    def body() -> dict[str, Any]:
        seen: dict[str, Any] = {}
        with cluster_of(2, tmp_path, make_services(tmp_path, ", balance: kubevip"), is_fake=True) as (
            lab,
            subject,
            kubectl,
        ):
            hosts = [lab.network.hosts[name] for name in lab.nodes]

            def holders(address: str) -> list[str]:
                return [host.name for host in hosts if address in addresses(host)]

            def refusals(node: str) -> int:
                lines = subject.daemons[node].last_lines(100_000)
                return sum(f"{OTHER_VIP} is in use on the network of e0 by" in line for line in lines)

            def create(name: str, address: str) -> None:
                asked = {"annotations": {"kube-vip.io/loadbalancerIPs": address}}
                kubectl.create(SERVICES, "shop", service(name, ("http", 80), type="LoadBalancer", metadata=asked))
                kubectl.create(ENDPOINT_SLICES, "shop", slice_of(name, "http", BACKENDS["b1"]))

            create("web", VIP)
            eventually(lambda: get(lab.client, 80), "an answer")
            lab_hosts.output(lab.client, "ip", "address", "add", f"{OTHER_VIP}/32", "dev", "e0")
            create("taken", OTHER_VIP)
            eventually(lambda: any(map(refusals, lab.nodes)), "a refusal")
            seen["claimed"] = holders(OTHER_VIP)
            (first,) = eventually(lambda: holders(VIP), "a holder of the other address")
            (second,) = (node for node in lab.nodes if node != first)
            stop(subject.daemons[first])
            eventually(lambda: refusals(second), "a refusal of the second node")
            seen["claimed by the second"] = holders(OTHER_VIP)
            eventually(lambda: holders(VIP) == [second], "the other address at the second node")
            lab_hosts.output(lab.client, "ip", "address", "del", f"{OTHER_VIP}/32", "dev", "e0")
            # it is tried again after a pause that doubles
            eventually(lambda: holders(OTHER_VIP) == [second], "an address that is free now")
        return seen

    assert sandbox.call(body) == {"claimed": [], "claimed by the second": []}


def make_daemonset(directory: Path) -> Callable[[Any, Any, Kubectl], Kubevip]:
    """Do what `kubevip manifest daemonset --services --election k8s` says: rights, configuration, variables."""

    def make(network: Any, plan: Any, kubectl: Kubectl) -> Kubevip:
        options = ("--addresses", "10.77.0.96/28", "--election", "k8s", "--local-policy")
        return run_daemonset(network, plan, directory, kubectl, manifests("daemonset", "--services", *options))

    return make


@pytest.mark.long
def test_local_service_follows_its_endpoints(tmp_path: Path) -> None:
    """The DaemonSet of the manifest, with its rights. Only a node with an endpoint goes on holding the address."""

    def body() -> dict[str, Any]:
        seen: dict[str, Any] = {}
        with cluster_of(2, tmp_path, make_daemonset(tmp_path), is_fake=True) as (lab, subject, kubectl):
            hosts = [lab.network.hosts[name] for name in lab.nodes]

            def holders(vip: str) -> list[str]:
                return [host.name for host in hosts if vip in addresses(host)]

            local = {"loadBalancerIP": VIP, "externalTrafficPolicy": "Local"}
            kubectl.create(SERVICES, "shop", service("web", ("http", 80), type="LoadBalancer", **local))
            other = service("other", ("http", 80), type="LoadBalancer", loadBalancerIP=OTHER_VIP)
            kubectl.create(SERVICES, "shop", other)
            eventually(lambda: holders(OTHER_VIP), "a holder of the other Service")
            eventually(lambda: kubectl.ingress("web"), "a status without endpoints")
            eventually(lambda: not holders(VIP), "no holder without endpoints")

            web = slice_of("web", "http", BACKENDS["b1"])
            web["endpoints"][0]["nodeName"] = "n2"
            kubectl.create(ENDPOINT_SLICES, "shop", web)
            seen["on its node"] = eventually(lambda: holders(VIP), "a holder")
            web["endpoints"][0]["nodeName"] = "n1"
            kubectl.change(ENDPOINT_SLICES, "shop", "web-x1", {"endpoints": web["endpoints"]})
            seen["on its new node"] = eventually(lambda: (now := holders(VIP)) != ["n2"] and now, "another holder")
            seen["status"] = kubectl.ingress("web")
            seen["lease"] = kubectl.get(LEASES, "kube-system", f"plndr-svcs-lock-{VIP}")["spec"]["holderIdentity"][:2]
            seen["instance"] = status(subject)["instance"]
            seen["trouble"] = [line for it in subject.daemons.values() for line in it.last_lines(1000) if bad(line)]
        return seen

    assert sandbox.call(body) == {
        "on its node": ["n2"],
        "on its new node": ["n1"],
        "status": [{"ip": VIP, "ipMode": "VIP"}],
        "lease": "n1",
        "instance": "kube-svc",
        "trouble": [],
    }
