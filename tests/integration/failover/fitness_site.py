"""Three nodes behind BIRD, on which `test_fitness.py` causes faults.

Each election has a group, an address and a load balancer in the same daemons, so one fault tries all elections at
once. A node's backend is on its own loopback, and answers with the node's name.
"""

import os
import socket
import threading  # noqa: TID251 -- the test is synchronous
from contextlib import suppress
from types import SimpleNamespace

from tests.integration.failover.daemons import install_plugin
from tests.support.k8s.lab_cluster import Kubectl
from tests.support.networks.routed import Node, ip, open_network
from tests.support.servers import etcd_members
from tests.support.servers.routers import NODE_AS, ROUTER_AS, Bird, Neighbor, open_router

from kubevip_k8s import NAMESPACES
from kubevip_lab._network.daemon import find_program
from kubevip_lab._subjects.api_server import ADDRESS, open_api_server

NODES = ("n1", "n2", "n3")
VIPS = {name: f"192.0.2.{number}" for number, name in enumerate(("raft", "k8s", "etcd", "vrrp", "anycast"), 11)}
CHECK_PORT, BACKEND_PORT, ROUTE_PORT = 8099, 8080, 8081
PLUGINS = "bgp,arp,raft,k8s,etcd,vrrp,tcp,http,checks,exec,dhcp,manager,broken"


BROKEN_PLUGIN = """
import contextlib
import attrs
from kubevip import Desired, LoadBalancer, Provider, hookimpl
from kubevip.errors import ProxyError

@attrs.frozen
class Config:
    "No settings."

def refuse(config, host):
    raise ProxyError("its engine is not installed")

@hookimpl
def kubevip_proxies():
    yield Provider(name="broken", summary="Never opens", config=Config, open=refuse, protocols=("tcp",))

class Source:
    async def run(self, feed):
        feed.publish(Desired(load_balancers=(LoadBalancer(name="invalid", protocol="tcp", proxy="absent", port=91),)))

@contextlib.asynccontextmanager
async def open_source(config, host):
    yield Source()

@hookimpl
def kubevip_config_sources():
    yield Provider(name="invalid", summary="Publishes an invalid item", config=Config, open=open_source)
"""


class Answerer:
    """Answers each connection to a port of a host with the host's name."""

    def __init__(self, host, address, port):
        with host.entered():
            self._socket = socket.create_server((address, port), backlog=1000)
        self._thread = threading.Thread(target=self._answer, args=(host.name.encode(),))
        self._thread.start()

    def _answer(self, name):
        while True:
            try:
                connection = self._socket.accept()[0]
            except OSError:
                return
            with connection, suppress(OSError):
                connection.sendall(name)

    def close(self):
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)
        self._thread.join()
        self._socket.close()


class Site:
    def __init__(self, folder, stack, when_unfit="demote"):
        self.when_unfit = when_unfit
        self.settled = {}
        self.folder, self.hosts = folder, stack.enter_context(open_network(NODES))
        self.port, self.answerers = 80, {}
        stack.callback(lambda: [it.close() for it in self.answerers.values()])
        self._wire()
        install_plugin(folder, "broken", BROKEN_PLUGIN)
        neighbors = [Neighbor(f"10.0.{it[1]}.2") for it in NODES]
        self.router = stack.enter_context(open_router(Bird, self.hosts["router"], neighbors))
        self._start_stores(stack)
        self.nodes = {name: Node(self.hosts[name], folder, PLUGINS) for name in NODES}
        self.wait_for = self.nodes["n1"].wait_for
        for name, node in self.nodes.items():
            node.daemon.arguments[:0] = [find_program("unshare", "util-linux has it"), "--mount"]
            node.daemon.environment = {**os.environ, "PYTHONPATH": str(folder)}
            self.listen(name, CHECK_PORT)
            self.listen(name, BACKEND_PORT)
            stack.callback(node.stop)
            self.configure(name)

    def _wire(self):
        """Give each node the device `vrrp` on a common segment, and `vips` on a link of its own."""
        router = self.hosts["router"]
        ip(router, f"address add {ADDRESS} dev lo", "link add lan up type bridge", "address add 10.7.0.254/24 dev lan")
        for name in NODES:
            place = f"/proc/{os.getpid()}/fd/{self.hosts[name].namespace}"
            ip(router, *(f"link add {it}-{name} up type veth peer name {it} netns {place}" for it in ("vrrp", "vips")))
            ip(router, f"link set vrrp-{name} master lan")
            ip(self.hosts[name], f"address add 10.7.0.{name[1]}/24 dev vrrp", "link set vrrp up", "link set vips up")

    def _start_stores(self, stack):
        router = self.hosts["router"]
        network = SimpleNamespace(add_host=lambda *_: router)
        self.api = stack.enter_context(open_api_server(network, self.folder, is_fake=True))
        Kubectl(router, self.api).create(NAMESPACES, "", {"metadata": {"name": "shop"}})
        self.etcd = etcd_members.Member("e1", self.folder)
        self.etcd.url = f"http://{ADDRESS}:2379"
        stack.callback(self.etcd.kill)
        with router.entered():
            self.etcd.start([self.etcd])
            etcd_members.await_listening(self.etcd)

    def configure(self, name, *, ports=(80,), balancers=(), vips=(), vrrp=None, announcers=None, bfd=None, **sections):
        """Give a node the usual configuration, with more items, keys of `vrrp`, or whole sections."""
        members = [{"name": it, "address": f"10.0.{it[1]}.2"} for it in NODES]
        peers = [{"address": f"10.0.{it[1]}.1", "asn": ROUTER_AS, "nodes": [it], "bfd": bfd} for it in NODES]
        check = {"type": "tcp", "interval": "1s", "timeout": "1s", "rise": 1, "fall": 3}
        backends = [{"address": "127.0.0.1", "port": BACKEND_PORT}]
        at_n1, own_check = {"prefer": ["n1"], "failBack": "1s"}, {**check, "port": CHECK_PORT}
        at_n1["whenUnfit"] = self.when_unfit
        routed = {"interface": "vips", "announce": ["address", "bgp"]}
        balancer = {"type": "tcp", "backends": backends, "healthCheck": {**check, "fall": 1}}
        usual_vrrp = {"id": 51, "interface": "vrrp", "interval": "2s", "members": [{"name": it} for it in NODES]}
        usual_vips = [{"name": it, "address": vip, "group": it, **routed} for it, vip in VIPS.items()]
        self.nodes[name].configure(
            elections={
                "raft": {"members": members, "timing": {"heartbeat": "500ms", "promise": "5s"}},
                "k8s": {
                    "kubeconfig": str(self.api.kubeconfig),
                    "lease": "shop/web",
                    "leaseDuration": "30s",
                    "renewDeadline": "20s",
                },
                "etcd": {"endpoints": self.etcd.url, "ttl": "30s"},
                "vrrp": usual_vrrp | (vrrp or {}),
                "anycast": {"lease": "60s"},
            },
            announcers={"bgp": {"asn": NODE_AS, "peers": peers, "watchdog": "60s"}, **(announcers or {})},
            groups={
                it: {"election": it, **({} if it == "anycast" else at_n1), "healthCheck": own_check} for it in VIPS
            },
            virtualIPs=[*usual_vips, *vips],
            loadBalancers=[
                {"name": f"{it}-{port}", "port": port, "proxy": "tcp", "bindTo": [it], **balancer}
                for it in VIPS
                for port in ports
            ]
            + [*balancers],
            **sections,
        )

    def listen(self, name, port, address="127.0.0.1"):
        self.answerers[name, port] = Answerer(self.hosts[name], address, port)

    def close(self, name, port):
        self.answerers.pop((name, port)).close()

    def tenures(self):
        """Return the holder of each group but anycast's, with its term; a group without exactly one is left out."""
        rows = [(name, it) for name, node in self.nodes.items() for it in node.status().get("groups", ())]
        held = {
            it: [(name, row["term"]) for name, row in rows if row["name"] == it and row["is_leading"]] for it in VIPS
        }
        return {it: found[0] for it, found in held.items() if len(found) == 1 and it != "anycast"}

    def ask(self, group, times=1):
        """Return the names of the nodes that serve so many clients; "" stands for clients without an answer."""
        names = set()
        for _ in range(times):
            try:
                with self.hosts["client"].entered(), socket.create_connection((VIPS[group], self.port), 1) as client:
                    names.add(client.recv(9).decode())
            except OSError:
                return names | {""}
        return names

    def wait_until_well(self):
        """Wait until n1 holds and serves all groups, and note their terms in `settled`."""

        def is_well():
            rows = [it for node in self.nodes.values() for it in node.status().get("groups", ())]
            is_held = [it["fitness"] for it in rows] == [100] * 15 and [
                name for name, _ in self.tenures().values()
            ] == ["n1"] * 4
            return is_held and all("" not in self.ask(it) for it in VIPS)

        self.wait_for(is_well, 90, lambda: [it.status().get("problem_details") for it in self.nodes.values()])
        self.settled = self.tenures()

    def kinds(self, name):
        return {it["kind"] for it in self.nodes[name].status()["problem_details"]}

    def count_listening(self, name, balancer):
        return sum(it["is_listening"] for it in self.nodes[name].status()["listeners"] if it["name"] == balancer)
