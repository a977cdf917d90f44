"""Two nodes under `--metallb` beside the real API server, in which scenarios run one after another.

The scenarios are what MetalLB's users rely on, as its end-to-end tests show it. The kernel of the host `client` judges
who answers. All of them are on the network `e0`, and on `e1`, where the nodes have no address.
"""

import os
import signal
import socket
import subprocess
import sys
import traceback
from contextlib import ExitStack, suppress
from functools import partial
from ipaddress import ip_address
from pathlib import Path

import pytest
from tests.integration.metallb.resources import define
from tests.support import lab_hosts
from tests.support.k8s.lab_cluster import cluster_of, manifests, run_daemonset, slice_of, status
from tests.support.k8s.metallb import NAMESPACE, RESOURCES, make

from kubevip_k8s import ENDPOINT_SLICES, NAMESPACES, NODES, SERVICES
from kubevip_lab._network import sandbox

MARKS = [
    pytest.mark.netns,
    pytest.mark.slow,
    pytest.mark.timeout(1200),
]
BOTH = ("n1", "n2")
PREFER, REQUIRE = {"ipFamilyPolicy": "PreferDualStack"}, {"ipFamilyPolicy": "RequireDualStack"}
SIX = {"ipFamilies": ["IPv6"]}
MERGE = "application/merge-patch+json"
_REACHABLE = 2


def on(*nodes):
    """Return the selectors of some nodes."""
    return [{"matchLabels": {"name": it}} for it in nodes]


def scenario(among):
    """Add a function to a list of scenarios."""
    return lambda function: among.append(function) or function


def serve(site, address="10.77.1.1", name="web", **more):
    """Create a Service, and a pool for it with one address."""
    site.pool(name, address, autoAssign=False)
    site.service(name, asking("address-pool", name), **(SIX if ":" in address else {}), **more)


def asking(name, value):
    return {f"metallb.io/{name}": value}


def _as_range(text):
    return text if "/" in text or "-" in text else f"{text}-{text}"


def run(host, command):
    said = lab_hosts.output(host, "sh", "-ec", command)
    assert not said, (command, said)


class Site:
    def __init__(self, folder, lab, subject, kubectl):
        self.folder, self.lab, self.subject, self.kubectl, self.hosts = folder, lab, subject, kubectl, lab.network.hosts
        self._made, self._undo, self._nodes_by_mac = {}, [], {}

    def wire(self):
        subprocess.run(["ip", "link", "add", "vlan", "up", "type", "bridge"], check=True)
        for number, name in enumerate((*BOTH, "client"), 1):
            host, mac = self.hosts[name], f"02:00:00:00:01:0{number}"
            self.lab.network.add_ipv6(name)
            run(host, f"ip link add e1 address {mac} up type veth peer name vlan-{name} netns 1")
            subprocess.run(["ip", "link", "set", f"vlan-{name}", "up", "master", "vlan"], check=True)
            self._nodes_by_mac |= {mac: name, host.mac: name}
        client = self.hosts["client"]
        run(client, "ip address add 10.82.0.2/24 dev e1; ip address add fd82::2/64 dev e1 nodad")
        for host in map(self.hosts.get, BOTH):
            run(host, f"ip route add default via {client.address}; ip -6 route add default via {client.ipv6_address}")

    # Objects, which go with the scenario

    def put(self, resource, namespace, value):
        key = resource, namespace, value["metadata"]["name"]
        if key in self._made:
            self.kubectl.ask(
                "PATCH",
                resource.path(*key[1:]),
                [{"op": "add", "path": f"/{it}", "value": value[it]} for it in ("spec", "endpoints") if it in value],
                "application/json-patch+json",
            )
        else:
            self.kubectl.create(resource, namespace, value)
            self._made[key] = None

    def apply(self, kind, name, labels=None, **spec):
        self.put(RESOURCES[kind], NAMESPACE, make(kind, name, labels, **spec))

    def pool(self, name, *addresses, **spec):
        self.apply("IPAddressPool", name, addresses=[_as_range(it) for it in addresses], **spec)

    def delete(self, resource, namespace, name):
        del self._made[resource, namespace, name]
        self.kubectl.delete(resource, namespace, name)

    def remove(self, kind, name):
        self.delete(RESOURCES[kind], NAMESPACE, name)

    def keep(self):
        """Let the objects so far outlive all scenarios."""
        self._made.clear()

    def service(self, name="web", annotations=None, labels=None, namespace="shop", port=80, pods=BOTH, **spec):
        """Create a Service with Pods on these nodes."""
        metadata = {"name": name, "annotations": annotations, "labels": labels}
        spec = {"type": "LoadBalancer", "ports": [{"name": "http", "port": port}], "selector": {"app": "a"}, **spec}
        self.put(SERVICES, namespace, {"metadata": metadata, "spec": spec})
        self.place_pods(name, pods, namespace)

    def place_pods(self, name, nodes, namespace="shop"):
        listed = slice_of(name, "http", *(f"10.244.{it[1]}.5" for it in nodes))
        for endpoint, node in zip(listed["endpoints"], nodes, strict=True):
            endpoint["nodeName"] = node
        self.put(ENDPOINT_SLICES, namespace, listed)

    def change(self, name="web", labels=None, **spec):
        self.kubectl.change(SERVICES, "shop", name, {"metadata": {"labels": labels or {}}, "spec": spec})

    def label(self, node, **labels):
        self.kubectl.change(NODES, "", node, {"metadata": {"labels": labels}})
        self.later(self.kubectl.change, NODES, "", node, {"metadata": {"labels": dict.fromkeys(labels)}})

    def set_status(self, node, **status):
        self.kubectl.ask("PATCH", NODES.path(name=node, subresource="status"), {"status": status}, MERGE)

    def set_network_unavailable(self, node, status):
        self.set_status(node, conditions=[{"type": "NetworkUnavailable", "status": str(status)}])
        self.later(partial(self.set_status, node, conditions=None))

    def later(self, undo, *arguments):
        self._undo.append(partial(undo, *arguments))

    def clear(self):
        while self._undo:
            self._undo.pop()()
        for key in sorted(self._made, key=lambda it: it[0] is not SERVICES):
            self.delete(*key)
        self.expect(lambda: [it["metadata"]["name"] for it in self.services() if it["spec"]["type"] != "ClusterIP"], [])
        self.expect(self.vips, [])

    # Looking

    def expect(self, see, wanted):
        seen = []
        with suppress(AssertionError):
            return lab_hosts.eventually(lambda: seen.append(see()) or seen[-1] == wanted, "", 60.0)
        raise AssertionError(f"expected {wanted}, and saw {seen[-1:]}")

    def services(self):
        return self.kubectl.ask("GET", SERVICES.path())["items"]

    def status(self, node):
        return status(self.subject, node)

    def vips(self):
        return [it for node in BOTH for it in self.status(node)["vips"]]

    def addresses(self, name="web", namespace="shop"):
        shown = self.kubectl.get(SERVICES, namespace, name)["status"]["loadBalancer"]
        return [it["ip"] for it in shown.get("ingress", ())]

    def expect_addresses(self, name, *wanted, namespace="shop"):
        self.expect(partial(self.addresses, name, namespace), list(wanted))

    def expect_pending(self, name, namespace="shop"):
        def reasons():
            return [it["reason"] for it in self.kubectl.get(SERVICES, namespace, name)["status"].get("conditions", ())]

        self.expect(reasons, ["Pending"])

    def await_objects(self):
        """Return when both nodes have read all of MetalLB's objects so far, and the cloud provider has too."""
        self.pool("mark", "198.51.100.1/32", autoAssign=False)
        self.apply("L2Advertisement", "mark", ipAddressPools=["mark"], serviceSelectors=[{"matchLabels": {"a": "b"}}])
        self.service("mark", asking("address-pool", "mark"))
        for node in BOTH:
            self.expect(lambda node=node: "198.51.100.1" in [it["address"] for it in self.status(node)["vips"]], True)
        for resource, name in ((SERVICES, "mark"), (ENDPOINT_SLICES, "mark-x1")):
            self.delete(resource, "shop", name)
        self.expect(lambda: "mark" in [it["metadata"]["name"] for it in self.services()], False)
        for node in BOTH:
            self.expect(lambda node=node: "198.51.100.1" in [it["address"] for it in self.status(node)["vips"]], False)
        for kind in ("L2Advertisement", "IPAddressPool"):
            self.remove(kind, "mark")

    def neighbour(self, address, device):
        """Return the node that the client's kernel has for an address, and whether that has answered a question."""
        with self.hosts["client"].netlink() as netlink:
            for it in netlink.get_neighbours(ifindex=netlink.link_lookup(ifname=device)[0]):
                if it.get_attr("NDA_DST") == address:
                    return self._nodes_by_mac.get(it.get_attr("NDA_LLADDR")), it["state"] == _REACHABLE
        return None, False

    def who(self, address, device="e0"):
        """Return the node that answers ARP or NDP for an address on a network; None if none does within a second."""
        client = self.hosts["client"]
        run(client, f"ip neighbour flush to {address}")
        family = socket.AF_INET if ip_address(address).version == 4 else socket.AF_INET6
        with client.entered(), socket.socket(family, socket.SOCK_DGRAM) as asker:
            asker.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, device.encode())
            asker.sendto(b"", (address, 9))
        with suppress(AssertionError):
            return lab_hosts.eventually(lambda: (found := self.neighbour(address, device))[1] and found[0], "", 1.0)
        return None

    def expect_holder(self, address, node, device="e0"):
        self.expect(partial(self.who, address, device), node)

    def expect_one_holder(self, address):
        self.holder(address)
        self.expect(lambda: sum(it["is_held"] for it in self.vips() if it["address"] == address), 1)

    def holder(self, address, device="e0"):
        return lab_hosts.eventually(partial(self.who, address, device), f"an answer for {address} on {device}", 60.0)

    def reaches(self, address, node, port=80, kind=socket.SOCK_STREAM):
        """Return whether a client reaches a server of the node, which stands in for kube-proxy."""
        family = socket.AF_INET if ip_address(address).version == 4 else socket.AF_INET6
        with self.hosts[node].entered():
            server = socket.socket(family, kind)
        with server, self.hosts["client"].entered(), socket.socket(family, kind) as client:
            server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            server.bind(("", port))
            for it in (client, server):
                it.settimeout(1)
            try:
                if kind == socket.SOCK_STREAM:
                    server.listen()
                    client.connect((address, port))
                    return True
                client.sendto(b"?", (address, port))
                return server.recv(1) == b"?"
            except OSError:
                return False

    def expect_served(self, address, **how):
        self.expect(lambda: self.reaches(address, self.holder(address), **how), True)

    def overview(self):
        words = ["-m", "kubevip", "pools", "--metallb", f"--kubeconfig={self.folder}/api/kubeconfig"]
        process = self.lab.client.start([sys.executable, *words], output=subprocess.PIPE)
        return process.communicate(timeout=60)[0].decode()

    def stop(self, *nodes):
        for daemon in map(self.subject.daemons.get, nodes):
            os.kill(daemon.pid, signal.SIGTERM)
        for daemon in map(self.subject.daemons.get, nodes):
            daemon.wait(60)

    def start(self, *nodes):
        for daemon in map(self.subject.daemons.get, nodes):
            daemon.start()


def _arrive(folder: Path, network, plan, kubectl):
    for name in ("blog", NAMESPACE):
        kubectl.create(NAMESPACES, "", {"metadata": {"name": name, "labels": {"team": name}}})
    for resource in RESOURCES.values():
        define(kubectl, resource)
    printed = manifests("daemonset", "--services", "--metallb", "--timing", "relaxed")
    subject = run_daemonset(network, plan, folder, kubectl, printed)
    for node in BOTH:
        kubectl.change(NODES, "", node, {"metadata": {"labels": {"name": node}}})
    return subject


def replay(folder, scenarios, prepare=lambda site: None):
    """Run each function in one site; fail with the names and reasons of those that fail."""

    def body():
        failed = []
        with cluster_of(2, folder, partial(_arrive, folder)) as parts, ExitStack() as stack:
            site = Site(folder, *parts)
            site.stack = stack  # for what outlives the scenarios
            site.wire()
            prepare(site)
            for each in scenarios:
                try:
                    each(site)
                except AssertionError:
                    failed.append(f"{each.__name__}: {traceback.format_exc()}")
                site.clear()
                if len(failed) > 2:
                    break
        return failed

    assert not (failed := sandbox.call(body)), "\n".join(failed)
