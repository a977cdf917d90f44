"""Adverts beside those of scapy, their mismatches, and a holder that is late."""

from __future__ import annotations

from ipaddress import ip_address

import pytest
from attrs import evolve
from scapy.layers.inet import IP
from scapy.layers.inet6 import IPv6
from scapy.layers.vrrp import VRRP, VRRPv3
from scapy.utils import checksum
from tests.support.samples.vrrp import OTHER, PEER, SECRET, SOURCE, V2, V3, VIP

from kubevip_election_vrrp._protocol.advertisement import MULTICAST, Malformed, decode, encode
from kubevip_election_vrrp._protocol.mismatch import find_mismatch, is_foreign
from kubevip_election_vrrp._protocol.router import Rank, Router, State, rank_of, weigh

FIELDS = {"vrid": 51, "priority": 150, "ipcount": 2, "addrlist": [str(VIP), str(OTHER)]}


@pytest.mark.parametrize("destination", [MULTICAST[4], PEER])
@pytest.mark.parametrize(
    ("advert", "layer"),
    [
        (V2, VRRP(adv=2, **FIELDS)),
        (SECRET, VRRP(adv=2, authtype=1, auth1=0x61626364, auth2=0x65000000, **FIELDS)),
        (V3, VRRPv3(adv=10, **FIELDS)),
    ],
    ids=["v2", "PASS", "v3"],
)
def test_advert_equals_that_of_scapy(advert, layer, destination) -> None:
    packet = encode(advert, SOURCE, destination)
    assert packet.payload == bytes(IP(src=str(SOURCE), dst=str(destination)) / layer)[20:]
    assert decode(packet) == advert


def test_advert_of_ipv6_equals_that_of_scapy() -> None:
    advert = evolve(V3, addresses=(ip_address("fe80::75").packed,))
    layer = VRRPv3(vrid=51, priority=150, ipcount=1, adv=10, addrlist=["fe80::75"])
    packet = encode(advert, ip_address("fe80::1"), MULTICAST[6])
    assert packet.payload == bytes(IPv6(src="fe80::1", dst="ff02::12") / layer)[40:]
    assert decode(packet) == advert


@pytest.mark.parametrize("kind", ["keepalived", "keepalived-1.3", "rfc9568"])
def test_reader_accepts_and_names_every_checksum(kind) -> None:
    packet = encode(evolve(V3, checksum=kind), SOURCE, PEER)
    assert decode(packet).checksum == kind
    assert (checksum(packet.payload) == 0) == (kind == "rfc9568")


@pytest.mark.parametrize(
    ("spoil", "reason"),
    [
        (lambda data: data[:7], "wrong length"),
        (lambda data: data + bytes(4), "wrong length"),
        (lambda data: b"\x41" + data[1:], "unknown version or type"),
        (lambda data: b"\x32" + data[1:], "unknown version or type"),
        (lambda data: data[:-1] + b"\1", "wrong checksum"),
    ],
)
def test_reader_refuses_what_is_no_advert(spoil, reason) -> None:
    packet = encode(V3, SOURCE, MULTICAST[4])
    with pytest.raises(Malformed, match=reason):
        decode(evolve(packet, payload=spoil(packet.payload)))


@pytest.mark.parametrize(
    ("theirs", "ours", "explanation", "is_obeyed"),
    [
        (evolve(V3, router_id=52), V3, "`id` differs: n1 has 52, this node has 51", False),
        (V2, V3, "`version` differs: n1 has 2, this node has 3", False),
        (SECRET, V2, "`password` differs: n1 has one, this node has none", False),
        (V2, SECRET, "`password` differs: n1 has none, this node has one", False),
        (evolve(SECRET, password=b"x"), SECRET, "`password` differs from that of n1", False),
        (evolve(V2, interval_seconds=1.0), V2, "`interval` differs: n1 has 1 s, this node has 2 s", False),
        (evolve(V3, addresses=(VIP.packed,)), V3, "n1 has 10.0.0.100, this node has also 10.0.0.101", True),
        (evolve(V3, addresses=(PEER.packed,)), V3, "n1 has 10.0.0.2, this node has 10.0.0.100, 10.0.0.101", False),
        (evolve(V3, checksum="rfc9568"), V3, "`checksum` differs: n1 has rfc9568, this node has keepalived", True),
    ],
)
def test_mismatch_names_the_field(theirs, ours, explanation, is_obeyed) -> None:
    mismatch = find_mismatch(encode(theirs, SOURCE, MULTICAST[4]), theirs, ours, ())
    assert not is_foreign(theirs, ours)
    assert mismatch.explain("n1").endswith(explanation)
    assert mismatch.is_obeyed == is_obeyed


@pytest.mark.parametrize(
    ("destination", "hops", "peers", "key"),
    [
        (MULTICAST[4], 255, (SOURCE,), "unicast"),
        (PEER, 255, (), "unicast"),
        (PEER, 255, (OTHER,), "peers"),
        (MULTICAST[4], 254, (), "TTL"),
        (PEER, 254, (SOURCE,), None),
    ],
)
def test_mismatch_names_the_transport(destination, hops, peers, key) -> None:
    theirs = evolve(V3, addresses=V3.addresses[::-1], interval_seconds=1.0)  # neither is a mismatch
    mismatch = find_mismatch(evolve(encode(theirs, SOURCE, destination), hops=hops), theirs, V3, peers)
    assert (mismatch and mismatch.key) == key


@pytest.mark.parametrize(
    ("priority", "weight", "fitness", "rank"),
    [
        (255, -2, 100, Rank(255)),
        (255, 0, 0, Rank(1, is_fit=False)),
        (250, 100, 100, Rank(254)),
        (10, -100, 100, Rank(1)),
        (100, 0, 50, Rank(100)),
        (100, 2, 25, Rank(26, is_fit=False)),
        (20, 0, 46, Rank(19, is_fit=False)),
    ],
)
def test_rank_stays_within_the_priorities(priority, weight, fitness, rank) -> None:
    assert rank_of(weigh(priority, added=weight), fitness) == rank


def test_holder_listens_first_when_it_was_frozen() -> None:
    router = Router(version=3, interval_seconds=0.1, fail_back_seconds=None, now=0)
    router.set_rank(Rank(255), 0)
    router.set_link(True, 0)
    assert [router.tick(now) for now in (0, 0.3, 0.31)] == [None, None, 255]
    assert (router.tick(0.57), router.state) == (None, State.BACKUP)
    assert (router.tick(0.88), router.failover.kind) == (255, "returned")
