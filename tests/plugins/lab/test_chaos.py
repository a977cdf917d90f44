"""Random faults against a subject whose failings are known, and the report of what was seen."""

from __future__ import annotations

import xml.etree.ElementTree as ET
from typing import TYPE_CHECKING, Any

import pytest
from attrs import evolve

from kubevip_lab._chaos import chaos
from kubevip_lab._chaos.chaos import run_chaos
from kubevip_lab._chaos.report import ChaosReport
from kubevip_lab._chaos.schedule import Step, schedule
from kubevip_lab._network.lab import VIP, open_lab, plan
from kubevip_lab._network.sandbox import call
from kubevip_lab._rounds.show import Show
from kubevip_lab._watch.measure import Overlap, Stretch

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from kubevip_lab._network.lab import Plan
    from kubevip_lab._network.network import Network
    from kubevip_lab._network.subject import Subject

ADDRESS = "10.77.0.100"
NODES = ("n1", "n2", "n3")


def on_every_node(fault: str, *, lasts: float | None = 0.5) -> list[Step]:
    return [
        Step(at=at, fault=fault, node=node, until=None if lasts is None else at + lasts)
        for at, node in zip((0.2, 1.7, 3.2), NODES, strict=True)
    ]


@pytest.fixture
def outcome(
    prepare_lock_subject: Callable[[Network, Plan, Path], Subject], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Callable[[list[Step]], dict[str, Any]]:
    def run(steps: list[Step]) -> dict[str, Any]:
        monkeypatch.setattr(chaos, "schedule", lambda *_: steps)

        def body() -> dict[str, Any]:
            with open_lab(plan(3), lambda network, what: prepare_lock_subject(network, what, tmp_path)) as lab:
                result = run_chaos(lab, Show(), [VIP], seed=1, seconds=4.5, timeout=15.0)
                ET.fromstring(result.svg())
                return result.report()

        return call(body)

    return run


@pytest.mark.netns
def test_chaos_passes_when_every_death_is_cleaned_up(outcome, monkeypatch) -> None:
    """Each fault waits for the node before it: on a busy machine a start takes so long that all three would be down."""
    carry_out = chaos._Timetable.carry_out

    def carry_out_in_turn(timetable, steps, seconds):
        for step in steps:
            assert timetable.witness.watch_holders(30.0, lambda: not timetable.witness.missing())
            carry_out(timetable, [evolve(step, at=0.0, until=step.until and step.until - step.at)], 0.5)

    monkeypatch.setattr(chaos._Timetable, "carry_out", carry_out_in_turn)
    report = outcome([*on_every_node("term"), Step(at=4.2, fault="kill", node="n1")])

    assert report["two_holders"] == []
    assert report["is_good"], report
    assert report["addresses"][0]["holders"] >= 1
    assert 0 < report["addresses"][0]["longest_ms"] < 1000


@pytest.mark.netns
@pytest.mark.parametrize("with_cut", [False, True])
def test_chaos_finds_a_dead_node_that_keeps_its_address(
    with_cut: bool, outcome: Callable[[list[Step]], dict[str, Any]]
) -> None:
    steps = on_every_node("killall")
    if with_cut:
        steps = [*on_every_node("cut"), *steps]
    report = outcome(steps)

    assert not report["is_good"]
    assert {each["address"] for each in report["two_holders"]} == {ADDRESS}
    assert max(each["end"] - each["start"] for each in report["two_holders"]) > 0.2


def example(**fields: Any) -> ChaosReport:
    return ChaosReport(
        **{
            "subject": "kubevip",
            "nodes": NODES,
            "addresses": (ADDRESS,),
            "seed": 7,
            "start": 100.0,
            "end": 110.0,
            "steps": (Step(at=2.0, fault="freeze", node="n1", until=3.0), Step(at=5.0, fault="kill", node="n2")),
            "stretches": (
                Stretch(address=ADDRESS, host="n1", start=100.0, end=102.0),
                Stretch(address=ADDRESS, host="n2", start=102.2, end=110.0),
            ),
            "overlaps": (),
            "trouble": "",
            "recovery_seconds": 1.25,
            "ended": (),
            "late_seconds": 0.0015,
            **fields,
        }
    )


TWICE = Overlap(address=ADDRESS, hosts=("n1", "n2"), start=104.0, end=104.002)


@pytest.mark.parametrize(
    ("fields", "is_good"),
    [
        ({}, True),
        ({"overlaps": (TWICE,)}, False),
        ({"ended": ("n1 ended by itself with status 1",)}, False),
        ({"trouble": "0 nodes answer for 10.77.0.100"}, False),
    ],
)
def test_chaos_is_good_when_one_held_and_all_came_back(fields: dict[str, Any], is_good: bool) -> None:
    assert example(**fields).is_good is is_good


def test_chaos_report_has_what_scripts_read() -> None:
    assert example(overlaps=(TWICE,)).report() == {
        "is_good": False,
        "subject": "kubevip",
        "seed": 7,
        "seconds": 10.0,
        "nodes": NODES,
        "faults": ["   2.00 s  n1 freeze for 1.00 s", "   5.00 s  n2 kill"],
        "addresses": [{"address": ADDRESS, "holders": 1, "unheld_percent": 2.0, "longest_ms": 200.0}],
        "two_holders": [{"address": ADDRESS, "hosts": ("n1", "n2"), "start": 4.0, "end": 4.002}],
        "recovery_seconds": 1.25,
        "trouble": "",
        "ended": (),
        "watcher_late_ms": 1.5,
    }


def test_chaos_summary_has_a_line_for_each_fact() -> None:
    assert list(example(overlaps=(TWICE,)).summary()) == [
        "2 faults in 10 s, seed 7",
        "10.77.0.100: changed its holder 1 times; no node held it for 2.0 % of the time, for 200.0 ms at most",
        "TWO HOLDERS of 10.77.0.100: n1 and n2 at 4.0000 s for 2.0 ms",
        "all nodes ready again 1.2 s after the last repair",
        "1 times two nodes held the same address",
    ]


def test_picture_shows_stretches_faults_and_two_holders() -> None:
    def colours(report: ChaosReport) -> list[str]:
        root = ET.fromstring(report.svg())
        return [bar.attrib["fill"] for bar in root.iter("{http://www.w3.org/2000/svg}rect") if len(bar)]

    before, after = colours(example()), colours(example(overlaps=(TWICE,)))
    assert (len(before), before.count("#ff0000")) == (4, 0)
    assert (len(after), after.count("#ff0000")) == (6, 2)


def test_picture_names_the_colour_of_each_fault() -> None:
    root = ET.fromstring(example().svg())
    texts = [text.text for text in root.iter("{http://www.w3.org/2000/svg}text")]

    assert {step.fault for step in schedule(1, NODES, 1000)} <= set(texts)


def test_picture_is_well_formed_with_any_names() -> None:
    ET.fromstring(example(subject="a<b>&c").svg())
