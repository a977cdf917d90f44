"""The log lines about members that are not heard."""

from __future__ import annotations

import logging
import math
from types import SimpleNamespace

import pytest
from tests.simulators.raft.group import Group

from kubevip_election_raft._report.missing_members import MISSING_SECONDS, MissingMembers
from kubevip_election_raft._report.status import silent_members


def test_missing_member_is_told_of_once_and_its_return() -> None:
    roll = MissingMembers(0.0)
    assert list(roll.find_changes({"n2": 0.9, "n3": 0.9}, 1.0)) == []
    assert list(roll.find_changes({"n2": 9.9, "n3": 0.9}, 10.0)) == [
        (logging.WARNING, "n3 is not responding: 2 of 3 members are reachable, and a quorum needs 2")
    ]
    assert list(roll.find_changes({"n2": 10.9, "n3": 0.9}, 11.0)) == []
    assert list(roll.find_changes({"n2": 11.9, "n3": 11.9}, 12.0)) == [
        (logging.INFO, "n3 is responding again: 3 of 3 members are reachable, and a quorum needs 2")
    ]


def test_member_that_was_never_heard_has_time_to_start() -> None:
    roll = MissingMembers(100.0)
    never = {"n2": -math.inf, "n3": -math.inf}
    assert list(roll.find_changes(never, 100.0 + MISSING_SECONDS)) == []
    assert list(roll.find_changes(never, 101.0 + MISSING_SECONDS)) == [
        (logging.WARNING, "n2, n3 are not responding: 1 of 3 members is reachable, and a quorum needs 2")
    ]


def test_removed_member_is_not_missing() -> None:
    roll = MissingMembers(0.0)
    list(roll.find_changes({"n2": 9.9, "n3": 0.0}, 10.0))
    assert list(roll.find_changes({"n2": 10.9}, 11.0)) == []


@pytest.mark.parametrize(("fitness", "silent"), [(100, ["n1", "n3"]), (None, [])])
def test_only_a_candidate_expects_more_than_pings_while_nobody_leads(fitness, silent) -> None:
    """No node is a candidate while a database has no primary. That must not look like a lost quorum."""
    group = Group(3)
    group.offer("n2", fitness)
    assert group["n2"].state.leader is None
    pinged = SimpleNamespace(heard_at=lambda name: group.now - 0.9)
    assert silent_members(group["n2"], pinged, group.now) == silent
