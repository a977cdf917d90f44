"""Three nodes behind a real router: one holder by raft, and anycast."""

import signal
import socket
from collections import Counter
from contextlib import ExitStack

import pytest
from tests.stages import long_except
from tests.support.networks.routed import Node, cut_off, open_network
from tests.support.servers.routers import NODE_AS, ROUTER_AS, Bird, Frr, Neighbor, open_router

from kubevip_announce_bgp._protocol.session_state import GRACEFUL_SHUTDOWN, WORST_MED
from kubevip_lab._network.daemon import send

pytestmark = [pytest.mark.netns, pytest.mark.slow]

ADDRESSES = {f"n{number}": f"10.0.{number}.2" for number in (1, 2, 3)}
SINGLE, SHARED = "192.0.2.10", "192.0.2.11"
HEALTH_PORT = 8099


def configure(node):
    peers = [
        {"address": address.removesuffix("2") + "1", "asn": ROUTER_AS, "nodes": [name], "holdTime": "90s"}
        for name, address in ADDRESSES.items()
    ]
    members = [{"name": name, "address": address} for name, address in ADDRESSES.items()]
    check = {"type": "tcp", "port": HEALTH_PORT, "interval": "500ms", "timeout": "500ms", "rise": 1, "fall": 2}
    routed = {"interface": "lo", "announce": ["address", "bgp"]}
    node.configure(
        elections={
            "raft": {"members": members, "timing": {"heartbeat": "200ms", "promise": "2s"}},
            "anycast": {"lease": "60s", "linger": "3s"},
        },
        announcers={"bgp": {"asn": NODE_AS, "peers": peers, "watchdog": "60s"}},
        groups={"single": {"election": "raft"}, "shared": {"election": "anycast", "healthCheck": check}},
        virtualIPs=[{"name": "single", "address": SINGLE, **routed}, {"name": "shared", "address": SHARED, **routed}],
    )


def hears_all_voters(node):
    return any(
        it.get("leader") and it.get("voters_heard") == len(ADDRESSES) for it in node.status().get("elections", ())
    )


class Site:
    def __init__(self, hosts, router, folder, stack):
        self.client, self.router = hosts["client"], router
        self.nodes = {name: Node(hosts[name], folder) for name in ADDRESSES}
        self.wait_for = self.nodes["n1"].wait_for
        self.health, self.servers = {}, {}
        for name, node in self.nodes.items():
            self.mend(name)
            with node.host.entered():
                self.servers[name] = stack.enter_context(socket.create_server(("", 80), backlog=1000))
            self.servers[name].setblocking(False)
            stack.callback(self.spoil, name)
            stack.callback(node.stop)
            configure(node)

    def mend(self, name):
        with self.nodes[name].host.entered():
            self.health[name] = socket.create_server(("127.0.0.1", HEALTH_PORT), backlog=4096)

    def spoil(self, name):
        self.health[name].close()

    def routed_to(self, address):
        hops = self.router.next_hops(address)
        return {name for name, own in ADDRESSES.items() if own in hops}

    def holder(self):
        """Return the node to which the router sends clients, once that node has the address."""
        return self.wait_for(lambda: [it for it in self.routed_to(SINGLE) if SINGLE in self.nodes[it].addresses()])[0]

    def connect(self, address, count):
        """Connect from the client; return how many connections each node got."""
        served = Counter()
        with self.client.entered():
            for _ in range(count):
                with socket.create_connection((address, 80), timeout=10):
                    for name, server in self.servers.items():
                        try:
                            server.accept()[0].close()
                            served[name] += 1
                        except BlockingIOError:
                            pass
        return served

    def connect_while(self, condition):
        """Connect to the shared address again and again while one node leaves. No connection may be refused."""
        resets = 0
        while condition():
            try:
                self.connect(SHARED, 10)
            except ConnectionResetError:
                resets += 1
        # When its next hops change, the router may send the end of one handshake to another node than the beginning.
        assert resets <= 1


@pytest.fixture(scope="module", params=long_except([Bird, Frr], Bird), ids=["bird", "frr"])
def site(request, tmp_path_factory):
    with ExitStack() as stack:
        hosts = stack.enter_context(open_network(ADDRESSES))
        router = stack.enter_context(open_router(request.param, hosts["router"], [*map(Neighbor, ADDRESSES.values())]))
        site = Site(hosts, router, tmp_path_factory.mktemp("site"), stack)
        site.wait_for(lambda: site.routed_to(SHARED) == set(ADDRESSES))
        site.wait_for(lambda: all(map(hears_all_voters, site.nodes.values())))
        yield site
        for node in site.nodes.values():  # side by side
            send(node.daemon.tree()[:1], signal.SIGTERM)


def test_new_holder_outbids_the_route_of_one_that_is_cut_off(site):
    old = site.holder()
    with cut_off(site.nodes[old].host):
        site.wait_for(lambda: site.routed_to(SINGLE) - {old})
        new = site.holder()
        paths = site.router.paths(f"{SINGLE}/32")
        assert paths[ADDRESSES[new]].med < paths[ADDRESSES[old]].med  # the old route is still there
        assert site.connect(SINGLE, 5).keys() == {new}
    site.wait_for(lambda: len(site.router.paths(f"{SINGLE}/32")) == 1)


def test_route_follows_a_move(site):
    old = site.holder()
    new = next(it for it in ADDRESSES if it != old)
    site.wait_for(lambda: site.nodes[new].command("move", "single", new).returncode == 0)
    site.wait_for(lambda: site.router.paths(f"{SINGLE}/32").keys() == {ADDRESSES[new]})


def test_router_spreads_clients_over_all_fit_nodes(site):
    site.wait_for(lambda: site.routed_to(SHARED) == set(ADDRESSES))
    assert site.connect(SHARED, 150).keys() == set(ADDRESSES)
    assert "every fit node holds it" in site.nodes["n1"].command("move", "shared", "n2").stderr


def test_drained_node_withdraws_before_its_address_goes(site):
    node = site.nodes["n2"]
    site.wait_for(lambda: site.routed_to(SHARED) == set(ADDRESSES))
    node.request("drain")
    site.connect_while(lambda: SHARED in node.addresses())
    assert site.router.paths(f"{SHARED}/32").keys() == {ADDRESSES["n1"], ADDRESSES["n3"]}
    assert "nobody holds vip shared" not in str(node.status()["problem_details"])
    node.request("drain", undo=True)


def test_routes_stay_with_the_worst_preference_when_all_are_unfit(site):
    site.spoil("n1")
    site.wait_for(lambda: site.routed_to(SHARED) == {"n2", "n3"})
    site.spoil("n2")
    site.spoil("n3")
    site.wait_for(lambda: site.routed_to(SHARED) == set(ADDRESSES))
    paths = site.router.paths(f"{SHARED}/32").values()
    assert [it[:2] for it in paths] == [(WORST_MED, {GRACEFUL_SHUTDOWN})] * 3
    site.mend("n3")
    site.wait_for(lambda: site.routed_to(SHARED) == {"n3"})
    site.mend("n1")
    site.mend("n2")


def test_stopped_node_withdraws_before_its_address_goes(site):
    node = site.nodes["n3"]
    site.wait_for(lambda: site.routed_to(SHARED) == set(ADDRESSES))
    send([node.daemon.pid], signal.SIGTERM)
    site.connect_while(lambda: node.daemon.pid is not None)
    assert not {SINGLE, SHARED} & node.addresses()
    assert site.routed_to(SHARED) == {"n1", "n2"}
    assert site.holder() != "n3"
    configure(node)  # for the tests that follow
    site.wait_for(lambda: site.routed_to(SHARED) == set(ADDRESSES) and site.holder())
