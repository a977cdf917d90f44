"""The fence beside other programs in a real kernel: forged orders, saved copies, and a large load of rules."""

from __future__ import annotations

import os
import socket
import struct
import subprocess
import time
from contextlib import suppress

import pytest
from tests.plugins.announce_arp.fence_rig import GATE, PACKED, make_fence
from tests.support.users import needs_other_users

from kubevip_announce_arp._address.assigning import will
from kubevip_announce_arp._address.fence.tables import LIFETIMES_MS, order
from kubevip_netfilter.nftables import ARP, INET
from kubevip_netfilter.nftables_sender import OrderSocket
from kubevip_netfilter.nftables_socket import NftablesSocket

pytestmark = [pytest.mark.netns, pytest.mark.quick]

TABLE = "kubevip_fence_test"
ADD = "ip address add 10.9.0.100/32 dev e0; ip address add 2001:db8:9::100/128 dev e0 nodad"
OPENING = [order(LIFETIMES_MS[-1], 0, slot) for slot in (0, 1)]


def generation() -> int:
    with NftablesSocket() as netlink:
        return netlink.generation()


def send_orders(secret: bytes) -> None:
    for family in (ARP, INET):
        with OrderSocket(family) as sender:
            sender.use(secret)
            for body in OPENING:
                sender.order(body)


@needs_other_users
def test_only_a_marked_packet_on_lo_opens_the_fence(wire, shell) -> None:
    """Even with the secret from a saved firewall, and where a rule marks all that comes from the wire."""
    secret = bytes.fromhex(make_fence().describe()["secret"])
    mark = struct.unpack_from("=I", secret)[0]
    shell(f"{ADD}; nft 'add table arp t; add chain arp t c {{ type filter hook input priority -500; }}'")
    shell(f"nft add rule arp t c iifname e0 meta mark set {mark}")
    for body in OPENING:
        wire.send(b"\xff" * 12 + b"\x08\x06" + struct.pack("!HHBBH20x", 1, 0x0800, 6, 4, 24) + body)
    if (child := os.fork()) == 0:
        os.setuid(65534)
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
            with suppress(PermissionError):
                sender.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, secret[:4])
            for body in OPENING:
                sender.sendto(secret[4:] + body, ("127.0.0.1", 9))
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0
    send_orders(bytes((secret[0] ^ 1,)) + secret[1:])
    assert wire.answers("10.9.0.100") == set()
    assert "elements" not in shell(f"nft list set arp {TABLE} open; nft list set inet {TABLE} open")
    send_orders(secret)
    assert wire.answers("10.9.0.100") == {"arp", "ping"}


def test_order_to_replaced_tables_opens_nothing(wire, shell) -> None:
    fence = make_fence()
    secret = bytes.fromhex(fence.describe()["secret"])
    shell(ADD)
    fence.install()
    send_orders(secret)
    assert wire.answers("10.9.0.100") == set()


@pytest.mark.timed  # on a busy machine the fence may fall back to a transaction, which is correct
def test_one_group_moves_without_a_transaction(wire, shell) -> None:
    """Also several times in a row, and at last by the will. `keys.py` says why not any number of times."""
    fence = make_fence()
    shell(ADD)
    before = generation()
    for _ in range(5):
        fence.close(["api", GATE])
        fence.lead({"api": GATE})
        assert fence.renew({GATE: time.monotonic() + 5}).opened == {GATE}
    assert wire.answers("10.9.0.100") == {"arp", "ping"}
    assert generation() == before
    next(will.withdraw(will.make(TABLE, {})))
    assert wire.answers("10.9.0.100") == wire.answers("2001:db8:9::100") == set()
    assert generation() == before


def test_will_closes_a_thousand_groups_with_leases_of_their_own(wire, shell) -> None:
    fence = make_fence(others=999)
    shell(ADD)
    until = dict.fromkeys(("api", *(f"other{number}" for number in range(999))), time.monotonic() + 60)
    assert len(fence.renew(until, 40).opened) == 1000
    assert wire.answers("10.9.0.100") == {"arp", "ping"}
    next(will.withdraw(will.make(TABLE, {})))
    assert "elements" not in shell(f"nft list set arp {TABLE} open; nft list set inet {TABLE} open")


def test_saved_copy_silences_nothing_and_fools_no_will(wire, shell, tmp_path) -> None:
    """As after a boot with keepalived in kubevip's place. The will must not tell the peers that all is silent."""
    fence = make_fence()
    shell(f"{ADD}; (echo flush ruleset; nft list ruleset) > {tmp_path}/saved; nft -f {tmp_path}/saved")
    assert wire.answers("10.9.0.100") == {"arp", "ping"}
    assert wire.answers("2001:db8:9::100") == {"ndp", "ping"}
    assert not list(will.withdraw(will.make(TABLE, {})))
    fence.check()
    assert wire.answers("10.9.0.100") == wire.answers("2001:db8:9::100") == set()


@pytest.mark.parametrize(
    "damage",
    [
        f"flush map arp {TABLE} group4",
        f"delete element inet {TABLE} group6 {{ 2001:db8:9::100 }}",
        f"flush chain inet {TABLE} g0",
        f"insert rule arp {TABLE} input accept",
    ],
    ids=lambda damage: "-".join(damage.split()[:2]),
)
def test_fence_mends_a_change_of_one_of_its_parts(wire, shell, damage: str) -> None:
    fence = make_fence()
    fence.park({PACKED["10.9.0.100"]: True})
    shell("nft add table ip others")
    fence.check()
    assert fence.restores == 0
    subprocess.run(["nft", damage], check=True)
    fence.check()
    assert fence.restores == 1


def test_fence_switches_lo_on(wire, shell) -> None:
    shell(f"ip link set lo down; {ADD}")
    fence = make_fence()
    shell("ip link set lo down")
    assert fence.renew({"api": time.monotonic() + 5}).opened == {"api"}
    assert wire.answers("10.9.0.100") == {"arp", "ping"}
