"""Many addresses: the client that asks for them, their files, and kubevip itself with them."""

from __future__ import annotations

import math
import struct
from ipaddress import IPv6Address
from time import monotonic
from typing import TYPE_CHECKING

import pytest
import yaml
from attrs import evolve
from pyroute2 import IPRoute
from tests.support.networks.ipv6 import wait_for_local_routes

from kubevip_lab._network.host import IPV6_SUBNET, Host
from kubevip_lab._network.lab import plan
from kubevip_lab._network.network import SUBNET, open_network
from kubevip_lab._network.sandbox import call
from kubevip_lab._rounds.many import Case, Many, Move
from kubevip_lab._subjects.keepalived import keepalived_file
from kubevip_lab._subjects.kubevip import native_file
from kubevip_lab._watch.pinger import open_pinger
from kubevip_lab._watch.watch import packet_socket

if TYPE_CHECKING:
    from collections.abc import Sequence
    from ipaddress import IPv4Address

ADDRESSES = [SUBNET[300 + number] for number in range(40)]
IPV6_ADDRESSES = [IPV6_SUBNET[300 + number] for number in range(40)]
MOVE = Move(
    fault="kill",
    moved=40,
    missing=0,
    median_ms=30.0,
    worst_ms=40.0,
    two_holders_ms=0.0,
    terms=1,
    log_lines=5,
    client_late_ms=0.1,
)


def change(what: str, host: Host, addresses: Sequence[IPv4Address | IPv6Address]) -> None:
    with host.entered(), IPRoute() as route:
        device = route.link_lookup(ifname="e0")[0]
        for address in addresses:
            # 2: IFA_F_NODAD
            route.addr(what, index=device, address=str(address), prefixlen=address.max_prefixlen, flags=2)
        if addresses[0].version == 6:
            wait_for_local_routes()


def announce(host: Host, addresses: Sequence[IPv4Address | IPv6Address]) -> None:
    kind = 0x0806 if addresses[0].version == 4 else 0x86DD
    with packet_socket(host, kind) as packets:
        mac = packets.getsockname()[4]
        for address in addresses:
            said = b"\xff" * 6 + mac + kind.to_bytes(2, "big")
            if address.version == 4:
                said += struct.pack("!HHBBH", 1, 0x0800, 6, 4, 1) + mac + address.packed + bytes(6) + address.packed
            else:  # a neighbour advertisement; the client asks for no checksum
                said += struct.pack("!IHBB", 6 << 28, 24, 58, 255) + address.packed + IPv6Address("ff02::1").packed
                said += struct.pack("!BBHI", 136, 0, 0, 0x20000000) + address.packed
            packets.send(said)


@pytest.mark.netns
@pytest.mark.parametrize("addresses", [ADDRESSES, IPV6_ADDRESSES], ids=["IPv4", "IPv6"])
def test_client_measures_the_silence_of_each_moved_address(
    addresses: Sequence[IPv4Address | IPv6Address], monkeypatch: pytest.MonkeyPatch
) -> None:
    def body() -> dict[str, list[float]]:
        with open_network() as network:
            client, old, new = (network.add_host(name, SUBNET[place]) for place, name in enumerate("cab", 11))
            for name in network.hosts:
                network.add_ipv6(name)
            with open_pinger(client, addresses) as pinger:
                change("add", old, addresses)
                assert pinger.pump(20.0, lambda: not pinger.outages.due)  # it finds them without an announcement
                # From now on, only an announcement leads the client to a new holder.
                monkeypatch.setattr("kubevip_lab._watch.pinger.FORGET_SECONDS", math.inf)
                pinger.watch_over(pinger.holders[0])
                pinger.pump(0.1)
                began = monotonic()  # before the cut, which can take long on a busy machine
                pinger.begin(began)
                network.cut("a")
                pinger.pump(0.2)
                moved: list[float] = []
                known: list[float] = []
                for part, left in ((addresses[:30], 10), (addresses[30:], 0)):
                    change("add", new, part)
                    announce(new, part)
                    assert pinger.pump(20.0, lambda left=left: len(pinger.outages.due) == left)
                    # Read them now: a later pause of this process would be a silence of the sampled addresses.
                    moved += pinger.outages.silences()[len(moved) :][: len(part)]
                    known += [monotonic() - began] * len(part)
                    pinger.pump(0.1)
                assert pinger.outages.silences()[1] == moved[1]  # this address is not sampled
                doubles = list(pinger.doubles)
                network.restore("a")
                pinger.pump(30.0, lambda: bool(pinger.doubles))
                return {"known": known, "moved": moved, "doubles before": doubles, "doubles": pinger.doubles}

    seen = call(body)
    assert len(seen["moved"]) == 40
    assert all(0.19 < moved <= known for moved, known in zip(seen["moved"], seen["known"], strict=True))
    assert min(seen["moved"][30:]) > max(seen["moved"][:30])
    assert seen["doubles before"] == []
    assert seen["doubles"] != []


@pytest.mark.netns
def test_client_takes_no_silence_from_another_part() -> None:
    """Every other address goes half a second later than its neighbours, and answers until then. One comes late."""

    def body() -> tuple[list[float], float]:
        with open_network() as network:
            client, old, new = (network.add_host(name, SUBNET[place]) for place, name in enumerate("cab", 11))
            with open_pinger(client, ADDRESSES) as pinger:
                change("add", old, ADDRESSES)
                assert pinger.pump(20.0, lambda: not pinger.outages.due)
                pinger.watch_over(pinger.holders[0], may_move_in_batches=True)
                for part in (ADDRESSES[::2], ADDRESSES[1::2]):
                    pinger.pump(0.5)
                    change("del", old, part)
                    pinger.pump(0.05)
                    change("add", new, punctual := [address for address in part if address != ADDRESSES[-1]])
                    announce(new, punctual)
                pinger.pump(0.5)
                change("add", new, ADDRESSES[-1:])
                announce(new, ADDRESSES[-1:])
                assert pinger.pump(20.0, lambda: not pinger.outages.due)
                return pinger.outages.silences(), max(pinger.outages.gaps[place] for place in pinger.outages.sample)

    (*silences, last), longest_measured = call(body)
    assert last >= 0.5
    assert min(silences) >= 0.05
    assert max(silences) == longest_measured


def test_files_name_all_addresses_in_one_group_or_many() -> None:
    own = plan(3, backends=0, vips=300)
    one = evolve(own, is_one_group=True)

    assert len(yaml.safe_load(native_file(own))["groups"]) == 300
    document = yaml.safe_load(native_file(one))
    assert [*document["groups"]] == ["web"]
    assert {vip["group"] for vip in document["virtualIPs"]} == {"web"}
    assert len({vip["address"] for vip in document["virtualIPs"]}) == 300
    assert "loadBalancers" not in document
    assert keepalived_file(one, "n1", 254).count("/32 dev e0") == 300


@pytest.mark.parametrize(
    ("case", "is_good"),
    [
        (Case(subject="kubevip", held=40, held_seconds=1.0, moves=(MOVE,)), True),
        (Case(subject="kubevip", held=40, held_seconds=1.0, moves=(evolve(MOVE, missing=1),)), False),
        (Case(subject="kubevip", held=40, held_seconds=1.0, moves=(evolve(MOVE, two_holders_ms=1.0),)), False),
        (Case(subject="kubevip", held=39, held_seconds=1.0, problem="1 addresses are held by no node"), False),
    ],
)
def test_many_fails_when_an_address_is_lost_or_held_twice(case: Case, is_good: bool) -> None:
    assert Many(addresses=40, groups="one", cases=(case,)).is_good is is_good
