"""The log lines about listeners whose clients wait."""

from __future__ import annotations

import logging

from kubevip_dataplane._control.problem_log import GATHER_SECONDS, QUIET_SECONDS, ProblemTracker

FULL = "limit of 10 connections reached: new clients wait"


def test_troubles_tell_begin_and_end() -> None:
    problem_log = ProblemTracker()
    assert problem_log.follow("web on *:80", FULL, 100.0)
    assert problem_log.next_at() == 100.0 + GATHER_SECONDS
    assert list(problem_log.due(100.2)) == [(logging.WARNING, f"listener web on *:80: {FULL}")]
    assert problem_log.next_at() is None
    assert problem_log.follow("web on *:80", "", 130.0)
    assert list(problem_log.due(130.0 + QUIET_SECONDS)) == [
        (logging.INFO, "listener web on *:80: clients are served again, after 30 s")
    ]
    assert problem_log.next_at() is None


def test_listener_at_its_limit_is_told_of_once() -> None:
    """The listener takes a client whenever another one leaves."""
    problem_log, told = ProblemTracker(), []
    for second in range(600):
        problem_log.follow("web on *:80", FULL if second % 2 == 0 else "", float(second))
        told += problem_log.due(second + 0.5)
    assert told == [(logging.WARNING, f"listener web on *:80: {FULL}")]


def test_thousand_listeners_share_one_line() -> None:
    problem_log = ProblemTracker()
    for number in range(1000):
        problem_log.follow(f"l{number}", "too many open files: new clients wait", 0.0)
    problem_log.forget("l999")
    assert list(problem_log.due(1.0)) == [
        (logging.WARNING, "listeners l0, l1, l2 and 996 more: too many open files: new clients wait")
    ]


def test_trouble_that_becomes_another_is_told_again() -> None:
    problem_log = ProblemTracker()
    problem_log.follow("web", FULL, 0.0)
    assert len(list(problem_log.due(1.0))) == 1
    problem_log.follow("web", "all its 2 backends are down", 5.0)
    assert list(problem_log.due(6.0)) == [(logging.WARNING, "listener web: all its 2 backends are down")]
    problem_log.follow("web", "", 9.0)
    assert list(problem_log.due(20.0)) == [(logging.INFO, "listener web: clients are served again, after 9 s")]
