"""Decides when a reported condition begins to count for the fitness. All delays of fitness are here. No I/O.

A fault that all nodes share must move nothing, although the nodes notice it one after the other. So:

              a worse condition counts        a better condition counts
    standby   at once                         after it has lasted `RISE_SECONDS`
    holder    after `Health.settle_seconds`   at once

An address that failed during a tenure is presumed well again after ever longer delays: only another try can show its
health, and each try moves the group.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from attrs import define, field

from kubevip._contract.health import Level
from kubevip._runtime.leadership.rating import WELL

if TYPE_CHECKING:
    from kubevip._runtime.leadership.rating import Condition, Role

#: A part that was unwell must be well for this long before a standby counts as fit again.
RISE_SECONDS = 3.0

#: An address that fails again soon has to be well so many times longer, up to a limit. The delay is reset when the
#: address has been up for a while.
GROWTH, LONGEST_RISE_SECONDS, STEADY_SECONDS = 4.0, 600.0, 60.0

#: A holder waits at least so long before it counts an address as down: all links of one switch fail together.
LINK_SETTLE_SECONDS = 0.2


@define
class DelayedCondition:
    """The reports of one part. `counted` is the condition that counts; call `advance` after each change.

    :param address: for a listener, the part that is its address.
    """

    address: str = ""
    counted: Condition = WELL
    _fall: tuple[float, Condition] | None = None
    """A worse condition, and the time at which it counts on a holder."""
    _rises: list[tuple[float, Condition]] = field(factory=list[tuple[float, "Condition"]])
    """Better conditions in rising order, each with the time since which the part is at least so well."""
    is_up: bool = False
    """Whether the part is an address that is up."""
    _well_since: float | None = None
    """Since when the address is up without a failure."""
    _retry_seconds: float | None = None
    """How long an address that has failed, and is not up, has to be well before that counts."""

    def report(self, condition: Condition, now: float, settle_seconds: float = 0.0) -> None:
        """Record the part's newest condition."""
        due = min(now + settle_seconds, math.inf if self._fall is None else self._fall[0])
        self._fall = None
        if self.is_up and self._well_since is None and condition.level > Level.FAILED:
            self._well_since = now
        if condition.rank > self.counted.rank:
            since = now
            while self._rises and self._rises[-1][1].rank >= condition.rank:
                since, _ = self._rises.pop()  # the part fell back, and was at least as well as now all the while
            self._rises.append((since, condition))
            return
        self._rises.clear()
        if condition.rank < self.counted.rank:
            self._fall = due, condition
        else:
            self.counted = condition

    def note_failed_try(self, now: float) -> None:
        """Lengthen the delay of an address that has failed in a tenure. Call it before the report of that failure."""
        self._forgive(now)
        if self.counted.level > Level.FAILED and self._fall is None:  # else it is still the same failure
            before = self._retry_seconds
            self._retry_seconds = RISE_SECONDS if before is None else min(before * GROWTH, LONGEST_RISE_SECONDS)

    def set_up(self, is_up: bool, now: float) -> None:
        """Record whether the address is up. The health of an address that is up is known, and not only presumed."""
        self.is_up = is_up
        if is_up:
            self._well_since = now
        else:
            self._forgive(now)

    def advance(self, now: float, role: Role) -> float:
        """Count the reports whose delay is over; return when the next one is due, which may be infinite."""
        if self._fall is not None:
            due, condition = self._fall
            if role.is_holder and now < due:
                return due
            self._fall = None
            self.counted = condition
        while self._rises:
            due = self._rises[0][0] + self._rise_seconds(role)
            if now < due:
                return due
            _, self.counted = self._rises.pop(0)
        return math.inf

    def _rise_seconds(self, role: Role) -> float:
        if self._retry_seconds is not None and not self.is_up:
            return self._retry_seconds
        return 0.0 if role.is_holder and not role.has_many_holders else RISE_SECONDS

    def _forgive(self, now: float) -> None:
        """Reset the delay of an address that has been up for long."""
        if self._well_since is not None and now - self._well_since >= STEADY_SECONDS:
            self._retry_seconds = None
        self._well_since = None
