"""Tests whether a member could get promises, before a failover depends on it.

A member that holds nothing regularly sends the voters a request without claims. That request takes the same path
through the network and through each voter as a real request. So a response proves more than an open connection does.
"""

from __future__ import annotations

import math
from collections.abc import Collection

#: The interval at which a member that holds nothing probes the voters.
PROBE_INTERVAL_SECONDS = 2.0

#: A response counts for this long, so that one lost response changes nothing.
ANSWER_VALID_SECONDS = 5.0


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
        """Record that a member has answered a request."""
        if voter in self._answered_at:
            self._answered_at[voter] = now

    def is_ready(self, now: float) -> bool:
        """Return whether a quorum of the voters has answered lately."""
        answering = [
            name for name, at in self._answered_at.items() if name == self._own or now <= at + ANSWER_VALID_SECONDS
        ]
        return len(answering) > len(self._answered_at) // 2

    def excuse(self, now: float) -> None:
        """Restart the grace period, because the responses that are missing so far are not this member's fault."""
        self._excused_at = now

    def has_failed(self, now: float) -> bool:
        """Return whether no quorum responds, although the grace period is over."""
        return now > self._excused_at + ANSWER_VALID_SECONDS and not self.is_ready(now)
