"""The fence blocks a virtual IP on every path by which a packet can reach it: translated, bridged, or local."""

from __future__ import annotations

import select
import socket
import time
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import NamedTuple

import pytest

from kubevip_announce_arp._address.fence.fence import Fence
from kubevip_announce_arp._address.fence.tables import FenceTables, table_name
from kubevip_netfilter.nftables_writer import WriterSocket

pytestmark = pytest.mark.netns

TABLE = table_name("test")


class Family(NamedTuple):
    keyword: str
    own: str
    vip: str
    options: str


IPV4 = Family("ip", "10.9.0.1", "10.9.0.100", "")
IPV6 = Family("ip6", "2001:db8:9::1", "2001:db8:9::100", "nodad")
both_families = pytest.mark.parametrize("family", [IPV4, IPV6], ids=["ipv4", "ipv6"])


def make_fence(shell, family: Family, device: str = "e0") -> Fence:
    fence = Fence(WriterSocket(TABLE))
    fence.install()
    fence.add([("api", ip_address(family.vip).packed)])
    shell(f"ip address add {family.vip} dev {device} {family.options}")
    return fence


def translate(shell, family: Family, hook: str, source: str, target: str) -> None:
    rule = f"type nat hook {hook} priority -100; {family.keyword} daddr {source} dnat to {target};"
    shell(f"nft 'table {family.keyword} forwarding {{ chain c {{ {rule} }}; }}'")


def is_answered_locally(address: str, server_address: str) -> bool:
    """Return whether a datagram of this machine to `address` reaches a server at `server_address`."""
    kind = socket.AF_INET6 if ":" in address else socket.AF_INET
    with socket.socket(kind, socket.SOCK_DGRAM) as server, socket.socket(kind, socket.SOCK_DGRAM) as client:
        server.bind((server_address, 0))
        with suppress(PermissionError):  # the kernel reports a drop in the output hook to the sender
            client.sendto(b"x", (address, server.getsockname()[1]))
        return bool(select.select([server], [], [], 0.2)[0])


def check_follows_lease(fence: Fence, is_answered) -> None:
    assert not is_answered()
    fence.renew({"api": time.monotonic() + 5})
    assert is_answered()
    fence.close(["api"])
    assert not is_answered()  # also for a connection that the kernel tracks already


@both_families
def test_fence_drops_what_is_translated_to_the_address(wire, shell, family) -> None:
    fence = make_fence(shell, family)
    translate(shell, family, "prerouting", family.own, family.vip)
    check_follows_lease(fence, lambda: "ping" in wire.answers(family.own))


@both_families
def test_fence_drops_what_is_translated_from_the_address(wire, shell, family) -> None:
    fence = make_fence(shell, family)
    translate(shell, family, "prerouting", family.vip, family.own)
    check_follows_lease(fence, lambda: "ping" in wire.answers(family.vip))


@both_families
@pytest.mark.parametrize("sees_bridged", [0, 1])
def test_fence_drops_what_a_bridge_translates(wire, shell, family, sees_bridged) -> None:
    shell(
        "ip link add br0 address 02:00:00:00:aa:01 up type bridge; ip address flush dev e0; ip link set e0 master br0"
    )
    shell("ip address add 10.9.0.1/24 dev br0; ip address add 2001:db8:9::1/64 dev br0 nodad")
    for peer in ("10.9.0.2", "2001:db8:9::2"):
        shell(f"ip neighbour replace {peer} lladdr 02:00:00:00:aa:02 dev br0")
    for setting in Path("/proc/sys/net/bridge").glob("bridge-nf-call-*"):  # they belong to this namespace
        setting.write_text(str(sees_bridged))
    fence = make_fence(shell, family, "br0")
    translate(shell, family, "prerouting", family.own, family.vip)
    check_follows_lease(fence, lambda: "ping" in wire.answers(family.own))
    assert wire.answers(family.vip) == set()


@both_families
@pytest.mark.parametrize("path", ["direct", "to the address", "from the address"])
def test_fence_drops_what_a_local_client_sends(wire, shell, family, path) -> None:
    fence = make_fence(shell, family)
    asked = family.own if path == "to the address" else family.vip
    reached = family.own if path == "from the address" else family.vip
    if asked != reached:
        translate(shell, family, "output", asked, reached)
    check_follows_lease(fence, lambda: is_answered_locally(asked, reached))


@both_families
def test_standby_is_still_a_client_of_the_address(wire, shell, family) -> None:
    make_fence(shell, family)
    shell(f"ip address del {family.vip} dev e0")
    translate(shell, family, "output", family.vip, family.own)  # as kube-proxy does on every node
    assert is_answered_locally(family.vip, family.own)


def test_upgrade_adds_the_paths_to_tables_that_lack_them(wire, shell) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(FenceTables, "add_local_chains", lambda _: [])  # the tables of 0.3.0
        before = make_fence(shell, IPV4)
    translate(shell, IPV4, "prerouting", IPV4.own, IPV4.vip)
    assert "ping" in wire.answers(IPV4.own)
    before.renew({"api": time.monotonic() + 5})
    listings = []
    for _ in range(2):
        after = Fence(WriterSocket(TABLE))
        assert after.adopt(before.describe())
        assert wire.answers(IPV4.vip) == {"arp", "ping"}
        after.check()
        assert after.installs == 0
        listings.append(shell(f"nft list chain inet {TABLE} input"))
        before = after
    assert listings[0] == listings[1]
    after.close(["api"])
    assert "ping" not in wire.answers(IPV4.own)
