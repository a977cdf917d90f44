"""No schedule of delays, losses, freezes, cuts, restarts, moves and hands on the Lease makes two candidates hold it."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest
from attrs import evolve
from tests.simulators.lease import Broken, play
from tests.stages import two_quick

from kubevip_election_k8s._lease.candidate import Candidate, Write

if TYPE_CHECKING:
    from collections.abc import Mapping

    from kubevip_election_k8s._lease.candidate import Decision


pytestmark = pytest.mark.computing


@pytest.mark.parametrize("first", two_quick(range(0, 240, 40)))
def test_no_schedule_lets_two_hold(first: int) -> None:
    takeovers = sum(play(seed).takeovers for seed in range(first, first + 40))
    assert takeovers > 40  # schedules in which nothing happens prove nothing


@pytest.mark.parametrize("seed", [2, 6, 117])
def test_simulator_finds_a_deadline_counted_from_the_answer(monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    honest = Candidate.apply_written
    monkeypatch.setattr(Candidate, "apply_written", lambda self, lease, sent_at, now: honest(self, lease, now + 2, now))
    with pytest.raises(Broken):
        for number in range(seed, seed + 400):
            play(number)


def test_simulator_finds_a_lease_held_too_early(monkeypatch: pytest.MonkeyPatch) -> None:
    honest = Candidate.apply_lease
    monkeypatch.setattr(
        Candidate,
        "apply_lease",
        lambda self, lease, version, now, since=0.0: honest(self, lease, version, now, since - 5),
    )
    with pytest.raises(Broken):
        for seed in range(10, 100):
            play(seed)


def test_simulator_finds_a_wish_that_hides_a_renewal(monkeypatch: pytest.MonkeyPatch) -> None:
    honest = Candidate.decide_annotating

    def annotate(self: Candidate, now: float, stamp: str, changes: Mapping[str, str | None]) -> Decision | None:
        decision = honest(self, now, stamp, changes)
        if not isinstance(decision, Write) or self.seen is None or self.seen.record is None:
            return decision
        return evolve(decision, record=self.seen.record)

    monkeypatch.setattr(Candidate, "decide_annotating", annotate)
    with pytest.raises(Broken):
        for seed in range(30, 400):
            play(seed)
