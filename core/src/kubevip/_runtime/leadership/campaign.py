"""Leadership: the tenure that is made of an election's reports, and the campaign that keeps the order.

Promise: work that is guarded by a tenure has unwound before the election releases, whatever ended it: cancellation, a
lapse of the lease, a loss, an error of the guarded work. An error of the election itself is the exception that the
Election contract names: it raises without releasing, and the core unwinds.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from anyio import CancelScope, Event, create_task_group, current_time, sleep

from kubevip._contract.election import Candidacy, Following, Leading
from kubevip._contract.tenure import Tenure
from kubevip._contract.toolbox.latest import Latest
from kubevip._runtime.slot import Slot
from kubevip._runtime.takeovers import PAUSE_SECONDS, RESET_SECONDS, Takeovers
from kubevip.errors import ElectionError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from kubevip._contract.desired import Placement
    from kubevip._contract.election import Leadership


class MovableTenure(Tenure):
    """A tenure as its campaign has it: with what waits for its end."""

    timer: CancelScope | None = None

    def start_timer(self) -> CancelScope:
        """Return a scope that is cancelled when this tenure ends before its lease does."""
        self.timer = CancelScope(deadline=self.ends_at)
        return self.timer

    def move(self, valid_until: float) -> None:
        """Move the end, the timer first: it is the only one where others share the lease."""
        if self.timer is not None and not self._has_own_lease:
            self.timer.deadline = valid_until
        self._move(valid_until)


class Campaign:
    """The standing of this node in one group; outlives restarts of the work that it guards and of the election.

    `tenure` changes when leadership begins or ends, never on a renewal. `leadership` is what the election last
    reported.

    :param takeovers: raises and silences addresses in one go.
    """

    def __init__(self, group: str, takeovers: Takeovers | None = None) -> None:
        self._group, self._takeovers = group, takeovers or Takeovers()
        self._tenures: Slot[MovableTenure] = Slot()
        self._addresses: Slot[MovableTenure] = Slot()  # the same, for addresses that can be silenced in one go
        self._ended: list[MovableTenure] = []  # those whose addresses are not seen to yet: mostly the last one
        self._is_silent = False  # whether they are silent, although some may still be there
        self._is_planned = False  # whether it was given away before it ended
        self._settled, self._changed = Event(), Event()
        self._raising: CancelScope | None = None  # while addresses are raised in one go, or wait for their turn
        self._timer: CancelScope | None = None  # while the end of a lease is waited for
        self._settled.set()
        self.leadership: Latest[Leadership] = Latest(Following())

    @property
    def tenure(self) -> Latest[MovableTenure | None]:
        """The tenure of now, if this node leads."""
        return self._tenures.content

    async def run(
        self,
        stand: Callable[[Candidacy], Awaitable[None]],
        *,
        fitness: Latest[int],
        placement: Placement,
        grace_seconds: float,
        soonest_takeover: Callable[[], float] = lambda: 0.0,
    ) -> None:
        """Stand until cancelled; unwind all guarded work, then let the election release. One at a time.

        :param stand: `Election.campaign`.
        :param fitness: how fit this node is for the group, 0 (unfit) to 100; followed by the election.
        :param grace_seconds: how long the election may take to release.
        :param soonest_takeover: as in `Candidacy`.
        :raises ElectionError: when the election ends by itself; whatever it raises passes through.
        """
        scope, standing = CancelScope(shield=True), True

        def report(now: Leadership) -> None:
            if standing:  # a late report starts nothing
                self._report(now)

        candidacy = Candidacy(
            group=self._group,
            report=report,
            fitness=fitness,
            placement=placement,
            grace_seconds=grace_seconds,
            withdrawn=self._wait_until_silent,
            soonest_takeover=soonest_takeover,
            shares_lease=True,
        )

        async def campaign() -> None:
            with scope:
                await stand(candidacy)
            if not scope.cancel_called:
                raise ElectionError(
                    f"the election gave up its candidacy for group {self._group!r} without being asked to"
                )

        async with create_task_group() as tg:
            tg.start_soon(campaign)
            tg.start_soon(self._usher)
            try:
                await self._expire()  # until cancelled, or campaign() fails
            finally:
                standing = False
                self._end()  # every guarded body unwinds, bounded by the announcers' own grace
                self._settled.set()
                await self._tenures.unwound()
                if self._ended and self._takeovers.has_many:
                    with CancelScope(shield=True):  # bounded: one transaction, and a moment
                        if await self._silence_ended():
                            scope.cancel()  # the next holder need not wait until each of them has unwound
                            await self._takeovers.wait_for_turn()
                await self._addresses.unwound()
                self._ended.clear()
                self.leadership.set(Following())
                scope.cancel()  # addresses are gone: release

    async def while_leading(self, guarded: Callable[[Tenure], Awaitable[None]]) -> None:
        """Run `guarded(tenure)` in each tenure; cancel it when the tenure ends.

        Returns only by cancellation, or by an error of `guarded`.

        :raises RuntimeError: when `guarded` returns although the tenure goes on.
        """
        await self._tenures.while_filled(guarded, test=lambda tenure: tenure.remaining_seconds > 0)

    async def while_holding(self, guarded: Callable[[Tenure], Awaitable[None]]) -> None:
        """Do the same for an address that `takeovers` knows: it may unwind after the election has released the group.

        By then it is silent.
        """
        await self._addresses.while_filled(guarded, test=lambda tenure: tenure.remaining_seconds > 0)

    def _report(self, now: Leadership) -> None:
        held = self.tenure.value
        if isinstance(now, Leading) and held is not None and held.term == now.term and held.remaining_seconds > 0:
            if now.lease is not held.lease:
                held.move(now.valid_until)  # renewed, shortened, or (in the past) ended
            return  # one that ran out is over although the timer has not come to it: who asked it has given up by now
        self._end(now.valid_until if isinstance(now, Following) else -math.inf)
        if isinstance(now, Leading) and now.valid_until > current_time():
            self._put(MovableTenure(self._group, now.term, now.valid_until, now.cause, lease=now.lease))
        self.leadership.set(now)

    def _end(self, valid_until: float = -math.inf) -> None:
        """End the tenure for good: a late renewal makes a new one. What it guards unwinds, by `valid_until` at best."""
        if (held := self.tenure.value) is not None:
            held.timer = None  # left to ring in vain: to cancel a thousand timers would delay the release
            # first: a kernel lease need not wait for thousands to be told
            held.move(min(held.valid_until, valid_until))
            self._ended.append(held)
            self._is_silent = False
            self._is_planned = held.remaining_seconds > 0
            if self._settled.is_set():
                self._settled = Event()
            self._put(None)

    def _put(self, tenure: MovableTenure | None) -> None:
        self._tenures.put(tenure)
        self._addresses.put(tenure, tell_now=False)
        self._changed.set()
        if tenure is not None and self._timer is not None:
            self._timer.cancel()
        if self._raising is not None:
            self._raising.cancel()  # what was begun in the last tenure is not waited for

    async def _usher(self) -> None:
        """Tell all that is guarded of tenures that begin and end; addresses after what is done for all in one go."""
        while True:
            await self._changed.wait()
            self._changed = Event()
            await self._tenures.usher()
            if self._ended:
                self._is_silent = await self._silence_ended()
                if self._ended:  # one more, meanwhile
                    continue
            self._settled.set()
            if self._changed.is_set():
                continue
            with CancelScope() as self._raising:
                if (tenure := self.tenure.value) is not None:
                    await self._takeovers.raise_all(tenure)
                elif self._is_silent and self._takeovers.has_many:
                    await self._takeovers.wait_for_turn()
                elif self._is_silent and self._is_planned:
                    await sleep(RESET_SECONDS)  # connections are reset when the next holder answers
            self._raising = None
            await self._addresses.usher(pause_seconds=PAUSE_SECONDS, until=self._changed)

    async def _silence_ended(self) -> bool:
        """Silence the addresses of the tenures that have ended; return False if that cannot be promised."""
        ended = tuple(self._ended)
        is_silent = all([await self._takeovers.silence_all(over) for over in ended])
        self._ended = [over for over in self._ended if over not in ended]
        if is_silent:
            for over in ended:  # others may lead from now on: nothing may defend what they announce
                over.move(-math.inf)
        return is_silent

    async def _wait_until_silent(self) -> None:
        """Return, also under cancellation, when nothing answers any more that an earlier report guarded."""
        if not self._settled.is_set():
            with CancelScope(shield=True):
                await self._settled.wait()
        if not self._is_silent:
            await self._addresses.unwound()
        await self._tenures.unwound()

    async def _expire(self) -> None:
        """End a tenure at its time: the only timer, however many virtual IPs hang on it."""
        while True:
            held = await self.tenure.wait_until(lambda tenure: tenure is not None)
            assert held is not None  # the test above, which the type checker cannot see
            with held.start_timer() as self._timer:
                await held.lease.wait_until_over()
            held.timer = self._timer = None
            if self.tenure.value is held:
                self._end()
