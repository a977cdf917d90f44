"""`kubevip manifest daemonset --services --metallb` arrives in a cluster that MetalLB served."""

import json
import sys
from functools import partial

import pytest
from tests.integration.metallb.resources import create, define
from tests.stages import long_except
from tests.support import lab_hosts
from tests.support.k8s.lab_cluster import bad, cluster_of, manifests, run_daemonset, service, status
from tests.support.k8s.metallb import NAMESPACE, RESOURCES, make, pool, selecting
from tests.support.lab_hosts import eventually
from tests.support.servers.routers import NODE_AS, ROUTER_AS, Bird, Neighbor, open_router

from kubevip_k8s import NAMESPACES, NODES, SERVICES
from kubevip_lab._network import sandbox

pytestmark = [pytest.mark.netns, pytest.mark.slow]

SHARED, NEW, MANUAL, SILENT, ROUTED = "10.77.0.96", "10.77.0.97", "10.77.0.110", "10.77.0.120", "192.0.2.10"
BEFORE = {("shop", "web"): SHARED, ("blog", "web"): SHARED, ("shop", "manual"): MANUAL}


def arrive(folder, is_fake, network, plan, kubectl):
    """Make the cluster as MetalLB leaves it. A real server gets no definitions of BFDProfile and Community."""
    for name in ("blog", NAMESPACE):
        kubectl.create(NAMESPACES, "", {"metadata": {"name": name}})
    for kind in () if is_fake else ("IPAddressPool", "L2Advertisement", "BGPAdvertisement", "BGPPeer"):
        define(kubectl, RESOURCES[kind])
    create(
        kubectl,
        pool("auto", f"{SHARED}-{NEW}"),
        *(pool(name, f"{it}/32", autoAssign=False) for name, it in (("manual", MANUAL), ("silent", SILENT))),
        make("L2Advertisement", "all", ipAddressPools=["auto"], futureField=1),
        make("L2Advertisement", "edge", ipAddressPools=["manual"], nodeSelectors=selecting(edge="yes")),
    )
    kubectl.create(SERVICES, "shop", service("a-new", ("http", 80), type="LoadBalancer"))
    for port, ((namespace, name), address) in enumerate(BEFORE.items(), 80):
        metadata = {"annotations": {"metallb.universe.tf/allow-shared-ip": address}}
        kubectl.create(SERVICES, namespace, service(name, ("http", port), type="LoadBalancer", metadata=metadata))
        shown = {"status": {"loadBalancer": {"ingress": [{"ip": address}]}}}
        kubectl.ask("PATCH", SERVICES.path(namespace, name, "status"), shown, "application/merge-patch+json")
    subject = run_daemonset(network, plan, folder, kubectl, manifests("daemonset", "--services", "--metallb"))
    kubectl.change(NODES, "", "n2", {"metadata": {"labels": {"edge": "yes"}}})
    return subject


def ask_for(kubectl, name):
    metadata = {"annotations": {"metallb.io/address-pool": name}}
    kubectl.create(SERVICES, "shop", service(name, ("http", 80), type="LoadBalancer", metadata=metadata))
    return eventually(lambda: kubectl.ingress(name), f"an address of the pool {name}")[0]["ip"]


@pytest.mark.parametrize("is_fake", long_except([True, False], True), ids=["fake", "real"])
def test_services_keep_their_addresses_and_objects_count(tmp_path, is_fake):
    """One is shared by two namespaces, and one is of a pool without autoAssign. Then a pool is added for BGP."""

    def body():
        seen = {}
        with cluster_of(2, tmp_path, partial(arrive, tmp_path, is_fake), is_fake=is_fake) as (lab, subject, kubectl):

            def holders(address):
                return [node for node in lab.nodes if address in lab_hosts.addresses(lab.network.hosts[node])]

            words = [
                sys.executable,
                "-m",
                "kubevip",
                "pools",
                "--metallb",
                "--json",
                f"--kubeconfig={tmp_path}/api/kubeconfig",
            ]
            overview = json.loads(lab_hosts.output(lab.client, *words))
            seen["overview"] = [it["key"] for it in overview["pools"]], overview["changes"]
            seen["new"] = eventually(lambda: kubectl.ingress("a-new"), "a status")[0]["ip"]
            seen["shared"] = len(eventually(lambda: holders(SHARED), "a holder"))
            seen["manual"] = eventually(lambda: holders(MANUAL), "a selected holder")
            seen["silent"] = ask_for(kubectl, "silent"), holders(SILENT)
            eventually(lambda: kubectl.told("Ignored", "futureField"), "an Event")
            seen["trouble"] = [line for it in subject.daemons.values() for line in it.last_lines(1000) if bad(line)]
            if not Bird.why_missing():
                nodes = [str(lab.network.hosts[it].address) for it in lab.nodes]
                with open_router(Bird, lab.client, [*map(Neighbor, nodes)]) as router:
                    create(
                        kubectl,
                        pool("routed", f"{ROUTED}/32", autoAssign=False),
                        make("BGPPeer", "r", myASN=NODE_AS, peerASN=ROUTER_AS, peerAddress=str(lab.client.address)),
                        make("BGPAdvertisement", "b", ipAddressPools=["routed"], communities=["65000:7"]),
                    )
                    assert ask_for(kubectl, "routed") == ROUTED
                    eventually(lambda: router.paths(f"{ROUTED}/32").keys() == set(nodes), "a route of each node")
                    assert all("65000:7" in it.communities for it in router.paths(f"{ROUTED}/32").values())
            shown = {it: kubectl.get(SERVICES, *it)["status"]["loadBalancer"]["ingress"][0]["ip"] for it in BEFORE}
            seen["kept"] = shown == BEFORE
            seen["refused"] = kubectl.told("Refused") + status(subject)["problems"]
        return seen

    expected = {"new": NEW, "shared": 1, "manual": ["n2"], "silent": [SILENT, []], "kept": True}
    assert sandbox.call(body) == {
        **expected,
        "overview": [["auto", "manual", "silent"], []],
        "refused": [],
        "trouble": [],
    }
