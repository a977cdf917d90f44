"""Runs this node's candidacy for a group, and turns the election's reports into tenures.

The group's task (`group.py`) calls `Campaign.run`. The election plugin then reports `Leading` or `Following`, and the
campaign tells the `AddressMover` to assign or silence the group's addresses. "Guarded work" is any other work that may
run only while this node leads, such as an agent.

The lease has three forms here:

- The election *releases the lease* when it tells the other nodes that they may take the group over.
- A `Lease` object has the expiry time. Many groups may share one object, which the election then renews directly.
- A plugin may copy the expiry time into the kernel, which then silences the addresses even if this process hangs.

All work that depends on a tenure finishes before the election releases the lease, whether the tenure ends by
cancellation, by expiry, by a lost election or by an error of that work. There is one exception: an election that fails
raises without releasing, and the core stops the work afterwards.

One decision of an election may move a thousand groups. A report therefore wakes no task of the campaign until all
addresses have been announced.
"""

from __future__ import annotations

import math
from collections import Counter
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any

from anyio import CancelScope, create_task_group, current_time, sleep_forever

from kubevip._contract.election import Candidacy, Following, Leading
from kubevip._contract.tenure import Tenure
from kubevip._contract.toolbox.latest import Latest
from kubevip._runtime.address_mover import AddressMover
from kubevip._runtime.leadership.expiries import Expiries
from kubevip._runtime.slot import Slot
from kubevip._runtime.work_queue import WorkQueue
from kubevip.errors import ElectionError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Generator

    from anyio.abc import TaskGroup

    from kubevip._contract.desired import Placement
    from kubevip._contract.election import Leadership


class Campaign:
    """This node's candidacy for one group; outlives restarts of the work that it guards and of the election.

    `tenure` changes when leadership begins or ends, never on a renewal. `leadership` is the election's last report.

    :param mover: assigns and silences the group's addresses; None: the group has none.
    """

    def __init__(self, group: str, mover: AddressMover | None = None) -> None:
        self._group = group
        self.mover = mover or AddressMover(WorkQueue())
        self.flush_reports: Callable[[], None] = lambda: None
        """Logs the queued changes of leadership now, so that the log shows "leading" before the group's addresses."""
        self._tenures: Slot[Tenure] = Slot()
        self._stop_timer: Callable[[], None] | None = None
        self._tasks: TaskGroup | None = None  # while this node is a candidate
        self._is_retired = False
        self._take_part: object = None  # of the election in which this node was a candidate last
        self._needs_probes = False  # until all addresses have been up in that election
        self._has_all_up: Callable[[], bool] = lambda: False
        self._address_tasks = Counter[str]()  # by address; two tasks have it while a virtual IP is replaced
        self._addresses: Latest[Collection[str]] = Latest(self._address_tasks.keys())
        self.leadership: Latest[Leadership] = Latest(Following())

    @property
    def tenure(self) -> Latest[Tenure | None]:
        """The current tenure, if this node leads."""
        return self._tenures.content

    @property
    def is_candidate(self) -> bool:
        """Whether `run` is active, and has not begun to stop."""
        return self._tasks is not None

    @contextmanager
    def listing(self, address: str) -> Generator[None]:
        """Keep an address in `Candidacy.addresses` while the body runs. The body must withdraw it before it ends."""
        self._address_tasks[address] += 1
        self._addresses.set(self._address_tasks.keys())
        try:
            yield
        finally:
            self._address_tasks[address] -= 1
            if not self._address_tasks[address]:
                del self._address_tasks[address]
            self._addresses.set(self._address_tasks.keys())

    async def run(
        self,
        take_part: Callable[[Candidacy], Awaitable[None]],
        *,
        fitness: Latest[int],
        placement: Placement,
        grace_seconds: float,
        accept: Callable[[], bool] = lambda: True,
        **further: Any,  # Any: each field has its own type
    ) -> None:
        """Be a candidate until cancelled; then stop all guarded work, and let the election release the lease.

        The election runs in a shielded scope, which is cancelled last. Otherwise it could release the lease while an
        address still answers here, and two nodes would answer at once. Only one call may run at a time.

        :param take_part: `Election.campaign`.
        :param accept: asked at each report of leadership; if it returns False, the report is ignored.
        :param fitness: see `Candidacy`, also for the remaining parameters.
        :raises ElectionError: when the election ends by itself; its own exceptions pass through.
        """
        scope = CancelScope(shield=True)
        is_running = True
        if self._take_part not in (None, take_part):
            # An edit may have chosen another election, and nodes without the edit still elect a holder in the old one.
            self._needs_probes = True
        self._take_part = take_part

        def report(now: Leadership) -> None:
            """Take a report from the election. `now` is the current leadership, `Leading` or `Following`."""
            if not is_running or self._is_retired:  # a late report starts nothing
                return
            if isinstance(now, Following) or accept():
                self._report(now)

        candidacy = Candidacy(
            group=self._group,
            report=report,
            fitness=fitness,
            placement=placement,
            grace_seconds=grace_seconds,
            withdrawn=self._wait_until_silent,
            shares_lease=True,
            addresses=self._addresses,
            permit_addresses=partial(self.mover.permit, self._group),
            **further,
        )

        self._has_all_up = candidacy.has_all_up
        self.mover.permit(self._group, None)  # the previous election may have limited the addresses

        async def campaign() -> None:
            with scope:
                await take_part(candidacy)
            if not scope.cancel_called:
                raise ElectionError(
                    f"the election gave up its candidacy for group {self._group!r} without being asked to"
                )

        async with create_task_group() as tg:
            tg.start_soon(campaign)
            self._tasks = tg
            try:
                await sleep_forever()  # until cancelled, or campaign() fails
            finally:
                is_running = False
                self._tasks = None
                self._end()
                await self._wait_until_silent()
                self.leadership.set(Following())
                scope.cancel()  # no address answers any more, so the election may release the lease

    def retire(self) -> None:
        """End the tenure for good, but stay a candidate, so that the election gives the group to no other node yet."""
        self._is_retired = True
        self._end()
        self.leadership.set(Following())

    async def while_leading(self, guarded: Callable[[Tenure], Awaitable[None]]) -> None:
        """Run `guarded(tenure)` in each tenure; cancel it when the tenure ends.

        Returns only by cancellation, or by an error of `guarded`.

        :raises RuntimeError: when `guarded` returns although the tenure continues.
        """
        await self._tenures.while_filled(guarded, test=lambda tenure: tenure.remaining_seconds > 0)

    def _report(self, now: Leadership) -> None:
        """Apply a report of the election: renew the current tenure, or end it and perhaps begin the next tenure.

        :param now: the report (not a time), which says whether this node leads now.
        """
        held = self.tenure.value
        # An expired tenure cannot be renewed, even before its timer fires, because its users have given up by now.
        if isinstance(now, Leading) and held is not None and held.term == now.term and held.remaining_seconds > 0:
            held._set_rank(now.rank, now.is_draining)
            if now.lease is not held.lease:  # otherwise the election renews the shared `Lease` object itself
                held._move(now.valid_until)  # renewed, shortened, or (in the past) ended
                if held.shares_lease:  # the tenure now ends at another time than its shared `Lease`
                    self._set_timer(held)
            return

        # The report is no renewal, so any current tenure is over.
        self._end(now.valid_until if isinstance(now, Following) else -math.inf)
        if isinstance(now, Leading) and now.valid_until > current_time():
            begun = Tenure(
                self._group,
                now.term,
                now.valid_until,
                now.cause,
                lease=now.lease,
                needs_probes=now.needs_probes or self._needs_probes,
                vacant_until=now.vacant_until,
            )
            begun._set_rank(now.rank, now.is_draining)
            self._put(begun)
            self.mover.begin(begun)
        self.leadership.set(now)

    def _end(self, valid_until: float = -math.inf) -> None:
        """End the tenure, so that a late renewal starts a new tenure. Guarded work should stop by `valid_until`."""
        held = self.tenure.value
        if held is not None:
            if self._needs_probes and self._has_all_up():
                self._needs_probes = False
            # Do this first, so that the kernel learns the new expiry time before thousands of tasks are woken.
            held._move(min(held.valid_until, valid_until))
            self._put(None)
            self.mover.end(held)

    def _put(self, tenure: Tenure | None) -> None:
        self._tenures.put(tenure)
        self._set_timer(tenure)

    def _set_timer(self, tenure: Tenure | None) -> None:
        """Set a timer for the end of the tenure, instead of any earlier timer."""
        if self._stop_timer is not None:
            self._stop_timer()
            self._stop_timer = None
        if tenure is not None and self._tasks is not None:
            self._stop_timer = (self.mover.expiries or Expiries(self._tasks)).watch(tenure, self._end)

    async def _wait_until_silent(self) -> None:
        """Return, even when cancelled, when no address of an earlier tenure answers any more."""
        await self.mover.wait_until_silent(self._group)
        await self._tenures.unwound()
