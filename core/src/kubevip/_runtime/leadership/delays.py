"""Delays changes of health before they affect this node's fitness, so that groups do not flap. No I/O.

Fitness is the number from 0 to 100 by which elections choose the holder of a group. `fitness.py` keeps one
`DelayedCondition` for each part (an address, listener, health check or node-wide component) that the fitness depends
on. The holder is the node that answers for the group's addresses; all other nodes are on standby.

A fault that affects all nodes must not cause a failover, although the nodes notice it at different times. Therefore:

              a worse condition counts        a better condition counts
    standby   at once                         after it has lasted `RISE_SECONDS`
    holder    after `Health.settle_seconds`   at once

An address that failed during a tenure is presumed healthy again after a delay that grows with each failure. Only
another attempt can show its real health, and each attempt moves the group. The failures are forgotten when the address
has counted as healthy for `STEADY_SECONDS`, on the holder or on standby.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, NamedTuple

from attrs import define, field

from kubevip._contract.health import Level
from kubevip._runtime.leadership.rating import HEALTHY

if TYPE_CHECKING:
    from kubevip._runtime.leadership.rating import Condition, Role

#: A part must be healthy again for this long before a standby node counts as fit.
RISE_SECONDS = 3.0

#: The factor by which the delay grows when an address fails again, and the maximum delay.
GROWTH = 4.0
MAX_RISE_SECONDS = 600.0
#: The delay is reset when the address has counted as healthy for this long.
STEADY_SECONDS = 60.0

#: A holder waits at least this long before it counts an address as down: all links of one switch fail together.
LINK_SETTLE_SECONDS = 0.2


class _Pending(NamedTuple):
    """A condition that was reported but does not apply yet, and the time that its delay depends on."""

    time: float
    condition: Condition


@define
class DelayedCondition:
    """Delays the reports of one part. `counted` is the condition that applies now; call `advance` after changes.

    :param address: for a listener, the part that is its address.
    """

    address: str = ""
    counted: Condition = HEALTHY
    _worse: _Pending | None = None
    """A worse condition, and the time at which it counts on a holder."""
    _better: list[_Pending] = field(factory=list[_Pending])
    """Better conditions in rising order, each with the time since which the part has been at least that healthy."""
    is_up: bool = False
    """Whether the part is an address that is up. Its health is then known, and not only presumed."""
    _healthy_since: float | None = None
    """Since when the part counts as healthy, without a failure."""
    _retry_seconds: float | None = None
    """How long an address that has failed, and is not up, must be healthy before its recovery applies."""

    @property
    def explained(self) -> Condition:
        """`counted`, with a reason that says so if its fault is over, and only a long delay keeps it."""
        if self._better and self._is_retrying and self._retry_seconds != RISE_SECONDS:
            return self.counted._replace(
                reason=f"waiting after repeated failures; the last one was: {self.counted.reason}"
            )
        return self.counted

    @property
    def _is_retrying(self) -> bool:
        return self._retry_seconds is not None and not self.is_up and self.counted.level <= Level.FAILED

    def report(self, condition: Condition, now: float, settle_seconds: float = 0.0) -> None:
        """Record the part's newest condition."""
        due = min(now + settle_seconds, math.inf if self._worse is None else self._worse.time)
        self._worse = None
        if condition.level <= Level.FAILED:
            self._end_healthy_period(now)
        if condition.rank > self.counted.rank:
            since = now
            while self._better and self._better[-1].condition.rank >= condition.rank:
                since, _ = self._better.pop()  # the part got worse again, but was at least this healthy all the time
            self._better.append(_Pending(since, condition))
            return
        self._better.clear()
        if condition.rank < self.counted.rank:
            self._worse = _Pending(due, condition)
        else:
            self.counted = condition

    def note_failed_try(self, now: float) -> None:
        """Lengthen the delay of an address that has failed in a tenure. Call it before the report of that failure."""
        self._end_healthy_period(now)
        if self.counted.level > Level.FAILED and self._worse is None:  # else it is still the same failure
            before = self._retry_seconds
            self._retry_seconds = RISE_SECONDS if before is None else min(before * GROWTH, MAX_RISE_SECONDS)

    def advance(self, now: float, role: Role) -> float:
        """Apply the reports whose delay is over; return when the next report is due, which may be infinite."""
        due = self._apply_due(now, role)
        if self._healthy_since is None and self._worse is None and self.counted.level > Level.FAILED:
            self._healthy_since = now
        return due

    def _apply_due(self, now: float, role: Role) -> float:
        if self._worse is not None:
            due, condition = self._worse
            if role.is_holder and now < due:
                return due
            self._worse = None
            self.counted = condition
        while self._better:
            due = self._better[0].time + self._rise_seconds(role)
            if now < due:
                return due
            _, self.counted = self._better.pop(0)
        return math.inf

    def _rise_seconds(self, role: Role) -> float:
        if self._retry_seconds is not None and self._is_retrying:
            return self._retry_seconds
        return 0.0 if role.is_holder and not role.has_many_holders else RISE_SECONDS

    def _end_healthy_period(self, now: float) -> None:
        """Note a failure, and forget the earlier ones if they were long ago."""
        if self._healthy_since is not None and now - self._healthy_since >= STEADY_SECONDS:
            self._retry_seconds = None
        self._healthy_since = None
