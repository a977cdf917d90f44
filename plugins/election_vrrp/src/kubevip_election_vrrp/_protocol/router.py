"""The state machine of a VRRP router (RFC 9568 6.4), for all router IDs of one group of virtual IPs together.

It does no I/O: `_candidate.py` passes in the time and the received advertisements, and sends what `tick` returns. The
RFC's active router (master) is called the holder here, and an advertisement with priority 0 is a goodbye. A node is
unfit if it cannot serve the whole group, for example because a health check fails.

The state machine differs from the RFC in the following ways, all of which are compatible with keepalived:

- A holder has a lease, which ends before any backup's timer. A holder that misses its renewal becomes a backup.
- Every router begins as a backup, also with priority 255.
- The best backup skips the skew after a goodbye, if it knows that it is the best.
- An unfit holder keeps holding with a low priority, and periodically offers the group by sending priority 0. So a fit
  backup takes over even without preemption, and the address stays up if all nodes are unfit.
- A holder that yields to a better one advertises once more, so that the winner announces the addresses again. If it
  was still probing for them, it advertises the priority 1, so that the winner records no split brain.
- A goodbye may say that the addresses no longer answer. The other node of a pair may then skip its ARP probes.
"""

from __future__ import annotations

import enum
import math

from attrs import frozen

from kubevip import FitnessScale

GOODBYE = 0
NO_ADDRESSES = 1  # the priority of a node that has none of the addresses, for example because they are in use
OWNER = 255  # the priority of the address owner (RFC 9568 5.2.4)

#: A backup waits for at least three intervals. 1.2 is the safety margin that the other elections use too.
LEASE_INTERVALS = 3 / 1.2

_SOONEST_REPLY_SECONDS = 0.01  # limits the rate of replies to a flood of advertisements


class State(enum.Enum):
    """The states; the values are the words of the status."""

    FAULT = "fault"
    """An interface has no link."""
    BACKUP = "backup"
    HOLDER = "holder"


@frozen
class Rank:
    """The priority that a node advertises, and whether the node is fit. An unfit node never preempts."""

    priority: int
    is_fit: bool = True


def weigh(priority: int, *, weight: int = 0, passes_checks: bool = True, added: int = 0) -> int:
    """Return a priority adjusted by weights, as keepalived computes it.

    :param weight: the election's weight, which applies to all checks that have no weight of their own.
    :param added: the sum of the checks' own weights that currently apply.
    """
    if priority == OWNER:  # takes no weights
        return OWNER
    adjustment = max(weight, 0) if passes_checks else min(weight, 0)
    return min(max(priority + added + adjustment, 1), OWNER - 1)


def rank_of(priority: int, fitness: int) -> Rank:
    """Return the priority to advertise for a fitness from 0 to 100.

    An unfit node advertises its fitness plus 1, and always less than its normal priority. So if all nodes are unfit,
    the node that can serve the most wins.
    """
    if fitness >= FitnessScale.SERVES_ALL:
        return Rank(priority)
    return Rank(max(min(1 + fitness, priority - 1), 1), is_fit=False)


@frozen(kw_only=True)
class PeerAdvertisement:
    """A valid advertisement from a peer. `wins_tie` means that its source address is higher than this node's.

    `silenced_after` is set for a goodbye whose sender no longer answers for the addresses. The sender stopped answering
    no earlier than this time. `is_planned` is set for the goodbye of a node that was stopped or drained.
    """

    sender: str
    source: bytes = b""  # the sender's packed address
    priority: int
    interval_seconds: float
    wins_tie: bool = False
    silenced_after: float = -math.inf
    is_planned: bool = False


@frozen(kw_only=True)
class Failover:
    """Why a router became the holder, or would become it if its timer expired now.

    `vacant_until` is the time until which no other node can have the addresses. The other fields are those of
    `kubevip.Cause`.
    """

    kind: str
    why: str
    silent_since: float | None = None
    vacant_until: float = -math.inf
    may_be_fault: bool = False


_FIRST = Failover(kind="first", why="first")
UPGRADED = Failover(kind="upgraded", why="upgraded")


class Router:
    """One router. Call `tick` at `due`, and after every other call; it returns the priority to advertise now.

    `holder` is the peer that holds the group, if one is known. `valid_until` is the end of this router's own lease.
    `split_brains` counts how often a second holder appeared while this router was the holder.

    :param fail_back_seconds: how long a fit backup tolerates a worse holder before it preempts; None: forever.
    """

    def __init__(self, *, version: int, interval_seconds: float, fail_back_seconds: float | None, now: float) -> None:
        self.state = State.FAULT
        self.due = now
        self.valid_until = -math.inf
        self.rank = Rank(1, is_fit=False)
        self.failover = _FIRST
        self.split_brains = 0
        self.second_holder: PeerAdvertisement | None = None
        """The last advertisement of a second holder."""
        self.holder: PeerAdvertisement | None = None
        self.may_hold = True
        """False: a backup only listens, even when nobody holds."""
        self.other_priorities: tuple[int, ...] | None = None
        """The priorities of all other members when they are fit; None where the members are not known."""
        self.min_fit_priority = OWNER
        """A holder with a lower priority may have failed a check."""
        self.has_addresses = True
        """False until a new holder has all its addresses up, as while it probes for them."""
        self._version = version
        self._interval = interval_seconds
        self._fail_back = fail_back_seconds
        self._pause_until = -math.inf
        self._sent_at = -math.inf
        self._second_holder_at = -math.inf
        self._offered_until = -math.inf  # until then, this unfit holder yields to any backup that takes over
        self._better_since = math.inf  # since when this backup has had a higher priority than the holder
        self._advertisements_until_offer = 0
        self._has_yielded = False  # whether to advertise once more after yielding to a better holder

    def interval_at(self, now: float) -> float:
        """Return the interval that an advertisement carries now."""
        return max(self._interval, math.ceil(100 * max(self._pause_until - now, 0) / LEASE_INTERVALS) / 100)

    def has_second_holder(self, now: float) -> bool:
        """Return whether a second holder has advertised recently."""
        return now < self._second_holder_at + 3 * self._interval

    def pause(self, until: float, now: float) -> None:
        """Make backups wait until `until` (version 3); minus infinity ends that. A holder advertises it at once."""
        self._pause_until = until
        if self.state is State.HOLDER:
            self.due = now

    def resume(self, until: float, now: float) -> None:
        """Keep holding after an upgrade, during the pause that the previous process announced."""
        self.state = State.HOLDER
        self.valid_until = until
        self.failover = UPGRADED
        self.pause(until, now)

    def set_link(self, is_up: bool, now: float) -> None:
        """Record whether advertisements can be sent and heard."""
        if not is_up:
            self.state = State.FAULT
            self.holder = None
            self.due = now + self._interval
        elif self.state is State.FAULT:
            self._listen(now, _FIRST)

    def set_rank(self, rank: Rank, now: float) -> None:
        """Change this node's rank; a holder advertises it at once."""
        if rank != self.rank:
            self.rank = rank
            self._better_since = math.inf
            self._advertisements_until_offer = 0
            if self.state is State.HOLDER:
                self.due = now

    def hear(self, advertisement: PeerAdvertisement, now: float) -> None:
        """Handle a peer's advertisement."""
        self._end_expired_lease(now)  # the advertisement may have waited in the socket while this node was paused
        if self.state is State.HOLDER:
            self._hear_as_holder(advertisement, now)
        elif self.state is State.BACKUP and advertisement.priority == GOODBYE:
            self._hear_goodbye(advertisement, now)
        elif self.state is State.BACKUP:
            self._hear_as_backup(advertisement, now)

    def tick(self, now: float) -> int | None:
        """Run the timers that are due; return the priority to advertise, or None. Read `now` before sending."""
        if self._has_yielded:
            self._has_yielded = False
            return NO_ADDRESSES if self.rank.is_fit and not self.has_addresses else self.rank.priority
        self._end_expired_lease(now)
        if now < self.due or self.state is State.FAULT:
            return None
        if self.state is State.BACKUP and not self.may_hold:
            self.holder = None
            self.due = now + self._interval
            return None

        if self.state is State.BACKUP:  # no holder was heard in time
            self.state = State.HOLDER
            self.holder = None
            self._advertisements_until_offer = self._count_between_offers()
            self._offered_until = -math.inf  # or it would yield to the last advertisement of the previous holder
        self._sent_at = now
        self.due = now + self._interval
        self.valid_until = now + LEASE_INTERVALS * self.interval_at(now)
        self._advertisements_until_offer -= 1
        if self._advertisements_until_offer == 1:  # with no gap between offers, two holders would yield to each other
            self._offered_until = -math.inf
        if self.rank.is_fit or self._advertisements_until_offer > 0:
            return self.rank.priority
        self._advertisements_until_offer = self._count_between_offers()
        self._offered_until = now + 2 * self._interval
        return GOODBYE

    def _count_between_offers(self) -> int:
        """Return after how many advertisements an unfit holder repeats its offer.

        Offers are rare, because an unfit backup takes over if it misses the one advertisement after an offer. But a
        holder with the lowest priority should give the group away, and five long intervals would keep a backup waiting.
        """
        return 2 if self.rank.priority == NO_ADDRESSES and self._interval > 1 else 5

    def _end_expired_lease(self, now: float) -> None:
        if self.state is State.HOLDER and now >= self.valid_until:
            self._listen(now, Failover(kind="returned", why="this node was late", silent_since=self.valid_until))

    def _hear_as_holder(self, advertisement: PeerAdvertisement, now: float) -> None:
        """Yield to a better router, or to one that has accepted an offer. Otherwise advertise again at once."""
        is_better = (advertisement.priority, advertisement.wins_tie) > (self.rank.priority, False)
        if is_better or (advertisement.priority != GOODBYE and now < self._offered_until):
            self._has_yielded = is_better
            self._follow(advertisement, now)
            return
        self.due = min(self.due, max(now, self._sent_at + _SOONEST_REPLY_SECONDS))
        if advertisement.priority != GOODBYE:
            self.second_holder = advertisement
            if now > self._second_holder_at + 3 * advertisement.interval_seconds:
                self.split_brains += 1
        self._second_holder_at = now

    def _hear_goodbye(self, advertisement: PeerAdvertisement, now: float) -> None:
        """Schedule the failover after a holder's goodbye: at once if this is the best backup, else after the skew."""
        holder_priority = OWNER if self.holder is None else self.holder.priority
        self.failover = Failover(
            kind="stopped",
            why=f"{advertisement.sender} {'was stopped or drained' if advertisement.is_planned else 'gave it up'}",
            silent_since=now,
            vacant_until=self._vacant_until(advertisement),
            may_be_fault=not advertisement.is_planned,
        )
        self.due = now + self._skew(advertisement.interval_seconds)
        # A sender that was stopped or drained serves nobody from now on, whatever it advertised last.
        next_priority = NO_ADDRESSES if advertisement.is_planned else holder_priority
        if not self.rank.is_fit and next_priority >= self.rank.priority:
            # If that was an offer, the sender is still the holder, and its next advertisement comes first.
            self.due += advertisement.interval_seconds
            return
        self.holder = None
        if self.other_priorities is not None:
            at_least_as_good = sum(priority >= self.rank.priority for priority in self.other_priorities)
            if holder_priority >= self.rank.priority:
                at_least_as_good -= 1  # the holder that said goodbye does not compete
            if len(self.other_priorities) == 1 or at_least_as_good <= 0:
                self.due = now

    def _vacant_until(self, goodbye: PeerAdvertisement) -> float:
        """Return until when no other node can have the addresses after a goodbye.

        The sender listens for three intervals before it holds again. A third member might miss this node's
        advertisement and take over at the same moment, so only a pair can be sure.
        """
        if self.other_priorities is None or len(self.other_priorities) != 1:
            return -math.inf
        return goodbye.silenced_after + LEASE_INTERVALS * min(goodbye.interval_seconds, self._interval)

    def _hear_as_backup(self, advertisement: PeerAdvertisement, now: float) -> None:
        """Restart the timer, unless this node has been better than the holder for long enough to preempt."""
        is_worse = self.rank.is_fit and advertisement.priority < self.rank.priority
        self._better_since = min(self._better_since, now) if is_worse else math.inf
        if self._fail_back is not None and now >= self._better_since + self._fail_back:  # preempt: let the timer expire
            is_lowered = advertisement.priority < self.min_fit_priority
            self.holder = advertisement
            self.failover = Failover(
                kind="preferred", why=f"{advertisement.sender} has a lower priority", may_be_fault=is_lowered
            )
        else:
            self._follow(advertisement, now)

    def _follow(self, holder: PeerAdvertisement, now: float) -> None:
        self._listen(now, Failover(kind="lost", why=f"{holder.sender} stopped responding", silent_since=now), holder)

    def _listen(self, now: float, failover: Failover, holder: PeerAdvertisement | None = None) -> None:
        """Be a backup that takes over unless it hears an advertisement in time."""
        if self.state is not State.BACKUP:
            self._better_since = math.inf
        interval = self._interval if holder is None else holder.interval_seconds
        self.state = State.BACKUP
        self.holder = holder
        self.failover = failover
        self.due = now + 3 * interval + self._skew(interval)

    def _skew(self, interval_seconds: float) -> float:
        """Return the skew time, which lets backups with a higher priority act first (RFC 3768 6.1, RFC 9568 6.1)."""
        return (256 - self.rank.priority) / 256 * (1.0 if self._version == 2 else interval_seconds)
