"""Keeps the held addresses on their interfaces: adds, renews, restores and removes them.

The announcer "address" (`_address/announcer.py`) calls this module for the virtual IPs that this node has won. Each
address has a task that stays inside the announcer's `announce` for one tenure. This module queues each change to the
kernel, and a thread applies the queued changes together as a job (`jobs.py`). An address answers only while it is
assigned *and* the fence is open for its group (`held_groups.py`).

A `Held` is one address in one tenure. It is in one of the states below, and only this module changes that state.

    state     assigned       meaning
    --------  -------------  ---------------------------------------------------------------------------------
    WANTED    no             the announcer found the address free; the reconciler does not know it yet
    ADDING    after the job  a batch is adding it or has added it; its task has not entered `announce`
    UP        yes            its task holds it; its lifetime is renewed, and its health is reported
    MISSING   no             its task holds it, but the kernel lacks it; adding is retried twice a second
    RELEASED  perhaps        it no longer keeps the fence open; it stays so that listeners can send TCP resets
    REMOVING  until the job  it is queued for removal
    GONE      no             the final state; the next tenure creates a new `Held`

    from         to        changed by        when
    -----------  --------  ----------------  -------------------------------------------------------------------
    WANTED       ADDING    `add_batch`       a failover, or `announce` with a batch of one; never after `silence`
    ADDING       UP        `enter`           its task has entered `announce`
    ADDING       MISSING   `enter`           the same, while its interface is down
    ADDING       REMOVING  `abandon`         adding it failed, or it was removed from the configuration
    ADDING       REMOVING  `silence`, timer  its tenure ended before its task entered; the timer needs no event
    UP           MISSING   kernel event      another program removed the address or its interface
    MISSING      UP        a job             the address has been restored
    UP, MISSING  RELEASED  `silence`         its tenure has ended; the same job closes the fence for its group
    any          REMOVING  `withdraw`        its task leaves `announce`
    RELEASED     REMOVING  `silence`         at once, if no working fence blocks the address
    REMOVING     GONE      a job             it is removed, or a newer `Held` uses it on the same interface
    REMOVING     RELEASED  a job             the kernel refused the removal; `withdraw` tries again

**The end of a lease changes no state by itself, and safety depends on none of these steps.** The kernel closes the
fence on time. The thread reads the clock right before it adds an address, and refuses if the lease is over or the fence
is closed (`Held.problem` is then TENURE_OVER or FENCE_CLOSED). The remaining steps only clean up.
"""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Mapping
from contextlib import asynccontextmanager
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING
from weakref import WeakSet

from anyio import Event, create_task_group, current_time, sleep
from attrs import define, evolve

from kubevip import Latest
from kubevip.errors import AnnounceError
from kubevip_announce_arp._address.assigning.fence_members import FenceMembers, FenceState
from kubevip_announce_arp._address.assigning.held import Held, Lifetimes, State
from kubevip_announce_arp._address.assigning.held_groups import FencePlan, HeldGroups
from kubevip_announce_arp._address.assigning.jobs import JobScheduler, Plan
from kubevip_announce_arp._address.assigning.kernel import (
    CHECK_SECONDS,
    TENURE_OVER,
    Cause,
    Failure,
    Kernel,
    Outcome,
    Work,
)
from kubevip_announce_arp._address.assigning.kernel_thread import KernelThread
from kubevip_announce_arp._address.assigning.reports import HealthReports
from kubevip_announce_arp._sizes import BATCH, CHUNK_SIZE
from kubevip_netfilter.devices import AddressEvent, Device

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable, Collection, Container, Iterable, Sequence

    from kubevip import Health, IPAddress, Tenure, VirtualIP
    from kubevip_announce_arp._address.assigning.addresses import Placement
    from kubevip_announce_arp._address.assigning.owned import OwnedAddresses
    from kubevip_announce_arp._address.assigning.reports import SharedProblems
    from kubevip_announce_arp._netlink.devices import Devices

_logger = logging.getLogger("kubevip.address")

#: How long to collect addresses before updating the fence. The kernel validates the whole fence at each change, so the
#: delay grows with the size of the fence.
_COLLECT_SECONDS = 0.01
_COLLECT_SECONDS_PER_ADDRESS = 0.00005
# How long to retry the removal of an address. The pause between attempts doubles.
_REMOVE_SECONDS = 1.0
_FIRST_PAUSE_SECONDS = 0.01
_EXPIRY_SECONDS = 2.0  # how late the kernel may remove an expired address; it checks about once a second
_ENDED = Failure("the announcer has ended")


@define(kw_only=True)
class _AddressChanges:
    """The addresses that one job changes."""

    put: list[Held]
    remove: list[Held]
    move: list[Held]  # removed and added again; they are in `put`, too
    refresh: list[Held]  # their lifetime is renewed


class AddressReconciler:
    """Owns the states of the held addresses, and plans the jobs that make the kernel match them.

    :param kernel: makes the changes, in its thread.
    :param table: the name of the fence's tables; "" without a fence.
    :param unfenced: why there is no fence; "" with one.
    :param renew_seconds: how often to renew the lifetime of addresses.
    """

    def __init__(
        self,
        *,
        devices: Devices,
        kernel: Kernel,
        owned_addresses: OwnedAddresses,
        table: str,
        unfenced: str,
        renew_seconds: float,
    ) -> None:
        self._devices = devices
        self.owned_addresses = owned_addresses
        self.kernel = kernel
        self._offset = time.monotonic() - current_time()  # trio's clock has another origin
        self._held: dict[IPAddress, Held] = {}  # ADDING, UP or MISSING; a newer `Held` replaces an older one
        # An ordered set of the addresses in each state that needs work.
        self._in_state: dict[State, dict[Held, None]] = {State.ADDING: {}, State.MISSING: {}, State.REMOVING: {}}
        self._to_put: dict[Held, None] = {}  # added by the next job
        self._to_move: list[Held] = []  # to be moved to the end of their interface's list, a few in each job
        self._silenced: WeakSet[Tenure] = WeakSet()  # tenures that were passed to `silence`
        self._is_check_due = True
        self._has_fence_changes = Event()
        self.fence = FenceState(table, unfenced)
        self.fence_members = FenceMembers(lambda: self._has_fence_changes.set())
        self._thread = KernelThread(kernel, self._renewal_failed)
        self._jobs = JobScheduler(self._thread, self._plan, self._has_requests, self._due_at)
        self._groups = HeldGroups(self._thread, is_fenced=bool(table), offset=self._offset, wake=self._jobs.wake)
        self._health = HealthReports(devices, self.fence, self._groups, self._held.values())
        self._lifetimes = Lifetimes(renew_seconds, None if unfenced else self._lives_until)

    async def run(self) -> None:
        """Carry out the requested changes in the kernel, and repair them, until cancelled."""
        stop_listening = self._devices.listen(self._on_event)
        try:
            async with create_task_group() as tg:
                tg.start_soon(self._thread.run)
                tg.start_soon(self._collect_fence_changes)
                tg.start_soon(self._check)
                tg.start_soon(self._health.queue.run)
                await self._jobs.run()
        finally:
            stop_listening()
            for held in self._held.values():
                held.problem = held.problem or _ENDED
            for held in tuple(self._in_state[State.REMOVING]):
                self._note_removed(held, held.problem or _ENDED)  # it is removed when the instance closes
            self._jobs.stop()
            self.fence_members.stop()
            self._groups.stop()

    # Adding addresses

    def holds(self, address: IPAddress) -> bool:
        """Return whether an address is ADDING, UP or MISSING."""
        return address in self._held

    def serves(self, address: IPAddress) -> bool:
        """Return whether this node may claim an address now. The fence does not stop the frames of a packet socket."""
        held = self._held.get(address)
        return held is not None and held.state is State.UP and held.tenure.remaining_seconds > 0

    def find_held(self, address: IPAddress) -> Held | None:
        """Return the address if it is ADDING, UP or MISSING."""
        return self._held.get(address)

    def list_held(self, tenures: Container[Tenure] | None = None) -> list[IPAddress]:
        """Return the addresses that are ADDING, UP or MISSING; in some tenures, or in any."""
        return [address for address, held in self._held.items() if tenures is None or held.tenure in tenures]

    def find_adding(self, address: IPAddress) -> Held | None:
        """Return the address if a batch has added it and its task has not entered `announce` yet."""
        held = self._held.get(address)
        return held if held is not None and held.state is State.ADDING else None

    async def add_batch(self, batch: Sequence[Held]) -> None:
        """Try once to add addresses to their interfaces, in one job. `Held.problem` reports each failure.

        Every address is first added through this method. An address that failed stays ADDING: pass it again, or
        `abandon` it.
        """
        for held in batch:
            if held.state is State.WANTED and held.tenure not in self._silenced:
                self._held[held.vip.address] = held
                self._set_state(held, State.ADDING)
                self._groups.join(held.tenure)
                self._health.follow_link(held.place.index)
            self._to_put[held] = None
        await self._jobs.flush()
        for held in batch:
            if held.state is not State.ADDING:
                held.problem = TENURE_OVER

    def is_link_down(self, held: Held) -> bool:
        """Return whether an address failed only because its link is down. It may then be held until the link is up."""
        if held.problem is None or held.problem.cause is not Cause.LINK_DOWN:
            return False
        return bool(self._health.link_problem(held.place.index))  # a brief flap does not count

    def enter(self, held: Held, report: Callable[[Health], None]) -> None:
        """Keep an ADDING address on its interface from now on, and report its health."""
        held.report = report
        self._set_state(held, State.MISSING if held.problem else State.UP)
        self._health.report(held)

    def is_holding_on(self, index: int) -> bool:
        """Return whether any address is held on the interface of that index."""
        return any(held.place.index == index for held in self._held.values())

    def move_to_end(self, addresses: Iterable[IPAddress]) -> None:
        """Remove held addresses and add them again in the same job, so that their interface lists them last."""
        self._to_move = [self._held[address] for address in addresses if address in self._held]
        self._jobs.start()

    def adopt(self, places: Collection[Placement]) -> None:
        """Take over the addresses that the previous process left assigned in an upgrade."""
        self.owned_addresses.add(places)
        self.kernel.adopt(places)
        self._groups.inherited.update(place.group for place in places)

    # Removing addresses

    def abandon(self, vip: VirtualIP) -> None:
        """Queue the removal of an address that is still ADDING, because no task will enter `announce` for it."""
        held = self.find_adding(vip.address)
        if held is not None and held.vip == vip:
            self._queue_removal(held)
            self._jobs.wake()

    async def silence(self, tenures: Collection[Tenure]) -> bool:
        """Close the fence for these tenures, and add no more of their addresses. Return whether none still answers.

        Without a working fence, their addresses are removed before this method returns.
        """
        tenures = set(tenures)
        self._silenced.update(tenures)
        leaving = [held for held in self._held.values() if held.tenure in tenures]
        for held in leaving:
            if held.state is State.ADDING:
                self._queue_removal(held)
            else:
                self._release(held)
        for tenure in tenures:
            self._groups.note_removal(tenure)
        await self._jobs.flush()
        if self.fence.problem:
            await self._remove(leaving)
            return all(held.state is State.GONE for held in leaving)
        return True

    async def withdraw(self, held: Held) -> None:
        """Remove an address, and close the fence unless another address needs it. `Held.problem` reports a failure.

        With a fence, this gives up after _REMOVE_SECONDS. Without a fence, it gives up only when the address has
        expired, because the caller then lets another node take over.
        """
        give_up_at = current_time() + _REMOVE_SECONDS
        pause = _FIRST_PAUSE_SECONDS
        logged: Failure | None = None
        is_fenced = True
        while True:
            await self._remove([held])
            expires_at = self._lives_until(held)
            if (
                held.problem
                and expires_at < current_time()
                and not self._devices.has(held.place.index, held.vip.address)
            ):
                self._note_removed(held, None)  # its lifetime has run out
                self.owned_addresses.remove([held.place.address], self._held)
            if held.state is State.GONE:
                held.problem = None
                return
            if held.problem != logged:
                logged = held.problem
                _logger.warning("withdrawing vip=%s address=%s: %s", held.vip.name, held.vip.address, logged)
            is_fenced = is_fenced and not self.fence.problem  # a fence that failed once may be open
            deadline = give_up_at if is_fenced else max(give_up_at, expires_at + _EXPIRY_SECONDS)
            left = deadline - current_time()
            if left <= 0 or (self._jobs.is_over and is_fenced):
                return
            await sleep(min(pause, left))
            pause = min(2 * pause, CHECK_SECONDS)

    def remove_adopted(self, places: Collection[Placement]) -> None:
        """Remove the adopted addresses that this node does not hold."""
        in_use = {held.place.key for held in self._held.values()}  # `auto` may have chosen another interface
        unused = tuple(place for place in places if place.key not in in_use)
        if unused and not self._jobs.is_over:
            addresses = [place.address for place in unused]
            self._thread.carry_out(Work(remove=unused), lambda _: self.owned_addresses.remove(addresses, self._held))

    @asynccontextmanager
    async def paused_for_upgrade(self, seconds: float, *, keeps_prefixes: bool) -> AsyncGenerator[Mapping[str, object]]:
        """Keep addresses and fence as they are for `seconds` without this process, while the body runs.

        Yields the state for the next process.

        :param keeps_prefixes: as in `Kernel.hand_over`.
        :raises AnnounceError: when the fence or the addresses cannot be kept for that long.
        """
        async with self._jobs.paused():
            answer: Latest[Mapping[str, object] | str | None] = Latest(None)
            limits = self._groups.find_gate_limits()
            renew_again = self._thread.hand_over(seconds, limits, answer.set, keeps_prefixes=keeps_prefixes)
            try:
                state = await answer.wait_until(lambda value: value is not None)
                if not isinstance(state, Mapping):
                    raise AnnounceError(f"the addresses cannot be handed over to another version: {state}")
                yield state
            finally:
                renew_again()

    # States

    def _set_state(self, held: Held, state: State) -> None:
        """Change the state of an address. No other code does."""
        if held.state in self._in_state:
            del self._in_state[held.state][held]
        held.state = state
        if state in self._in_state:
            self._in_state[state][held] = None

    def _is_current(self, held: Held) -> bool:
        return self._held.get(held.vip.address) is held

    def _release(self, held: Held) -> None:
        """Stop holding an address, so that it no longer keeps the fence open."""
        self._groups.leave(held.tenure)
        if self._is_current(held):
            del self._held[held.vip.address]
        self._set_state(held, State.RELEASED)

    def _queue_removal(self, held: Held) -> None:
        if held.state is State.WANTED:
            self._set_state(held, State.GONE)
        elif held.state is State.ADDING or held.is_entered:
            self._release(held)
        if held.state is State.RELEASED and self._jobs.is_over:
            held.problem = held.problem or _ENDED
        elif held.state is State.RELEASED:
            held.removed = Event()
            self._set_state(held, State.REMOVING)

    async def _remove(self, batch: Collection[Held]) -> None:
        """Try once to remove addresses. Each is GONE or RELEASED afterwards."""
        for held in batch:
            self._queue_removal(held)
        if self._in_state[State.REMOVING]:
            self._jobs.start()
        for held in batch:
            if held.state is State.REMOVING and held.removed is not None:
                await held.removed.wait()

    def _note_removed(self, held: Held, problem: Failure | None) -> None:
        held.problem = problem
        self._set_state(held, State.RELEASED if problem else State.GONE)
        if held.removed is not None:
            held.removed.set()

    # Jobs

    def _has_requests(self) -> bool:
        return bool(self._to_put or self._to_move or self._in_state[State.REMOVING])

    def _due_at(self) -> float:
        """Return when the next renewal of lifetimes, or the next report of a link, is due."""
        return min(self._lifetimes.due_at if self._held else math.inf, self._health.due_at)

    def _lives_until(self, held: Held) -> float:
        """Return when an address expires unless it is renewed, in the event loop's time."""
        return self.kernel.lives_until(held.place) - self._offset

    async def _collect_fence_changes(self) -> None:
        """Collect new addresses for the fence: at the start thousands come one after the other."""
        while True:
            await self._has_fence_changes.wait()
            self._has_fence_changes = Event()
            await sleep(_COLLECT_SECONDS + _COLLECT_SECONDS_PER_ADDRESS * self.fence_members.count)
            self._jobs.wake()

    async def _check(self) -> None:
        """Periodically retry failed work and run due work. If there is none, only make the thread check the fence."""
        while True:
            await sleep(CHECK_SECONDS)
            is_unsettled = self._in_state[State.MISSING] or self._in_state[State.ADDING]
            has_fence_problem = self.fence.problem or self._groups.shut
            if is_unsettled or has_fence_problem or self._has_subnets() or self._due_at() <= current_time():
                self._is_check_due = True
                self._jobs.wake()
            else:
                self._thread.renew()

    def _has_subnets(self) -> bool:
        return any(held.place.subnet is not None for held in self._held.values())

    def _plan(self) -> Plan:
        """Take all queued changes, and return them as the next job."""
        now = current_time()
        is_check = self._is_check_due
        self._is_check_due = False
        if is_check or self.fence.problem:  # until this check, the fence blocks expired addresses
            self._abandon_expired(now)
        before = self._health.shared_problems()
        self._health.step_links(now)

        addresses = self._take_address_changes(now)
        fence_plan = self._plan_fence(now, addresses, retries_missing=is_check)
        self._match_addresses_to_fence(addresses, fence_plan)
        work = self._describe_work(addresses, fence_plan, is_check=is_check)
        return Plan(work, partial(self._finish, work, addresses.put, addresses.remove, before))

    def _take_address_changes(self, now: float) -> _AddressChanges:
        moving = self._next_to_move()
        return _AddressChanges(
            move=moving,
            put=self._next_to_put(moving),
            remove=self._next_to_remove(),
            refresh=self._next_to_refresh(now),
        )

    def _match_addresses_to_fence(self, addresses: _AddressChanges, fence_plan: FencePlan) -> None:
        """Add the missing addresses whose fence the job renews, and drop those that cannot be added now."""
        addresses.put = self._skip_down_interfaces(addresses.put + self._missing_to_put(fence_plan, addresses.put))
        # A move removes the address first, so it must not begin unless the address is added again.
        addresses.move = [held for held in addresses.move if held in addresses.put]

    def _describe_work(self, addresses: _AddressChanges, fence_plan: FencePlan, *, is_check: bool) -> Work:
        """Return the instructions for the thread."""
        # Renewals wait for each job, so a node that holds addresses changes the fence only a batch at a time.
        to_fence, to_unfence = self.fence_members.next_changes(BATCH if self._held else None)
        return Work(
            close=fence_plan.close,
            to_fence=to_fence,
            to_unfence=to_unfence,
            parked=self.fence_members.take_parked(),
            remove=_places(addresses.remove + addresses.move),
            owned=self.owned_addresses.add(_places(addresses.put)),
            until=fence_plan.until,
            renew=frozenset(fence_plan.renew),
            fence_keys=fence_plan.fence_keys,
            put=_places(addresses.put),
            refresh=_places(addresses.refresh),
            check=is_check and self.fence.has_tables,
            check_subnets=is_check and self._has_subnets(),
        )

    def _abandon_expired(self, now: float) -> None:
        """Queue the removal of the addresses whose tenure ended before their task entered `announce`."""
        expired = [held for held in self._in_state[State.ADDING] if held.tenure.valid_until <= now]
        for held in expired:
            if held not in self._to_put:  # the thread refuses those itself, and reports why
                self._queue_removal(held)

    def _plan_fence(self, now: float, addresses: _AddressChanges, *, retries_missing: bool) -> FencePlan:
        """Plan the fence for the groups of a job's addresses.

        :param retries_missing: whether to renew the groups that have a missing address, too.
        """
        for held in addresses.remove:
            self._groups.note_removal(held.tenure)
        with_missing = _groups_of(self._in_state[State.MISSING])
        plan = self._groups.plan(
            now, wanted=_groups_of(addresses.put), named=_groups_of(addresses.refresh) | with_missing
        )
        if retries_missing:
            still_held = with_missing & plan.until.keys()
            plan.renew.update(map(plan.key_of, still_held))
        return plan

    def _missing_to_put(self, fence_plan: FencePlan, requested: list[Held]) -> list[Held]:
        """Return the missing addresses that a job adds without a request, because it renews their group's fence."""
        missing = self._in_state[State.MISSING].keys() - requested
        return [held for held in missing if fence_plan.key_of(held.place.group) in fence_plan.renew]

    def _next_to_put(self, moving: list[Held]) -> list[Held]:
        """Return the addresses that were queued for adding, and those in `moving`."""
        queued = self._to_put | dict.fromkeys(moving)
        self._to_put = {}
        return [held for held in queued if self._is_current(held)]

    def _next_to_refresh(self, now: float) -> list[Held]:
        """Return the addresses whose lifetime this job renews."""
        due = self._lifetimes.take_due(now, self._held.values())
        return [held for held in due if self._is_current(held)]

    def _next_to_move(self) -> list[Held]:
        """Return the next chunk of the addresses that `move_to_end` has queued."""
        waiting = [held for held in self._to_move if self._is_current(held) and not held.problem]
        self._to_move = waiting[CHUNK_SIZE:]
        return waiting[:CHUNK_SIZE]

    def _next_to_remove(self) -> list[Held]:
        """Return the addresses to remove in this job: one chunk if the fence blocks the rest, otherwise all."""
        waiting = self._in_state[State.REMOVING]
        removing = list[Held]()
        while waiting and not removing:
            for held in tuple(islice(waiting, None if self.fence.problem else CHUNK_SIZE)):
                newer = self._held.get(held.vip.address)
                if newer is not None and newer.place.index == held.place.index:
                    # This node holds the group again, and added the address before the old tenure released it.
                    self._note_removed(held, None)
                else:
                    removing.append(held)
        return removing

    def _skip_down_interfaces(self, putting: list[Held]) -> list[Held]:
        """Drop the addresses whose interface is down. An IPv6 address added now would not work once it comes up."""
        for index in {held.place.index for held in putting}:
            device = self._devices.device(index)
            if device is not None and device.is_up:
                continue
            skipped = [held for held in putting if held.place.index == index]
            putting = [held for held in putting if held.place.index != index]
            for held in skipped:
                if device is None:
                    held.problem = Failure(f"the interface {held.place.device} is gone")
                else:
                    held.problem = Failure(device.trouble, Cause.LINK_DOWN)
            self._health.queue.queue_reports(skipped, is_transient=False)
        return putting

    def _finish(
        self, work: Work, put: list[Held], removed: list[Held], before: SharedProblems, outcome: Outcome
    ) -> None:
        """Apply the outcome of a job to the states of its addresses, and report their health."""
        self.fence_members.done()
        if work:
            self._groups.note_opened(work.renew, outcome.opened, work.until)
            self.fence.note_outcome(outcome, was_checked=work.check)
        for held in put:
            problem = outcome.failed.get(held.place.address) if outcome.failed else None
            if held.is_entered and problem and problem != held.problem:
                _logger.warning("missing vip=%s: %s", held.vip.name, problem)
            elif not problem and held.state is State.MISSING:
                _logger.info("restored vip=%s", held.vip.name)
            held.problem = problem
            held.put_in_reading = self._devices.readings
            if held.is_entered:
                self._set_state(held, State.MISSING if problem and self._is_current(held) else State.UP)
        for held in removed:
            self._note_removed(held, outcome.still_up.get(held.place.address))
        self.owned_addresses.remove((held.place.address for held in removed if not held.problem), self._held)
        self._health.report_changes(before, put)

    def _renewal_failed(self, outcome: Outcome) -> None:
        """Renew all groups in a job, because a fast-path renewal found some or all of them closed."""
        before = self._health.shared_problems()
        self.fence.note_outcome(outcome, was_checked=False)
        self._health.report_changes(before, ())
        self._groups.reopen(outcome.opened)

    # The kernel's events

    def _on_event(self, event: AddressEvent | Device | None) -> None:
        """Check the held addresses after an event of the kernel about an address or an interface."""
        if isinstance(event, AddressEvent) and not event.has_own_subnet:
            held = self._held.get(event.address)
            is_gone = event.is_gone and not self._devices.has(event.ifindex, event.address)
            if held is not None and held.is_entered and event.ifindex == held.place.index and is_gone:
                self._restore(held, "another program removed it")
            return
        for held in tuple(self._held.values()):
            has_its_name = isinstance(event, Device) and event.name == held.place.device
            if event is None or event.ifindex == held.place.index or has_its_name:
                self._check_device(held)
                self._check_subnet(held)
        self._jobs.wake()

    def _check_device(self, held: Held) -> None:
        """Check whether the interface of a held address is there, and whether the address is on it."""
        place = held.place
        device = self._devices.device(place.index) or self._devices.device_named(place.device)
        if device is None:
            held.problem = Failure(f"this machine has no interface {place.device} any more")
            if held.is_entered:
                self._set_state(held, State.MISSING)
            return
        if device.ifindex != place.index:
            self._health.follow_link(device.ifindex, instead_of=place.index)
            held.place = evolve(place, index=device.ifindex, device=device.name)
        elif device.name != place.device:
            held.rename(device.name, device.other_names)
            self._put_again(held)  # records the new name, so that leftovers can be recognized
        if held.is_entered and not self._devices.has(device.ifindex, held.place.address):
            self._restore(held, "it is gone from its interface")

    def _check_subnet(self, held: Held) -> None:
        """Check whether an address has to bring its subnet along, because the interface's own addresses may change."""
        if held.vip.prefix_length is None:
            return
        place = held.place.with_subnet(held.vip.subnet, self._devices)
        if place is not held.place:
            held.place = place
            self._lifetimes.renew_now(held)  # the renewal changes the prefix
        if place.subnet is not None:
            self._is_check_due = True  # a link that went down has lost its routes

    def _restore(self, held: Held, why: str) -> None:
        """Add a missing address again at once. This node becomes less fit only if that fails."""
        if held.put_in_reading != self._devices.readings:  # otherwise the event may belong to the previous tenure
            if held.state is State.UP and held.tenure.remaining_seconds > 0:
                _logger.warning(
                    "missing vip=%s address=%s device=%s: %s", held.vip.name, held.vip.address, held.place.device, why
                )
            self._set_state(held, State.MISSING)
        self._put_again(held)

    def _put_again(self, held: Held) -> None:
        self._to_put[held] = None
        self._jobs.start()


def _places(addresses: Iterable[Held]) -> tuple[Placement, ...]:
    return tuple(held.place for held in addresses)


def _groups_of(addresses: Iterable[Held]) -> set[str]:
    return {held.place.group for held in addresses}
