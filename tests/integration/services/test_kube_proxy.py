"""kubevip's listeners beside a real kube-proxy, with a real API server."""

from __future__ import annotations

import os
import signal
import sys
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any

import pytest
from tests.integration.services.pool import POOL, make_daemonset
from tests.support import lab_hosts
from tests.support.k8s.kube_proxy import kube_proxies
from tests.support.k8s.lab_cluster import BACKENDS, VIP, Kubectl, cluster_of, get, service, slice_of, status, stop
from tests.support.lab_hosts import eventually

from kubevip_k8s import ENDPOINT_SLICES, ENDPOINTS, SERVICES
from kubevip_lab._network import sandbox
from kubevip_lab._network.lab import BACKEND_PORT
from kubevip_lab._subjects.kubevip import Kubevip, prepare_kubevip

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

FENCE = "kubevip_fence_kube_svc"

pytestmark = [pytest.mark.netns, pytest.mark.slow, pytest.mark.apiserver, pytest.mark.kubeproxy]


def make_nodes(directory: Path) -> Callable[[Any, Any, Kubectl], Kubevip]:
    """Have kubevip balance over other endpoints than kube-proxy, so that the answer tells who did."""

    def make(network: Any, plan: Any, kubectl: Kubectl) -> Kubevip:
        file = directory / "config.yaml"
        source = f"balance: kubevip, endpoints: endpoints, writeStatus: false, kubeconfig: {directory}/api/kubeconfig"
        file.write_text(f"apiVersion: kubevip/v1\nsources: {{k8s: {{{source}}}}}\n")
        subject = prepare_kubevip(network, plan, directory, config=file)
        for daemon in subject.daemons.values():
            daemon.arguments = ["k8s,arp,tcp,starboard" if it == "raft,arp,tcp" else it for it in daemon.arguments]
        return subject

    return make


def test_starboard_leads_past_kube_proxy(tmp_path: Path) -> None:
    """Without it the listener gets nothing: from the network, from the holder and from another node, in both modes."""

    def body() -> dict[str, Any]:
        seen: dict[str, Any] = {}
        with cluster_of(2, tmp_path, make_nodes(tmp_path)) as (lab, subject, kubectl):
            nodes = [lab.network.hosts[name] for name in lab.nodes]
            config = tmp_path / "config.yaml"
            without = config.read_text()

            def answers() -> list[str]:
                return [get(host, 80) for host in (lab.client, *nodes)]

            def used() -> list[str]:
                """Return the backends of starboard on both nodes."""
                agents = (it for node in lab.nodes for it in status(subject, node)["agents"])
                return [it["detail"].get("backend") for it in agents if it["name"] == "starboard"]

            def configure(text: str, backends: list[str]) -> None:
                config.write_text(text)
                for daemon in subject.daemons.values():
                    assert daemon.pid is not None
                    os.kill(daemon.pid, signal.SIGHUP)
                eventually(lambda: used() == backends * 2, "the agents")

            web = service("web", ("http", 80), type="LoadBalancer", loadBalancerIP=VIP)
            kubectl.create(SERVICES, "shop", web)
            balanced = {"addresses": [{"ip": BACKENDS["b2"]}], "ports": [{"name": "http", "port": BACKEND_PORT}]}
            kubectl.create(ENDPOINTS, "shop", {"metadata": {"name": "web"}, "subsets": [balanced]})
            kubectl.create(ENDPOINT_SLICES, "shop", slice_of("web", "http", BACKENDS["b1"]))
            # as a cloud provider writes it that knows nothing of `ipMode`
            kubectl.change(SERVICES, "shop", "web/status", {"status": {"loadBalancer": {"ingress": [{"ip": VIP}]}}})
            for mode in ("iptables", "nftables"):
                eventually(lambda: answers() == ["b2"] * 3, "kubevip's listener")
                with kube_proxies(nodes, mode, tmp_path / "api" / "kubeconfig", kubectl, tmp_path):
                    eventually(lambda: answers() == ["b1"] * 3, "kube-proxy's rules")
                    configure(without + "agents: {starboard: {ranges: [10.77.0.96/28]}}\n", ["nftables"])
                    seen[mode] = answers()
                configure(without, [])
                for node in nodes:
                    lab_hosts.output(node, "nft", "flush", "ruleset")  # what kube-proxy left
        return seen

    assert sandbox.call(body) == {"iptables": ["b2"] * 3, "nftables": ["b2"] * 3}


@pytest.mark.long
@pytest.mark.parametrize(("mode", "balance"), [("iptables", "kube-proxy"), ("nftables", "kubevip")])
def test_service_answers_beside_kube_proxy(mode: str, balance: str, tmp_path: Path) -> None:
    """The whole way: the objects of the manifest, a Service, its address, answers from everywhere, and nothing left."""

    def body() -> dict[str, Any]:
        seen: dict[str, Any] = {}
        with cluster_of(2, tmp_path, make_daemonset(tmp_path, "--balance", balance)) as (lab, _, kubectl):
            nodes = [lab.network.hosts[name] for name in lab.nodes]

            def is_left(address: str) -> bool:
                fences = [lab_hosts.output(node, "nft", "list", "table", "inet", FENCE) for node in nodes]
                return any(address in it for it in (*fences, *map(lab_hosts.addresses, nodes)))

            with kube_proxies(nodes, mode, tmp_path / "api" / "kubeconfig", kubectl, tmp_path):
                kubectl.create(SERVICES, "shop", service("web", ("http", 80), type="LoadBalancer"))
                kubectl.create(ENDPOINT_SLICES, "shop", slice_of("web", "http", BACKENDS["b1"]))
                seen["status"] = eventually(lambda: kubectl.ingress("web"), "a status")
                address = seen["status"][0]["ip"]
                eventually(lambda: [get(host, 80, address) for host in (lab.client, *nodes)], "answers from everywhere")
                kubectl.delete(SERVICES, "shop", "web")
                eventually(lambda: not is_left(address), "nothing left of the Service")
        return seen

    mode_of_address = {"kube-proxy": "VIP", "kubevip": "Proxy"}[balance]
    assert sandbox.call(body) == {"status": [{"ip": POOL[0], "ipMode": mode_of_address}]}


@pytest.mark.long
def test_service_has_one_holder_in_ipvs_mode(tmp_path: Path) -> None:
    """Every node has the address, as kube-proxy does it there, and serves it; also one on which kubevip has stopped."""

    def body() -> dict[str, Any]:
        seen: dict[str, Any] = {}
        make = make_daemonset(tmp_path, "--balance", "kube-proxy")
        with cluster_of(2, tmp_path, make) as (lab, subject, kubectl), ExitStack() as stack:
            nodes = [lab.network.hosts[name] for name in lab.nodes]
            for node in nodes:
                lab_hosts.output(node, "ip", "link", "add", "kube-ipvs0", "type", "bridge")
                # in the place of IPVS, which this kernel may lack
                arguments = [sys.executable, "-P", "-m", "kubevip_lab._programs.backend", node.name, "0.0.0.0", "80"]
                server = node.start(arguments)
                stack.callback(server.wait)
                stack.callback(server.kill)

            def holders() -> list[str]:
                found = [lab_hosts.output(node, "ip", "-brief", "address", "show", "dev", "e0") for node in nodes]
                return [node.name for node, shown in zip(nodes, found, strict=True) if f"{POOL[0]}/32" in shown]

            def served_by(expected: str) -> bool:
                lab_hosts.output(lab.client, "ip", "neighbour", "flush", "all")  # so that it asks who has the address
                return get(lab.client, 80, POOL[0]) == expected

            kubectl.create(SERVICES, "shop", service("web", ("http", 80), type="LoadBalancer"))
            kubectl.create(ENDPOINT_SLICES, "shop", slice_of("web", "http", BACKENDS["b1"]))
            eventually(lambda: kubectl.ingress("web"), "a status")
            for node in nodes:
                lab_hosts.output(node, "ip", "address", "add", f"{POOL[0]}/32", "dev", "kube-ipvs0")
            (first,) = eventually(holders, "a holder")
            (second,) = {*lab.nodes} - {first}
            seen["by the holder"] = [served_by(first) for _ in range(10)]
            seen["on each node"] = [get(node, 80, POOL[0]) == node.name for node in nodes]
            stop(subject.daemons[first])
            eventually(lambda: holders() == [second], "another holder")
            seen["by the next one"] = [served_by(second) for _ in range(10)]
        return seen

    assert sandbox.call(body) == {
        "by the holder": [True] * 10,
        "on each node": [True] * 2,
        "by the next one": [True] * 10,
    }
