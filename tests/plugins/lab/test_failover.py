"""The lab against a subject whose failings are known: it must find each of them."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from contextlib import contextmanager
from statistics import median
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest
from attrs import asdict, evolve, frozen
from tests.support.waiting import wait_until

from kubevip.errors import KubevipError
from kubevip_lab._commands.demo import Demonstration
from kubevip_lab._network.lab import VIP, open_lab, plan
from kubevip_lab._network.sandbox import call
from kubevip_lab._programs.record import LATE, RECORD
from kubevip_lab._rounds import round
from kubevip_lab._rounds.failover import Figures
from kubevip_lab._rounds.faults import FAULTS
from kubevip_lab._rounds.round import Round, run_round, wait_until_ready
from kubevip_lab._watch.measure import longest_silence
from kubevip_lab._watch.watch import Prober, Watch, open_watch

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

    from kubevip_lab._network.lab import Lab, Plan
    from kubevip_lab._network.network import Network
    from kubevip_lab._network.subject import Subject

TIMEOUT_SECONDS = 20.0


@frozen
class Arena:
    prepare: Callable[[Network, Plan, Path], Subject]
    directory: Path

    @contextmanager
    def lab(self) -> Iterator[Lab]:
        with open_lab(plan(3), lambda network, what: self.prepare(network, what, self.directory)) as lab:
            yield lab

    @contextmanager
    def watched(self) -> Iterator[tuple[Lab, Watch]]:
        with self.lab() as lab, open_watch(lab, 0.01) as watch:
            yield lab, watch

    def rounds(self, *faults: str, timeout: float = TIMEOUT_SECONDS, keep_open: int = 0) -> list[Round]:
        def body() -> list[dict[str, Any]]:
            with self.watched() as (lab, watch):
                done: list[dict[str, Any]] = []
                for fault in faults:
                    holder = wait_until_ready(lab, watch, TIMEOUT_SECONDS)
                    result = run_round(lab, watch, FAULTS[fault], holder, timeout, keep_open=keep_open)
                    done.append(asdict(result))
                return done

        return [Round(**fields) for fields in call(body)]


@pytest.fixture
def arena(prepare_lock_subject: Callable[[Network, Plan, Path], Subject], tmp_path: Path) -> Arena:
    return Arena(prepare_lock_subject, tmp_path)


@pytest.mark.long
@pytest.mark.timed
@pytest.mark.netns
def test_lab_sees_each_hand_over_and_the_end_of_connections(arena: Arena) -> None:
    stopped, killed = arena.rounds("term", "kill", keep_open=20)

    assert stopped.holder_before != stopped.holder_after
    assert killed.holder_before == stopped.holder_after
    assert [stopped.two_holders_ms, killed.two_holders_ms] == [0, 0]
    assert stopped.is_good
    assert killed.is_good
    assert 0 < stopped.outage_ms < 1000
    assert 0 < stopped.tcp_outage_ms < 1000
    assert (stopped.kept_open, stopped.ended) == (20, 20)
    assert stopped.ended_ms > 0
    assert (killed.kept_open, killed.ended) == (20, 0)  # its web server lives on, without the address


@pytest.mark.long
@pytest.mark.timed
@pytest.mark.netns
@pytest.mark.parametrize("interval", [0.001, 0.01])
def test_probers_measure_an_outage_of_known_length(interval: float, arena: Arena) -> None:
    """The machine may stall at any moment, so the bounds are readings of the clock, and what the probers admit.

    That they are never late by their own fault is shown in `test_probers.py`.
    """
    outage_seconds = 0.2
    names = ("icmp", "http", "arp")

    def wait_for_new_answers(watch: Watch) -> None:
        now = time.monotonic()
        probers = [watch.probers[name] for name in names]
        assert watch.pump(TIMEOUT_SECONDS, lambda: all(any(it.sent > now for it in p.since(now)) for p in probers))

    def body() -> dict[str, Any]:
        with arena.lab() as lab, open_watch(lab, interval) as watch:
            wait_for_new_answers(watch)
            before = time.monotonic()
            wait_for_new_answers(watch)
            holder = lab.node_of(watch.probers["arp"].since(before)[-1].by)
            # Not a cut link: the kernel may take a second to notice that one is back.
            lab.network.partition(holder, ("client", "watch"))
            start = time.monotonic()
            watch.pump(outage_seconds)
            end = time.monotonic()
            lab.network.heal()
            healed = time.monotonic()
            wait_for_new_answers(watch)
            seen = {"least": end - start, "most": time.monotonic() - before}
            for name in names:
                answers = watch.probers[name].since(0)
                asked_again = min(answer.sent for answer in answers if answer.sent > healed)
                admitted = watch.probers["http" if name == "http" else "icmp"].since(healed, LATE)  # icmp's are arp's
                late = sum(each.received - max(each.sent, healed) for each in admitted if each.sent < asked_again)
                seen[name] = (longest_silence(answers, start, end).seconds, asked_again - healed - late)
            return seen

    seen = call(body)
    assert seen["least"] >= outage_seconds
    for silence, asked_after in (seen[name] for name in names):
        assert seen["least"] - interval / 2 <= silence < seen["most"]
        assert asked_after < 0.2  # probes pass again, and the prober hides no delay of its own


@pytest.mark.timed
@pytest.mark.netns
def test_answer_has_the_time_of_its_arrival(arena: Arena) -> None:
    interval = 0.2  # a prober reads answers when it asks again

    def body() -> list[float]:
        with arena.lab() as lab, open_watch(lab, interval) as watch:
            assert watch.pump(TIMEOUT_SECONDS, lambda: all(watch.probers[name].since(0) for name in ("icmp", "arp")))
            begin = time.monotonic()  # what was asked before somebody had the address is answered late

            def took() -> list[float]:
                answers = [answer for name in ("icmp", "arp") for answer in watch.probers[name].since(begin)]
                return [answer.received - answer.sent for answer in answers]

            watch.pump(TIMEOUT_SECONDS, lambda: len(took()) > 8)
            return took()

    took = call(body)
    assert len(took) > 8
    assert 0 < median(took) < interval / 2


@pytest.mark.long
@pytest.mark.netns
def test_dead_node_keeps_its_address_unless_it_lost_its_power(arena: Arena) -> None:
    powered_off, killed = arena.rounds("poweroff", "killall", timeout=8.0)

    assert powered_off.is_good
    assert powered_off.holder_after not in (None, powered_off.holder_before)
    assert killed.two_holders_ms > 500
    assert not killed.is_good


@pytest.mark.long
@pytest.mark.netns
def test_move_is_refused_by_a_subject_that_cannot(arena: Arena) -> None:
    with pytest.raises(KubevipError, match="cannot be told to hand over"):
        arena.rounds("move")


@pytest.mark.long
@pytest.mark.netns
def test_outage_lasts_until_the_repair_when_no_node_takes_over(arena: Arena) -> None:
    for result in arena.rounds("freeze", "cut", timeout=4.0):
        assert result.holder_after is None
        assert result.tcp_outage_ms > 1000  # a frozen host's kernel goes on answering pings
        assert not result.is_good


@pytest.mark.long
@pytest.mark.netns
def test_lab_says_what_is_missing_when_nodes_are_not_ready(arena: Arena) -> None:
    def body() -> None:
        with arena.watched() as (lab, watch):
            wait_until_ready(lab, watch, TIMEOUT_SECONDS)
            for node in lab.nodes:
                lab.network.cut(node)
            watch.pump(1.0)
            wait_until_ready(lab, watch, 1.0)

    with pytest.raises(
        KubevipError,
        match=r"not ready within 1 s: 0 hosts answer ARP requests for the address; the nodes report no problem",
    ):
        call(body)


@pytest.mark.long
@pytest.mark.process
def test_lab_says_when_it_is_behind_with_reading_answers() -> None:
    nobody: Any = None
    watch = Watch(client=nobody, address=VIP, port=80, interval=0.001)
    code = f"import os, time; os.write(1, bytes({RECORD.size} * 2000)); time.sleep(60)"
    process = subprocess.Popen([sys.executable, "-c", code], stdout=subprocess.PIPE)
    with watch.fed(process, {"arp": Prober(interval=0.001)}):
        while watch.unread < 2000:
            os.sched_yield()
        assert round.describe_unreadiness(nobody, watch).startswith(
            "this machine is too busy: the lab has not yet read 2000 answers"
        )


def test_lab_names_no_holder_while_two_nodes_have_answered():
    """After a move, the records that `pump` reads last can add the new holder to the previous one."""
    answers = iter([["n1", "n2"], ["n2"], ["n2"]])
    watch = SimpleNamespace(unread=0)

    def pump(seconds, until=None):
        macs = next(answers)
        watch.macs = lambda seconds: macs
        return True

    watch.pump = pump
    subject = SimpleNamespace(daemons={}, revive=lambda: None, trouble=lambda: "")
    lab = SimpleNamespace(subject=subject, nodes=("n1", "n2"), node_of=lambda mac: mac)
    assert wait_until_ready(lab, watch, TIMEOUT_SECONDS) == "n2"


@pytest.mark.netns
def test_lab_gives_up_at_once_when_a_daemon_has_ended(arena: Arena) -> None:
    def body() -> None:
        with arena.watched() as (lab, watch):
            wait_until_ready(lab, watch, TIMEOUT_SECONDS)
            # A node looks ready with its first process, but handles SIGTERM only when it has started both.
            wait_until(lambda: len(lab.subject.daemons["n2"].children()), 2)
            FAULTS["term"].inject(lab, "n2")
            watch.pump(1.0)
            wait_until_ready(lab, watch, 1000.0)

    with pytest.raises(KubevipError, match=r"^lock on n2 has ended with status 0$"):
        call(body)


def example(outage: float, tcp: float, **fields: Any) -> Round:
    return Round(
        **{
            "fault": "kill",
            "at": "2026-11-22T10:15:02.123Z",
            "holder_before": "n1",
            "holder_after": "n2",
            "outage_ms": outage,
            "outage_after_ms": 0.0,
            "tcp_outage_ms": tcp,
            "follower_outage_ms": 0.0,
            "repair_outage_ms": 0.0,
            "unanswered": (),
            "tcp_outage_after_ms": 0.0,
            "two_holders_ms": 0.0,
            "refused": 0,
            "kept_open": 0,
            "ended": 0,
            "ended_ms": 0.0,
            "prober_late_ms": 0.0,
            **fields,
        }
    )


def test_figures_of_a_fault_are_what_scripts_read() -> None:
    rounds = (example(10.0, 30.0), example(30.0, 10.0), example(20.0, 20.0))
    report = Figures(fault="kill", subject="kubevip", interval_ms=10.0, rounds=rounds).report()

    assert {key: value for key, value in report.items() if key != "rounds"} == {
        "fault": "kill",
        "subject": "kubevip",
        "interval_ms": 10.0,
        "median_ms": 20.0,
        "worst_ms": 30.0,
        "tcp_median_ms": 20.0,
        "tcp_worst_ms": 30.0,
    }
    assert report["rounds"] == [asdict(each) for each in rounds]


@pytest.mark.parametrize(
    ("fields", "trouble"),
    [
        ({}, ""),
        ({"holder_after": None}, "no node took over"),
        ({"two_holders_ms": 10.0}, "two nodes answered for 10 ms"),
        ({"unanswered": ("icmp n3", "http client")}, "too few answers to icmp n3 and http client"),
    ],
)
def test_round_is_good_when_exactly_one_node_held(fields: dict[str, Any], trouble: str) -> None:
    result = example(10.0, 10.0, **fields)
    assert (result.is_good, result.trouble) == (not trouble, trouble)


def test_demo_says_which_takeover_failed_and_why(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("os.getloadavg", lambda: (0.0, 0.0, 0.0))
    good = example(10.0, 10.0)
    lost = example(10.0, 10.0, fault="freeze", holder_after=None)
    seen = Demonstration(subject="kubevip", backends=("b1",), rounds=(good, lost))
    assert seen.verdict == "not every failover worked: n1 frozen (SIGSTOP): no node took over"
    assert (
        evolve(seen, rounds=(good,)).verdict == "every failover worked, and two nodes never answered at the same time"
    )
    assert evolve(seen, backends=()).verdict == "the client reached no backend through the address"
