"""A majority that is lost for good, in simulation: old members come back, and never two hold.

KUBEVIP_SEEDS=5000 plays more schedules.
"""

from __future__ import annotations

import os
from collections.abc import Collection

import pytest
from attrs import evolve
from tests.simulators.raft import recovery
from tests.simulators.raft.recovery import Recovery
from tests.simulators.raft.scenarios import Machine
from tests.simulators.raft.simulator import ViolationError
from tests.stages import two_quick

from kubevip_election_raft._consensus.state.roster import Roster
from kubevip_election_raft._consensus.values.entries import MemberRecord, Process, Saved
from kubevip_election_raft._consensus.values.epoch import joining

pytestmark = pytest.mark.computing

SEEDS = int(os.environ.get("KUBEVIP_SEEDS", "64")) // 8


@pytest.mark.parametrize("seed", two_quick(range(SEEDS)))
def test_returning_member_joins_after_a_recovery(seed: int) -> None:
    Recovery(seed).run()


class _HeedlessOfEpochs(Recovery):
    """An old epoch is not refused, and a later one ends nothing."""

    def _hears(self, machine: Machine, sender: Process, epoch: int) -> bool:
        return True


def test_simulator_finds_a_lost_disk_that_votes_again(monkeypatch: pytest.MonkeyPatch) -> None:
    """As if a member that hears of a later epoch had given no vote in it."""

    def with_a_vote(saved: Saved, *, own: str, epoch: int, known: Collection[MemberRecord]) -> Saved:
        state = evolve(saved.snapshot.state, members=tuple(known))
        return joining(evolve(saved, snapshot=evolve(saved.snapshot, state=state)), own=own, epoch=epoch, known=known)

    monkeypatch.setattr(recovery, "joining", with_a_vote)
    monkeypatch.setattr(Roster, "has_other_disk", lambda roster, sender: False)  # else nobody would ask for its vote
    with pytest.raises(ViolationError, match="is not replaced"):
        for seed in range(30, 130):
            Recovery(seed).play_faults()


def test_simulator_finds_members_that_do_not_heed_epochs() -> None:
    """Some schedules fail by something else before two hold, as by that nobody does."""
    found = (_violation_of(_HeedlessOfEpochs(seed)) for seed in range(20, 120))
    assert any("before the lease of" in violation for violation in found)


def _violation_of(schedule: Recovery) -> str:
    """Return the broken invariant of a schedule; "" if there is none."""
    try:
        schedule.play_faults()
    except ViolationError as violation:
        return str(violation)
    return ""
