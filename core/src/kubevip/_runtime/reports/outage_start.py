"""Remembers since when one group has been down, so that its next holder can state the outage. No I/O.

This is only what the election has shown. An announcer that watches the addresses may correct it (`addresses.py`).
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import define

if TYPE_CHECKING:
    from kubevip._contract.tenure import Cause

#: A shorter time without a holder says nothing about the start. Any election reports no holder for a moment.
_MIN_UNHELD_SECONDS = 0.5
#: The last contact with the first holder may be this much older than the election's report of that holder.
_MAX_CONTACT_AGE_SECONDS = 0.5
#: The causes for which the election knows only its last contact with the previous holder.
_SILENT_KINDS = ("lost", "restarted", "unserved")


@define(eq=False)
class OutageStart:
    """The start of a group's current outage."""

    down_since: float | None = None
    """When the group lost its holder; None if another holder has ended that outage."""
    _first_holder_at: float | None = None

    def note_holder(self, now: float) -> None:
        """Note that the group has a holder. It can have an outage only after its first holder."""
        if self._first_holder_at is None:
            self._first_holder_at = now

    def note_down(self, since: float) -> None:
        """Note that the group has no holder. An outage that has not ended keeps its start."""
        if self.down_since is None and self._first_holder_at is not None:
            self.down_since = since

    def note_up(self) -> None:
        """Note that the outage is over."""
        self.down_since = None

    def estimate(self, cause: Cause | None, elected_at: float, *, has_previous_holder: bool) -> float | None:
        """Return when the outage began that this node ends, after its election for `cause`; None if that is unknown."""
        starts: list[float] = []
        if cause is not None and cause.silent_since is not None:
            has_seen_holder = has_previous_holder and self._had_holder_by(cause.silent_since + _MAX_CONTACT_AGE_SECONDS)
            if cause.kind in _SILENT_KINDS and not has_seen_holder:
                return None  # this process has never seen the group held, so the outage may be older than the process
            starts.append(cause.silent_since)
        if self.down_since is not None and self.down_since <= elected_at - _MIN_UNHELD_SECONDS:
            starts.append(self.down_since)
        return min(starts, default=None)

    def _had_holder_by(self, moment: float) -> bool:
        return self._first_holder_at is not None and self._first_holder_at <= moment
