"""Tells plugins how long this node may answer for a group of virtual IPs.

A `Lease` is the time until which no other node may lead; the election renews it. A `Tenure` is one unbroken period in
which this node leads one group. The core makes the tenure, and passes it to the plugins that assign the group's
addresses and open its listeners. Many tenures may share one lease, so that one renewal extends all of them.

For example, a node leads the groups "web" and "db" under one lease. `kubevip move` ends only the tenure of "web". If
the node loses its network instead, the lease expires, and both tenures end.

A "follower" in this module is a callback that is called on each change, not a member of a cluster.
"""

from __future__ import annotations

import math
from functools import partial
from typing import TYPE_CHECKING, ClassVar, TypeVar

from anyio import CancelScope, Event, current_time, sleep_forever
from attrs import frozen

if TYPE_CHECKING:
    from collections.abc import Callable


FollowerT = TypeVar("FollowerT")

_PLANNED_KINDS = frozenset(("first", "moved", "upgraded", "preferred", "balanced", "stopped", "drained"))


@frozen(kw_only=True)
class Cause:
    """The reason why a node has become the leader of a group of virtual IPs."""

    KINDS: ClassVar[tuple[str, ...]] = (
        "first",  # the group had no holder before
        "moved",  # by `kubevip move`
        "upgraded",  # this node's previous version held it
        "preferred",  # the group went back to a preferred node
        "balanced",  # this node held fewer groups than the others
        "stopped",  # the holder stopped, or let the group go
        "drained",  # the holder was drained
        "restarted",  # the holder's process was restarted
        "lost",  # the holder died, stopped responding, or was removed
        "unfit",  # the holder is unfit for the group, or for a part of it
        "unserved",  # the node that was chosen before did not serve the group
        "returned",  # this node held the group before, and no other node took it
        "other",
    )

    why: str
    """The reason in a few words for people, such as "n3 stopped responding"."""
    kind: str = "other"
    """The reason for programs: one of the words in `KINDS`."""
    silent_since: float | None = None
    """When the previous leader was last heard, or when it told the other nodes that it had stopped answering.

    The time is on the clock of `anyio.current_time()`. It is None if the time is unknown, or if there was no such
    moment.
    """
    stood_at: float | None = None
    """When this node became a candidate to replace the previous leader.

    The time is on the clock of `anyio.current_time()`. It is None if the time is unknown, or if there was no such
    moment.
    """
    may_be_fault: bool = False
    """Whether the real cause may be a fault, as when the election cannot tell a planned stop from a crash."""

    @property
    def is_planned(self) -> bool:
        """Whether the group moved because of an operator or the configuration, and not because of a fault."""
        return self.kind in _PLANNED_KINDS and not self.may_be_fault


class Lease:
    """This node's permission to lead until a certain time. No other node may lead before that time.

    An election creates and renews the lease. All other code only reads it.
    """

    def __init__(self, valid_until: float) -> None:
        self._valid_until = valid_until
        self._followers: list[Callable[[float], None]] = []
        self._timer: CancelScope | None = None  # of the task that sleeps until the end
        self._timer_ended: Event | None = None  # for the other tasks that wait for the end

    def __repr__(self) -> str:
        return f"<Lease valid_until={self._valid_until:.3f}>"

    @property
    def valid_until(self) -> float:
        """The lease's current expiry time, on the clock of `anyio.current_time()`. Any thread may read it."""
        return self._valid_until

    @property
    def remaining_seconds(self) -> float:
        """The seconds until the lease expires; zero or less if it has expired. Read this in the event-loop thread."""
        return self._valid_until - current_time()

    def renew(self, valid_until: float) -> bool:
        """Set a new expiry time, and call the callbacks of `follow`; return False if the lease has already expired.

        An expired lease cannot be renewed, because the work that depends on it may already have stopped, and a renewal
        would not restart that work. If `renew` returns False, the election must create a new `Lease`, and report a new
        `Leading.term` for each group that used the expired lease.
        """
        now = current_time()
        if self._valid_until <= now:
            return False
        self._move(valid_until)
        if self._timer is not None and self._timer.deadline - now < (valid_until - now) / 2:
            self._timer.deadline = valid_until  # postpone the timer only when it is near, because that is costly
        return True

    def follow(self, moved: Callable[[float], None]) -> Callable[[], None]:
        """Call `moved(valid_until)` whenever the expiry time changes; return a function that stops these calls.

        `moved` runs in the event-loop thread, and must not block or raise. For example, a plugin whose own thread
        copies the expiry time into the kernel uses `follow` to pass each new time to that thread.
        """
        self._followers.append(moved)
        return partial(_remove, self._followers, moved)

    async def wait_until_over(self) -> None:
        """Return when the lease has expired. Many tasks can wait cheaply, because they share one timer."""
        while self.remaining_seconds > 0:
            if self._timer_ended is not None:
                await self._timer_ended.wait()
                continue
            timer_ended = Event()
            self._timer_ended = timer_ended
            try:
                while self.remaining_seconds > 0:
                    with CancelScope(deadline=self._valid_until) as self._timer:
                        await sleep_forever()
            finally:
                self._timer = None
                self._timer_ended = None
                timer_ended.set()

    def _move(self, valid_until: float) -> None:
        """Set the expiry time, even of an expired lease, and call the followers."""
        self._valid_until = valid_until
        if self._timer is not None and valid_until < self._timer.deadline:
            self._timer.deadline = valid_until
        for moved in tuple(self._followers):
            moved(valid_until)


class Tenure:
    """One uninterrupted period in which this node leads a group of virtual IPs. Plugins only read a tenure.

    The group's addresses and agents share one tenure, which ends by itself at `valid_until`.

    Check that `remaining_seconds > 0` right before you send a frame or change the kernel's state for an address. The
    check is needed because the process may have been frozen until after the end of the tenure. When such a process
    resumes, your code runs for a moment before the core cancels it.

    :param lease: the lease that the tenure depends on. With None, the tenure gets a lease of its own.
    """

    def __init__(
        self,
        group: str,
        term: int,
        valid_until: float,
        cause: Cause | None = None,
        *,
        lease: Lease | None = None,
        needs_probes: bool = False,
        vacant_until: float = -math.inf,
    ) -> None:
        self._group = group
        self._term = term
        self._cause = cause
        self._needs_probes = needs_probes
        self._vacant_until = vacant_until
        self._lease = lease or Lease(valid_until)
        self._has_own_lease = lease is None
        self._ends_at = math.inf  # when it ends although its lease continues
        self._began_at = current_time()
        self._followers: list[Callable[[float], None]] = []
        self._end_followers: list[Callable[[], None]] = []
        self._stop_following: Callable[[], None] | None = None  # unsubscribes from the lease
        self._rank: int | None = None
        self._is_draining = False
        self._rank_followers: list[Callable[[], None]] = []

    def __repr__(self) -> str:
        return f"<Tenure {self._group} term={self._term} valid_until={self.valid_until:.3f}>"

    @property
    def group(self) -> str:
        """The name of the group that this node leads."""
        return self._group

    @property
    def term(self) -> int:
        """The number that the election reported for this tenure in `Leading.term`."""
        return self._term

    @property
    def cause(self) -> Cause | None:
        """Why this node leads, if the election gave a cause."""
        return self._cause

    @property
    def rank(self) -> int | None:
        """How strongly routers should prefer this node's routes; the higher rank wins. See `Leading.rank`."""
        return self._rank

    @property
    def is_draining(self) -> bool:
        """Whether announcers should withdraw the routes to this node, while its addresses still answer."""
        return self._is_draining

    @property
    def needs_probes(self) -> bool:
        """Whether another machine may still hold the group's addresses; see `Leading.needs_probes`."""
        return self._needs_probes

    @property
    def is_vacant(self) -> bool:
        """Whether the previous holder's addresses are still known to be silent; see `Leading.vacant_until`."""
        return current_time() < self._vacant_until

    @property
    def lease(self) -> Lease:
        """The lease that this tenure depends on; other groups may share it."""
        return self._lease

    @property
    def shares_lease(self) -> bool:
        """Whether the tenure depends on a `Lease` that the election may use for other groups as well."""
        return not self._has_own_lease

    @property
    def began_at(self) -> float:
        """When the election reported that this node leads, on the clock of `anyio.current_time()`."""
        return self._began_at

    @property
    def ends_at(self) -> float:
        """When this tenure ends, if it ends while its shared lease continues for other groups; otherwise infinity.

        The time is on the clock of `anyio.current_time()`.
        """
        return self._ends_at

    @property
    def valid_until(self) -> float:
        """When the tenure ends unless it is renewed, on the clock of `anyio.current_time()`. Any thread may read it.

        After this node has stopped leading, `valid_until` is the time by which the group's addresses must have stopped
        answering. It is minus infinity if they must stop at once.
        """
        return min(self._ends_at, self._lease.valid_until)

    @property
    def remaining_seconds(self) -> float:
        """The seconds until the tenure ends; zero or less if it has ended. Read this in the event-loop thread."""
        return self.valid_until - current_time()

    def follow(self, moved: Callable[[float], None]) -> Callable[[], None]:
        """Call `moved(valid_until)` at each renewal, and once when the tenure ends; return a function to unsubscribe.

        `moved` runs in the event-loop thread, and must not block or raise. For example, a plugin whose own thread
        copies the expiry time into the kernel uses `follow` to pass each new time to that thread.
        """
        if self._stop_following is None:
            self._stop_following = self._lease.follow(self._notify_followers)
        self._followers.append(moved)
        return partial(self._unfollow, moved)

    def follow_end(self, ended: Callable[[], None]) -> Callable[[], None]:
        """Call `ended()` if this tenure ends while its shared lease continues; return a function to unsubscribe."""
        self._end_followers.append(ended)
        return partial(_remove, self._end_followers, ended)

    def follow_rank(self, changed: Callable[[], None]) -> Callable[[], None]:
        """Call `changed()` when `rank` or `is_draining` changes.

        The calls come from the event-loop thread. Returns a function to unsubscribe.
        """
        self._rank_followers.append(changed)
        return partial(_remove, self._rank_followers, changed)

    def _set_rank(self, rank: int | None, is_draining: bool) -> None:
        """Change the rank and call the followers; only the tenure's owner calls this."""
        if (rank, is_draining) != (self._rank, self._is_draining):
            self._rank = rank
            self._is_draining = is_draining
            for changed in tuple(self._rank_followers):
                changed()

    def _unfollow(self, moved: Callable[[float], None]) -> None:
        _remove(self._followers, moved)
        if not self._followers and self._stop_following is not None:
            self._stop_following()
            self._stop_following = None

    def _move(self, valid_until: float) -> None:
        """Move the end and call the followers; only the tenure's owner calls this."""
        if self._has_own_lease:
            self._lease._move(valid_until)
        else:
            self._ends_at = valid_until
            self._notify_followers(valid_until)
            for ended in tuple(self._end_followers):
                ended()

    def _notify_followers(self, _: float) -> None:
        for moved in tuple(self._followers):
            moved(self.valid_until)


def _remove(followers: list[FollowerT], one: FollowerT) -> None:
    if one in followers:
        followers.remove(one)
