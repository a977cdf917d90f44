"""Finds out why this node takes a Lease, for the log and the history of failovers.

The elector (the task that competes for a Kubernetes Lease) calls `CauseTracker` before each write that makes this
node the holder. The cause follows from the previous holder, and from what that holder left in the Lease: its identity
if it stopped renewing, a request to move the Lease, or nothing if it released the Lease.
"""

from __future__ import annotations

import math

from attrs import evolve

from kubevip import Cause
from kubevip_election_k8s._election.groups import Clock
from kubevip_election_k8s._lease.candidate import Candidate
from kubevip_election_k8s._lease.record import Observation, Record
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
        self.of_other: Cause | None = None
        """Why the current holder took the Lease, if that is another node and the Lease was released for it."""
        self._held: Record | None = None  # the record as last seen with a holder
        self._released: Observation | None = None  # the Lease, while it has no holder

    def note_holder(self) -> None:
        """Remember the current holder, if there is one."""
        seen = self._candidate.seen
        holder = self._candidate.holder_node
        previous = self._previous_holder
        if seen is None or not holder:
            self._released = seen
            return
        if holder != previous:
            released = self._released
            self.of_other = self._explain_release(previous, released, holder) if previous and released else None
        self._previous_holder = holder
        self._held = seen.record
        self._released = None

    def note_acquisition(self, now: float) -> None:
        """Record the cause when this node is about to acquire the Lease."""
        seen = self._candidate.seen
        previous = self._previous_holder
        stood_at = in_loop_time(now, self._clock.now)
        if seen is None or seen.record is None or previous is None:
            self.latest = Cause(why="first", kind="first", stood_at=stood_at)
            return
        if previous == self._node and seen.holder:
            cause = Cause(why="restarted", kind="restarted")
        elif previous == self._node:
            cause = Cause(why="no other node took it", kind="returned")
        elif seen.holder:
            cause = Cause(why=f"{previous} stopped responding", kind="lost")
        else:
            cause = self._explain_release(previous, seen, self._node)
        self.latest = evolve(cause, silent_since=in_loop_time(seen.since, self._clock.now), stood_at=stood_at)

    def note_return(self, now: float) -> None:
        """Record the cause when this node holds the Lease again, because no other node took it after it expired."""
        until = self._candidate.valid_until
        if math.isfinite(until):
            silent_since = in_loop_time(until, self._clock.now)
            stood_at = in_loop_time(now, self._clock.now)
            self.latest = Cause(
                why="its lease had expired", kind="returned", silent_since=silent_since, stood_at=stood_at
            )

    def _explain_release(self, previous: str, released: Observation, holder: str) -> Cause:
        """Return why `holder` has the Lease that `previous` has released."""
        request = read_move_request(released)
        if request.is_of_drain:
            return Cause(why=f"{previous} was drained", kind="drained")
        if request.fitness is not None:
            return Cause(why=f"{previous} is unfit", kind="unfit")
        if request.to == holder:  # by `kubevip move`, or by `failBack`
            return Cause(why=f"{previous} handed it over on request", kind="moved")
        if self._is_orderly(released.record):
            return Cause(why=f"{previous} stopped", kind="stopped")
        return Cause(why=f"{previous} released the Lease", kind="stopped", may_be_fault=True)

    def _is_orderly(self, record: Record | None) -> bool:
        """Return whether the holder has released the Lease itself, which sets a new `acquireTime`.

        After a crash, the keeper releases the Lease, and leaves the times as they are.
        """
        held = self._held
        if record is None or held is None or not record.was_released:
            return False
        return record.transitions == held.transitions and record.acquire_time != held.acquire_time
