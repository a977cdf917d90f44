"""The translation of anchors, against the kernel. scapy plays the cloud."""

import socket
from contextlib import asynccontextmanager
from ipaddress import IPv4Address

from anyio import create_task_group
from tests.plugins.announce_cloud.isolation import MAC, isolated, run
from tests.waiting import until

from kubevip import Latest
from kubevip_announce_cloud._driver import Anchor
from kubevip_announce_cloud._reconciling.anchors import keep_table, table_name
from kubevip_announce_cloud.plugin import AWS

VIP = "203.0.113.5"
ANCHOR = "10.77.1.1"
CLIENT = "198.51.100.7"
GATEWAY_MAC = "02:00:00:00:00:01"
IP_MTU = 14


@asynccontextmanager
async def translating():
    anchors = Latest({Anchor(IPv4Address(ANCHOR), "e0"): IPv4Address(VIP)})
    async with create_task_group() as tasks:
        tasks.start_soon(keep_table, table_name("test"), anchors)
        await until(lambda: ANCHOR in run("nft list ruleset"))
        yield
        tasks.cancel_scope.cancel()


@isolated
async def test_server_sees_only_the_virtual_ip():
    from scapy.layers.inet import ICMP, IP, UDP, fragment
    from scapy.layers.l2 import Ether

    run(f"ip address add {VIP}/32 dev e0")
    run(f"ip neighbour add 10.77.0.1 lladdr {GATEWAY_MAC} dev e0")
    run("nft -f -", "table ip nat { chain c { type nat hook prerouting priority dstnat; }; }")
    run(f"nft add rule ip nat c ip daddr {VIP} udp dport 53 dnat to {VIP}:5353")  # as kube-proxy would
    cloud = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(0x0800))
    server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)

    def deliver(packet):
        cloud.send(bytes(Ether(src=GATEWAY_MAC, dst=MAC) / packet))

    with cloud, server:
        cloud.bind(("e1", 0x0800))
        server.bind((VIP, 5353))
        cloud.settimeout(10)
        server.settimeout(10)
        async with translating():
            for part in fragment(IP(src=CLIENT, dst=ANCHOR) / UDP(sport=999, dport=53) / (b"x" * 2000), 1200):
                deliver(part)
            assert server.recvfrom(4000) == (b"x" * 2000, (CLIENT, 999))
            server.connect((CLIENT, 999))
            server.send(b"answer")
            reply = Ether(cloud.recv(2000))[IP]
            assert (reply.src, reply.sport, reply.dst) == (ANCHOR, 53, CLIENT)

            deliver(IP(src="198.51.100.1", dst=ANCHOR) / ICMP(type=3, code=4, nexthopmtu=1300) / bytes(reply)[:28])
            await until(lambda: server.getsockopt(socket.IPPROTO_IP, IP_MTU), 1300, seconds=10)


@isolated
async def test_table_survives_a_firewall_and_not_a_cleanup(tmp_path):
    async with translating():
        saved = run("nft list ruleset")
        run("nft flush ruleset")
        await until(lambda: ANCHOR in run("nft list ruleset"))
    assert run("nft list ruleset") == ""
    run("nft -f -", saved)
    assert AWS.cleanup("test", tmp_path) == ["table kubevip_anchors_test"]
    assert run("nft list ruleset") == ""
