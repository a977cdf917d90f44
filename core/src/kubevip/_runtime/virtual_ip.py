"""The task of one virtual IP: it prepares the address, and holds it in each tenure of its group.

The task is the slow part of a failover. Usually a batch has assigned the address before this task runs, and has
silenced the address before this task cleans up (`address_mover.py`). The task has no state variable; its state is the
place in the code where it waits:

    state      waits in           meaning
    ---------  -----------------  ------------------------------------------------------------------------------
    PREPARING  `_with_announcers` an announcer is not open yet, or prepares the address: fence, frames
    STANDBY    `ready.tenure`     batches may assign the address, so it may answer already; the status says "not held"
    ENTERING   `_hold`            the listeners listen, then `announce` is entered; it assigns what the batch left out
    HOLDING    `_hold`            the status says "held"; the announcers report the address's health
    LEAVING    `_hold`, unwinding the listeners reset their connections, then `announce` is left, last first
    FAILED     `supervise`        the address counts as down on this node, so that a fitter node takes its group

    from               to         who            when
    -----------------  ---------  -------------  ---------------------------------------------------------------
    PREPARING          STANDBY    this task      all announcers have prepared the address
    STANDBY            ENTERING   `AddressMover` its batch is through, and the tenure is still valid
    ENTERING           HOLDING    this task      all announcers are entered
    ENTERING, HOLDING  LEAVING    `AddressMover` the tenure has ended, and the announcers were told to silence it
    ENTERING           LEAVING    an announcer   it refuses the address because the tenure is over: no failure
    LEAVING            STANDBY    this task      the address is withdrawn
    any                PREPARING  an announcer   it closes, for a changed section or after a crash; through LEAVING
    any                FAILED     an announcer   it raises any other error; through LEAVING
    FAILED             PREPARING  `supervise`    after a pause of 1 s to 60 s
    any                the end    the reconciler the address has left the configuration; through LEAVING

A lease that ends between the batch and this task's wake-up leaves the task in STANDBY. The announcers then withdraw the
address by themselves, and `AddressMover` closes its listeners.

A task that stays out of HOLDING for seconds of a tenure, without a failure, has stalled (`leadership/stalls.py`).

The order of LEAVING also holds under hard cancellation, so the resets leave while the address is on its interface.
"""

from __future__ import annotations

import logging
import time
from contextlib import AsyncExitStack, contextmanager, nullcontext
from functools import partial
from itertools import pairwise
from typing import TYPE_CHECKING

from anyio import CancelScope, Event, create_task_group, current_time, sleep_forever
from attrs import evolve

from kubevip._contract.health import Health, Level
from kubevip._contract.snapshot import Outage, VipStatus
from kubevip._contract.toolbox.latest import Latest
from kubevip._plugins.abilities import supports
from kubevip._runtime.address_mover import ReadyAddress, as_batches
from kubevip._runtime.bound_listeners import BoundListeners
from kubevip._runtime.leadership.address_health import Finding, Origin, evaluate_address
from kubevip._runtime.leadership.stalls import Wait
from kubevip._runtime.supervise import causes, describe_error, supervise
from kubevip.abc import SupportsOptions, SupportsPreparation, SupportsSlowStart
from kubevip.errors import AddressInUse, AnnounceError

if TYPE_CHECKING:
    from collections.abc import Generator, Sequence

    from kubevip._contract.desired import VirtualIP
    from kubevip._contract.tenure import Tenure
    from kubevip._runtime.bound_listeners import BoundListener
    from kubevip._runtime.context import Context
    from kubevip._runtime.leadership.campaign import Campaign
    from kubevip._runtime.leadership.fitness import Fitness
    from kubevip._runtime.slot import Slot
    from kubevip.abc import Announcer

logger = logging.getLogger("kubevip.vip")


class VirtualIPTask:
    """Holds one virtual IP during every tenure of its group, until cancelled.

    `listeners` may change while the address is held. `settled` is set when the address is first assigned or first
    fails. `prepared` is set when all announcers have prepared the address, or one of them has failed.
    """

    def __init__(
        self,
        vip: VirtualIP,
        campaign: Campaign,
        announcers: Sequence[Slot[Announcer]],
        listeners: Latest[tuple[BoundListener, ...]],
        fitness: Fitness,
        context: Context,
    ) -> None:
        self.prepared = Event()
        self.settled = Event()
        self.listeners = listeners
        self._bound = BoundListeners(vip, listeners, context, self._report_listener)
        self._vip = vip
        self._campaign = campaign
        self._announcers = tuple(announcers)
        self._fitness = fitness
        self._context = context
        self._store = context.store
        self._observers = context.observers
        self._part = f"vip {vip.name}"
        self._is_held = self._is_retired = False
        self._standby_healths = [Health()] * len(announcers)
        self._held_healths: list[Health | None] = [None] * len(announcers)
        self._failure: Finding | None = None  # of this task, until the address is prepared again
        self._stall = ""
        self._known_since = current_time()
        self._last_assigned_in: Tenure | None = None
        self._ready: ReadyAddress | None = None
        self._is_ready = False  # every announcer is open and got ready for it
        fitness.expect(self._part, moves_group=vip.moves_group)
        self._update_status(is_held=False)

    async def run(self) -> None:
        """Hold the address whenever this node leads, until cancelled; the address is withdrawn afterwards."""
        listening = CancelScope(shield=True)  # listeners close before the announcers withdraw, see `_hold`

        async def listen() -> None:
            with listening:
                await self._bound.run()

        def listen_when_wanted(wanted: tuple[BoundListener, ...]) -> None:
            if wanted:  # most addresses never have a listener, and need no task for one
                stop_following()
                tg.start_soon(listen)

        self._context.stalls.addresses[self] = None
        try:
            async with create_task_group() as tg:
                stop_following = self.listeners.follow(listen_when_wanted)
                listen_when_wanted(self.listeners.value)
                try:
                    await supervise(
                        self._part,
                        lambda: self._with_announcers(self._announcers, ()),
                        failed=self._on_failure,
                        rng=self._context.rng,
                    )
                finally:
                    stop_following()
                    listening.cancel()
        finally:
            del self._context.stalls.addresses[self]
            if not self._is_retired:
                self._fitness.forget(self._part)
            self._is_retired = True  # a queued `note_failed_announcer` would count against the group for ever

    def reconfigure(self, vip: VirtualIP) -> bool:
        """Offer edited options to their announcers; return whether the address continues without a restart."""
        if not self._is_ready or evolve(self._vip, options=vip.options, moves_group=vip.moves_group) != vip:
            return False
        for name, slot in zip(vip.announcers, self._announcers, strict=True):
            announcer = slot.content.value
            is_same = vip.options.get(name) == self._vip.options.get(name)
            if not is_same and not (supports(announcer, SupportsOptions) and announcer.change_options(vip)):
                return False
        self._vip = vip
        self._fitness.expect(self._part, moves_group=vip.moves_group)
        return True

    def retire(self) -> None:
        """Stop updating the status and the group's fitness, because a new task with the same name does that now."""
        for name in self._bound.names:  # the successor may lack some
            self._report_listener(name, None)
        self._is_retired = True

    def forget(self) -> None:
        """Remove the address from the status: it is no longer configured."""
        self._store.vips.remove(self._vip.name)
        self._store.touch()

    def note_failed_announcer(self, name: str, reason: str) -> None:
        """Mark the address as down, if it needs that announcer and the announcer is still closed."""
        slot = dict(zip(self._vip.announcers, self._announcers, strict=False)).get(name)
        if slot is not None and slot.content.value is None and not self._is_retired:
            self._is_ready = False
            self._failure = Finding(Health(level=Level.FAILED, reason=reason), Origin.KNOWN_IN_ADVANCE)
            self._publish_health()

    def find_wait(self) -> Wait | None:
        """Return what the address waits for; see `stalls.Watched`."""
        tenure = self._campaign.tenure.value
        if tenure is None or self._is_retired:
            return None
        if (ready := self._ready) and ready.assigned_in is tenure and ready.tenure.content.value is not tenure:
            return None  # a batch has assigned the address, and this task is still in the work queue
        services: Sequence[object]
        if self._is_held and self._last_assigned_in is tenure:
            if (listener := self._bound.find_waiting()) is None:
                return None
            what = f"its listener {listener.balancer.name}"
            services = [listener.proxy.content.value]
        elif (finding := self._evaluate_health()) is not None and finding.health.level is Level.FAILED:
            return None
        else:
            what = f"one of its announcers ({', '.join(self._vip.announcers)})"
            services = [slot.content.value for slot in self._announcers]
        extra_seconds = sum(it.max_start_seconds for it in services if supports(it, SupportsSlowStart))
        return Wait(tenure, self._vip.name, what, extra_seconds)

    def note_stall(self, reason: str) -> None:
        """Mark the address as stalled, or as recovered; see `stalls.Watched`."""
        self._stall = reason
        self._publish_health()

    async def _with_announcers(self, closed: tuple[Slot[Announcer], ...], opened: tuple[Announcer, ...]) -> None:
        """Wait until all announcers are open and ready for the address, first to last, then follow the campaign."""

        async def with_next(announcer: Announcer) -> None:
            self._is_ready = False
            with_this = (*opened, announcer)
            ready = announcer.prepare(self._vip) if supports(announcer, SupportsPreparation) else nullcontext()
            async with ready as standby_health:
                with self._following(len(opened), standby_health):
                    await self._with_announcers(closed[1:], with_this)

        if closed:
            await closed[0].while_filled(with_next)
        self._is_ready = True
        self._failure = None
        self.prepared.set()
        self._publish_health()
        ready = self._ready = ReadyAddress(vip=self._vip, announcers=as_batches(opened), listeners=self._bound)
        with self._campaign.mover.ready(ready):
            try:
                await ready.tenure.while_filled(partial(self._hold, opened, ready), test=self._is_leading)
            finally:
                await self._bound.close()  # a batch may have opened the listeners before this task ran

    def _is_leading(self, tenure: Tenure) -> bool:
        return self._campaign.tenure.value is tenure and tenure.remaining_seconds > 0

    @contextmanager
    def _following(self, index: int, standby_health: Latest[Health] | None) -> Generator[None]:
        """Track the reports of announcer `index` about the prepared address, while the body runs."""
        if not isinstance(standby_health, Latest):
            yield
            return

        def note(health: Health) -> None:
            self._standby_healths[index] = health
            self._publish_health()

        self._standby_healths[index] = standby_health.value
        stop_following = standby_health.follow(note)
        try:
            yield
        finally:
            stop_following()
            self._standby_healths[index] = Health()

    async def _hold(self, announcers: tuple[Announcer, ...], ready: ReadyAddress, tenure: Tenure) -> None:
        """Hold the address until cancelled. Its announcers assign it now, if its batch has left it out."""
        announcing = CancelScope(shield=True)
        is_over = False

        healths = self._held_healths
        self._context.stalls.wake()

        def report(index: int, health: Health) -> None:
            healths[index] = health  # after the tenure nothing reads this list
            self._publish_health()

        async def close_listeners_first() -> None:
            """Receive the cancellation before the announcers do, so listeners close while the address is assigned."""
            nonlocal is_over
            try:
                await sleep_forever()
            finally:
                is_over = True
                try:
                    await self._bound.close()
                finally:
                    announcing.cancel()  # the listeners are closed, or never will be: withdraw

        try:
            async with create_task_group() as tg:
                tg.start_soon(close_listeners_first)
                with announcing:  # in this task, so that a failover need not wait for another one to begin
                    await self._bound.listen(tenure)
                    async with AsyncExitStack() as stack:  # one task enters and leaves it, so the order is fixed
                        entered: list[float] = []
                        for index, announcer in enumerate(announcers):
                            if is_over:  # while the listeners were waited for
                                break
                            announcement = announcer.announce(self._vip, tenure, partial(report, index))
                            await stack.enter_async_context(announcement)
                            entered.append(current_time())
                            if healths[index] is None:  # it has entered without a complaint
                                report(index, Health())
                        if not is_over:
                            if ready.assigned_in is tenure:  # a batch assigned the address before this task ran
                                entered[:] = ready.assigned_at
                            self._bound.relay()
                            self._record_announcement(tenure, entered)
                        await sleep_forever()
        except* AnnounceError:
            if self._is_leading(tenure):
                raise
            # The address was not assigned because the tenure ended meanwhile, which is not a failure.
        finally:
            if self._is_held:
                self._campaign.flush_reports()
                logger.log(self._log_level, "withdrawn vip=%s address=%s", self._vip.name, self._vip.address)
                self._observers.notify("withdrawn", f"{self._vip.address} withdrawn", vip=self._vip.name)
            self._update_status(is_held=False)
            if not self._is_retired:
                self._fitness.lowered(self._part)
            self._held_healths = [None] * len(announcers)  # the problems of this tenure say nothing about the next
            self._publish_health()
        await sleep_forever()  # until the ended tenure leaves the slot

    def _record_announcement(self, tenure: Tenure, entered: Sequence[float]) -> None:
        outage = None if self._is_late(tenure) else _outage(tenure, entered)
        if not self._is_retired:
            why = tenure.cause.why if tenure.cause is not None else ""
            row = self._store.vips[self._vip.name]
            self._store.vips[self._vip.name] = evolve(row, why=why, last_outage=outage or row.last_outage)
            self._fitness.raised(self._part)
        self._last_assigned_in = tenure
        self._campaign.flush_reports()
        self._context.failovers.note_address(tenure.group, outage.parts if outage is not None else ())
        logger.log(
            self._log_level,
            "announced vip=%s address=%s group=%s term=%d",
            self._vip.name,
            self._vip.address,
            tenure.group,
            tenure.term,
        )
        self._observers.notify(
            "announced",
            f"{self._vip.address} announced",
            vip=self._vip.name,
            group=tenure.group,
            outage_ms=outage.parts if outage is not None else (),
        )
        self._update_status(is_held=True)
        self.settled.set()

    @property
    def _log_level(self) -> int:
        """The level of one address's lines; many addresses that move together share one line at INFO."""
        return logging.DEBUG if self._store.has_many_addresses else logging.INFO

    def _is_late(self, tenure: Tenure) -> bool:
        """Return whether the address was configured during this tenure or was already up in it: no outage has ended."""
        return self._known_since > tenure.began_at or self._last_assigned_in is tenure

    def _evaluate_health(self) -> Finding | None:
        """Return the health of the address, apart from a stall; None while the announcers prepare it."""
        if self._failure is not None or not self._is_ready:
            return self._failure
        tenure = self._campaign.tenure.value
        is_exclusive = tenure is not None and not tenure.needs_probes
        return evaluate_address(self._standby_healths, self._held_healths, is_exclusive=is_exclusive)

    def _publish_health(self) -> None:
        """Pass the current health to the group's fitness and to the status. Call it after any change of the facts."""
        stall = Finding(Health(level=Level.FAILED, reason=self._stall), Origin.STALLED) if self._stall else None
        if self._is_retired or (finding := stall or self._evaluate_health()) is None:
            return
        health, origin = finding
        if origin is Origin.REPORTED:
            self._fitness.report(self._part, health)
        elif origin is Origin.STALLED:
            self._fitness.report_stall(self._part, health.reason)
        else:
            self._fitness.refuse(self._part, health.reason, is_known_in_advance=origin is Origin.KNOWN_IN_ADVANCE)
        self._update_status_health(health)

    def _on_failure(self, error: BaseException) -> None:
        is_in_use = any(isinstance(it, AddressInUse) for it in causes(error))
        health = Health(level=Level.FAILED, reason=describe_error(error), is_in_use=is_in_use)
        self._failure = Finding(health, Origin.TRIED if self._is_ready else Origin.KNOWN_IN_ADVANCE)
        self._publish_health()
        self.prepared.set()
        self.settled.set()

    def _update_status_health(self, health: Health) -> None:
        if (row := self._store.vips.get(self._vip.name)) is not None and row.health != health:
            self._store.vips[self._vip.name] = evolve(row, health=health)
            self._store.touch()
            if row.health.level is not health.level:
                level = health.level.name.lower()
                self._observers.notify("health", health.reason or "is well", vip=self._vip.name, level=level)

    def _update_status(self, *, is_held: bool) -> None:
        self._is_held = is_held
        if self._is_retired:
            return
        row = self._store.vips.get(self._vip.name)
        self._store.vips[self._vip.name] = VipStatus(
            name=self._vip.name,
            address=self._vip.address,
            group=self._vip.group,
            is_held=is_held,
            held_since=time.time() if is_held else None,  # noqa: TID251 -- shown to people, decides nothing
            why=row.why if row is not None and is_held else "",
            last_outage=row.last_outage if row is not None else None,
            health=row.health if row is not None else Health(),
        )
        self._store.touch()

    def _report_listener(self, name: str, health: Health | None) -> None:
        """Report a listener's health to the group's fitness; None means that the listener is gone."""
        part = f"listener {name} of {self._part}"  # the load balancer may be bound to a sibling, too
        if self._is_retired:
            return
        if health is None:
            self._fitness.forget(part)
        else:
            self._fitness.report(part, health, address=self._part)


def _outage(tenure: Tenure, entered: Sequence[float]) -> Outage | None:
    """Return how long the address had no holder, by phase; None if the election does not know since when."""
    if tenure.cause is None or tenure.cause.silent_since is None or not entered:
        return None
    stood_at = tenure.cause.silent_since if tenure.cause.stood_at is None else tenure.cause.stood_at
    times = (tenure.cause.silent_since, stood_at, tenure.began_at, entered[0], entered[-1])
    parts = tuple(1000 * max(after - before, 0.0) for before, after in pairwise(times))
    return Outage(milliseconds=sum(parts), parts=parts, how="")
