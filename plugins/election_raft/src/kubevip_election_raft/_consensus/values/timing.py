"""The timing of the protocol. All intervals derive from two values: the heartbeat interval and the promise length.

The holder renews its promises with each heartbeat, and has a lease while a majority has promised. After a holder
becomes unreachable, the failover waits until its promises expire. Shorter promises therefore mean a faster failover,
and less tolerance for delays.
"""

from __future__ import annotations

import math

from attrs import evolve, frozen

#: The longest promise that a member may request. It bounds how long a restarted voter has to wait.
LONGEST_PROMISE_SECONDS = 60.0

#: A voter's clock may run up to 8.3 % fast and a holder's 8.3 % slow (chrony's default limit): 1.083 / 0.917 < 1.2.
CLOCK_RATIO = 1.2

#: A promise lasts at least this many heartbeats, so that one lost heartbeat does not end the lease.
HEARTBEATS_PER_PROMISE = 3.0

SHORTEST_HEARTBEAT_SECONDS = 0.005

#: A vote is synced before it is answered; with a shorter promise a slow disk alone would end terms.
PROMISE_PER_SYNC = 4.0

#: The minimum average interval between requests from all non-voters together, which bounds the load on voters.
SECONDS_PER_NON_VOTER = 0.005

#: The longest request interval of a non-voter, even among thousands, so that failover takes under two seconds.
MAX_NON_VOTER_HEARTBEAT_SECONDS = 0.5

#: The ratio of promise length to request interval for non-voters; the same as in `QUICK`.
NON_VOTER_HEARTBEATS_PER_PROMISE = 3.6

#: The longest promise for an overloaded member, so that failover still takes under two seconds.
LONGEST_LATE_PROMISE_SECONDS = 1.2

#: How long a process without real-time scheduling may wait for a CPU on a busy machine.
ORDINARY_LATE_SECONDS = 0.2

#: The promise that the only member of a cluster gives itself. It yields a lease of 5 s, which only a hung process
#: misses. A longer promise would leave a growing cluster without a spare for longer, because the voters change only
#: after it ends.
ALONE_PROMISE_SECONDS = 6.0

#: A voter that offers no group starts an election this many promises later than other voters. It must still run,
#: because it may be the only voter left with all committed entries (Raft thesis 3.6.1). The delay is long because a
#: starting node has no offers yet, and a member that can hold a group should lead.
RESERVE_PROMISES = 10


@frozen(kw_only=True)
class Timing:
    """Heartbeat interval and promise length; all in seconds. Raises ValueError for spans that do not fit together."""

    heartbeat_seconds: float = 0.050
    promise_seconds: float = 0.180
    # Limits for two delays that grow with the promise, although no safety argument depends on them.
    max_jitter_seconds: float = math.inf
    max_reserve_seconds: float = math.inf

    def __attrs_post_init__(self) -> None:
        if not self.heartbeat_seconds >= SHORTEST_HEARTBEAT_SECONDS:
            raise ValueError(
                f"heartbeat {_ms(self.heartbeat_seconds)} is too short: at least {_ms(SHORTEST_HEARTBEAT_SECONDS)}"
            )
        if self.promise_seconds < HEARTBEATS_PER_PROMISE * self.heartbeat_seconds:
            raise ValueError(
                f"promise {_ms(self.promise_seconds)} is too short for a heartbeat of {_ms(self.heartbeat_seconds)}: "
                f"at least {_ms(HEARTBEATS_PER_PROMISE * self.heartbeat_seconds)}, so that one lost heartbeat causes "
                "no failover"
            )
        if self.promise_seconds > LONGEST_PROMISE_SECONDS:
            raise ValueError(f"promise {_ms(self.promise_seconds)} is too long: at most {_ms(LONGEST_PROMISE_SECONDS)}")

    @property
    def lease_seconds(self) -> float:
        """The length of a lease, counted from before the holder asked for it."""
        return self.promise_seconds / CLOCK_RATIO

    @property
    def slack_seconds(self) -> float:
        """The total delay of a heartbeat and its response that a lease survives, even if another heartbeat is lost."""
        return self.lease_seconds - 2 * self.heartbeat_seconds

    @property
    def rank_seconds(self) -> float:
        """The delay from one successor to the next: 40 ms at a promise of 180 ms, 10 ms at 45 ms."""
        return self.promise_seconds * 2 / 9

    @property
    def jitter_seconds(self) -> float:
        """The longest random delay on top of `rank_seconds`."""
        return min(self.promise_seconds / 9, self.max_jitter_seconds)

    @property
    def reserve_seconds(self) -> float:
        """The extra delay before a voter that offers no group, such as a witness, starts an election."""
        return min(RESERVE_PROMISES * self.promise_seconds, self.max_reserve_seconds)

    @property
    def ask_seconds(self) -> float:
        """After this long without an answer a candidate asks again: 10 ms with `QUICK`."""
        return self.promise_seconds / 18

    def for_disk(self, sync_seconds: float) -> Timing:
        """Return the timing that a disk allows whose sync takes `sync_seconds` (99th percentile)."""
        needed = min(PROMISE_PER_SYNC * sync_seconds, LONGEST_PROMISE_SECONDS)
        return self if needed <= self.promise_seconds else evolve(self, promise_seconds=needed)

    def for_non_voters(self, count: int) -> Timing:
        """Return the timing for each of `count` non-voters. The more there are, the less often each one asks."""
        if count * SECONDS_PER_NON_VOTER <= self.heartbeat_seconds:
            return self
        heartbeat_seconds = min(count * SECONDS_PER_NON_VOTER, MAX_NON_VOTER_HEARTBEAT_SECONDS)
        promise_seconds = max(self.promise_seconds, NON_VOTER_HEARTBEATS_PER_PROMISE * heartbeat_seconds)
        heartbeat_seconds = max(self.heartbeat_seconds, heartbeat_seconds)
        return evolve(self, heartbeat_seconds=heartbeat_seconds, promise_seconds=promise_seconds)

    def for_only_member(self) -> Timing:
        """Return the timing for a member that no other member could take over from.

        A single voter with non-voting members keeps the usual timing. Long promises would delay both a failover after
        its crash and the transfer of its vote when it stops.
        """
        return evolve(self, promise_seconds=max(self.promise_seconds, ALONE_PROMISE_SECONDS))

    def towards(self, other: Timing) -> Timing:
        """Return an intermediate timing, through which a member can switch to `other` without losing a lease."""
        return Timing(
            heartbeat_seconds=min(self.heartbeat_seconds, other.heartbeat_seconds),
            promise_seconds=max(self.promise_seconds, other.promise_seconds),
        )

    def for_lateness(self, seconds: float) -> Timing:
        """Return the timing for a member that may run `seconds` late, up to LONGEST_LATE_PROMISE_SECONDS."""
        needed = CLOCK_RATIO * 2 * (self.heartbeat_seconds + seconds)
        return evolve(self, promise_seconds=max(self.promise_seconds, min(needed, LONGEST_LATE_PROMISE_SECONDS)))


QUICK = Timing()
FAST = Timing(heartbeat_seconds=0.010, promise_seconds=0.045)
RELAXED = Timing(heartbeat_seconds=0.250, promise_seconds=1.200)
#: The lease of 2,417 ms outlasts a pause of 2 s that begins just before a heartbeat. A promise of 2,800 ms would not
#: do, because the fence rounds that lease down to 2,041 ms on a kernel with 1,000 ticks a second.
STEADY = Timing(heartbeat_seconds=0.200, promise_seconds=2.900, max_jitter_seconds=0.020, max_reserve_seconds=3.0)

#: The remedy for a slow machine. With `steady`, a Kubernetes pair would need much longer to recover from a crash.
TIMING_REMEDY = "set `timing: steady` (`relaxed` for two Kubernetes nodes)"


def _ms(seconds: float) -> str:
    return f"{seconds * 1000:g} ms"
