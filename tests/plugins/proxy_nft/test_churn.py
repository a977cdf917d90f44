"""With 1,000 backends in the kernel, the result of a check costs the event loop little."""

from __future__ import annotations

import sys
from collections import Counter
from ipaddress import ip_address
from random import Random
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kubevip import Backend, BackendCheck, Latest, Listener, Machine
from kubevip_dataplane.pool import Rendezvous, WorkerPool
from kubevip_proxy_nft._buckets import (
    MAX_BUCKETS,
    allocate_buckets,
    order_by_client,
    order_for_direct_return,
    order_round_robin,
)
from kubevip_proxy_nft._conditions import Conditions
from kubevip_proxy_nft._config import NftOptions
from kubevip_proxy_nft._own_backends import LocalSockets
from kubevip_proxy_nft._rules.balanced import Target
from kubevip_proxy_nft._selection import find_shared_machines
from kubevip_proxy_nft._translating import TranslatingListener

BACKENDS = tuple(Backend(address=f"10.9.{it // 250}.{it % 250 + 1}", port=80) for it in range(1000))
WEIGHTS = st.lists(st.integers(1, 9), max_size=6)


def targets_of(weights: list[int]) -> list[Target]:
    return [Target(address=ip_address(f"10.0.0.{it}"), port=80, weight=weight) for it, weight in enumerate(weights)]


@given(WEIGHTS)
def test_clients_get_the_backends_that_other_releases_give(weights: list[int]) -> None:
    own = Rendezvous([f"10.0.0.{it} 80" for it in range(len(weights))], weights)
    expected = [own.choose(range(len(weights)), str(turn)) for turn in range(MAX_BUCKETS)] if weights else []
    assert order_for_direct_return(targets_of(weights)) == expected


@given(WEIGHTS)
def test_each_backend_has_its_share_of_the_turns(weights: list[int]) -> None:
    assert Counter(order_round_robin(targets_of(weights))) == Counter(allocate_buckets(weights))


def test_turns_of_a_heavy_backend_are_spread() -> None:
    assert order_round_robin(targets_of([4, 2, 1])) == [0, 1, 0, 2, 0, 1, 0]


@pytest.mark.anyio
@pytest.mark.parametrize("options", [{}, {"balance": "roundRobin"}, {"client_affinity": True}], ids=str)
async def test_check_result_takes_few_calls_per_backend(options) -> None:
    queued, calls = [], Counter()
    table = SimpleNamespace(
        problem=Latest(""),
        has_flowtable=False,
        settle=None,
        has_inherited=lambda key: False,
        put=lambda place, owner, elements: queued.append(elements),
    )
    listener = Listener(
        name="web",
        protocol="tcp",
        address=ip_address("10.1.1.1"),
        port=80,
        backends=BACKENDS,
        options=NftOptions(**options),
        health_check=BackendCheck(type="tcp"),
    )
    settings = SimpleNamespace(conditions=Conditions(), machine=Machine(), problem=lambda balanced: "")
    pool = WorkerPool((), 1, Random(1))
    served = TranslatingListener(
        table, None, pool, listener, settings, LocalSockets(), lambda health: None, (), is_bound=True
    )
    served.enter()
    served._watch.handle_message(0, {"do": "checked", "found": {str(it): "" for it in BACKENDS}, "problem": ""})
    sys.setprofile(lambda frame, event, argument: calls.update((event,)))
    try:
        served._watch.handle_message(0, {"do": "checked", "found": {str(BACKENDS[7]): "refused"}, "problem": ""})
    finally:
        sys.setprofile(None)
    assert calls["call"] < 10 * len(BACKENDS)
    assert len(queued[-1]()["connections4_at"]) == 999


def test_sticky_client_keeps_its_machine_and_its_backend() -> None:
    def choose(first_port, down=None):
        ends = [(ip_address(f"10.0.0.{host}"), first_port + it) for it, host in enumerate((1, 1, 2, 3))]
        known = {(address, port): Backend(address=str(address), port=port) for address, port in ends}
        up = [Target(address=address, port=port) for address, port in ends if port != down]
        targets = [find_shared_machines(known).get(it, it) for it in up]
        return [targets[index] for index in order_by_client(targets)]

    before = choose(80)
    assert [it.address for it in before] == [it.address for it in choose(443)]
    assert all(40 < before.count(it) < 88 for it in before)
    assert {old.port for old, new in zip(before, choose(80, down=81), strict=True) if old != new} == {81}


def test_further_port_of_a_machine_takes_few_hashes(monkeypatch) -> None:
    def order(count):
        known = {(ip_address("10.0.0.9"), it): Backend(address="10.0.0.9", port=it) for it in range(1, count + 1)}
        order_by_client([*find_shared_machines(known).values()])

    order(20)
    score = Mock(wraps=Rendezvous.score)
    monkeypatch.setattr(Rendezvous, "score", score)
    order(21)
    assert score.call_count <= 2 * MAX_BUCKETS
