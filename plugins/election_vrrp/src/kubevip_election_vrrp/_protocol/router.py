"""The states of a VRRP router (RFC 9568 6.4), for all IDs of one group together.

It differs from the RFC in ways that keepalived cannot mind:

- A holder has a lease, which ends before any backup's timer does. A holder that was late for it becomes a backup.
- Every router begins as a backup, also with priority 255.
- The best backup skips the skew after a goodbye, if it knows that it is the best.
- An unfit holder goes on holding with a low priority, and offers the group by priority 0 now and then. So a fit
  backup takes over even without preemption, and the address stays up when all are unfit.
- A holder that yields to a better one advertises once more, so that the winner announces the addresses again.
- A goodbye may say that the addresses are silent. The other node of a pair may then take them without probes.
"""

from __future__ import annotations

import enum
import math

from attrs import frozen

GOODBYE, OWNER = 0, 255

#: A backup waits for three intervals and more; 1.2 is the margin that other elections keep, too.
LEASE_INTERVALS = 3 / 1.2

#: Below this fitness a node cannot hold all of a group; see `kubevip.abc.SupportsFitness`.
_FIT = 50
_OFFER_EVERY = 5  # adverts
_SOONEST_REPLY_SECONDS = 0.01  # a flood of adverts gets no flood in return


class State(enum.Enum):
    """The states; the values are the words of the status."""

    FAULT = "fault"
    """A device has no link."""
    BACKUP = "backup"
    HOLDER = "holder"


@frozen
class Rank:
    """The priority that a node advertises. An unfit node preempts nobody, and offers the group while it holds."""

    priority: int
    is_fit: bool = True


def weigh(priority: int, *, weight: int = 0, passes_checks: bool = True, added: int = 0) -> int:
    """Return a priority after keepalived's arithmetic.

    :param weight: the election's, which stands for all checks that have none of their own.
    :param added: the sum of the checks' own weights that count now.
    """
    if priority == OWNER:  # takes no weights
        return OWNER
    return min(max(priority + added + (max(weight, 0) if passes_checks else min(weight, 0)), 1), OWNER - 1)


def rank_of(priority: int, fitness: int) -> Rank:
    """Return the rank of a node. An unfit node's priority says how much it serves, and stays below its own."""
    return Rank(priority) if fitness >= _FIT else Rank(max(min(1 + fitness, priority - 1), 1), is_fit=False)


@frozen(kw_only=True)
class Heard:
    """A valid advert of a peer. `wins_tie`: its source is the higher address.

    `silenced_after` is for a goodbye whose sender has silenced all addresses: a time before the sender did so.
    """

    sender: str
    priority: int
    interval_seconds: float
    wins_tie: bool = False
    silenced_after: float = -math.inf


@frozen(kw_only=True)
class Takeover:
    """The reason for which a router became the holder, as in `kubevip.Cause`, and `Leading.vacant_until`."""

    kind: str
    why: str
    silent_since: float | None = None
    vacant_until: float = -math.inf
    may_be_fault: bool = False


_FIRST, UPGRADED = Takeover(kind="first", why="first"), Takeover(kind="upgraded", why="upgraded")


class Router:
    """One router. Call `tick` at `due`, and after every other call; it returns the priority to advertise now.

    `holder` names the peer that holds, if one is known. `valid_until` is the end of this router's own lease.
    `rivalries` counts the times that a second holder appeared beside this one.

    :param fail_back_seconds: how long a fit backup hears a worse holder before it preempts; None: for ever.
    """

    def __init__(self, *, version: int, interval_seconds: float, fail_back_seconds: float | None, now: float) -> None:
        self.state, self.due, self.valid_until = State.FAULT, now, -math.inf
        self.rank, self.takeover, self.rivalries = Rank(1, is_fit=False), _FIRST, 0
        self.holder: Heard | None = None
        self.may_hold = True
        """False: a backup only listens, even when nobody holds."""
        self.other_priorities: tuple[int, ...] | None = None
        """The priorities of all other members when they are fit; None where the members are not known."""
        self._version, self._interval, self._fail_back = version, interval_seconds, fail_back_seconds
        self._pause_until = self._sent_at = self._rival_at = self._offered_until = -math.inf
        self._better_since, self._until_offer, self._has_yielded = math.inf, 0, False

    def interval_at(self, now: float) -> float:
        """Return the interval that an advert carries now."""
        return max(self._interval, math.ceil(100 * max(self._pause_until - now, 0) / LEASE_INTERVALS) / 100)

    def has_rival(self, now: float) -> bool:
        """Return whether another holder has advertised beside this one lately."""
        return now < self._rival_at + 3 * self._interval

    def pause(self, until: float, now: float) -> None:
        """Make backups wait until `until` (version 3); minus infinity ends that. A holder advertises it at once."""
        self._pause_until = until
        if self.state is State.HOLDER:
            self.due = now

    def resume(self, until: float, now: float) -> None:
        """Go on holding in a pause that the process before this one began."""
        self.state, self.valid_until, self.takeover = State.HOLDER, until, UPGRADED
        self.pause(until, now)

    def set_link(self, is_up: bool, now: float) -> None:
        """Record whether adverts can be sent and heard."""
        if not is_up:
            self.state, self.holder, self.due = State.FAULT, None, now + self._interval
        elif self.state is State.FAULT:
            self._listen(now, _FIRST)

    def set_rank(self, rank: Rank, now: float) -> None:
        """Change this node's rank; a holder advertises it at once."""
        if rank != self.rank:
            self.rank, self._better_since, self._until_offer = rank, math.inf, 0
            if self.state is State.HOLDER:
                self.due = now

    def hear(self, advert: Heard, now: float) -> None:
        """Handle a peer's advert."""
        if self.state is State.HOLDER:
            self._hear_as_holder(advert, now)
        elif self.state is State.BACKUP and advert.priority == GOODBYE:
            self._hear_goodbye(advert, now)
        elif self.state is State.BACKUP:
            self._hear_as_backup(advert, now)

    def tick(self, now: float) -> int | None:
        """Run the timers that are due; return the priority to advertise, or None. Read `now` before sending."""
        if self._has_yielded:
            self._has_yielded = False
            return self.rank.priority
        if self.state is State.HOLDER and now >= self.valid_until:
            self._listen(now, Takeover(kind="returned", why="this node was late", silent_since=self.valid_until))
        if now < self.due or self.state is State.FAULT:
            return None
        if self.state is State.BACKUP and not self.may_hold:
            self.holder, self.due = None, now + self._interval
            return None
        if self.state is State.BACKUP:
            self.state, self.holder, self._until_offer = State.HOLDER, None, _OFFER_EVERY
        self._sent_at, self.due = now, now + self._interval
        self.valid_until = now + LEASE_INTERVALS * self.interval_at(now)
        self._until_offer -= 1
        if self.rank.is_fit or self._until_offer > 0:
            return self.rank.priority
        self._until_offer, self._offered_until = _OFFER_EVERY, now + 2 * self._interval
        return GOODBYE

    def _hear_as_holder(self, advert: Heard, now: float) -> None:
        is_better = (advert.priority, advert.wins_tie) > (self.rank.priority, False)
        if is_better or (advert.priority != GOODBYE and now < self._offered_until):
            self._has_yielded = is_better
            self._follow(advert, now)
            return
        self.due = min(self.due, max(now, self._sent_at + _SOONEST_REPLY_SECONDS))
        if advert.priority != GOODBYE and now > self._rival_at + 3 * advert.interval_seconds:
            self.rivalries += 1
        self._rival_at = now

    def _hear_goodbye(self, advert: Heard, now: float) -> None:
        before = OWNER if self.holder is None else self.holder.priority
        self.holder = None
        self.takeover = Takeover(
            kind="stopped",
            why=f"{advert.sender} gave it up",
            silent_since=now,
            vacant_until=self._vacant_until(advert),
            may_be_fault=True,  # a stop, a drain, a crash and a failed check all send the same goodbye
        )
        self.due = now + self._skew(advert.interval_seconds)
        if not self.rank.is_fit and before >= self.rank.priority:
            self.due += advert.interval_seconds  # if that was an offer, the holder's next advert comes first
        elif self.other_priorities is not None:
            as_good = sum(priority >= self.rank.priority for priority in self.other_priorities)
            if len(self.other_priorities) == 1 or as_good <= (before >= self.rank.priority):
                self.due = now

    def _vacant_until(self, goodbye: Heard) -> float:
        """Return until when no other node can have the addresses after a goodbye.

        The sender listens for three intervals before it holds again. A third member might miss this node's advert and
        take over at the same moment, so only a pair can be sure.
        """
        if self.other_priorities is None or len(self.other_priorities) != 1:
            return -math.inf
        return goodbye.silenced_after + LEASE_INTERVALS * min(goodbye.interval_seconds, self._interval)

    def _hear_as_backup(self, advert: Heard, now: float) -> None:
        is_worse = self.rank.is_fit and advert.priority < self.rank.priority
        self._better_since = min(self._better_since, now) if is_worse else math.inf
        if self._fail_back is not None and now >= self._better_since + self._fail_back:  # the timer runs on
            is_lowered = advert.priority < min(self.other_priorities or (OWNER,))  # perhaps by a failed check
            self.holder = advert
            self.takeover = Takeover(
                kind="preferred", why=f"{advert.sender} has a lower priority", may_be_fault=is_lowered
            )
        else:
            self._follow(advert, now)

    def _follow(self, holder: Heard, now: float) -> None:
        self._listen(now, Takeover(kind="lost", why=f"{holder.sender} is silent", silent_since=now), holder)

    def _listen(self, now: float, takeover: Takeover, holder: Heard | None = None) -> None:
        """Be a backup that takes over unless it hears an advert in time."""
        if self.state is not State.BACKUP:
            self._better_since = math.inf
        interval = self._interval if holder is None else holder.interval_seconds
        self.state, self.holder, self.takeover = State.BACKUP, holder, takeover
        self.due = now + 3 * interval + self._skew(interval)

    def _skew(self, interval_seconds: float) -> float:
        """Return the time by which better backups come first (RFC 3768 6.1, RFC 9568 6.1)."""
        return (256 - self.rank.priority) / 256 * (1.0 if self._version == 2 else interval_seconds)
