"""Decides the next step of one candidate for a Lease. No input or output, no clock, no chance.

Rules
1. Each write is a compare-and-swap: it carries the version that the decision was made on.
2. A holder counts its deadline from before it SENT the renewal; all others count the Lease's duration from when they
   SAW it. So a successor takes over only after the holder has stopped, however long messages take. They see only the
   record, so every write that a holder counts from bears a new time.
3. A holder that finds its Lease deleted or emptied writes it again at once, and holds on. Others leave it a retry
   period for that, then write their own name, and hold only with a renewal that they sent a whole duration later: a
   Lease that is not there does not say who held it, or until when, not even to a process that has just started. The
   duration counts from when the Lease was seen to be away, if a watch without a gap leads from there to their own
   write. A holder that finds another identity has lost.
4. A write without an answer may have been carried out. The candidate concludes nothing from it, and reads or writes
   again.
5. Earlier releases with raft left their Lease held for decades, and without an owner. A candidate shortens such a Lease
   once. Running nodes lengthen it again, or those of such a release withdraw when they see another holder.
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

#: A pause after refusals that come at once, doubled up to the retry period.
FIRST_PAUSE_SECONDS = 0.02


@frozen(kw_only=True)
class Wait:
    """Do nothing until then, unless the Lease changes."""

    until: float


@frozen(kw_only=True)
class Read:
    """Read the Lease."""

    timeout_seconds: float


@frozen(kw_only=True)
class Write:
    """Write the Lease: create it if `lease` is None.

    `acquires` says whether it changes hands, `holds` whether this candidate holds once it is written. `annotations` are
    changed beside the record; None removes one.
    """

    record: Record
    lease: Mapping[str, object] | None
    acquires: bool
    holds: bool
    timeout_seconds: float
    annotations: Mapping[str, str | None] = field(factory=dict[str, "str | None"])


Decision = Wait | Read | Write


def _may_be_left(record: Record, lease: Mapping[str, object] | None) -> bool:
    is_long = record.holder == RAFT_HOLDER and (record.duration_seconds or 0) > LEFT_SECONDS
    return is_long and not objects(lease, "metadata", "ownerReferences")


class Candidate:
    """The state of the candidate `identity`. Times are readings of one clock, given by the caller."""

    def __init__(self, identity: str, timing: Timing, absent_since: float = math.inf) -> None:
        """Know nothing yet.

        :param absent_since: since when a watch says that there is no Lease: it need not be left to a holder again.
        """
        self.identity, self.timing, self._absent_since = identity, timing, absent_since
        self.seen: Observation | None = None
        #: Until when this candidate holds; nobody else may take over before `lease_seconds - renew_seconds` after it.
        self.valid_until = -math.inf
        self._renewed_at = -math.inf
        #: A renewal that was sent before that does not hold: the previous holder may still hold.
        self._holds_from = -math.inf
        self._paused_until = -math.inf
        self._refusals = 0
        self._must_read = True
        self._may_hold = False
        self._has_written = False

    @property
    def is_ours(self) -> bool:
        """Whether the Lease bears our identity, as last seen."""
        return self.seen is not None and self.seen.holder == self.identity

    @property
    def may_be_ours(self) -> bool:
        """Whether the Lease bears our identity, or the outcome of a write is unknown."""
        return self.is_ours or self._may_hold

    @property
    def holder_node(self) -> str | None:
        """The node that holds the Lease, as last seen."""
        return self.seen.record.holder_node if self.seen is not None and self.seen.record is not None else None

    @property
    def shown_holder(self) -> str | None:
        """The holder of the Lease, for people."""
        return shown_holder(self.seen.record) if self.seen is not None else None

    @property
    def transitions(self) -> int:
        """How often the Lease has changed hands, as last seen."""
        return self.seen.record.transitions if self.seen is not None and self.seen.record is not None else 0

    @property
    def holds_from(self) -> float | None:
        """From when on our Lease may be held, None if it is ours for good reason or not ours."""
        return self._holds_from if self.is_ours and self._holds_from > self._renewed_at else None

    def holds(self, now: float) -> bool:
        """Return whether this candidate holds the Lease."""
        return now < self.valid_until

    def apply_lease(
        self, lease: Mapping[str, object] | None, version: str, now: float, absent_since: float = math.inf
    ) -> None:
        """Record the Lease as a watch or a list has it: a version older than the known one is ignored.

        :param absent_since: since when a watch without a gap has known that there was none before this one.
        """
        if self.seen is None or not is_older(version, self.seen.version):
            self._observe(lease, version, now)
        if lease is None or not self.is_ours or self.seen is None or self.seen.record is None:
            return
        known_from = absent_since + self.timing.lease_seconds
        is_ours_still = read_record(lease).acquire_time == self.seen.record.acquire_time  # perhaps renewed since
        if is_ours_still and known_from < self._holds_from:
            self._holds_from = known_from
            self._hold()

    def apply_read(self, lease: Mapping[str, object] | None, now: float) -> None:
        """Record the result of a `Read`; None also when a `Write` found no Lease."""
        self._must_read, self._may_hold = False, False
        version = self.seen.version if self.seen is not None else ""
        self._observe(lease, version if lease is None else version_of(lease), now)

    def apply_written(self, lease: Mapping[str, object], sent_at: float, now: float) -> None:
        """Record the result of a `Write` that was sent at `sent_at`."""
        self._must_read, self._may_hold = False, False
        self._refusals, self._has_written = 0, True
        if self.seen is not None and is_older(version_of(lease), self.seen.version):
            self._must_read = True  # another writer changed it since, and the watch was faster than the answer
        else:
            self._observe(lease, version_of(lease), now)
        if self.is_ours:
            self._renewed_at = sent_at
            self._hold()

    def apply_conflict(self, now: float, stretch: float) -> None:
        """Note that another writer was faster: read, at once the first time."""
        self._must_read = True
        if self._refusals:
            self._pause(now, stretch)
        self._refusals += 1

    def apply_failure(self, now: float, stretch: float, *, is_uncertain: bool, at_least_seconds: float = 0.0) -> None:
        """Note that a request failed; go on after a pause, `stretch` times as long (0.5 to 1).

        :param is_uncertain: the request may have been carried out all the same.
        :param at_least_seconds: how long the server asked to be left alone; heeded for up to half the time until the
            deadline.
        """
        self._may_hold = self._may_hold or is_uncertain
        self._pause(now, stretch)
        left = self.valid_until - now if self.holds(now) else self.timing.renew_seconds
        asked = min(at_least_seconds, left / 2)
        self._paused_until = max(self._paused_until, now + asked)
        self._refusals += 1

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
        timing, holds, seen = self.timing, self.holds(now), self.seen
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
        if not self._has_written and _may_be_left(record, seen.lease):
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
        """Return the step that changes annotations of the Lease, under any holder; None: not now.

        A Lease that is ours is renewed with it: others count from a record that is new to them, from nothing else.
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
        """Return the next step of the release, after which nobody has to wait for this candidate.

        Returns None when the release is complete.

        A pause after a failure still counts. The caller limits the total time.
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

    def _hold(self) -> None:
        if self._renewed_at >= self._holds_from:
            self.valid_until = max(self.valid_until, self._renewed_at + self.timing.renew_seconds)

    def _observe(self, lease: Mapping[str, object] | None, version: str, now: float) -> None:
        before, timing = self.seen, self.timing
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
            is_claimed = self.transitions == 0 or before is None or before.is_vacant
            self._holds_from = now + timing.lease_seconds if is_claimed and not self.holds(now) else -math.inf

    def _pause(self, now: float, stretch: float) -> None:
        longest = self.timing.retry_seconds / 2
        if self.holds(now):  # an API that is back just before the deadline has to be asked before it
            longest = min(longest, max(self.timing.pause_seconds(self.valid_until - now), FIRST_PAUSE_SECONDS))
        pause = min(FIRST_PAUSE_SECONDS * 2 ** min(self._refusals, 16), longest)
        self._paused_until = now + pause * stretch
