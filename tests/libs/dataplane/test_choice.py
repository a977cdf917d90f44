"""Smooth weighted round robin: shares, spread, ties."""

from __future__ import annotations

from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kubevip_dataplane.worker import Rendezvous, RoundRobin

weights = st.lists(st.integers(1, 20), min_size=1, max_size=8)


@pytest.mark.parametrize(
    ("given_weights", "turns"),
    [
        ([1], "aaaa"),
        ([1, 1, 1], "abcabc"),
        ([5, 1, 1], "aabacaaaabacaa"),
        ([2, 1], "abaaba"),
    ],
)
def test_round_robin_spreads_turns(given_weights: list[int], turns: str) -> None:
    robin = RoundRobin(given_weights)
    everybody = range(len(given_weights))
    assert "".join("abc"[robin.choose(everybody) or 0] for _ in turns) == turns


@given(weights, st.integers(1, 3))
def test_round_robin_gives_each_its_weight(given_weights: list[int], cycles: int) -> None:
    robin = RoundRobin(given_weights)
    everybody = range(len(given_weights))
    counts = Counter(robin.choose(everybody) for _ in range(cycles * sum(given_weights)))
    assert counts == {index: cycles * weight for index, weight in enumerate(given_weights)}


@pytest.mark.computing
@given(weights, st.data())
def test_round_robin_chooses_only_candidates(given_weights: list[int], data: st.DataObject) -> None:
    robin = RoundRobin(given_weights)
    subsets = st.sets(st.integers(0, len(given_weights) - 1))
    for _ in range(20):
        candidates = sorted(data.draw(subsets))
        chosen = robin.choose(candidates)
        assert (chosen in candidates) if candidates else chosen is None


@given(weights)
def test_round_robin_lets_nobody_wait_longer_than_a_cycle(given_weights: list[int]) -> None:
    robin, total = RoundRobin(given_weights), sum(given_weights)
    everybody = range(len(given_weights))
    turns = [robin.choose(everybody) for _ in range(3 * total)]
    for index in everybody:
        places = [place for place, chosen in enumerate(turns) if chosen == index]
        assert max(b - a for a, b in zip([-1, *places], [*places, len(turns)], strict=True)) <= total


CLIENTS = [f"10.{number // 250}.7.{number % 250}" for number in range(4000)]


def test_rendezvous_gives_each_candidate_its_share() -> None:
    own = Rendezvous("abc", [1, 1, 2])
    counts = Counter(own.choose(range(3), client) for client in CLIENTS)
    assert [counts[index] for index in range(3)] == pytest.approx([1000, 1000, 2000], rel=0.1)
    assert [own.choose((), client) for client in CLIENTS[:3]] == [None] * 3


def test_rendezvous_moves_only_clients_of_the_one_that_goes() -> None:
    before, after = Rendezvous("abcd", [1] * 4), Rendezvous("dac", [1] * 3)  # in any order, in any process
    for client in CLIENTS[:500]:
        old = "abcd"[before.choose(range(4), client) or 0]
        new = "dac"[after.choose(range(3), client) or 0]
        assert new == old or old == "b"


def test_round_robin_refuses_a_weight_below_one() -> None:
    with pytest.raises(ValueError, match="at least 1"):
        RoundRobin([1, 0])
