"""The sockets that an idle node uses, with a real kernel."""

import socket
import subprocess
from select import select

import anyio
import pytest

from kubevip_lab._network import sandbox
from kubevip_netfilter.address_changes import AddressChanges
from kubevip_netfilter.nftables import INET
from kubevip_netfilter.nftables_socket import NftablesSocket

pytestmark = pytest.mark.netns


def run(command, text=""):
    subprocess.run(command.split(), input=text, text=True, check=True)


@pytest.mark.parametrize("pattern", ["10.0.{}.{}", "fd00::{}:{} nodad"])
def test_thousand_new_addresses_hide_no_later_change(pattern):
    def body():
        addresses = [pattern.format(*divmod(number, 250)) for number in range(1000)]
        with AddressChanges() as changes:
            assert not select([changes], [], [], 0)[0]
            run("ip -batch -", "".join(f"address add {address} dev lo\n" for address in addresses))
            anyio.run(changes.wait)
            while select([changes], [], [], 0.2)[0]:  # the kernel reports IPv6 addresses a little later
                anyio.run(changes.wait)
            run(f"ip address delete {addresses[0]} dev lo")
            assert select([changes], [], [], 0)[0]

    sandbox.call(body)


def test_counter_is_read_until_its_rule_is_gone():
    def body():
        run("ip link set lo up")
        rules = "type filter hook output priority 0; udp dport 9 counter accept; accept;"
        with NftablesSocket() as netlink, socket.socket(type=socket.SOCK_DGRAM) as sender:
            assert netlink.find_counter(INET, "mine", "out") is None
            run("nft -f -", f"table inet mine {{ chain out {{ {rules} }}; }}")
            counter = netlink.find_counter(INET, "mine", "out")
            for count in range(3):
                netlink.send(counter)  # its answer stays unread, and is outdated after the next packet
                sender.sendto(b"", ("127.0.0.1", 9))
                assert netlink.read_counter(counter) == count + 1
            run("nft flush ruleset")
            assert netlink.read_counter(counter) is None

    sandbox.call(body)
