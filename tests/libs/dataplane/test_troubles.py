"""The log lines about listeners whose clients wait."""

from __future__ import annotations

import logging

from kubevip_dataplane._control.troubles import GATHER_SECONDS, QUIET_SECONDS, Troubles

FULL = "limit of 10 connections reached: new clients wait"


def test_troubles_tell_begin_and_end() -> None:
    troubles = Troubles()
    assert troubles.follow("web on *:80", FULL, 100.0)
    assert troubles.next_at() == 100.0 + GATHER_SECONDS
    assert list(troubles.due(100.2)) == [(logging.WARNING, f"listener web on *:80: {FULL}")]
    assert troubles.next_at() is None
    assert troubles.follow("web on *:80", "", 130.0)
    assert list(troubles.due(130.0 + QUIET_SECONDS)) == [
        (logging.INFO, "listener web on *:80: clients are served again, after 30 s")
    ]
    assert troubles.next_at() is None


def test_listener_at_its_limit_is_told_of_once() -> None:
    """The listener takes a client whenever another one leaves."""
    troubles, told = Troubles(), []
    for second in range(600):
        troubles.follow("web on *:80", FULL if second % 2 == 0 else "", float(second))
        told += troubles.due(second + 0.5)
    assert told == [(logging.WARNING, f"listener web on *:80: {FULL}")]


def test_thousand_listeners_share_one_line() -> None:
    troubles = Troubles()
    for number in range(1000):
        troubles.follow(f"l{number}", "too many open files: new clients wait", 0.0)
    troubles.forget("l999")
    assert list(troubles.due(1.0)) == [
        (logging.WARNING, "listeners l0, l1, l2 and 996 more: too many open files: new clients wait")
    ]


def test_trouble_that_becomes_another_is_told_again() -> None:
    troubles = Troubles()
    troubles.follow("web", FULL, 0.0)
    assert len(list(troubles.due(1.0))) == 1
    troubles.follow("web", "none of its 2 backends answers", 5.0)
    assert list(troubles.due(6.0)) == [(logging.WARNING, "listener web: none of its 2 backends answers")]
    troubles.follow("web", "", 9.0)
    assert list(troubles.due(20.0)) == [(logging.INFO, "listener web: clients are served again, after 9 s")]
