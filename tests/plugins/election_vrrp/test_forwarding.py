"""Which frames show that a switch port forwards, on a real interface."""

import socket

import anyio
import pytest
from scapy.layers.inet import IP, UDP
from scapy.layers.inet6 import ICMPv6MLQuery, IPv6
from scapy.layers.l2 import ARP, LLC, STP, Dot1Q, Dot3, Ether
from tests.support.networks.pair import open_pair

from kubevip_election_vrrp._network.forwarding import wait_for_forwarding
from kubevip_election_vrrp._site import Site
from kubevip_lab._network.sandbox import call

pytestmark = pytest.mark.netns

OTHER = "02:00:00:00:00:bb"
BROADCAST = Ether(src=OTHER, dst="ff:ff:ff:ff:ff:ff")
REQUEST = ARP(hwsrc=OTHER, psrc="10.77.9.1", pdst="10.77.9.2")
WHILE_BLOCKING = (
    Dot3(src=OTHER, dst="01:80:c2:00:00:00") / LLC() / STP(),
    Ether(src=OTHER, dst="01:80:c2:00:00:0e", type=0x88CC) / bytes(46),  # LLDP
    Ether(src=OTHER, dst="01:80:c2:00:00:02", type=0x8809) / bytes(110),  # LACP
    Ether(src=OTHER, dst="33:33:00:00:00:01") / IPv6(src="fe80::1", dst="ff02::1") / ICMPv6MLQuery(),
    BROADCAST / Dot1Q(vlan=7) / REQUEST,
)


def test_only_frames_of_other_machines_end_the_wait(tmp_path) -> None:
    async def is_ended(site, port, *sent, seconds=10) -> bool:
        async def keep_sending() -> None:
            while True:
                for frame in sent:
                    port.send(bytes(frame))
                await anyio.sleep(0.05)

        async with anyio.create_task_group() as tg:
            tg.start_soon(keep_sending)
            with anyio.move_on_after(seconds) as scope:
                await wait_for_forwarding(site, anyio.Lock())
            tg.cancel_scope.cancel()
        return not scope.cancelled_caught

    async def check(host, peer, port) -> None:
        site = Site(device="e0", source=host.address)
        assert not await is_ended(site, port, *WHILE_BLOCKING, seconds=1)
        assert await is_ended(site, port, BROADCAST / REQUEST)
        assert await is_ended(site, port, BROADCAST / IP(src="10.77.9.1", dst="255.255.255.255") / UDP())
        assert await is_ended(Site(device="e0", source=host.address, peers=(peer.address,)), port)

    def body() -> None:
        with open_pair(tmp_path) as pair, socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as port:
            port.bind(("lb1", 0))
            with pair.network.hosts["lb1"].entered():
                anyio.run(check, pair.network.hosts["lb1"], pair.network.hosts["lb2"], port)

    call(body)
