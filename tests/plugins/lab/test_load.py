from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from kubevip_lab._commands.load import UnderLoad, breaks
from kubevip_lab._subjects.kubevip import Counters
from kubevip_lab._watch.measure import Stretch

VIP = "10.77.0.100"
BEFORE = Counters(term=1, tenures={("n1", "vip"): 4}, late_renewals={"n1": 1, "n2": 0}, configured_at={})


@pytest.mark.parametrize(
    ("changes", "lapses"),
    [
        ({}, []),
        ({"tenures": {("n1", "vip"): 4, ("n2", "new"): 1}}, []),
        ({"tenures": {("n1", "vip"): 5}}, ["n1 lost its term 4 of group vip"]),
        ({"tenures": {("n2", "vip"): 4}}, ["n1 lost its term 4 of group vip"]),
        ({"tenures": {}}, ["n1 lost its term 4 of group vip"]),
        ({"late_renewals": {"n1": 3, "n2": 0}}, ["n1 renewed its fence too late"] * 2),
    ],
)
def test_counters_name_ended_tenures_and_late_renewals(changes: dict[str, Any], lapses: list[str]) -> None:
    assert evolve(BEFORE, **changes).lapses_since(BEFORE) == lapses


def held(host: str, start: float, end: float) -> Stretch:
    return Stretch(address=VIP, host=host, start=start, end=end)


@pytest.mark.parametrize(
    ("stretches", "expected"),
    [
        pytest.param([held("n1", 0.002, 9.998)], (0, 0), id="held throughout, but for the first and last probe"),
        pytest.param([held("n1", 0.002, 4), held("n1", 4.5, 9.998)], (1, 0.5), id="a silence of the holder"),
        pytest.param([held("n1", 0.002, 4), held("n2", 4.25, 9.998)], (1, 0.25), id="another holder"),
        pytest.param([held("n1", 2, 8)], (2, 2), id="late to begin, early to end"),
        pytest.param([], (1, 10), id="never held"),
    ],
)
def test_load_counts_breaks_and_finds_the_longest(stretches: list[Stretch], expected: tuple[int, float]) -> None:
    assert breaks(stretches, VIP, 0, 10) == pytest.approx(expected)


def example(**fields: Any) -> UnderLoad:
    return UnderLoad(
        **{
            "subject": "kubevip",
            "timing": "default",
            "seconds": 60.0,
            "processors": 2,
            "requests_per_second": 9000.0,
            "elections": 0,
            "lapses": 0,
            "signs": (),
            "breaks": 0,
            "longest_break_ms": 0.0,
            "blind_moments": 0,
            "watcher_late_ms": 0.0,
            **fields,
        }
    )


@pytest.mark.parametrize(
    ("fields", "is_good"),
    [
        ({}, True),
        ({"elections": 1}, False),
        ({"lapses": 1}, False),
        ({"breaks": 1}, False),
        ({"blind_moments": 1}, True),
        ({"requests_per_second": 0.0}, False),
    ],
)
def test_load_is_good_when_no_node_lost_anything(fields: dict[str, Any], is_good: bool) -> None:
    assert example(**fields).is_good is is_good
