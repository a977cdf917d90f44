"""`kubevip manager` in the place of kube-vip: its variables, its role and its leftovers, beside an API server."""

from __future__ import annotations

import os
import signal
import socket
import sys
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from ipaddress import IPv4Network
from pathlib import Path

import pytest
from tests.integration.kube_vip.roles import NODE_RULES, ROUTED_API, ROUTED_WEB
from tests.support import lab_hosts
from tests.support.k8s.lab_cluster import OTHER_VIP, VIP, addresses, cluster_of, get, run_pods, service
from tests.support.lab_hosts import eventually
from tests.support.networks.routed import kernel_routes, run
from tests.support.servers.routers import Bird

from kubevip.control import Client
from kubevip_k8s import ENDPOINT_SLICES, LEASES, NODES, SERVICES
from kubevip_lab._network import sandbox
from kubevip_lab._network.host import DEVICE
from kubevip_lab._subjects.bird import NODE_AS, ROUTER, ROUTER_ADDRESS, ROUTER_AS, make_bird, open_router

pytestmark = [pytest.mark.netns, pytest.mark.slow]

READ = ["list", "get", "watch"]
#: The rights that kube-vip publishes.
RULES = [
    {"apiGroups": [""], "resources": ["services/status"], "verbs": ["update"]},
    {"apiGroups": [""], "resources": ["services", "endpoints"], "verbs": [*READ, "update"]},
    {"apiGroups": [""], "resources": ["nodes"], "verbs": [*READ, "update", "patch"]},
    {"apiGroups": ["coordination.k8s.io"], "resources": ["leases"], "verbs": [*READ, "update", "create"]},
    {"apiGroups": ["discovery.k8s.io"], "resources": ["endpointslices"], "verbs": [*READ, "update"]},
    {"apiGroups": [""], "resources": ["pods"], "verbs": ["list"]},
]
VARIABLES = {"vip_arp": "true", "cp_enable": "true", "address": VIP, "vip_interface": DEVICE, "svc_enable": "true"}
VARIABLES |= {"vip_leaderelection": "true", "vip_leaseduration": "5", "vip_renewdeadline": "3", "vip_retryperiod": "1"}


def prepare_pods(network, plan, directory, kubectl, variables):
    """Prepare a DaemonSet's Pods under kube-vip's role, with two capabilities and a root that cannot be written."""
    account = {"name": "kube-vip", "namespace": "kube-system"}
    role = {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "kube-vip"}
    binding = {"roleRef": role, "subjects": [{"kind": "ServiceAccount", **account}]}
    kubectl.apply(
        [
            {"kind": "ServiceAccount", "metadata": account},
            {"kind": "ClusterRole", "metadata": {"name": "kube-vip"}, "rules": RULES},
            {"kind": "ClusterRoleBinding", "metadata": {"name": "kube-vip"}, **binding},
        ]
    )
    for name, address in plan.nodes.items():
        kubectl.create(NODES, "", {"metadata": {"name": name, "labels": {"node-role.kubernetes.io/control-plane": ""}}})
        known = {"status": {"addresses": [{"type": "InternalIP", "address": str(address)}]}}
        kubectl.ask("PATCH", NODES.path(name=name, subresource="status"), known, "application/merge-patch+json")
    container = {"args": [], "env": [{"name": name, "value": value} for name, value in variables.items()]}
    template = {"spec": {"serviceAccountName": "kube-vip", "containers": [container]}}
    subject = run_pods(
        network, plan, directory, kubectl, {"metadata": account, "spec": {"template": template}}, "kube-vip"
    )
    for name, daemon in subject.daemons.items():
        (memory := directory / name).mkdir()
        mounts = f"mount --bind {memory} /dev/shm && mount -t tmpfs -o ro tmpfs /var/lib && mount -t tmpfs x /etc"
        mounts += " && echo root:x:0:0::/root:/bin/sh >/etc/passwd"  # as in the image
        confined = f"setpriv --bounding-set -all,+net_admin,+net_raw {sys.executable} -m kubevip_keeper manager"
        daemon.arguments = ["sh", "-c", f"mount --make-rprivate / && {mounts} && exec {confined}"]
        daemon.environment = {key: it for key, it in daemon.environment.items() if key != "KUBEVIP_STATE_DIR"}
        daemon.environment["HOME"] = "/nonexistent"
        subject.state[name] = memory / "kubevip-kv-cpsvc"
    return subject


def test_manager_takes_over_from_a_killed_kube_vip(tmp_path: Path) -> None:
    """kube-vip held both addresses on n1. The Service's only Pod is on n2, and asks for egress. Port 2112 is taken."""
    more = {"svc_election": "true", "enable_node_labeling": "true", "enable_service_security": "true"}
    more |= {"lb_enable": "true", "health_check_port": "2113"}
    taken = []

    def make(network, plan, kubectl):
        for namespace, name in (("kube-system", "plndr-cp-lock"), ("shop", "kubevip-web")):
            spec = {"holderIdentity": "n1", "leaseDurationSeconds": 5, "leaseTransitions": 1}
            kubectl.create(LEASES, namespace, {"metadata": {"name": name}, "spec": spec})
        with network.hosts["n2"].entered():
            taken.append(socket.create_server(("", 2112)))
        for address in (VIP, OTHER_VIP):
            lab_hosts.output(network.hosts["n1"], "ip", "address", "add", address, "dev", DEVICE)
        metadata = {"annotations": {"kube-vip.io/loadbalancerIPs": OTHER_VIP, "kube-vip.io/egress": "true"}}
        web = service("web", ("http", 80), type="LoadBalancer", externalTrafficPolicy="Local", metadata=metadata)
        kubectl.create(SERVICES, "shop", web)
        listed = {"metadata": {"name": "web-1", "labels": {"kubernetes.io/service-name": "web"}}, "addressType": "IPv4"}
        kubectl.create(
            ENDPOINT_SLICES, "shop", {**listed, "endpoints": [{"addresses": ["10.244.1.5"], "nodeName": "n2"}]}
        )
        return prepare_pods(network, plan, tmp_path, kubectl, VARIABLES | more)

    def body():
        with cluster_of(2, tmp_path, make) as (lab, subject, kubectl):
            hosts = {name: lab.network.hosts[name] for name in subject.daemons}

            def holders(address):
                return [name for name, host in hosts.items() if address in addresses(host)]

            def labelled():
                nodes = [it["metadata"] for it in kubectl.ask("GET", NODES.path())["items"]]
                return [it["name"] for it in nodes if it["labels"].get("kube-vip.io/has-ip") == VIP]

            def lease():
                return kubectl.get(LEASES, "kube-system", "plndr-cp-lock")["spec"]["holderIdentity"]

            def rules(name, agent):
                return lab_hosts.output(hosts[name], "nft", "list", "table", "inet", f"kubevip_{agent}_kv_cpsvc")

            eventually(lambda: kubectl.ingress("web") and holders(OTHER_VIP) == ["n2"], "the Service's address")
            eventually(lambda: labelled() and labelled() == holders(VIP), "one labelled holder")
            eventually(lambda: f"to {OTHER_VIP}" in rules("n2", "egress"), "egress on the Pod's node")
            assert f"tcp . 80 . {OTHER_VIP}" in rules("n2", "port_filter")
            assert kubectl.get(LEASES, "shop", "kubevip-web")["spec"]["holderIdentity"].startswith("n2_")
            with hosts["n2"].entered(), closing(HTTPConnection("127.0.0.1", 2113, timeout=20)) as probe:
                probe.request("GET", "/healthz")
                assert probe.getresponse().status == 200

            (first,), identity = holders(VIP), lease()
            status = Client(subject.state[first]).request("status")
            assert [it["name"] for it in status["listeners"] if it["is_listening"]] == ["API servers at api"]
            os.kill(subject.control_process(first), signal.SIGKILL)
            eventually(lambda: lease() not in (identity, "") and len(holders(VIP)) == 1, "a holder after the crash")

            (holder,) = holders(VIP)
            os.kill(subject.daemons[holder].pid, signal.SIGTERM)
            assert subject.daemons[holder].wait(20) == 0
            eventually(lambda: labelled() == holders(VIP) == sorted(hosts.keys() - {holder}), "the other node")
            return lab_hosts.output(hosts[holder], "nft", "list", "ruleset"), addresses(hosts[holder])

    assert sandbox.call(body) == ["", []]
    log = "".join((tmp_path / f"{name}.log").read_text() for name in ("n1", "n2"))
    assert [
        line for line in log.splitlines() if any(it in line for it in ("forbidden", "Traceback", "not released"))
    ] == []


ROUTING = {
    "bgp": {
        "bgp_enable": "true",
        "vip_interface": "lo",
        "bgp_routerinterface": DEVICE,
        "bgp_as": str(NODE_AS),
        "bgp_peers": f"{ROUTER_ADDRESS}:{ROUTER_AS}::false",
    },
    "table": {"vip_routingtable": "true", "vip_cleanroutingtable": "true"},
}
#: A node's own BIRD, which announces the routes of kube-vip's table.
TABLE_TO_ROUTER = f"""
protocol kernel {{ kernel table 198; learn; ipv4 {{ import all; }}; }}
protocol bgp {{
  local as {NODE_AS}; neighbor {ROUTER_ADDRESS} as {ROUTER_AS}; connect delay time 1;
  ipv4 {{ import none; export all; }};
}}
"""


@pytest.mark.long
@pytest.mark.skipif(bool(Bird.why_missing()), reason=Bird.why_missing())
@pytest.mark.parametrize(
    ("mode", "elected", "shared"), [("bgp", ROUTED_API, ROUTED_WEB), ("table", ROUTED_WEB, ROUTED_API)]
)
def test_client_reaches_the_addresses_through_a_router(tmp_path: Path, mode: str, elected: str, shared: str) -> None:
    """As with kube-vip, one node announces `elected`, and all announce `shared`.

    kube-vip left the control plane's address on n1. An API server fails, and then a Pod stops.
    """
    variables = VARIABLES | {"vip_arp": "false", "address": ROUTED_API} | ROUTING[mode]
    stack = ExitStack()

    def make(network, plan, kubectl):
        stack.enter_context(open_router(network, plan, tmp_path, [IPv4Network("192.0.2.0/24")]))
        for name in plan.nodes:
            host = network.hosts[name]
            run(host, "nft", "-f", "-", text=NODE_RULES)
            with host.entered():
                Path("/proc/sys/net/ipv4/conf", DEVICE, "route_localnet").write_text("1")
            server = host.start([sys.executable, "-m", "kubevip_lab._programs.backend", name, "0.0.0.0", "80", "load"])
            stack.callback(server.wait)
            stack.callback(server.kill)
            if mode == "table":
                bird = make_bird(host, tmp_path, TABLE_TO_ROUTER)
                bird.start()
                stack.callback(bird.kill)
        run(network.hosts["n1"], "ip", "address", "add", ROUTED_API, "dev", variables["vip_interface"])
        if mode == "table":
            run(network.hosts["n1"], "ip", "route", "add", ROUTED_API, "dev", DEVICE, "table", "198", "proto", "248")
        metadata = {"annotations": {"kube-vip.io/loadbalancerIPs": ROUTED_WEB}}
        kubectl.create(SERVICES, "shop", service("web", ("http", 80), type="LoadBalancer", metadata=metadata))
        return prepare_pods(network, plan, tmp_path, kubectl, variables)

    def body():
        with stack, cluster_of(2, tmp_path, make) as (lab, subject, kubectl):
            hosts, nodes = lab.network.hosts, set(lab.nodes)

            def serving(address):
                """Return the nodes that the router leads to, once the client has reached just these."""
                hops = kernel_routes(hosts[ROUTER]).get(address, ())
                routed = {it for it in nodes if str(hosts[it].address) in hops}
                return routed if routed and {get(lab.client, 80, address) for _ in range(30)} == routed else set()

            eventually(lambda: serving(shared) == nodes, "both nodes behind the router")
            eventually(lambda: len(serving(elected)) == 1, "one node behind the router")
            assert eventually(lambda: kubectl.ingress("web"), "a status")[0]["ip"] == ROUTED_WEB

            failed = min(eventually(lambda: serving(ROUTED_API), "a node of the control plane"))
            run(hosts[failed], "nft", "delete table ip apiserver")
            eventually(lambda: serving(ROUTED_API) == nodes - {failed}, "the node whose API server answers")
            run(hosts[failed], "nft", "-f", "-", text=NODE_RULES)
            eventually(lambda: serving(shared) == nodes, "both nodes again")

            stopped = min(eventually(lambda: serving(elected), "a holder"))
            os.kill(subject.daemons[stopped].pid, signal.SIGTERM)
            assert subject.daemons[stopped].wait(20) == 0
            eventually(lambda: serving(elected) == serving(shared) == nodes - {stopped}, "a takeover")
            return kernel_routes(hosts[stopped], "198"), ROUTED_API in lab_hosts.addresses(hosts[stopped])

    assert sandbox.call(body) == [{}, False]
    log = "".join((tmp_path / f"{name}.log").read_text() for name in ("n1", "n2"))
    assert [line for line in log.splitlines() if "forbidden" in line or "Traceback" in line] == []
