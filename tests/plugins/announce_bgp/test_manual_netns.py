"""The routers' configurations in docs/how-to/serve/bgp.md work."""

import re

import pytest
from tests.support.checkout import ROOT
from tests.support.networks.routed import Node, open_network
from tests.support.servers.routers import Bird, Frr, Neighbor, open_router

pytestmark = [pytest.mark.netns, pytest.mark.slow, pytest.mark.long]

GUIDES = ROOT / "docs/how-to/serve"
TEXT = (GUIDES / "bgp.md").read_text().replace("192.168.0.0/24", "10.0.1.0/24")
BLOCKS = re.findall(r"^```\w*\n(.*?)^```$", TEXT, re.M | re.S)
BIRD_BEGINS = "router id 10.0.0.9;\nprotocol device {}\n"


def block(word):
    (found,) = (it for it in BLOCKS if word in it)
    return found


@pytest.fixture
def site(tmp_path):
    with open_network(["n1"]) as hosts:
        node = Node(hosts["n1"], tmp_path)
        try:
            yield hosts["router"], node
        finally:
            node.stop()


def announce(node, announcer, section, *, is_on_node=True):
    announcers = ["address", announcer] if is_on_node else [announcer]
    vip = {"name": "web", "address": "192.0.2.11", "interface": "lo", "announce": announcers}
    node.configure(elections={"anycast": {"lease": "60s"}}, announcers={announcer: section}, virtualIPs=[vip])


@pytest.mark.parametrize(("kind", "word"), [(Bird, "neighbor range"), (Frr, "listen range")])
def test_router_of_the_manual_takes_routes_and_speaks_bfd(site, kind, word):
    host, node = site
    with open_router(kind, host, texts=[block(word)]) as router:
        announce(node, "bgp", {"asn": 65001, "peers": [{"address": "10.0.1.1", "asn": 65000, "bfd": {}}]})
        node.wait_for(lambda: router.routes() == {"192.0.2.11": {"10.0.1.2"}} and router.count_bfd_up() == 1)


@pytest.mark.parametrize("kind", [Bird, Frr])
def test_daemon_of_the_node_passes_the_table_on(site, kind):
    host, node = site
    peering = "protocol bgp { local as 65001; neighbor 10.0.1.1 as 65000; ipv4 { import none; export all; }; }"
    frr = "router bgp 65001\nno bgp ebgp-requires-policy\nneighbor 10.0.1.1 remote-as 65000\nredistribute table 198\n"
    texts = [BIRD_BEGINS + block("kernel table 198") + peering] if kind is Bird else [frr, "ip import-table 198\n"]
    with open_router(Bird, host, [Neighbor("10.0.1.2", 65001)]) as router, open_router(kind, node.host, texts=texts):
        announce(node, "route", {"watchdog": "60s"}, is_on_node=kind is Bird)
        node.wait_for(lambda: router.routes() == {"192.0.2.11": {"10.0.1.2"}})
        node.request("drain")
        node.wait_for(lambda: not router.routes())
