"""Decides the next request of one candidate for a Lease. It does no I/O, reads no clock, and uses no randomness.

A candidate is this process in the leader election on one Kubernetes Lease. The caller asks `decide` for the next step,
executes it, and passes the outcome to one of the `apply_` methods. The record is the part of the Lease that names the
holder, the duration and the time of the last renewal.

These rules make sure that two candidates never hold the Lease at the same time:

1. Each write is a compare-and-swap: it carries the resourceVersion that the decision was based on.
2. The holder counts its deadline from before it SENT a renewal. Other candidates count the Lease's duration from when
   they SAW the renewal. So a successor takes over only after the holder has stopped, however long messages take. Other
   candidates see only the record, so every write that extends the holder's deadline has a new timestamp.
3. A holder that finds its Lease deleted or emptied writes the Lease again at once, and keeps holding. Other candidates
   give it one retry period to do so. Then they write their own identity, but start to hold only with a renewal that
   they send a whole duration later, because a missing Lease does not show who held it or until when. That duration
   counts from when the Lease was first seen missing, if an unbroken watch covers the time from then to the candidate's
   own write. A holder that finds another identity in the Lease has lost it.
4. A write that got no response may have been applied. The candidate assumes nothing, and reads or writes again.
5. Earlier releases that elect by raft left their Lease held for decades, without an owner reference. A candidate
   shortens such a Lease once. If raft nodes still run, they lengthen it again. Nodes of those earlier releases instead
   withdraw when they see another holder.
"""

from __future__ import annotations

import math
from collections.abc import Mapping

from attrs import evolve, field, frozen

from kubevip_election_k8s._lease.record import (
    RELEASED_DURATION_SECONDS,
    Observation,
    Record,
    is_older,
    observe,
    read_record,
    shown_holder,
    version_of,
)
from kubevip_election_k8s._lease.timing import Timing
from kubevip_k8s.fields import objects
from kubevip_k8s.leases import LEFT_SECONDS, RAFT_HOLDER

#: The first pause after a failed request. It doubles with each further failure, up to half the retry period.
FIRST_PAUSE_SECONDS = 0.02


@frozen(kw_only=True)
class Wait:
    """Do nothing before the time `until`, unless the Lease changes."""

    until: float


@frozen(kw_only=True)
class Read:
    """Read the Lease."""

    timeout_seconds: float


@frozen(kw_only=True)
class Write:
    """Write the Lease, or create it if `lease` is None.

    `acquires` is true if the write changes the holder. `holds` is true if this candidate holds the Lease once the write
    succeeds. `annotations` are changed in the same write; the value None removes an annotation.
    """

    record: Record
    lease: Mapping[str, object] | None
    acquires: bool
    holds: bool
    timeout_seconds: float
    annotations: Mapping[str, str | None] = field(factory=dict[str, "str | None"])


Decision = Wait | Read | Write


def _may_be_left_by_raft(record: Record, lease: Mapping[str, object] | None) -> bool:
    """Return whether an earlier release that elects by raft may have left this Lease behind (rule 5)."""
    is_long = record.holder == RAFT_HOLDER and (record.duration_seconds or 0) > LEFT_SECONDS
    return is_long and not objects(lease, "metadata", "ownerReferences")


class Candidate:
    """One process's view of a Lease, and its decisions. `identity` is the holderIdentity that it writes.

    The caller passes in all times, from one clock.
    """

    def __init__(self, identity: str, timing: Timing, absent_since: float = math.inf) -> None:
        """Start without any knowledge of the Lease.

        :param absent_since: since when a watch has shown that the Lease does not exist. The candidate does not wait a
            second time for a previous holder.
        """
        self.identity = identity
        self.timing = timing
        self._absent_since = absent_since
        self.seen: Observation | None = None  # the Lease as last seen; None before the first read
        #: This candidate holds until this time. Other candidates may take over `lease_seconds - renew_seconds` later.
        self.valid_until = -math.inf
        self._renewed_at = -math.inf  # when the last successful write was sent
        #: A renewal that was sent before this time does not make us the holder, because the previous holder may be
        #: active.
        self._holds_from = -math.inf
        self._paused_until = -math.inf  # send no request before this time
        self._failures = 0  # failed requests since the last successful write
        self._must_read = True  # whether `seen` may be out of date
        self._may_hold = False  # whether a write with an unknown outcome may have been applied (rule 4)
        self._has_written = False

    @property
    def is_ours(self) -> bool:
        """Whether the Lease names this candidate as its holder, as last seen."""
        return self.seen is not None and self.seen.holder == self.identity

    @property
    def may_be_ours(self) -> bool:
        """Whether the Lease names this candidate as its holder, or the outcome of a write is unknown."""
        return self.is_ours or self._may_hold

    @property
    def holder_node(self) -> str | None:
        """The node that holds the Lease, as last seen."""
        return self.seen.record.holder_node if self.seen is not None and self.seen.record is not None else None

    @property
    def shown_holder(self) -> str | None:
        """The holder of the Lease, as logs and the status show it."""
        return shown_holder(self.seen.record) if self.seen is not None else None

    @property
    def transitions(self) -> int:
        """How often the Lease has changed hands, as last seen."""
        return self.seen.record.transitions if self.seen is not None and self.seen.record is not None else 0

    @property
    def holds_from(self) -> float | None:
        """When this candidate may start to hold a Lease that already names it. None if it is not waiting for that."""
        return self._holds_from if self.is_ours and self._holds_from > self._renewed_at else None

    def holds(self, now: float) -> bool:
        """Return whether this candidate holds the Lease."""
        return now < self.valid_until

    def apply_lease(
        self, lease: Mapping[str, object] | None, version: str, now: float, absent_since: float = math.inf
    ) -> None:
        """Record the Lease from a watch or a list. A version that is older than the known version is ignored.

        :param absent_since: since when an unbroken watch had shown no Lease, before this Lease appeared.
        """
        if self.seen is None or not is_older(version, self.seen.version):
            self._observe(lease, version, now)
        if lease is None or not self.is_ours or self.seen is None or self.seen.record is None:
            return

        # Any previous holder has stopped one duration after the Lease went missing (rule 3).
        known_from = absent_since + self.timing.lease_seconds
        is_ours_still = read_record(lease).acquire_time == self.seen.record.acquire_time  # perhaps renewed since
        if is_ours_still and known_from < self._holds_from:
            self._holds_from = known_from
            self._extend_deadline()

    def apply_read(self, lease: Mapping[str, object] | None, now: float) -> None:
        """Record the result of a `Read`. `lease` is None if a `Read` or a `Write` found no Lease."""
        self._must_read = False
        self._may_hold = False
        version = self.seen.version if self.seen is not None else ""
        self._observe(lease, version if lease is None else version_of(lease), now)

    def apply_written(self, lease: Mapping[str, object], sent_at: float, now: float) -> None:
        """Record the result of a `Write` that was sent at `sent_at`."""
        self._must_read = False
        self._may_hold = False
        self._failures = 0
        self._has_written = True
        if self.seen is not None and is_older(version_of(lease), self.seen.version):
            self._must_read = True  # another writer changed it since, and the watch was faster than the answer
        else:
            self._observe(lease, version_of(lease), now)
        if self.is_ours:
            self._renewed_at = sent_at
            self._extend_deadline()

    def apply_conflict(self, now: float, jitter: float) -> None:
        """Record that another writer was faster.

        The next step is a read, which waits unless this is the first failure.
        """
        self._must_read = True
        if self._failures:
            self._pause(now, jitter)
        self._failures += 1

    def apply_failure(self, now: float, jitter: float, *, is_uncertain: bool, at_least_seconds: float = 0.0) -> None:
        """Record that a request failed, and pause. `jitter` (0.5 to 1) scales the pause.

        :param is_uncertain: the server may have applied the request although it failed.
        :param at_least_seconds: the server's Retry-After. It is honoured for at most half the time until the deadline.
        """
        self._may_hold = self._may_hold or is_uncertain
        self._pause(now, jitter)
        left = self.valid_until - now if self.holds(now) else self.timing.renew_seconds
        asked = min(at_least_seconds, left / 2)
        self._paused_until = max(self._paused_until, now + asked)
        self._failures += 1

    def apply_cancelled(self) -> None:
        """Note that a request was cut off: its outcome is unknown."""
        self._may_hold = self._must_read = True

    def let_go(self) -> None:
        """Stop holding, even if the Lease still names this candidate: the addresses are withdrawn."""
        self.valid_until = self._renewed_at = -math.inf

    def decide(self, now: float, delay_seconds: float, stamp: str) -> Decision:
        """Return the next step at `now`.

        :param delay_seconds: how long this candidate lets others go first once the Lease is free.
        :param stamp: the wall clock as a MicroTime, for people and for electors that compare records.
        """
        timing = self.timing
        holds = self.holds(now)
        seen = self.seen
        left = self.valid_until - now if holds else math.inf
        if now < self._paused_until:
            return Wait(until=min(self._paused_until, now + left))
        timeout = timing.attempt_seconds(left) if holds else timing.acquire_seconds
        if seen is None or self._must_read:
            return Read(timeout_seconds=timeout)
        record = seen.record or Record()
        if self.is_ours:
            due = self._renewed_at + timing.retry_seconds
            if holds and now < due:
                return Wait(until=min(due, self.valid_until))
            if now < min(due, self._holds_from):
                return Wait(until=min(due, self._holds_from))
            return self._renewal(seen, now, stamp, timeout)
        if not self._has_written and _may_be_left_by_raft(record, seen.lease):
            shortened = evolve(record, duration_seconds=LEFT_SECONDS, acquire_time=stamp, renew_time=stamp)
            return Write(record=shortened, lease=seen.lease, acquires=False, holds=False, timeout_seconds=timeout)
        due = now if holds else seen.free_at + delay_seconds
        if now < due:
            return Wait(until=due)
        acquired = Record(
            holder=self.identity,
            duration_seconds=timing.lease_seconds,
            acquire_time=stamp,
            renew_time=stamp,
            transitions=record.transitions + (seen.record is not None),
        )
        is_held = holds or not seen.is_vacant
        return Write(record=acquired, lease=seen.lease, acquires=True, holds=is_held, timeout_seconds=timeout)

    def decide_annotating(self, now: float, stamp: str, changes: Mapping[str, str | None]) -> Decision | None:
        """Return the write that changes the Lease's annotations, whoever holds it. None if that is not possible now.

        If the Lease is ours, the write also renews it, because other candidates restart their timers only when the
        record changes.
        """
        seen = self.seen
        if seen is None or seen.record is None or self._must_read or now < self._paused_until:
            return None
        timeout = (
            self.timing.attempt_seconds(self.valid_until - now) if self.holds(now) else self.timing.acquire_seconds
        )
        if self.is_ours:
            return evolve(self._renewal(seen, now, stamp, timeout), annotations=changes)
        return Write(
            record=seen.record,
            lease=seen.lease,
            acquires=False,
            holds=False,
            timeout_seconds=timeout,
            annotations=changes,
        )

    def decide_release(self, now: float, stamp: str) -> Decision | None:
        """Return the next step of releasing the Lease, or None when the release is complete.

        After a release, other candidates need not wait for the Lease to expire. A pause after a failure still applies.
        The caller limits the total time.
        """
        if now < self._paused_until:
            return Wait(until=self._paused_until)
        if not self.may_be_ours:
            return None
        if self._must_read or self._may_hold or self.seen is None:
            return Read(timeout_seconds=self.timing.acquire_seconds)
        assert self.seen.record is not None  # it is ours
        is_known_free = now >= self._holds_from  # else an unknown holder may remain
        released = evolve(
            self.seen.record,
            holder="",
            duration_seconds=RELEASED_DURATION_SECONDS if is_known_free else self.timing.lease_seconds,
            acquire_time=stamp,
            renew_time=stamp,
        )
        seconds = self.timing.acquire_seconds
        return Write(record=released, lease=self.seen.lease, acquires=False, holds=False, timeout_seconds=seconds)

    def _renewal(self, seen: Observation, now: float, stamp: str, timeout_seconds: float) -> Write:
        renewed = evolve(seen.record or Record(), duration_seconds=self.timing.lease_seconds, renew_time=stamp)
        is_held = now >= self._holds_from
        return Write(record=renewed, lease=seen.lease, acquires=False, holds=is_held, timeout_seconds=timeout_seconds)

    def _extend_deadline(self) -> None:
        """Extend `valid_until` from the last renewal, unless a previous holder may still have been active then."""
        if self._renewed_at >= self._holds_from:
            self.valid_until = max(self.valid_until, self._renewed_at + self.timing.renew_seconds)

    def _observe(self, lease: Mapping[str, object] | None, version: str, now: float) -> None:
        """Update `seen`, and handle a change of the holder (rule 3)."""
        before = self.seen
        timing = self.timing
        known_from = max(self._absent_since + timing.lease_seconds - now, 0.0)
        self.seen = observe(
            before,
            None if lease is None else read_record(lease),
            lease,
            version,
            now=now,
            default_seconds=timing.lease_seconds,
            vacant_seconds=min(timing.retry_seconds, known_from),
        )
        if lease is not None:
            self._absent_since = math.inf
        if self.seen.holder not in ("", self.identity):
            self.valid_until = -math.inf
        if self.is_ours and (before is None or before.holder != self.identity):
            # A Lease that was created here has no transitions, even if an older one was seen before.
            self._renewed_at = -math.inf
            was_vacant = self.transitions == 0 or before is None or before.is_vacant
            self._holds_from = now + timing.lease_seconds if was_vacant and not self.holds(now) else -math.inf

    def _pause(self, now: float, jitter: float) -> None:
        """Back off after a failed request."""
        max_pause = self.timing.retry_seconds / 2
        if self.holds(now):  # retry before the deadline, in case the API server recovers just in time
            max_pause = min(max_pause, max(self.timing.pause_seconds(self.valid_until - now), FIRST_PAUSE_SECONDS))
        pause = min(FIRST_PAUSE_SECONDS * 2 ** min(self._failures, 16), max_pause)
        self._paused_until = now + pause * jitter
