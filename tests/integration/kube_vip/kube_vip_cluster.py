"""A dual-stack cluster for the Pods of kube-vip's manifests: the real API server, kube-proxy, a Pod on each node."""

import os
import signal
import socket
import sys
import traceback
from contextlib import ExitStack, contextmanager
from pathlib import Path

from attrs import evolve
from tests.support import lab_hosts
from tests.support.k8s.kube_proxy import kube_proxies
from tests.support.k8s.lab_cluster import Kubectl
from tests.support.lab_hosts import eventually
from tests.support.networks.ipv6 import wait_for_local_routes
from tests.support.networks.routed import run

from kubevip_k8s import ENDPOINT_SLICES, ENDPOINTS, LEASES, NAMESPACES, SERVICES
from kubevip_lab._network import sandbox
from kubevip_lab._network.daemon import Daemon
from kubevip_lab._network.host import DEVICE
from kubevip_lab._network.network import SUBNET, _new_namespace, open_network
from kubevip_lab._subjects.api_server import ADDRESS, PORT, open_api_server

NODES, POD_NETWORKS = ("n1", "n2"), "10.244.0.0/16,fd00:244::/56"
#: An application that says its name to each client, in both families.
ANSWER = """
import contextlib, socket, sys
server = socket.create_server(("", 8080), family=socket.AF_INET6, dualstack_ipv6=True)
while True:
    with contextlib.suppress(OSError), server.accept()[0] as client:
        client.sendall(sys.argv[1].encode())
"""
#: A container with a read-only root and two capabilities, on a machine whose host name is not the Node's.
CONTAINER = """
set -e; mount --make-rprivate /; hostname "$vip_nodename-machine"
mount -t tmpfs x /run; mkdir -p /run/secrets/kubernetes.io; cp -r "$1" /run/secrets/kubernetes.io/serviceaccount
mount -t tmpfs x /dev/shm; mount -t tmpfs -o ro x /var/lib
mount -t tmpfs x /etc; echo root:x:0:0::/root:/bin/sh >/etc/passwd
exec setpriv --bounding-set -all,+net_admin,+net_raw "$2" -m kubevip_keeper manager
"""


def pod_addresses(node):
    return f"10.244.{node[1]}.2", f"fd00:244:0:{node[1]}::2"


def rule(resources, verbs):
    groups = {"leases": "coordination.k8s.io", "endpointslices": "discovery.k8s.io"}
    return {"apiGroups": [groups.get(resources, "")], "resources": resources.split(), "verbs": verbs.split()}


class Cluster:
    """Does the part of the kubelets, of the network plugin and of the controllers. Services are in `shop`."""

    def __init__(self, stack, folder):
        self.folder, self.network = folder, stack.enter_context(open_network())
        self._stack, self._count, self.pods, self.managers = stack, 0, {}, {}
        for at, name in enumerate(("client", *NODES), 10):
            self.network.add_host(name, SUBNET[at])
            self.network.add_ipv6(name)
        self.hosts, self.client = self.network.hosts, self.network.hosts["client"]
        for node in NODES:
            self._add_pod(node)
        server = stack.enter_context(open_api_server(self.network, folder))
        self.kubectl = Kubectl(self.client, server)
        self.kubectl.create(NAMESPACES, "", {"metadata": {"name": "shop"}})
        hosts = [self.hosts[it] for it in NODES]
        stack.enter_context(kube_proxies(hosts, "nftables", server.kubeconfig, self.kubectl, folder))

    def ip(self, host, *commands):
        run(self.hosts.get(host, host), "ip", "-batch", "-", text="\n".join(commands) + "\n")

    def start(self, host, name, *arguments, environment=None):
        daemon = Daemon(host=host, arguments=arguments, log=self.folder / f"{name}.log", environment=environment)
        self._stack.callback(daemon.kill)
        daemon.start()
        return daemon

    def _add_pod(self, node):
        host, (other,) = self.hosts[node], set(NODES) - {node}
        pod = self.pods[node] = evolve(host, name=f"pod-{node}", namespace=_new_namespace())
        with host.netlink() as inside:
            inside.link("add", ifname="pod", kind="veth", peer={"ifname": DEVICE, "net_ns_fd": pod.namespace})
            Path("/proc/sys/net/ipv6/conf/all/forwarding").write_text("1")
        self.ip(node, "link set pod up")
        self.ip(pod, f"link set {DEVICE} up")
        peer = self.hosts[other].address, self.hosts[other].ipv6_address
        for own, far, via, length in zip(
            pod_addresses(node), pod_addresses(other), peer, ("24", "64 nodad"), strict=True
        ):
            gateway = own[:-1] + "1"
            self.ip(node, f"address add {gateway}/{length} dev pod", f"route add {far} via {via}")
            self.ip(pod, f"address add {own}/{length} dev {DEVICE}", f"route add default via {gateway}")
        self.ip(node, f"route add default via {self.client.address}")
        for each in (host, pod):
            with each.entered():
                wait_for_local_routes()
        self.start(pod, pod.name, sys.executable, "-I", "-c", ANSWER, node)

    # kube-vip's Pods

    def grant(self, namespace, everywhere, inside=()):
        """Make the service account of a namespace, with rules for the whole cluster and for that namespace."""
        account = {"name": "kube-vip", "namespace": namespace}
        self.kubectl.apply([{"kind": "ServiceAccount", "metadata": account}])
        for kind, metadata, rules in (("ClusterRole", {"name": namespace}, everywhere), ("Role", account, inside)):
            role = {"apiGroup": "rbac.authorization.k8s.io", "kind": kind, "name": metadata["name"]}
            binding = {"roleRef": role, "subjects": [{"kind": "ServiceAccount", **account}]}
            self.kubectl.apply([{"kind": kind, "metadata": metadata, "rules": list(rules)}])
            self.kubectl.apply([{"kind": f"{kind}Binding", "metadata": metadata, **binding}])
        (folder := self.folder / namespace).mkdir()
        (folder / "token").write_text(self.kubectl.token(namespace, "kube-vip"))
        (folder / "ca.crt").write_bytes(self.kubectl.authority.read_bytes())
        (folder / "namespace").write_text(namespace)

    def run_manager(self, namespace, node, variables):
        given = {"PATH": os.environ["PATH"], "HOME": "/nonexistent", "vip_nodename": node, **variables}
        given |= {"KUBERNETES_SERVICE_HOST": str(ADDRESS), "KUBERNETES_SERVICE_PORT": str(PORT)}
        arguments = ("sh", "-c", CONTAINER, "sh", str(self.folder / namespace), sys.executable)
        return self.start(self.hosts[node], f"manager-{namespace}-{node}", *arguments, environment=given)

    def run_daemonset(self, namespace, variables):
        self.managers = {node: self.run_manager(namespace, node, variables) for node in NODES}

    def stop(self, daemon):
        os.kill(daemon.pid, signal.SIGTERM)
        assert daemon.wait(60) == 0

    @contextmanager
    def without_api(self, node):
        rules = f"chain out {{ type filter hook output priority 0; ip daddr {ADDRESS} reject; }}"
        run(self.hosts[node], "nft", "-f", "-", text=f"table ip cut {{ {rules}; }}\n")
        try:
            yield
        finally:
            run(self.hosts[node], "nft", "delete table ip cut")

    # Services

    def add_service(self, name, nodes=NODES, *, address="", policy="Cluster", is_dual=False, namespace="shop", **notes):
        """Make a Service with Pods on these nodes; return its addresses, which a cloud provider would choose."""
        self._count += 1
        addresses = [address or f"10.77.1.{self._count}", *([f"fd77::1:{self._count}"] if is_dual else [])]
        spec = {"type": "LoadBalancer", "externalTrafficPolicy": policy, "ports": [{"port": 80, "targetPort": 8080}]}
        spec |= {"ipFamilyPolicy": "RequireDualStack"} if is_dual else {}
        notes = {f"kube-vip.io/{key.replace('_', '-')}": it for key, it in notes.items()}
        self.kubectl.create(SERVICES, namespace, {"metadata": {"name": name, "annotations": notes}, "spec": spec})
        self.add_endpoints(name, nodes, namespace)
        self.annotate(name, {"kube-vip.io/loadbalancerIPs": ",".join(addresses)}, namespace)
        return addresses

    def annotate(self, name, notes, namespace="shop"):
        self.kubectl.change(SERVICES, namespace, name, {"metadata": {"annotations": notes}})

    def add_endpoints(self, name, nodes, namespace="shop"):
        self.kubectl.create(ENDPOINTS, namespace, {"metadata": {"name": name}})
        for family in "46":
            metadata = {"name": f"{name}-{family}", "labels": {"kubernetes.io/service-name": name}}
            listed = {"metadata": metadata, "addressType": f"IPv{family}", "ports": [{"name": "", "port": 8080}]}
            self.kubectl.create(ENDPOINT_SLICES, namespace, listed)
        self.place_pods(name, nodes, namespace)

    def remove_endpoints(self, name):
        self.kubectl.delete(ENDPOINTS, "shop", name)
        for family in "46":
            self.kubectl.delete(ENDPOINT_SLICES, "shop", f"{name}-{family}")

    def place_pods(self, name, nodes, namespace="shop"):
        for at, family in enumerate("46"):
            listed = [{"addresses": [pod_addresses(it)[at]], "nodeName": it} for it in nodes]
            self.kubectl.change(ENDPOINT_SLICES, namespace, f"{name}-{family}", {"endpoints": listed})
        subsets = [{"addresses": [{"ip": pod_addresses(it)[0], "nodeName": it}]} for it in nodes]
        self.kubectl.change(ENDPOINTS, namespace, name, {"subsets": subsets})

    # Looking

    def holders(self, address):
        return [it for it in NODES if f" {address}/" in lab_hosts.output(self.hosts[it], "ip", "-brief", "address")]

    def lease(self, name, namespace="shop"):
        leases = self.kubectl.ask("GET", LEASES.path(namespace))["items"]
        return next((it["spec"] for it in leases if it["metadata"]["name"] == name), {})

    def ask(self, address, port=80):
        """Return the node of the Pod that answers the client."""
        with self.client.entered(), socket.create_connection((address, port), timeout=1) as connection:
            return connection.recv(100).decode()

    def seen_as(self, node, version):
        """Return the address from which a connection of a node's Pod reaches the client."""
        own, family = ((self.client.address, socket.AF_INET), (self.client.ipv6_address, socket.AF_INET6))[version == 6]
        with self.client.entered():
            server = socket.create_server((str(own), 0), family=family)
        with server, self.pods[node].entered(), socket.create_connection(server.getsockname()[:2], timeout=1):
            server.settimeout(5)
            connection, peer = server.accept()
            connection.close()
        return peer[0]

    def wait_until_served(self, name, addresses, *, by=NODES, namespace="shop", lease=None):
        """Return the only holder of each address, once status, annotation, Lease and traffic agree."""

        def look():
            service = self.kubectl.get(SERVICES, namespace, name)
            shown = [it["ip"] for it in service["status"]["loadBalancer"].get("ingress", ())]
            holder = service["metadata"]["annotations"].get("kube-vip.io/vipHost")
            elected = self.lease(*lease or (f"kubevip-{name}", namespace)).get("holderIdentity") or ""
            if shown != addresses or holder not in by or not elected.startswith(f"{holder}_"):
                return None
            pods = [holder] if service["spec"]["externalTrafficPolicy"] == "Local" else NODES
            return all(self.holders(it) == [holder] and self.ask(it) in pods for it in addresses) and holder

        return eventually(look, f"Service {name} is served by one of {by}")


def play(folder, prepare, scenarios):
    """Play scenarios one after the other in one cluster; return why each failed, and the daemons' bad lines."""

    def body():
        failures = {}
        with ExitStack() as stack:
            prepare(cluster := Cluster(stack, folder))
            for scenario in scenarios:
                try:
                    scenario(cluster)
                except AssertionError:
                    failures[scenario.__name__] = traceback.format_exc()
                    if len(failures) == 3:  # each has waited for a minute
                        break
        return failures

    failures = sandbox.call(body)
    lines = [line for log in folder.glob("manager-*.log") for line in log.read_text().splitlines()]
    return [f"{name}: {why}" for name, why in failures.items()] + [it for it in lines if "Traceback" in it]
