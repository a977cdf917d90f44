"""Random faults against a subject whose failings are known, and the report of what was seen."""

from __future__ import annotations

import math
import re
import xml.etree.ElementTree as ET
from typing import TYPE_CHECKING, Any

import pytest
from attrs import evolve

from kubevip_lab._chaos.chaos import open_chaos
from kubevip_lab._chaos.checks import find_unanswered, plan_balancers
from kubevip_lab._chaos.report import ChaosReport
from kubevip_lab._chaos.rounds import Round
from kubevip_lab._chaos.schedule import Step, schedule
from kubevip_lab._network.lab import open_lab, plan
from kubevip_lab._network.sandbox import call
from kubevip_lab._rounds.show import Show
from kubevip_lab._watch.measure import Overlap, Stretch

if TYPE_CHECKING:
    from collections.abc import Callable


ADDRESS = "10.77.0.100"
NODES = ("n1", "n2", "n3")


def on_every_node(fault: str, *, lasts: float | None = 0.5) -> list[Step]:
    return [
        Step(at=at, fault=fault, node=node, until=None if lasts is None else at + lasts)
        for at, node in zip((0.2, 1.7, 3.2), NODES, strict=True)
    ]


@pytest.fixture
def outcome(prepare_lock_subject, tmp_path):
    """Play a round for each list of faults, and return the report."""

    def run(*faults, timeout=30.0):
        what = plan(3, backends=0)
        rounds = [Round(number=at, action="faults", nodes=NODES, steps=tuple(it)) for at, it in enumerate(faults, 1)]

        def body():
            with (
                open_lab(what, lambda network, what: prepare_lock_subject(network, what, tmp_path)) as lab,
                open_chaos(lab, what, Show(), tmp_path, timeout=30.0) as chaos,
            ):
                chaos.cluster.timeout = timeout
                chaos.play(rounds, math.inf)
                result = chaos.report(1)
                ET.fromstring(result.svg())
                return result.report()

        return call(body)

    return run


@pytest.mark.long
@pytest.mark.timed
@pytest.mark.netns
def test_chaos_passes_when_every_death_is_cleaned_up(outcome) -> None:
    """Each fault has a round of its own: on a busy machine a start takes so long that all three would be down."""
    stops = [[Step(at=0.0, fault="term", node=node, until=0.5)] for node in NODES]
    report = outcome(*stops, [Step(at=0.0, fault="kill", node="n1")])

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


@pytest.mark.long
@pytest.mark.netns
def test_chaos_does_not_stop_a_node_that_is_still_stopping(outcome) -> None:
    frozen = Step(at=0.0, fault="freeze", node="n1", until=1.0)
    first = Step(at=0.1, fault="term", node="n1", until=0.2)
    second = Step(at=0.5, fault="term", node="n1", until=3.0)

    assert outcome([frozen, first, second])["ended"] == []


@pytest.mark.long
@pytest.mark.netns
def test_chaos_names_the_round_after_which_nobody_answers(outcome, tmp_path) -> None:
    never_restored = [Step(at=0.0, fault="cut", node=node) for node in NODES]
    report = outcome([], [*never_restored, Step(at=1.0, fault="move", node="n1", others=("n2",))], [], timeout=1.0)

    failure = f"after 1 s, no node answers for {ADDRESS}"
    assert not report["is_good"]
    assert report["trouble"] == f"round 2 (faults n1 n2 n3): {failure}"
    assert [each["failure"] for each in report["rounds"]] == ["", failure]
    assert f"FAILED: {failure}" in (tmp_path / "rounds.log").read_text()


@pytest.mark.long
@pytest.mark.netns
def test_chaos_notices_a_page_that_no_backend_served(prepare_lock_subject, tmp_path) -> None:
    """The subject balances nothing: its nodes answer with their own names."""

    def body():
        with (
            open_lab(plan(3), lambda network, what: prepare_lock_subject(network, what, tmp_path)) as lab,
            open_chaos(lab, plan(3, backends=0), Show(), tmp_path, timeout=30.0) as chaos,
        ):
            cluster = chaos.cluster
            (web,) = plan_balancers(plan(3))
            cluster.balancers = [evolve(web, backends=NODES)]
            cluster.wait_until_served()
            return [find_unanswered(cluster.monitor, [it], NODES) for it in (web, evolve(web, port=81))]

    wrong, closed = call(body)

    assert re.fullmatch(rf"load balancer web on {ADDRESS}:80 answers 'n.', and its backends are b1, b2, b3", wrong)
    assert closed == f"load balancer web on {ADDRESS}:81 does not answer: Connection refused"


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
        "rounds": [],
        "addresses": [{"address": ADDRESS, "holders": 1, "unheld_percent": 2.0, "longest_ms": 200.0}],
        "two_holders": [{"address": ADDRESS, "hosts": ("n1", "n2"), "start": 4.0, "end": 4.002}],
        "recovery_seconds": 1.25,
        "trouble": "",
        "ended": (),
        "watcher_late_ms": 1.5,
    }


def test_chaos_summary_has_a_line_for_each_fact() -> None:
    assert list(example(overlaps=(TWICE,)).summary()) == [
        "0 rounds with 2 faults in 10 s, seed 7",
        "10.77.0.100: changed its holder 1 times; no node held it for 2.0 % of the time, for 200.0 ms at most",
        "TWO HOLDERS of 10.77.0.100: n1 and n2 at 4.0000 s for 2.0 ms",
        "all nodes ready again 1.2 s after the last repair",
        "1 times two nodes held the same address",
    ]


def test_picture_shows_stretches_faults_and_two_holders() -> None:
    def colours(report: ChaosReport) -> list[str]:
        root = ET.fromstring(report.svg())
        return [bar.attrib["fill"] for bar in root.iter("{http://www.w3.org/2000/svg}rect") if len(bar)]

    before = colours(example())
    after = colours(example(overlaps=(TWICE,)))
    assert (len(before), before.count("#ff0000")) == (4, 0)
    assert (len(after), after.count("#ff0000")) == (6, 2)


def test_picture_names_the_colour_of_each_fault() -> None:
    root = ET.fromstring(example().svg())
    texts = [text.text for text in root.iter("{http://www.w3.org/2000/svg}text")]

    assert {step.fault for step in schedule(1, NODES, 1000)} <= set(texts)


def test_picture_is_well_formed_with_any_names() -> None:
    ET.fromstring(example(subject="a<b>&c").svg())
