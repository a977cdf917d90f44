"""Two nodes behind BIRD that depend on a store: a Lease, etcd, or the Services of a cluster. It runs on the router."""

from contextlib import ExitStack, contextmanager
from types import SimpleNamespace

import pytest
from tests.support.k8s.lab_cluster import Kubectl
from tests.support.k8s.objects import endpoint_slice, service
from tests.support.networks.routed import Node, cut_off, ip, open_network, run
from tests.support.servers import etcd_members
from tests.support.servers.routers import NODE_AS, ROUTER_AS, Bird, Neighbor, open_router

from kubevip_k8s import ENDPOINT_SLICES, LEASES, NAMESPACES, SERVICES
from kubevip_lab._subjects.api_server import ADDRESS, PORT, open_api_server

pytestmark = [pytest.mark.netns, pytest.mark.slow]

ADDRESSES = {"n1": "10.0.1.2", "n2": "10.0.2.2"}
VIP = "192.0.2.10"
ROUTED = {"interface": "lo", "announce": ["address", "bgp"]}
PEERS = [{"address": f"10.0.{it[1]}.1", "asn": ROUTER_AS, "nodes": [it], "holdTime": "90s"} for it in ADDRESSES]
BGP = {"asn": NODE_AS, "peers": PEERS, "watchdog": "60s"}


class Site:
    def __init__(self, folder, stack):
        self._directory, self._stack = folder, stack
        hosts = stack.enter_context(open_network(ADDRESSES))
        self.host = hosts["router"]
        ip(self.host, f"address add {ADDRESS} dev lo")
        self.router = stack.enter_context(open_router(Bird, self.host, [*map(Neighbor, ADDRESSES.values())]))
        self.nodes = {name: Node(hosts[name], folder, "bgp,arp,k8s,etcd") for name in ADDRESSES}
        self.wait_for = self.nodes["n1"].wait_for

    def start_api(self):
        """Return the administrator of a fake cluster, and its kubeconfig."""
        network = SimpleNamespace(add_host=lambda *_: self.host)
        server = self._stack.enter_context(open_api_server(network, self._directory, is_fake=True))
        kubectl = Kubectl(self.host, server)
        kubectl.create(NAMESPACES, "", {"metadata": {"name": "shop"}})
        return kubectl, str(server.kubeconfig)

    def start_nodes(self, **config):
        for node in self.nodes.values():
            self._stack.callback(node.stop)
            node.configure(**config)

    def elect(self, **elections):
        self.start_nodes(
            elections=elections, announcers={"bgp": BGP}, virtualIPs=[{"name": "web", "address": VIP, **ROUTED}]
        )

    def meds(self):
        paths = self.router.paths(f"{VIP}/32")
        return {name: paths[own].med for name, own in ADDRESSES.items() if own in paths}

    def wait_for_routes(self, *names):
        self.wait_for(lambda: self.meds().keys() == set(names), explain=self.meds)

    def wait_for_choice(self, *names):
        """Wait until the router sends clients to these nodes, and to no others."""
        self.wait_for(lambda: self.router.next_hops(VIP) == {ADDRESSES[it] for it in names}, explain=self.meds)

    def outbid(self):
        """Cut the holder off; the router must prefer the successor while it has both routes."""
        (old,) = self.wait_for(lambda: len(meds := self.meds()) == 1 and meds, explain=self.meds)
        (new,) = ADDRESSES.keys() - {old}
        self.wait_for(lambda: any(it["state"] == "established" for it in self.nodes[new].peers().values()))
        with cut_off(self.nodes[old].host):
            self.wait_for_routes(old, new)
            assert self.meds()[new] < self.meds()[old]
            self.wait_for(lambda: self.router.next_hops(VIP) == {ADDRESSES[new]})
        self.wait_for_routes(new)

    @contextmanager
    def without_api(self):
        chain = (
            f"chain input {{ type filter hook input priority 0; iif != lo tcp dport {PORT} reject with tcp reset; }}"
        )
        run(self.host, "nft", "-f", "-", text=f"table inet away {{\n{chain}\n}}")
        yield
        run(self.host, "nft", "delete table inet away")


@pytest.fixture
def site(tmp_path):
    with ExitStack() as stack:
        yield Site(tmp_path, stack)


@pytest.mark.long
def test_holder_of_a_lease_outbids_the_one_before_also_after_the_lease_was_deleted(site):
    kubectl, kubeconfig = site.start_api()
    site.elect(k8s={"kubeconfig": kubeconfig, "lease": "shop/web"})
    site.outbid()
    (before,) = site.meds().values()
    kubectl.delete(LEASES, "shop", "web")
    site.wait_for(lambda: (meds := site.meds()) and before not in meds.values(), explain=site.meds)
    site.outbid()


@pytest.mark.skipif(bool(etcd_members.missing()), reason=etcd_members.HOW)
def test_holder_in_etcd_outbids_the_one_before(site, tmp_path):
    etcd = etcd_members.Member("e1", tmp_path)
    etcd.url = f"http://{ADDRESS}:2379"
    try:
        with site.host.entered():
            etcd.start([etcd])
            etcd_members.await_listening(etcd)
        site.elect(etcd={"endpoints": etcd.url})
        site.outbid()
    finally:
        etcd.kill()


@pytest.mark.long
def test_routes_of_a_shared_address_follow_the_local_endpoints(site):
    kubectl, kubeconfig = site.start_api()

    def place(name, **nodes):
        """Give a Service an endpoint on each node: True if it is ready, False if it terminates."""
        endpoints = [
            {
                "addresses": [f"10.1.{node[1]}.{len(name)}"],
                "nodeName": node,
                "conditions": {"ready": is_ready, "serving": True, "terminating": not is_ready},
            }
            for node, is_ready in nodes.items()
        ]
        kubectl.change(ENDPOINT_SLICES, "shop", f"{name}-abc", {"endpoints": endpoints})

    for port, name in enumerate(("web", "mail"), 80):
        kubectl.create(SERVICES, "shop", service(name, ip=VIP, policy="Local", ports=[{"name": "http", "port": port}]))
        kubectl.create(ENDPOINT_SLICES, "shop", endpoint_slice(name, "10.1.1.1"))
    source = {"mode": "services", "kubeconfig": kubeconfig, "election": "anycast", "bgp": BGP, **ROUTED}
    site.start_nodes(elections={"anycast": {"lease": "60s"}}, sources={"k8s": source})
    site.wait_for_routes("n1")
    place("web", n1=True, n2=True)
    place("mail", n1=True, n2=True)
    site.wait_for_routes("n1", "n2")

    place("mail", n2=True)  # n1 would drop its clients
    site.wait_for_choice("n2")
    assert site.meds().keys() == {"n1", "n2"}  # n1 serves if n2 announces nothing
    place("mail", n1=True, n2=True)
    site.wait_for_choice("n1", "n2")

    place("web", n1=True, n2=False)  # a rolling update of one Service
    site.wait_for_choice("n1")
    place("web", n1=False, n2=True)
    site.wait_for_choice("n2")

    with site.without_api():
        # The nodes' acknowledgements of this event are answered with a reset, which ends their watches.
        kubectl.change(ENDPOINT_SLICES, "shop", "web-abc", {"metadata": {"annotations": {"touched": "yes"}}})
        for node in site.nodes.values():
            node.wait_for(lambda node=node: "source k8s" in str(node.status()["problem_details"]), explain=node.status)
        place("web", n1=True)
        assert site.router.next_hops(VIP) == {ADDRESSES["n2"]}
    site.wait_for_choice("n1")
