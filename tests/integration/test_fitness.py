"""Every kind of problem against every election: the node that can serve holds, and a shared fault moves nothing.

Three nodes stand behind BIRD. Each election has a group, an address and a load balancer in the same daemons, so one
fault tries all elections at once. A node's backend is on its own loopback, and answers with the node's name.
"""

import os
import socket
import subprocess
import threading  # noqa: TID251 -- the test is synchronous
import time
from contextlib import ExitStack, suppress
from types import SimpleNamespace

import pytest
from tests.integration.test_kubernetes import Kubectl
from tests.plugins.announce_bgp.network import Node, ip, open_network
from tests.plugins.announce_bgp.routers import NODE_AS, ROUTER_AS, Bird, Neighbor, open_router
from tests.plugins.election_etcd import servers

from kubevip.status import ProblemKind
from kubevip_k8s import NAMESPACES
from kubevip_lab._network.daemon import find_program
from kubevip_lab._subjects.api_server import ADDRESS, open_api_server

pytestmark = pytest.mark.timeout(400)

NODES = ("n1", "n2", "n3")
VIPS = {name: f"192.0.2.{number}" for number, name in enumerate(("raft", "k8s", "etcd", "vrrp", "anycast"), 11)}
CHECK_PORT, BACKEND_PORT, ROUTE_PORT = 8099, 8080, 8081

#: Longer than any holder waits before it counts a fault, and than any standby waits before it counts a rise.
FAULT_SECONDS, RISE_SECONDS = 7.0, 4.0


BROKEN_PROXY = """
import attrs
from kubevip import Provider, hookimpl
from kubevip.errors import ProxyError

@attrs.frozen
class Config:
    "No settings."

def refuse(config, host):
    raise ProxyError("its engine is not installed")

@hookimpl
def kubevip_proxies():
    yield Provider(name="broken", summary="Never opens", config=Config, open=refuse, protocols=("tcp",))
"""


def install_broken_proxy(folder):
    (folder / "broken.py").write_text(BROKEN_PROXY)
    (record := folder / "broken-1.dist-info").mkdir()
    (record / "METADATA").write_text("Metadata-Version: 2.1\nName: broken\nVersion: 1\n")
    (record / "entry_points.txt").write_text("[kubevip]\nbroken = broken\n")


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
        self.folder, self.hosts = folder, stack.enter_context(open_network(NODES))
        self.port, self.answerers = 80, {}
        stack.callback(lambda: [it.close() for it in self.answerers.values()])
        self._wire()
        install_broken_proxy(folder)
        neighbors = [Neighbor(f"10.0.{it[1]}.2") for it in NODES]
        self.router = stack.enter_context(open_router(Bird, self.hosts["router"], neighbors))
        self._start_stores(stack)
        self.nodes = {
            name: Node(self.hosts[name], folder, "bgp,arp,raft,k8s,etcd,vrrp,tcp,checks,broken") for name in NODES
        }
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
        ip(router, f"address add {ADDRESS} dev lo", "link add lan up type bridge")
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
        self.etcd = servers.Member("e1", self.folder)
        self.etcd.url = f"http://{ADDRESS}:2379"
        stack.callback(self.etcd.kill)
        with router.entered():
            self.etcd.start([self.etcd])
            servers.await_listening(self.etcd)

    def configure(self, name, *, ports=(80,), balancers=(), sources=None):
        members = [{"name": it, "address": f"10.0.{it[1]}.2"} for it in NODES]
        peers = [{"address": f"10.0.{it[1]}.1", "asn": ROUTER_AS, "nodes": [it], "bfd": None} for it in NODES]
        check = {"type": "tcp", "interval": "1s", "timeout": "1s", "rise": 1, "fall": 3}
        backends = [{"address": "127.0.0.1", "port": BACKEND_PORT}]
        at_n1, own_check = {"prefer": ["n1"], "failBack": "1s"}, {**check, "port": CHECK_PORT}
        at_n1["whenUnfit"] = self.when_unfit
        routed = {"interface": "vips", "announce": ["address", "bgp"]}
        balancer = {"type": "tcp", "backends": backends, "healthCheck": {**check, "fall": 1}}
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
                "vrrp": {"id": 51, "interface": "vrrp", "interval": "2s", "members": [{"name": it} for it in NODES]},
                "anycast": {"lease": "60s"},
            },
            announcers={"bgp": {"asn": NODE_AS, "peers": peers, "watchdog": "60s"}},
            groups={
                it: {"election": it, **({} if it == "anycast" else at_n1), "healthCheck": own_check} for it in VIPS
            },
            virtualIPs=[{"name": it, "address": address, "group": it, **routed} for it, address in VIPS.items()],
            loadBalancers=[
                {"name": f"{it}-{port}", "port": port, "proxy": "tcp", "bindTo": [it], **balancer}
                for it in VIPS
                for port in ports
            ]
            + [*balancers],
            sources=sources or {},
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
        def is_well():
            rows = [it for node in self.nodes.values() for it in node.status().get("groups", ())]
            is_held = [it["fitness"] for it in rows] == [100] * 15 and [
                name for name, _ in self.tenures().values()
            ] == ["n1"] * 4
            return is_held and all("" not in self.ask(it) for it in VIPS)

        self.wait_for(is_well, 90, lambda: [it.status().get("problem_details") for it in self.nodes.values()])

    def kinds(self, name):
        return {it["kind"] for it in self.nodes[name].status()["problem_details"]}


# Each fault is a generator: it spoils some nodes, yields, and mends them.


def fail_check(site, names):
    for name in names:
        site.close(name, CHECK_PORT)
    yield
    for name in names:
        site.listen(name, CHECK_PORT)


def lose_backends(site, names):
    for name in names:
        site.close(name, BACKEND_PORT)
    yield
    for name in names:
        site.listen(name, BACKEND_PORT)


def lose_route(site, names):
    for name in NODES:
        site.listen(name, ROUTE_PORT)
    backends = [{"address": "127.0.0.1", "port": it} for it in (BACKEND_PORT, ROUTE_PORT)]
    check = {"type": "tcp", "interval": "1s", "timeout": "1s", "rise": 1, "fall": 1}
    routes = [{"serverName": "shop.example", "backends": [f"127.0.0.1:{ROUTE_PORT}"]}]
    routed = {"name": "routed", "type": "tcp", "proxy": "tcp", "port": 443, "bindTo": [*VIPS], "healthCheck": check}
    for _ in edit(site, NODES, balancers=[{**routed, "backends": backends, "tcp": {"routes": routes}}]):
        site.wait_for(lambda: all("routed" in str(it.status().get("listeners")) for it in site.nodes.values()))
        for name in names:
            site.close(name, ROUTE_PORT)
        yield
    for name in {*NODES} - {*names}:
        site.close(name, ROUTE_PORT)


def lose_link(site, names):
    ip(site.hosts["router"], *(f"link set vips-{it} down" for it in names))
    yield
    ip(site.hosts["router"], *(f"link set vips-{it} up" for it in names))


def lose_router(site, names):
    for name in names:
        site.router.ask(f"disable p{NODES.index(name)}")
    yield
    site.router.ask("enable all")


def take_port(site, names):
    for name in names:
        site.listen(name, 81, "0.0.0.0")
    site.port = 81
    yield from edit(site, NODES, ports=(80, 81))
    site.port = 80
    for name in names:
        site.close(name, 81)


def protect_state(site, names):
    def mount(name, *arguments):
        node = site.nodes[name]
        subprocess.run(["nsenter", "-m", "-t", str(node.daemon.pid), "mount", *arguments, node.state], check=True)

    for name in names:
        mount(name, "-o", "bind,ro", site.nodes[name].state)
    yield
    for name in names:
        mount(name, "-o", "remount,bind,rw")


def add_silent_source(site, names):
    """Its API server is a closed port of the node itself."""
    kubeconfig = site.folder / "silent"
    kubeconfig.write_text(site.api.kubeconfig.read_text().replace(str(ADDRESS), "127.0.0.1"))
    source = {"type": "k8s", "mode": "services", "kubeconfig": str(kubeconfig), "election": "raft"}
    yield from edit(site, names, sources={"more": source})


def add_broken_proxy(site, names):
    balancer = {"name": "more", "type": "tcp", "proxy": "broken", "port": 90, "bindTo": "all"}
    yield from edit(site, names, balancers=[{**balancer, "backends": [{"address": "127.0.0.1", "port": BACKEND_PORT}]}])


def edit(site, names, **more):
    """An edit reaches the nodes one after the other, so the holder gets it last, and is rid of it first."""
    for name in reversed(names):
        site.configure(name, **more)
    yield
    for name in names:
        site.configure(name)


#: The faults that show each kind of problem, or why the kind has none.
TABLE = {
    ProblemKind.GROUP_UNFIT: [fail_check, protect_state],
    ProblemKind.VIP_FAILED: [lose_link, lose_router],
    ProblemKind.LISTENER_FAILED: [take_port],
    ProblemKind.BACKEND_DOWN: [lose_backends],
    ProblemKind.ROUTE_DOWN: [lose_route],
    ProblemKind.SOURCE_UNREAD: [add_silent_source],
    ProblemKind.SERVICE_CLOSED: [add_broken_proxy],
    ProblemKind.NO_MAJORITY: "the node loses its lease, so the election replaces it without any fitness",
    ProblemKind.ELECTION_WAITS: "as without a majority",
    ProblemKind.CONFIG_REFUSED: "the node serves by the configuration before",
    ProblemKind.CONFIG_ITEM: "the item is left out; a node without a group does not stand for it",
    ProblemKind.UNFENCED: "the node serves",
    ProblemKind.ELECTION_WARNING: "the node serves",
    ProblemKind.SERVICE_PROBLEM: "the service runs; one that cannot serve reports that for its addresses or listeners",
    ProblemKind.VIP_DEGRADED: "only a holder can find it, so no other node is known to do better",
    ProblemKind.LISTENER_AT_RISK: "the node serves",
    ProblemKind.VIP_WARNING: "the node serves",
    ProblemKind.VIP_UNHELD: "a result of the other kinds",
    ProblemKind.MEMBER_SILENT: "about another node",
    ProblemKind.MEMBER_UNREACHABLE: "about another node",
    ProblemKind.MEMBER_DIFFERS: "about another node",
    ProblemKind.NO_SPARE: "about the other nodes",
}
FAULTS = [(kind, fault) for kind, row in TABLE.items() if not isinstance(row, str) for fault in row]


def test_table_has_a_row_for_every_kind_of_problem():
    assert TABLE.keys() == set(ProblemKind)


@pytest.fixture
def site(tmp_path):
    with ExitStack() as stack:
        yield Site(tmp_path, stack)


@pytest.mark.netns
@pytest.mark.etcd
@pytest.mark.slow
@pytest.mark.parametrize(("kind", "fault"), FAULTS, ids=[f"{kind}-{fault.__name__}" for kind, fault in FAULTS])
def test_group_moves_for_a_fault_of_one_node_not_of_all(site, kind, fault):
    site.wait_until_well()
    before = site.tenures()
    for _ in fault(site, NODES):
        site.wait_for(lambda: all(kind in site.kinds(it) for it in NODES), explain=lambda: site.kinds("n1"))
        time.sleep(FAULT_SECONDS)  # noqa: TID251
        assert site.tenures() == before
        assert site.router.next_hops(VIPS["anycast"]) or fault is lose_router
    site.wait_until_well()
    time.sleep(RISE_SECONDS)  # noqa: TID251
    assert site.tenures() == before

    def left_behind():
        return [it for it in VIPS if site.ask(it, 30 if it == "anycast" else 1) & {"", "n1"}]

    for _ in fault(site, ["n1"]):
        site.wait_for(lambda: not left_behind(), explain=lambda: (left_behind(), site.tenures()))


@pytest.mark.netns
@pytest.mark.etcd
@pytest.mark.slow
def test_withdrawing_group_is_held_only_where_its_check_passes(tmp_path):
    with ExitStack() as stack:
        site, single = Site(tmp_path, stack, when_unfit="withdraw"), [it for it in VIPS if it != "anycast"]
        site.wait_until_well()
        for name in NODES:
            site.close(name, CHECK_PORT)
        site.wait_for(lambda: site.router.routes().keys() == {VIPS["anycast"]} and not site.tenures())
        taken = [node.daemon.log.read_text().count("announced vip=") for node in site.nodes.values()]
        time.sleep(FAULT_SECONDS)  # noqa: TID251 -- every node stands again meanwhile
        assert [node.daemon.log.read_text().count("announced vip=") for node in site.nodes.values()] == taken
        assert "holds none of the group" in str(site.nodes["n1"].status()["problem_details"])

        site.listen("n3", CHECK_PORT)
        site.wait_for(lambda: all(site.ask(it) == {"n3"} for it in single), explain=site.tenures)
        site.wait_for(lambda: {it["holder"] for it in site.nodes["n1"].status()["vips"]} >= {"n3"})
