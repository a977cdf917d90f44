"""Anycast in two racks: a spine above two leaves, each router with an AS of its own and without policies (RFC 7938)."""

import os
import socket
from contextlib import ExitStack

import pytest
from tests.support.networks.routed import Node, ip, make_host, open_network
from tests.support.servers.routers import Bird, open_router

pytestmark = [pytest.mark.netns, pytest.mark.slow, pytest.mark.long]

VIP, CHECK_PORT = "192.0.2.11", 8099
LEAVES = {1: "10.0.1.2", 2: "10.0.2.2"}


def make_file(asn, *neighbors):
    text = f"router id 10.255.0.{asn % 100 + 1}; protocol device {{}}\n"
    text += "protocol kernel { merge paths; ipv4 { export all; }; }\n"
    for address, other, is_passive in neighbors:
        text += f"""protocol bgp {{ local as {asn}; neighbor {address} as {other};
            passive {"on" if is_passive else "off"}; connect delay time 1; connect retry time 1; error wait time 1, 1;
            ipv4 {{ import all; export all; }}; }}\n"""
    return text


def configure(node, rack, **options):
    node.configure(
        elections={"anycast": {"lease": "60s"}},
        announcers={
            "bgp": {"asn": 65001, "peers": [{"address": f"10.8.{rack}.1", "asn": 65100 + rack}], "watchdog": "60s"}
        },
        groups={"web": {"healthCheck": {"type": "tcp", "port": CHECK_PORT, "interval": "1s", "fall": 1}}},
        virtualIPs=[{"name": "web", "address": VIP, "interface": "lo", "announce": ["address", {"bgp": options}]}],
    )


def test_preference_of_a_node_reaches_the_spine(tmp_path):
    with ExitStack() as stack:
        hosts, nodes, services = stack.enter_context(open_network(["n1", "n2"])), {}, {}
        for rack in LEAVES:  # the network's nodes are the leaves here
            leaf, host = hosts[f"n{rack}"], make_host(f"s{rack}")
            stack.callback(os.close, host.namespace)
            ip(leaf, f"link add rack up type veth peer name e0 netns /proc/{os.getpid()}/fd/{host.namespace}")
            ip(leaf, f"address add 10.8.{rack}.1/24 dev rack")
            ip(host, "link set lo up", "link set e0 up", f"address add 10.8.{rack}.2/24 dev e0")
            text = make_file(65100 + rack, (f"10.0.{rack}.1", 65100, True), (f"10.8.{rack}.2", 65001, True))
            stack.enter_context(open_router(Bird, leaf, texts=[text]))
            with host.entered():
                services[rack] = stack.enter_context(socket.create_server(("127.0.0.1", CHECK_PORT), backlog=1000))
            nodes[rack] = Node(host, tmp_path)
            stack.callback(nodes[rack].stop)
            configure(nodes[rack], rack)
        text = make_file(65100, *((address, 65100 + rack, False) for rack, address in LEAVES.items()))
        spine = stack.enter_context(open_router(Bird, hosts["router"], texts=[text]))

        def wait_for_racks(*racks):
            nodes[1].wait_for(lambda: spine.next_hops(VIP) == {LEAVES[it] for it in racks}, explain=spine.routes)

        wait_for_racks(1, 2)
        configure(nodes[2], 2, prepend=10)
        wait_for_racks(1)
        services[1].close()
        wait_for_racks(2)
