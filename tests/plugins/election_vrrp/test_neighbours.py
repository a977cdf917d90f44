"""A holder announces again after a rival. The kernel of a real client judges what it sends."""

from __future__ import annotations

import socket
from ipaddress import ip_address
from pathlib import Path

import anyio
import pytest
from scapy.layers.inet6 import ICMPv6ND_RA, ICMPv6NDOptSrcLLAddr, IPv6
from scapy.layers.l2 import Ether
from tests.support.networks.pair import open_pair

from kubevip_election_vrrp._network import neighbours
from kubevip_lab._network.sandbox import call

pytestmark = pytest.mark.netns

GATEWAY, RIVAL = "fe80::1", "02:00:00:00:00:bb"
ROUTER_ADVERT = (
    Ether(src=RIVAL, dst="33:33:00:00:00:01")
    / IPv6(src=GATEWAY, dst="ff02::1")
    / ICMPv6ND_RA(routerlifetime=1800)
    / ICMPv6NDOptSrcLLAddr(lladdr=RIVAL)
)


@pytest.mark.parametrize("is_forwarding", [True, False])
def test_client_keeps_default_route_if_holder_forwards(tmp_path: Path, is_forwarding: bool) -> None:
    """RFC 4861 7.2.5: an advertisement without the Router flag takes its sender out of the list of routers."""

    def body() -> None:
        with open_pair(tmp_path) as pair:

            def ask_client(what: str) -> str:
                return pair.run("client", "ip", "-6", *what.split())[1]

            with pair.network.hosts["client"].entered():
                Path("/proc/sys/net/ipv6/conf/e0/accept_ra").write_text("2")
            with pair.network.hosts["lb2"].entered(), socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as rival:
                rival.bind(("e0", 0))
                pair.wait_until(
                    lambda: rival.send(bytes(ROUTER_ADVERT)) and GATEWAY in ask_client("route show default")
                )
            assert RIVAL in ask_client(f"neighbour show {GATEWAY}")

            with pair.network.hosts["lb1"].entered():
                Path("/proc/sys/net/ipv6/conf/e0/forwarding").write_text(str(int(is_forwarding)))
                anyio.run(neighbours.announce, [("e0", ip_address(GATEWAY))], lambda: True)
            pair.wait_until(lambda: RIVAL not in ask_client(f"neighbour show {GATEWAY}"))
            assert (GATEWAY in ask_client("route show default")) == is_forwarding

    call(body)
