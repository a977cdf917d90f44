"""The task of one virtual IP: it prepares the address, and holds it in each tenure of its group.

The task drives the address's announcers and its listeners (the sockets of load balancers on the address). It reports
problems to the group's fitness.

The task is slow, so `AddressMover` usually assigns the address in a batch before this task runs, and silences the
address before this task cleans up. The task has no state variable; its state is the place in the code where it waits:

    state      waits in           meaning
    ---------  -----------------  ------------------------------------------------------------------------------
    PREPARING  `_with_announcers` an announcer is not open yet, or prepares the address, e.g. its firewall rules
    STANDBY    `ready.tenure`     a batch may have assigned the address already; the status says "not held"
    ENTERING   `_hold`            the listeners listen, then `announce` is entered; it assigns what the batch left out
    HOLDING    `_hold`            the status says "held"; the announcers report the address's health
    LEAVING    `_hold`, unwinding the listeners reset their connections, then `announce` is left, last first
    FAILED     `supervise`        the address counts as down on this node, so that a fitter node takes its group

    from               to         who            when
    -----------------  ---------  -------------  ---------------------------------------------------------------
    PREPARING          STANDBY    this task      all announcers have prepared the address
    STANDBY            ENTERING   `AddressMover` its batch is assigned, and the tenure is still valid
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

from contextlib import AsyncExitStack, contextmanager, nullcontext
from functools import partial
from typing import TYPE_CHECKING

from anyio import CancelScope, Event, create_task_group, current_time, sleep_forever
from attrs import evolve

from kubevip._contract.health import Health, Level
from kubevip._contract.toolbox.latest import Latest
from kubevip._plugins.abilities import supports
from kubevip._runtime.address_mover import ReadyAddress, as_batches
from kubevip._runtime.bound_listeners import BoundListeners
from kubevip._runtime.leadership.address_health import AddressFacts, Finding, Origin
from kubevip._runtime.leadership.stalls import Wait
from kubevip._runtime.reports.addresses import AddressReports
from kubevip._runtime.supervise import causes, describe_error, supervise
from kubevip.abc import SupportsOptions, SupportsOutages, SupportsPreparation, SupportsSlowStart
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
        self._vip = vip
        self._text = str(vip.address)
        self._campaign = campaign
        self._announcers = tuple(announcers)  # each slot holds an announcer while that plugin is open
        self._context = context
        self._facts = AddressFacts(len(announcers))  # everything that decides the address's health
        self._reports = AddressReports(vip, campaign, fitness, context)
        self._bound = BoundListeners(vip, listeners, context, self._reports.report_listener)
        self._ready: ReadyAddress | None = None

    @property
    def listeners(self) -> Latest[tuple[BoundListener, ...]]:
        """The wanted listeners."""
        return self._bound.wanted

    async def run(self) -> None:
        """Hold the address whenever this node leads, until cancelled; the address is withdrawn afterwards."""
        with self._campaign.listing(self._text):
            await self._supervise()

    async def _supervise(self) -> None:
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
                        self._reports.part,
                        lambda: self._with_announcers(self._announcers, ()),
                        failed=self._on_failure,
                        rng=self._context.rng,
                    )
                finally:
                    stop_following()
                    listening.cancel()
        finally:
            del self._context.stalls.addresses[self]
            self._reports.close()  # else a queued `note_failed_announcer` would lower the group's fitness for ever

    def reconfigure(self, vip: VirtualIP) -> bool:
        """Offer edited options to their announcers; return whether the address continues without a restart."""
        if not self._facts.is_prepared or evolve(self._vip, options=vip.options, moves_group=vip.moves_group) != vip:
            return False
        for name, slot in zip(vip.announcers, self._announcers, strict=True):
            announcer = slot.content.value
            is_same = vip.options.get(name) == self._vip.options.get(name)
            if not is_same and not (supports(announcer, SupportsOptions) and announcer.change_options(vip)):
                return False
        self._vip = vip
        self._reports.expect(vip)
        return True

    def retire(self) -> None:
        """Stop updating the status and the group's fitness, because a new task with the same name does that now."""
        for name in self._bound.names:  # the successor may lack some
            self._reports.report_listener(name, None)
        self._reports.is_retired = True

    def forget(self) -> None:
        """Remove the address from the status: it is no longer configured."""
        self._reports.remove_status()

    def note_failed_announcer(self, name: str, reason: str) -> None:
        """Mark the address as down, if it needs that announcer and the announcer is still closed."""
        slot = dict(zip(self._vip.announcers, self._announcers, strict=False)).get(name)
        if slot is not None and slot.content.value is None and not self._reports.is_retired:
            self._facts.is_prepared = False
            self._facts.failure = Finding(Health(level=Level.FAILED, reason=reason), Origin.KNOWN_IN_ADVANCE)
            self._publish_health()

    def find_wait(self) -> Wait | None:
        """Return the announcer or listener that the address still waits for in this tenure; None if there is none.

        `stalls.py` polls this, to detect a plugin that hangs without reporting a failure.
        """
        tenure = self._campaign.tenure.value
        if tenure is None or self._reports.is_retired:
            return None
        if not self._campaign.mover.is_permitted(self._vip.group, self._text):
            return None  # another node may hold it, in another group
        ready = self._ready
        if ready is not None and ready.assigned_in is tenure and ready.tenure.content.value is not tenure:
            return None  # a batch has assigned the address, and this task is still in the work queue
        services: Sequence[object]
        if self._reports.is_held_in(tenure):
            listener = self._bound.find_waiting()
            if listener is None:
                return None
            what = f"its listener {listener.balancer.name}"
            services = [listener.proxy.content.value]
        else:
            finding = self._evaluate_health()
            if finding is not None and finding.health.level is Level.FAILED:
                return None
            what = f"one of its announcers ({', '.join(self._vip.announcers)})"
            services = [slot.content.value for slot in self._announcers]
        extra_seconds = sum(it.max_start_seconds for it in services if supports(it, SupportsSlowStart))
        return Wait(tenure, self._vip.name, what, extra_seconds)

    def note_stall(self, reason: str) -> None:
        """Mark the address as stalled, or as recovered; see `stalls.Watched`."""
        self._facts.stall = Finding(Health(level=Level.FAILED, reason=reason), Origin.STALLED) if reason else None
        self._publish_health()

    async def _with_announcers(self, remaining: tuple[Slot[Announcer], ...], opened: tuple[Announcer, ...]) -> None:
        """Let each announcer prepare the address, first to last; then hold the address in each tenure.

        The method recurses once for each announcer, moving it from `remaining` to `opened`. When an announcer closes,
        its slot therefore cancels the work of all later announcers, too.
        """

        async def with_next(announcer: Announcer) -> None:
            self._facts.is_prepared = False
            with_this = (*opened, announcer)
            ready = announcer.prepare(self._vip) if supports(announcer, SupportsPreparation) else nullcontext()
            async with ready as standby_health:
                with self._following(len(opened), standby_health):
                    await self._with_announcers(remaining[1:], with_this)

        if remaining:
            await remaining[0].while_filled(with_next)  # never returns
        self._reports.watchers = [announcer for announcer in opened if supports(announcer, SupportsOutages)]
        self._facts.is_prepared = True
        self._facts.failure = None
        self.prepared.set()
        self._publish_health()
        ready = ReadyAddress(vip=self._vip, text=self._text, announcers=as_batches(opened), listeners=self._bound)
        self._ready = ready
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
            self._facts.standby[index] = health
            self._publish_health()

        self._facts.standby[index] = standby_health.value
        stop_following = standby_health.follow(note)
        try:
            yield
        finally:
            stop_following()
            self._facts.standby[index] = Health()

    async def _hold(self, announcers: tuple[Announcer, ...], ready: ReadyAddress, tenure: Tenure) -> None:
        """Hold the address until cancelled. Its announcers assign it now, unless a batch has already done that.

        At the end of the tenure, clients must get their TCP resets while the address can still send. The announcers
        therefore run in a shielded scope. A helper task receives the cancellation, closes the listeners, and only then
        cancels that scope.
        """
        announcing = CancelScope(shield=True)
        is_over = False

        healths = self._facts.held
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
                        entered: list[float] = []  # the time at which each announcer was done
                        for index, announcer in enumerate(announcers):
                            if is_over:  # the tenure ended while this task waited
                                break
                            announcement = announcer.announce(self._vip, tenure, partial(report, index))
                            await stack.enter_async_context(announcement)
                            entered.append(current_time())
                            if healths[index] is None:  # it has entered without a complaint
                                report(index, Health())
                        if not is_over:
                            if ready.assigned_in is tenure:  # a batch assigned the address before this task ran
                                confirmed_at = entered[-1:] if self._vip.is_routed else []  # no batch waits for a cloud
                                entered[:] = [*ready.assigned_at, *confirmed_at]
                            self._bound.relay()
                            self._reports.report_announced(tenure, entered)
                            self.settled.set()
                        await sleep_forever()
        except* AnnounceError:
            if self._is_leading(tenure):
                raise
            # The address was not assigned because the tenure ended meanwhile, which is not a failure.
        finally:
            self._reports.report_withdrawn()
            self._facts.held = [None] * len(announcers)  # the problems of this tenure say nothing about the next
            self._publish_health()
        await sleep_forever()  # until the ended tenure leaves the slot

    def _evaluate_health(self) -> Finding | None:
        """Return the health of the address, apart from a stall; None while the announcers prepare it."""
        tenure = self._campaign.tenure.value
        return self._facts.evaluate(is_exclusive=tenure is not None and not tenure.needs_probes)

    def _publish_health(self) -> None:
        """Pass the current health to the group's fitness and to the status. Call it after any change of the facts."""
        finding = self._facts.stall or self._evaluate_health()
        if finding is not None:
            self._reports.report_health(finding)

    def _on_failure(self, error: BaseException) -> None:
        is_in_use = any(isinstance(it, AddressInUse) for it in causes(error))
        health = Health(level=Level.FAILED, reason=describe_error(error), is_in_use=is_in_use)
        self._facts.failure = Finding(health, Origin.TRIED if self._facts.is_prepared else Origin.KNOWN_IN_ADVANCE)
        self._publish_health()
        self.prepared.set()
        self.settled.set()
