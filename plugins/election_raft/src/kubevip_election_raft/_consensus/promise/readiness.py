"""Knows whether a member could get promises if it had to take over, before a failover depends on it.

A member that holds nothing sends the voters a request without claims now and then. That request takes the same way
through the network and through each voter as a real one, so an answer is evidence, and a connection alone is not.
"""

from __future__ import annotations

import math
from collections.abc import Collection

#: A member that holds nothing asks so often.
TRIAL_SECONDS = 2.0

#: An answer is evidence for so long; one lost answer changes nothing.
EVIDENCE_SECONDS = 5.0


class Readiness:
    """Remembers which voters answer the requests of the member `own`."""

    def __init__(self, own: str, now: float) -> None:
        self._own = own
        self._answered_at: dict[str, float] = {}  # by voter
        self._excused_at = now

    def set_voters(self, voters: Collection[str]) -> None:
        """Count the answers of `voters` from now on."""
        self._answered_at = {name: self._answered_at.get(name, -math.inf) for name in voters}

    def record_answer(self, voter: str, now: float) -> None:
        """Note that a member has answered a request."""
        if voter in self._answered_at:
            self._answered_at[voter] = now

    def is_ready(self, now: float) -> bool:
        """Return whether a quorum of the voters has answered lately."""
        answering = [
            name for name, at in self._answered_at.items() if name == self._own or now <= at + EVIDENCE_SECONDS
        ]
        return len(answering) > len(self._answered_at) // 2

    def excuse(self, now: float) -> None:
        """Note that missing answers are not this member's fault until now."""
        self._excused_at = now

    def has_failed(self, now: float) -> bool:
        """Return whether no quorum answers, although it has had the time."""
        return now > self._excused_at + EVIDENCE_SECONDS and not self.is_ready(now)
