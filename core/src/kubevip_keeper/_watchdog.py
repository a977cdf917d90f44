"""Detects a control process that hangs, but not one that was paused together with its keeper."""

from __future__ import annotations

from kubevip_keeper._protocol import START_HANG_SECONDS

TICK_SECONDS = 1.0


class Watchdog:
    """Counts the seconds in which the keeper ran and heard no sign of life.

    A look counts one second at most, however long ago the last one was. So a paused machine or a frozen container
    costs its control process one second, however far the clock has moved.
    """

    def __init__(self, now: float) -> None:
        self.allowed_seconds: float = START_HANG_SECONDS
        self.look_at = now + TICK_SECONDS
        self._silent_seconds = 0.0

    def feed(self, allowed_seconds: float, now: float) -> None:
        """Note a sign of life, and how long the next one may take."""
        self.allowed_seconds = allowed_seconds
        self._silent_seconds = 0.0
        self.look_at = now + TICK_SECONDS

    def has_expired(self, now: float) -> bool:
        """Count a second, if one is due; return whether the silence has just become too long."""
        if now < self.look_at:
            return False
        self.look_at = now + TICK_SECONDS
        self._silent_seconds += TICK_SECONDS
        return self._silent_seconds - TICK_SECONDS < self.allowed_seconds <= self._silent_seconds
