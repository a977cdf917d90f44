"""Keeps the disks of followers on probation, as leader, for members of earlier releases.

Members of this release put their own disk on probation, and say so in their offers (see `outbox`).
"""

from __future__ import annotations

import math

from attrs import define

from kubevip_election_raft._consensus.state.disk_lag import DiskLag
from kubevip_election_raft._consensus.state.outbox import PROBATION_SECONDS


@define
class DiskLagWithProbation(DiskLag):
    """A follower's disk; `is_on_probation`: it hangs, or did within PROBATION_SECONDS."""

    is_on_probation: bool = False
    _trusted_at: float = -math.inf

    def note(self, saved: int, committed: int, now: float) -> None:
        """Evaluate the disk as `DiskLag` does, and begin or end its probation."""
        super().note(saved, committed, now)
        if self.is_hung:
            self._trusted_at = now + PROBATION_SECONDS
        self.is_on_probation = now < self._trusted_at
