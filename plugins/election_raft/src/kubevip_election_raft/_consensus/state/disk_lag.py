"""Judges, as leader, the disks of members by the entries that they confirm."""

from __future__ import annotations

import math

from attrs import define

from kubevip_election_raft._consensus.state.outbox import HUNG_SECONDS

#: A member that is there answers at least so often: a guest once a second.
USUAL_PAUSE_SECONDS = 1.0


@define
class DiskLag:
    """Finds a disk that saves nothing while a majority of disks do. Where most are slow, no member is to blame."""

    hung_since: float = math.inf
    _saved: int = 0
    _behind_since: float = math.inf
    _noted_at: float = -math.inf

    @property
    def is_hung(self) -> bool:
        """Whether the disk hung when it was last judged."""
        return self.hung_since < math.inf

    def note(self, saved: int, committed: int, now: float) -> None:
        """Note up to which index this disk is known to have the log (0: unknown), and up to which a majority has."""
        # A member that was away says nothing about its disk. Only the usual pause between two answers counts.
        self._behind_since += max(now - self._noted_at - USUAL_PAUSE_SECONDS, 0.0)
        self._noted_at = now
        if saved > self._saved or self._saved >= committed:
            self._saved, self._behind_since = max(saved, self._saved), math.inf
        else:
            self._behind_since = min(self._behind_since, now)
        self.hung_since = min(self.hung_since, now) if now > self._behind_since + HUNG_SECONDS else math.inf
