"""The time spans of the protocol, and the rules between them.

All follow from two: how often the leader speaks, and for how long a voter promises.
"""

from __future__ import annotations

from attrs import evolve, frozen

#: The longest promise that a member may ask for; a started voter keeps silent for the longest promise that it ever
#: gave.
LONGEST_PROMISE_SECONDS = 60.0

#: A voter's clock may run up to 8.3 % fast and a holder's 8.3 % slow (what adjtimex may slew): 1.083 / 0.917 < 1.2.
CLOCK_RATIO = 1.2

#: A promise spans at least so many heartbeats, so that one that is lost does not cost the lease.
HEARTBEATS_PER_PROMISE = 3.0

SHORTEST_HEARTBEAT_SECONDS = 0.005

#: A vote is synced before it is answered; with a shorter promise a slow disk alone would end terms.
PROMISE_PER_SYNC = 4.0

#: Voters have so much time for each request of a guest, or else a group of many would cost them too much.
SECONDS_PER_GUEST = 0.005

#: Even of thousands each asks so often, and is replaced within two seconds.
LONGEST_GUEST_HEARTBEAT_SECONDS = 0.5

#: Promises to guests are as many times longer than their heartbeats as by default.
GUEST_HEARTBEATS_PER_PROMISE = 3.6

#: A member that is always late gets no longer promises than this, so that it is still replaced within two seconds.
LONGEST_LATE_PROMISE_SECONDS = 1.2

#: A process without real-time scheduling may wait so long for a processor on a busy machine.
ORDINARY_LATE_SECONDS = 0.2

#: The promise that the only member of a group gives itself: a lease of 5 s, which only a process that hangs misses.
#: A longer promise would keep a growing group without a spare for longer: its voters change only after the end.
ALONE_PROMISE_SECONDS = 6.0


@frozen(kw_only=True)
class Timing:
    """Heartbeat interval and promise length; all in seconds. Raises ValueError for spans that do not fit together."""

    heartbeat_seconds: float = 0.050
    promise_seconds: float = 0.180

    def __attrs_post_init__(self) -> None:
        if not self.heartbeat_seconds >= SHORTEST_HEARTBEAT_SECONDS:
            raise ValueError(
                f"heartbeat {_ms(self.heartbeat_seconds)} is too short: at least {_ms(SHORTEST_HEARTBEAT_SECONDS)}"
            )
        if self.promise_seconds < HEARTBEATS_PER_PROMISE * self.heartbeat_seconds:
            raise ValueError(
                f"promise {_ms(self.promise_seconds)} is too short for a heartbeat of {_ms(self.heartbeat_seconds)}: "
                f"at least {_ms(HEARTBEATS_PER_PROMISE * self.heartbeat_seconds)}, so that a lost one is survived"
            )
        if self.promise_seconds > LONGEST_PROMISE_SECONDS:
            raise ValueError(f"promise {_ms(self.promise_seconds)} is too long: at most {_ms(LONGEST_PROMISE_SECONDS)}")

    @property
    def lease_seconds(self) -> float:
        """The length of a lease, counted from before the holder asked for it."""
        return self.promise_seconds / CLOCK_RATIO

    @property
    def slack_seconds(self) -> float:
        """By how much a heartbeat and its answer may be late together before a lease lapses, if one more is lost."""
        return self.lease_seconds - 2 * self.heartbeat_seconds

    @property
    def rank_seconds(self) -> float:
        """The delay from one successor to the next: 40 ms at the default promise of 180 ms, 10 ms at 45 ms."""
        return self.promise_seconds * 2 / 9

    @property
    def jitter_seconds(self) -> float:
        """The longest random delay on top of `rank_seconds`."""
        return self.promise_seconds / 9

    @property
    def ask_seconds(self) -> float:
        """After so long without an answer a candidate asks again: 10 ms at the default."""
        return self.promise_seconds / 18

    def for_disk(self, sync_seconds: float) -> Timing:
        """Return the timing that a disk allows whose sync takes `sync_seconds` (99th percentile)."""
        needed = min(PROMISE_PER_SYNC * sync_seconds, LONGEST_PROMISE_SECONDS)
        return self if needed <= self.promise_seconds else evolve(self, promise_seconds=needed)

    def for_guests(self, count: int) -> Timing:
        """Return the timing by which each of `count` guests holds: the more there are, the less each may ask."""
        if count * SECONDS_PER_GUEST <= self.heartbeat_seconds:
            return self
        heartbeat_seconds = min(count * SECONDS_PER_GUEST, LONGEST_GUEST_HEARTBEAT_SECONDS)
        promise_seconds = max(self.promise_seconds, GUEST_HEARTBEATS_PER_PROMISE * heartbeat_seconds)
        heartbeat_seconds = max(self.heartbeat_seconds, heartbeat_seconds)
        return evolve(self, heartbeat_seconds=heartbeat_seconds, promise_seconds=promise_seconds)

    def for_only_member(self) -> Timing:
        """Return the timing by which a member holds while nobody could take over."""
        return evolve(self, promise_seconds=max(self.promise_seconds, ALONE_PROMISE_SECONDS))

    def towards(self, other: Timing) -> Timing:
        """Return a timing that suits this one and `other`: a member that uses it between the two loses no lease."""
        return Timing(
            heartbeat_seconds=min(self.heartbeat_seconds, other.heartbeat_seconds),
            promise_seconds=max(self.promise_seconds, other.promise_seconds),
        )

    def for_lateness(self, seconds: float) -> Timing:
        """Return the timing of a member that may be late by so many seconds; no longer than that of slow machines."""
        needed = CLOCK_RATIO * 2 * (self.heartbeat_seconds + seconds)
        return evolve(self, promise_seconds=max(self.promise_seconds, min(needed, LONGEST_LATE_PROMISE_SECONDS)))


DEFAULT = Timing()
FAST = Timing(heartbeat_seconds=0.010, promise_seconds=0.045)
RELAXED = Timing(heartbeat_seconds=0.250, promise_seconds=1.200)


def _ms(seconds: float) -> str:
    return f"{seconds * 1000:g} ms"
