"""The translation of anchors, against the kernel. scapy plays the cloud."""

import socket
from contextlib import asynccontextmanager
from ipaddress import IPv4Address, IPv4Network

from anyio import create_task_group
from tests.support.networks.isolated import MAC, isolated, run
from tests.support.waiting import until

from kubevip import Latest
from kubevip_announce_cloud._driver import Anchor
from kubevip_announce_cloud._reconciling.anchors import keep_table
from kubevip_announce_cloud.plugin import AWS

VIP = "203.0.113.5"
ANCHOR = "10.77.1.1"
CLIENT = "198.51.100.7"
GATEWAY_MAC = "02:00:00:00:00:01"
IP_MTU = 14
IP_PKTINFO = 8


@asynccontextmanager
async def translating():
    anchors = Latest({Anchor(IPv4Address(ANCHOR), "e0"): IPv4Address(VIP)})
    async with create_task_group() as tasks:
        tasks.start_soon(keep_table, "kubevip_anchors_test", anchors, [IPv4Network("172.16.0.0/12")])
        await until(lambda: ANCHOR in run("nft list ruleset"))
        yield
        tasks.cancel_scope.cancel()


@isolated
async def test_server_sees_only_the_virtual_ip():
    from scapy.layers.inet import ICMP, IP, UDP, fragment
    from scapy.layers.l2 import Ether

    run(f"ip address add {VIP}/32 dev e0")
    run(f"ip address add {ANCHOR}/16 dev e0")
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

            deliver(IP(src="10.77.0.1", dst=ANCHOR) / ICMP(type=3, code=4, nexthopmtu=1300) / bytes(reply)[:28])
            await until(lambda: server.getsockopt(socket.IPPROTO_IP, IP_MTU), 1300, seconds=10)


@isolated
async def test_table_survives_a_firewall_and_not_a_cleanup(tmp_path):
    run(f"ip address add {ANCHOR}/16 dev e0")
    async with translating():
        saved = run("nft list ruleset")
        run("nft flush ruleset")
        await until(lambda: ANCHOR in run("nft list ruleset"))
    assert run("nft list ruleset") == ""
    run("nft -f -", saved)
    assert AWS.cleanup("test", tmp_path) == ["table kubevip_anchors_test"]
    assert run("nft list ruleset") == ""


@isolated
async def test_machine_keeps_its_own_traffic_at_the_anchor(monkeypatch):
    from scapy.layers.inet import IP, UDP
    from scapy.layers.l2 import Ether

    monkeypatch.setattr("kubevip_announce_cloud._reconciling.anchors.ROUTES_SECONDS", 0.05)
    run(f"ip address add {VIP}/32 dev e0")
    run(f"ip address add {ANCHOR}/32 dev e0")
    cloud = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
    server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)

    def destination_for(source):
        cloud.send(bytes(Ether(src=GATEWAY_MAC, dst=MAC) / IP(src=source, dst=ANCHOR) / UDP(dport=999)))
        ((_, _, packet_info),) = server.recvmsg(1, 100)[1]
        return socket.inet_ntoa(packet_info[8:])

    with cloud, server:
        cloud.bind(("e1", 0))
        server.bind(("", 999))
        server.setsockopt(socket.IPPROTO_IP, IP_PKTINFO, 1)
        server.settimeout(10)
        async with translating():
            expected = {"10.77.5.5": VIP, "172.20.0.1": ANCHOR, "192.0.2.9": VIP, CLIENT: VIP}
            assert {source: destination_for(source) for source in expected} == expected
            run(f"ip route replace 10.77.0.0/16 dev e0 src {ANCHOR}")
            await until(lambda: destination_for("10.77.5.5"), ANCHOR)
            run(f"ip route add 192.0.2.0/24 via 10.77.0.1 src {ANCHOR}")
            await until(lambda: destination_for("192.0.2.9"), ANCHOR)
            assert destination_for(CLIENT) == VIP
            run(f"ip route replace default via 10.77.0.1 src {ANCHOR}")
            await until(lambda: destination_for(CLIENT), ANCHOR)


@isolated
async def test_idle_node_leaves_its_table_and_other_interfaces_alone(monkeypatch):
    asked = []
    monkeypatch.setattr("kubevip_announce_cloud._reconciling.anchors.ROUTES_SECONDS", 0.05)
    monkeypatch.setattr("kubevip_netfilter.devices.find_route", asked.append)
    run(f"ip address add {ANCHOR}/32 dev e0")
    run(f"ip route add {CLIENT} dev e1")
    async with translating():
        before = run("nft --handle list ruleset")
        await until(lambda: len(asked) > 6)
        assert run("nft --handle list ruleset") == before
    assert IPv4Address(CLIENT).packed not in asked
