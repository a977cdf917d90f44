"""Detects hung disks on the leader, from the entries that members confirm.

The leader moves groups away from a member while its disk hangs. Afterwards that member calls itself overloaded until
its disk has proven fast again (see `outbox`).
"""

from __future__ import annotations

import math

from attrs import define

from kubevip_election_raft._consensus.state.outbox import HUNG_SECONDS

#: The longest normal interval between two responses of a live member; a non-voter responds once a second.
USUAL_PAUSE_SECONDS = 1.0


@define
class DiskLag:
    """Detects a disk that saves nothing while a majority of disks do. If most disks are slow, none counts as hung."""

    hung_since: float = math.inf
    _saved: int = 0
    _behind_since: float = math.inf
    _noted_at: float = -math.inf

    @property
    def is_hung(self) -> bool:
        """Whether the disk hung when it was last evaluated."""
        return self.hung_since < math.inf

    def note(self, saved: int, committed: int, now: float) -> None:
        """Record the last index that this disk has saved (0 if unknown), and the last index that a majority has."""
        # A member that was away says nothing about its disk. Only the usual pause between two answers counts.
        self._behind_since += max(now - self._noted_at - USUAL_PAUSE_SECONDS, 0.0)
        self._noted_at = now
        if saved > self._saved or self._saved >= committed:
            self._saved = max(saved, self._saved)
            self._behind_since = math.inf
        else:
            self._behind_since = min(self._behind_since, now)
        self.hung_since = min(self.hung_since, now) if now > self._behind_since + HUNG_SECONDS else math.inf
