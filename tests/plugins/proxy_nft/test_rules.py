"""The messages to the kernel, without a kernel."""

from __future__ import annotations

from collections import Counter
from ipaddress import ip_address
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kubevip import Backend, Machine
from kubevip_dataplane.pool import Traffic
from kubevip_netfilter import nftables as nft
from kubevip_netfilter.netlink import attributes_of, each_attribute
from kubevip_proxy_nft._buckets import MAX_BUCKETS, allocate_buckets, order_at_random, order_by_client
from kubevip_proxy_nft._conditions import Conditions, examine, why_no_loopback
from kubevip_proxy_nft._kernel import settings
from kubevip_proxy_nft._kernel.counters import Counted
from kubevip_proxy_nft._rules.balanced import Balanced, Target
from kubevip_proxy_nft._rules.table import TransactionDraft, elements_of, install_flowtable
from kubevip_proxy_nft._selection import select
from kubevip_proxy_nft._traffic import TrafficCounter


@pytest.mark.parametrize(
    ("weights", "turns"), [([], {}), ([7], {0: 1}), ([4, 2, 2], {0: 2, 1: 1, 2: 1}), ([255, 1], {0: 255, 1: 1})]
)
def test_turns_are_as_weights_say(weights: list[int], turns: dict[int, int]) -> None:
    assert Counter(allocate_buckets(weights)) == turns


@given(st.lists(st.integers(1, 256), min_size=1, max_size=300))
def test_everybody_has_a_turn(weights: list[int]) -> None:
    turns = allocate_buckets(weights)
    assert set(turns) == set(range(len(weights)))
    assert len(turns) <= MAX_BUCKETS + len(weights)


def test_clients_of_others_stay_when_a_backend_goes() -> None:
    def turns(*backends: int) -> list[int]:
        return [backends[index] for index in order_by_client(balanced(0, *backends).targets)]

    before, after = turns(1, 2, 3), turns(1, 2)
    assert set(before) == {1, 2, 3}
    assert [new for old, new in zip(before, after, strict=True) if old != 3] == [it for it in before if it != 3]


def balanced(number: int, *backends: int) -> Balanced:
    targets = tuple(Target(address=ip_address(f"10.2.0.{last}"), port=80) for last in backends)
    return Balanced(transport=6, address=ip_address("10.1.0.0") + number, port=80, targets=targets)


def test_change_costs_what_it_changes() -> None:
    """One of 1,000 listeners with 10 backends each loses one; chains are shared by all."""
    first = TransactionDraft("t", ())
    for number in range(1000):
        first.replace({}, elements_of(balanced(number, *range(1, 11)), order_at_random))
    chains = [change for change in first.changes() if change.kind == nft.NEWCHAIN]
    then = TransactionDraft("t", first.chains)
    then.replace(
        elements_of(balanced(0, *range(1, 11)), order_at_random),
        elements_of(balanced(0, *range(1, 10)), order_at_random),
    )
    changes = then.changes()
    assert (len(chains), first.size) == (1, 34_000)
    assert sum(len(change.attributes) for change in changes) < 1000
    assert not TransactionDraft("t", then.chains).changes()


@pytest.mark.parametrize(
    ("backend", "reason"),
    [
        (Backend(address="fd00::1", port=80), "clients come over IPv4: the kernel forwards them to such backends only"),
        (
            Backend(address="127.0.0.1", port=80),
            why_no_loopback(ip_address("127.0.0.1"), is_routed=False),
        ),
    ],
)
def test_backend_out_of_reach_is_down(backend: Backend, reason: str) -> None:
    assert select([backend], {}, lambda one: one.address, (4,)) == ((), {str(backend): reason})


def test_backup_has_its_turn_when_others_are_down() -> None:
    backends = [Backend(address="10.0.0.1", port=80), Backend(address="10.0.0.2", port=80, is_backup=True)]

    def used(down: dict[str, str]) -> list[str]:
        return [str(target.address) for target in select(backends, down, lambda one: one.address, (4,))[0]]

    assert (used({}), used({"10.0.0.1:80": "refused"})) == (["10.0.0.1"], ["10.0.0.2"])


def test_flowtable_takes_in_own_connections_only() -> None:
    """Bytes as nft(8) sends them for `flowtable established { hook ingress priority 0; devices = { e0, e1 }; }`."""
    table, chain, *rules = install_flowtable("t", ["e0", "e1"])
    named = attributes_of(table.attributes, 0)
    hook = attributes_of(named[3], 0)
    assert (table.kind, named[2], hook[1], hook[2]) == (22, b"established\0", bytes(4), bytes(4))
    assert [value for _, value in each_attribute(hook[3], 0)] == [b"e0\0", b"e1\0"]
    assert chain.kind == nft.NEWCHAIN
    for rule, own in zip(rules[::2], ("4_at", "6_at", "4_any", "6_any"), strict=True):
        *_, lookup, offload, _ = (
            attributes_of(it, 0) for _, it in each_attribute(attributes_of(rule.attributes, 0)[4], 0)
        )
        assert attributes_of(lookup[2], 0)[1] == f"bytes{own}\0".encode()
        assert (offload[1], attributes_of(offload[2], 0)) == (b"flow_offload\0", {1: b"established\0"})


def test_counts_go_on_when_the_table_is_made_anew() -> None:
    tally = TrafficCounter()
    for accepted, transferred in ((3, 300), (5, 500), (1, 100)):
        assert tally.add({b"a": Counted(1, accepted, transferred)})
    assert not tally.add({b"a": Counted(1, 1, 100)})
    assert tally.of(b"a", has_bytes=True) == Traffic(connections=1, accepted=6, transferred_bytes=600)
    tally.add({})
    assert (tally.accepted, tally.connections) == (6, 0)


def test_full_table_of_connections_is_named_until_it_has_room(monkeypatch: pytest.MonkeyPatch) -> None:
    """The kernel drops new connections when it cannot track more."""
    told: list[str] = []
    seen = iter((0, 899, 900, 999, 850, 799, 899))
    monkeypatch.setattr(settings, "read_conditions", lambda: Conditions(tracked=next(seen), max_tracked=1000))
    watched = settings.Settings(Machine, lambda: told.append(watched.problem(balanced(0, 1))))
    for _ in range(6):
        watched.refresh_settings()
    assert told == [
        "it drops new ones when the table is full, because the kernel tracks nearly as many connections as it can "
        "(1,000): sysctl -w net.netfilter.nf_conntrack_max=2000",
        "",
    ]


def test_doctor_names_the_kernels_settings() -> None:
    def said(**conditions: Any) -> list[tuple[str, str]]:
        return [(found.fact, found.remedy) for found in examine(Conditions(**conditions), {4, 6})]

    assert said(forwards={4: True, 6: False}, tracked=10, max_tracked=1000) == [
        ("net.ipv6.conf.all.forwarding is 0", "sysctl -w net.ipv6.conf.all.forwarding=1"),
        ("the kernel tracks 10 of at most 1,000 connections", ""),
    ]
