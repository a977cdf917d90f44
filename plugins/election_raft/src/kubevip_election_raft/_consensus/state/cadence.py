"""Has followers renew their promises in step with the leader's heartbeats.

Waking up costs a voter more than answering does. Requests that are in step arrive together, while it is awake anyway.
Holders ask as often as otherwise, and for promises of the same length, so safety and takeovers do not depend on this.
"""

from __future__ import annotations

import math

#: A guest that asks more often than once in so many heartbeats has no time to wait for the next one.
LEAST_HEARTBEATS = 2

#: A voter waits for a late heartbeat for this part of the interval; then it asks without it.
GRACE = 0.1


class Cadence:
    """The moments at which one follower asks."""

    def __init__(self) -> None:
        self._heard_at = 0.0  # the last heartbeat
        self._due = self._in_step = math.inf  # the next renewal: as the holder has planned it, and as it is sent

    def note_heartbeat(self, now: float) -> None:
        """Note that the leader was heard at rest."""
        self._heard_at = now

    def forget_plan(self) -> None:
        """Let the next request leave as soon as it is due."""
        self._due = self._in_step = math.inf

    def plan_as_guest(self, due: float, interval_seconds: float, heartbeat_seconds: float) -> None:
        """Put the renewal that is `due` off until a heartbeat, of which a guest hears only a few."""
        if interval_seconds >= LEAST_HEARTBEATS * heartbeat_seconds:
            self._due, self._in_step = due, due + (self._heard_at - due) % heartbeat_seconds

    def plan_as_voter(self, due: float, heartbeat_seconds: float, now: float) -> None:
        """Leave the renewal that is `due` to the next heartbeat, if the last one went with one, too."""
        self._due, self._in_step = due, due + (GRACE * heartbeat_seconds if now == self._heard_at else 0.0)

    def ask_at(self, due: float) -> float:
        """Return when to send the request that is `due`. Only the planned renewal waits: a takeover never does."""
        return self._in_step if due == self._due else due
