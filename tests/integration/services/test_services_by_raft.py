"""The nodes that serve a cluster's Services elect among themselves, and need the API for news only.

A real API server has first the DaemonSet of a release in which they elected by a Lease, with its rights; then that
of `kubevip manifest daemonset --services`.
"""

from __future__ import annotations

import os
import signal
from functools import partial
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import pytest
import yaml
from tests.support.checkout import ROOT
from tests.support.k8s.lab_cluster import (
    OTHER_VIP,
    VIP,
    Kubectl,
    addresses,
    cluster_of,
    configure,
    manifests,
    run_daemonset,
    service,
    slice_of,
    status,
)
from tests.support.lab_hosts import eventually

from kubevip.status import list_unready_reasons
from kubevip_k8s import ENDPOINT_SLICES, NODES, SERVICES
from kubevip_k8s.leases import RAFT_HOLDER
from kubevip_k8s.testing import CLUSTER_ROLES, ROLES
from kubevip_lab._network import sandbox
from kubevip_lab._subjects.kubevip import Kubevip
from kubevip_lab._watch.pinger import Pinger, open_pinger

pytestmark = [pytest.mark.netns, pytest.mark.slow, pytest.mark.timeout(300)]  # of it, a minute is needed


RELEASED = ROOT / "tests/plugins/control_plane/released/19-services.yaml"


def pods(directory: Path, network: Any, plan: Any, kubectl: Kubectl) -> Kubevip:
    """Apply what a release printed, and run its Pods."""
    return run_daemonset(network, plan, directory, kubectl, list(yaml.safe_load_all(RELEASED.read_text())))


def update(directory: Path, subject: Kubevip, kubectl: Kubectl, pinger: Pinger) -> None:
    """Apply what the command prints now, and replace one Pod after the other."""
    printed = manifests("daemonset", "--services")
    kubectl.apply([each for each in printed if each["kind"] == "Secret"])  # the release had none
    for each in printed:
        if (resource := {"Role": ROLES, "ClusterRole": CLUSTER_ROLES}.get(each["kind"])) is not None:
            metadata = each["metadata"]
            kubectl.change(resource, metadata.get("namespace", ""), metadata["name"], {"rules": each["rules"]})
    replace_pods(directory, subject, pinger, printed)


def replace_pods(directory: Path, subject: Kubevip, pinger: Pinger, printed: list[Any]) -> None:
    for node, daemon in subject.daemons.items():
        assert daemon.pid is not None
        os.kill(daemon.pid, signal.SIGTERM)
        assert pinger.pump(20, lambda daemon=daemon: daemon.pid is None)
        configure(directory, subject, node, printed)
        daemon.start()
        eventually(
            lambda node=node: pinger.pump(0.2) or not list_unready_reasons(status(subject, node)), f"{node} to be ready"
        )


def count_voters(subject: Kubevip) -> int:
    members = [row for it in status(subject, "n1")["elections"] for row in it.get("members") or ()]
    return sum(row["state"] in ("leader", "follower") for row in members)


def test_services_outlive_an_update_and_the_api(tmp_path: Path) -> None:
    """The update is from Leases. A node is killed and comes back while the API is away; then the API has news."""

    def body() -> dict[str, Any]:
        seen: dict[str, Any] = {}
        with cluster_of(3, tmp_path, partial(pods, tmp_path)) as (lab, subject, kubectl):
            hosts = lab.network.hosts

            def holders(address: str = VIP) -> list[str]:
                return [node for node in lab.nodes if address in addresses(hosts[node])]

            def election(node: str = "n1") -> Any:
                found = status(subject, node)["elections"]
                return found[0] if found else {}

            kubectl.create(SERVICES, "shop", service("web", ("http", 80), type="LoadBalancer", loadBalancerIP=VIP))
            eventually(holders, "a holder by the Lease")
            with open_pinger(lab.client, [ip_address(VIP)]) as pinger:
                pinger.pump(1)
                pinger.watch_over(pinger.holders[0])
                update(tmp_path, subject, kubectl, pinger)
                eventually(lambda: pinger.pump(0.2) or holders(), "a holder by raft")
                seen["two holders"] = pinger.doubles
            eventually(lambda: count_voters(subject) == 3, "three that vote")
            lines = [line for daemon in subject.daemons.values() for line in daemon.last_lines(1000)]
            seen["warnings of those that join"] = [it for it in lines if " WARNING " in it and "not a member" in it]
            (cordoned,) = eventually(holders, "a holder")
            kubectl.change(NODES, "", cordoned, {"spec": {"unschedulable": True}})
            (holder,) = eventually(lambda: cordoned not in (now := holders()) and now, "a holder that is not cordoned")
            files = [tmp_path / node / "cluster.jsonl" for node in lab.nodes]
            eventually(lambda: all(RAFT_HOLDER in it.read_text() for it in files), "a memory of whose the Lease is")

            lab.network.cut("api")
            subject.daemons[holder].kill()
            lab.network.forget_addresses(holder)
            (successor,) = eventually(holders, "a successor")
            seen["another one holds"] = successor != holder
            subject.daemons[holder].start()
            eventually(lambda: status(subject, holder)["vips"], "what the node knew")
            seen["who is back knows its group"] = (
                eventually(lambda: election(holder).get("leader"), "a leader") in lab.nodes
            )

            lab.network.restore("api")
            kubectl.create(
                SERVICES, "shop", service("new", ("http", 80), type="LoadBalancer", loadBalancerIP=OTHER_VIP)
            )
            seen["news"] = len(eventually(partial(holders, OTHER_VIP), "the address of a new Service"))
            seen["one holder"] = len(holders())

            kubectl.delete(NODES, "", holder)
            subject.daemons[holder].kill()
            eventually(lambda: len(election(successor)["members"]) == 2, "the deleted node to leave the group")
        return seen

    assert sandbox.call(body) == {
        "two holders": [],
        "warnings of those that join": [],
        "another one holds": True,
        "who is back knows its group": True,
        "news": 1,
        "one holder": 1,
    }


@pytest.mark.long
def test_spreading_is_switched_without_two_holders(tmp_path: Path) -> None:
    """It is switched on and off again. Afterwards Events tell of an endpoint without kubevip, and of a lost quorum."""
    plain, spread = (manifests("daemonset", "--services", "--timing", "relaxed", *it) for it in ((), ("--spread",)))
    wanted = [ip_address(VIP) + number for number in range(6)]

    def install(network: Any, plan: Any, kubectl: Kubectl) -> Kubevip:
        return run_daemonset(network, plan, tmp_path, kubectl, plain)

    def body() -> list[float]:
        with cluster_of(3, tmp_path, install, is_fake=True) as (lab, subject, kubectl):
            for number, address in enumerate(wanted):
                asked = service(f"web{number}", ("http", 80), type="LoadBalancer", loadBalancerIP=str(address))
                kubectl.create(SERVICES, "shop", asked)
            local = {"type": "LoadBalancer", "loadBalancerIP": "10.77.0.110", "externalTrafficPolicy": "Local"}
            kubectl.create(SERVICES, "shop", service("local", ("http", 80), **local))
            endpoints = slice_of("local", "http", "10.244.9.2")
            endpoints["endpoints"][0]["nodeName"] = "n9"
            kubectl.create(ENDPOINT_SLICES, "shop", endpoints)

            with open_pinger(lab.client, wanted) as pinger:

                def count_holders() -> int:
                    pinger.pump(0.2)
                    return 0 if pinger.unanswered() else len(set(pinger.holders))

                eventually(lambda: count_holders() == 1, "one holder of all addresses")
                eventually(lambda: count_voters(subject) == 3, "three that vote")
                replace_pods(tmp_path, subject, pinger, spread)
                eventually(lambda: count_holders() > 1, "spread addresses")
                replace_pods(tmp_path, subject, pinger, plain)
                eventually(lambda: count_holders() == 1, "one holder again")
            eventually(lambda: kubectl.told("NoHolder", "on a node with an endpoint (n9)"), "an Event of the endpoint")
            for node in ("n2", "n3"):
                subject.daemons[node].kill()
            eventually(lambda: kubectl.told("NoHolder", f"{VIP} has no known holder"), "an Event of the quorum")
            return pinger.doubles

    assert sandbox.call(body) == []
