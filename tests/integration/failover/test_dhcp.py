"""Addresses from dnsmasq: for a file, and for Services."""

import sys
from contextlib import ExitStack
from functools import partial
from ipaddress import IPv4Address

import pytest
import yaml
from tests.integration.dhcp_server import DNSMASQ, serving
from tests.support import lab_hosts
from tests.support.k8s.lab_cluster import BACKENDS, cluster_of, get, manifests, run_daemonset, service, status
from tests.support.lab_hosts import eventually
from tests.support.waiting import wait_until

from kubevip.control import Client
from kubevip_k8s import SERVICES
from kubevip_k8s.pools import LEASED, condition_of
from kubevip_lab._network import sandbox
from kubevip_lab._network.daemon import Daemon
from kubevip_lab._network.host import DEVICE
from kubevip_lab._network.lab import BACKEND_PORT, open_lab, plan
from kubevip_lab._subjects.kubevip import Kubevip

pytestmark = [pytest.mark.netns, pytest.mark.slow, pytest.mark.skipif(not DNSMASQ, reason="dnsmasq is not installed")]

FIRST, SECOND = "10.77.0.150", "10.77.0.160"


def run_nodes(folder, network, lab_plan):
    members = [{"name": name, "address": str(address)} for name, address in lab_plan.nodes.items()]
    backends = [{"address": BACKENDS["b1"], "port": BACKEND_PORT}]
    config = {
        "apiVersion": "kubevip/v1",
        "elections": {"raft": {"members": members, "timing": {"heartbeat": "200ms", "promise": "2s"}}},
        "sources": {"dhcp": {"addresses": [{"name": "web", "hostName": "shop.example.com", "interface": DEVICE}]}},
        "loadBalancers": [{"name": "web", "type": "tcp", "port": 80, "bindTo": ["web"], "backends": backends}],
    }
    (folder / "config.yaml").write_text(yaml.safe_dump(config))
    subject = Kubevip()
    for node in lab_plan.nodes:
        subject.state[node] = folder / node
        arguments = [sys.executable, "-m", "kubevip_keeper", "run", f"--config={folder}/config.yaml", "--insecure"]
        arguments += [f"--state-dir={folder / node}", f"--node={node}", "--plugins=dhcp,raft,arp,tcp"]
        subject.daemons[node] = Daemon(host=network.hosts[node], arguments=arguments, log=folder / f"{node}.log")
    return subject


def test_address_of_a_file_outlives_holder_and_server(tmp_path):
    """The holder dies and restarts while the server is down; then a server refuses the renewal."""

    def body():
        seen = {}
        with open_lab(plan(nodes=3, backends=1), partial(run_nodes, tmp_path)) as lab:
            subject, server = lab.subject, lab.network.add_host("dhcp", IPv4Address("10.77.0.9"))

            def holders(address):
                return [node for node in lab.nodes if address in lab_hosts.addresses(lab.network.hosts[node])]

            def all_know(address):
                return all([it["address"] for it in status(subject, node)["vips"]] == [address] for node in lab.nodes)

            with serving(server, tmp_path, FIRST) as leases:
                seen["answer"] = eventually(lambda: get(lab.client, 80, FIRST), "an answer")
                eventually(lambda: all_know(FIRST), "a lease on every node")
                wait_until(subject.trouble, "")
                seen["leases"] = [line.split()[2:4] for line in leases.read_text().splitlines()]
            (holder,) = holders(FIRST)
            eventually(lambda: any((tmp_path / holder).rglob("02:*[!w]")), "a stored lease")
            subject.daemons[holder].kill()
            lab.network.forget_addresses(holder)
            seen["successor"] = eventually(lambda: get(lab.client, 80, FIRST), "an answer of the successor")
            subject.daemons[holder].start()
            eventually(lambda: all_know(FIRST), "the stored lease")
            with (tmp_path / "config.yaml").open("a") as file:
                file.write("groups: {web: {election: raft}}\n")
            Client(subject.state[holder]).request("reload", {"wait": True})
            seen["refused"] = status(subject, holder)["config"]["refused"]
            with serving(server, tmp_path, SECOND):
                eventually(lambda: holders(SECOND) and not holders(FIRST), "the next address alone")
            seen["errors"] = [it for it in subject.daemons[holder].last_lines(1000) if " ERROR " in it]
        return seen

    assert sandbox.call(body) == {
        "answer": "b1",
        "leases": [[FIRST, "shop"]],
        "successor": "b1",
        "refused": None,
        "errors": [],
    }


@pytest.mark.long
def test_service_gets_a_lease_and_gives_it_back(tmp_path):
    """With the manifest's rights. The Service is deleted while nobody holds its address: it has no Pod."""

    def make(network, lab_plan, kubectl):
        printed = manifests("daemonset", "--services", "--dhcp", "--interface", DEVICE)
        return run_daemonset(network, lab_plan, tmp_path, kubectl, printed)

    def body():
        with (
            cluster_of(1, tmp_path, make) as (lab, _, kubectl),
            ExitStack() as stack,
        ):
            leases = stack.enter_context(
                serving(lab.network.add_host("dhcp", IPv4Address("10.77.0.9")), tmp_path, FIRST)
            )
            metadata = {"annotations": {"kube-vip.io/loadbalancerHostname": "shop"}}
            wanted = {"type": "LoadBalancer", "loadBalancerIP": "0.0.0.0"}
            kubectl.create(SERVICES, "shop", service("web", ("http", 80), **wanted, metadata=metadata))
            ingress = eventually(lambda: kubectl.ingress("web"), "a status")
            lease = leases.read_text().split()[2:4]
            kubectl.change(SERVICES, "shop", "web", {"spec": {"externalTrafficPolicy": "Local"}})
            eventually(lambda: FIRST not in lab_hosts.addresses(lab.network.hosts["n1"]), "no holder")
            kubectl.delete(SERVICES, "shop", "web")
            eventually(lambda: not leases.read_text(), "the release")
            kubectl.create(SERVICES, "shop", service("next", ("http", 80), **wanted))
            eventually(lambda: kubectl.ingress("next"), "the same address for the next Service")
            kubectl.change(SERVICES, "shop", "next", {"spec": {"loadBalancerIP": None}})
            eventually(lambda: not condition_of(kubectl.get(SERVICES, "shop", "next"), LEASED), "no condition")
        return ingress[0]["ip"], lease

    assert sandbox.call(body) == [FIRST, [FIRST, "shop"]]
