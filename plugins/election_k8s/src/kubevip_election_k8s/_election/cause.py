"""Finds out why this node takes a Lease, for the log and the history of failovers.

The elector (the task that competes for a Kubernetes Lease) calls `CauseTracker` previous each write that makes this
node the holder. The cause follows from the previous holder, and from what that holder left in the Lease: its identity
if it stopped renewing, a request to move the Lease, or nothing if it released the Lease.
"""

from __future__ import annotations

import math

from kubevip import Cause
from kubevip_election_k8s._election.groups import Clock
from kubevip_election_k8s._lease.candidate import Candidate
from kubevip_election_k8s._lease.transfer import read_move_request
from kubevip_netfilter.clock import in_loop_time


class CauseTracker:
    """Remembers the previous holder of the candidate's Lease, and derives from it why `node` takes the Lease."""

    def __init__(self, candidate: Candidate, node: str, clock: Clock) -> None:
        self._candidate = candidate
        self._node = node
        self._clock = clock
        self._previous_holder: str | None = None  # the previous holder's node
        self.latest: Cause | None = None
        """Why this node last took the Lease; None if it never tried."""

    def note_holder(self) -> None:
        """Remember the current holder, if there is one."""
        self._previous_holder = self._candidate.holder_node or self._previous_holder

    def note_acquisition(self, now: float) -> None:
        """Record the cause when this node is about to acquire the Lease."""
        seen = self._candidate.seen
        previous = self._previous_holder
        stood_at = in_loop_time(now, self._clock.now)
        if seen is None or seen.record is None or previous is None:
            self.latest = Cause(why="first", kind="first", stood_at=stood_at)
            return
        request = read_move_request(seen)
        if previous == self._node and seen.holder:
            kind = "restarted"
            why = "restarted"
        elif previous == self._node:
            kind = "returned"
            why = "nobody else took it"
        elif seen.holder:
            kind = "lost"
            why = f"{previous} is silent"
        elif request.is_of_drain:
            kind = "drained"
            why = f"{previous} was drained"
        elif request.fitness is not None:
            kind = "unfit"
            why = f"{previous} is unfit"
        elif request.to == self._node:  # by `kubevip move`, or by `failBack`
            kind = "moved"
            why = f"{previous} handed it over on request"
        else:
            kind = "stopped"
            why = f"{previous} let go"
        self.latest = Cause(
            why=why,
            kind=kind,
            silent_since=in_loop_time(seen.since, self._clock.now),
            stood_at=stood_at,
            may_be_fault=kind == "stopped",  # after a crash, the parent process releases it the same way
        )

    def note_return(self, now: float) -> None:
        """Record the cause when this node holds the Lease again, because no other node took it after it expired."""
        until = self._candidate.valid_until
        if math.isfinite(until):
            silent_since = in_loop_time(until, self._clock.now)
            stood_at = in_loop_time(now, self._clock.now)
            self.latest = Cause(
                why="its lease had run out", kind="returned", silent_since=silent_since, stood_at=stood_at
            )
