"""Detects, on the leader, a group that is placed on a live member but gets no lease, whatever the cause.

A group's placement is the log entry's assignment of the group to a member. The member may use the addresses only with a
lease. For example, a member that reaches the leader but too few other voters looks alive, and yet serves nothing.

Such a group goes to another member, and the member that failed is on probation: it gets a group only if no other member
can take it, or if an operator moves one there. Each failed attempt is an outage, so the probation doubles when the
member fails again soon after it.
"""

from __future__ import annotations

from collections.abc import Mapping

from attrs import frozen

from kubevip_election_raft._consensus.values.entries import Placement, Process

#: The interval at which the leader checks all groups.
REVIEW_SECONDS = 1.0

#: A group moves when every review has found it without a lease for this long, and for at least TIMEOUT_PROMISES
#: promises.
TIMEOUT_SECONDS = 2.0
TIMEOUT_PROMISES = 2

SHORTEST_PROBATION_SECONDS = 10.0
LONGEST_PROBATION_SECONDS = 600.0


@frozen(kw_only=True)
class Probation:
    """The probation of one process: when it failed last, and for how long it is avoided from then on."""

    failed_at: float
    seconds: float

    @property
    def ends_at(self) -> float:
        """When the process gets groups again."""
        return self.failed_at + self.seconds


class Watchdog:
    """Tracks the groups that have no lease, during one leadership.

    `overdue` has the groups that must move, each with the placement that failed.
    """

    def __init__(self, now: float) -> None:
        self.review_at = now + REVIEW_SECONDS
        self.overdue: Mapping[str, Placement] = {}
        self.on_probation: Mapping[Process, Probation] = {}
        self._since: dict[tuple[str, Placement], float] = {}
        self._probations: dict[Process, Probation] = {}  # with those that have ended lately

    def review(self, unserved: Mapping[str, Placement], promise_seconds: float, now: float) -> bool:
        """Record the groups that have no lease now; return whether the leader has to place groups again."""
        self.review_at = now + REVIEW_SECONDS
        self._since = {key: self._since.get(key, now) for key in unserved.items()}
        timeout = max(TIMEOUT_SECONDS, TIMEOUT_PROMISES * promise_seconds)
        self.overdue = dict(key for key, since in self._since.items() if now >= since + timeout)
        self._probations = {
            process: it for process, it in self._probations.items() if now < it.ends_at + LONGEST_PROBATION_SECONDS
        }
        for process in dict.fromkeys(placement.process for placement in self.overdue.values()):
            self._probations[process] = self._next_probation(process, now)
        before = self.on_probation
        self.on_probation = {process: it for process, it in self._probations.items() if now < it.ends_at}
        return self.on_probation != before

    def _next_probation(self, process: Process, now: float) -> Probation:
        before = self._probations.get(process)
        if before is None:
            return Probation(failed_at=now, seconds=SHORTEST_PROBATION_SECONDS)
        if now < before.ends_at:  # it was the last resort, so perhaps no member can get a lease
            return Probation(failed_at=now, seconds=before.seconds)
        return Probation(failed_at=now, seconds=min(2 * before.seconds, LONGEST_PROBATION_SECONDS))
