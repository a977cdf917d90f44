"""With `interface: auto` an address follows its subnet, and a node without the subnet is less fit."""

import json

import pytest
from tests.support.networks.routed import Node, ip, open_network, run

pytestmark = [pytest.mark.netns, pytest.mark.slow, pytest.mark.long]

VIP = "10.89.0.100"


def test_address_follows_a_subnet_that_comes_late(tmp_path):
    def state():
        devices = [it["ifname"] for it in json.loads(run(node.host, "ip", "-json", "address")) if VIP in str(it)]
        return devices, [it["fitness"] for it in node.status().get("groups", ())]

    with open_network(["n1"]) as hosts:
        node = Node(hosts["n1"], tmp_path, "arp")
        try:
            node.configure(elections={"single": {}}, virtualIPs=[{"name": "web", "address": VIP}])
            node.wait_for(lambda: state() == (["e0"], [46]), explain=state)
            ip(node.host, "address add 10.89.0.11/24 dev u0")
            node.wait_for(lambda: state() == (["u0"], [100]), explain=state)
        finally:
            node.stop()
