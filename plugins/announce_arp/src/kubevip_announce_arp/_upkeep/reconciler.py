"""Keeps the held addresses on their devices: raises, renews, repairs and withdraws them.

A `Held` is one address in one tenure. It is in one of the states below, and only this module changes that state.
Each change to the kernel is queued here, and the kernel's thread makes it in its next turn (`turns.py`).
An address answers only while it is on its device *and* the fence is open for its group (`held_groups.py`).

    state     on the device   meaning
    --------  --------------  --------------------------------------------------------------------------------
    WANTED    no              the announcer has found it free; the reconciler does not know it yet
    RAISING   after the turn  a batch puts it up, or has; the task of the address has not entered `announce`
    UP        yes             its task holds it; its lifetime is renewed, and its health reported
    MISSING   no              its task holds it, but the kernel lacks it; it is put back, twice a second
    RELEASED  perhaps         it keeps the fence open no longer; it stays so that listeners can send their resets
    LOWERING  until the turn  it waits to be taken off
    GONE      no              the end; the next tenure makes a new `Held`

    from         to        who               when
    -----------  --------  ----------------  -------------------------------------------------------------------
    WANTED       RAISING   `raise_batch`     a takeover, or `announce` with a batch of one; never after `silence`
    RAISING      UP        `enter`           its task has entered `announce`
    RAISING      MISSING   `enter`           the same, while its device is down
    RAISING      LOWERING  `abandon`         its batch failed for it, or it left the configuration
    RAISING      LOWERING  `silence`, timer  its tenure ended before its task came; the timer needs no notice
    UP           MISSING   kernel's event    another program removed it, or its device
    MISSING      UP        a turn            it is back
    UP, MISSING  RELEASED  `silence`         its tenure has ended; the same turn closes the fence for its group
    any          LOWERING  `withdraw`        its task leaves `announce`
    RELEASED     LOWERING  `silence`         at once, if there is no working fence to keep it silent
    LOWERING     GONE      a turn            it is off, or a newer `Held` has taken it over on the same device
    LOWERING     RELEASED  a turn            the kernel refused; `withdraw` tries again

**The end of a lease changes no state by itself, and safety needs none of these steps.** The fence closes in the kernel,
on time. The thread reads the clock right before it puts an address up, and refuses one whose lease is over or whose
fence is closed (`Held.problem` is then OVER or SHUT). The steps after that only tidy up.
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
from attrs import evolve

from kubevip import Latest
from kubevip.errors import AnnounceError
from kubevip_announce_arp._sizes import BATCH, PER_TURN
from kubevip_announce_arp._upkeep.guards import FenceState, Guards
from kubevip_announce_arp._upkeep.held import Held, Lifetimes, State
from kubevip_announce_arp._upkeep.held_groups import HeldGroups
from kubevip_announce_arp._upkeep.kernel import CHECK_SECONDS, OVER, Kernel, Outcome, Work
from kubevip_announce_arp._upkeep.kernel_thread import KernelThread
from kubevip_announce_arp._upkeep.reports import HealthReports
from kubevip_announce_arp._upkeep.turns import Plan, Turns
from kubevip_netfilter.devices import AddressEvent

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable, Collection, Container, Iterable, Sequence

    from kubevip import Health, IPAddress, Tenure, VirtualIP
    from kubevip_announce_arp._netlink.devices import Devices
    from kubevip_announce_arp._upkeep.addresses import Place
    from kubevip_announce_arp._upkeep.owned import OwnedAddresses
    from kubevip_announce_arp._upkeep.reports import Troubles
    from kubevip_netfilter.devices import Device

_logger = logging.getLogger("kubevip.address")

#: For so long addresses are collected for the fence. The kernel checks all of it at each change, so a large one waits.
_COLLECT_SECONDS, _COLLECT_SECONDS_PER_ADDRESS = 0.01, 0.00005
_LOWER_SECONDS, _FIRST_PAUSE_SECONDS = 1.0, 0.01  # how long to try to take an address off; pauses double
_EXPIRY_SECONDS = 2.0  # by how much the kernel may be late to remove an address: it looks about once a second
_ENDED = "the announcer has ended"


class AddressReconciler:
    """Owns the states of the held addresses, and plans the turns that bring the kernel in line with them.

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
        self._devices, self._owned_addresses, self._kernel = devices, owned_addresses, kernel
        self._offset = time.monotonic() - current_time()  # trio's clock has another origin
        self._held: dict[IPAddress, Held] = {}  # RAISING, UP or MISSING; a newer one replaces one of the same address
        self._in_state: dict[State, dict[Held, None]] = {State.RAISING: {}, State.MISSING: {}, State.LOWERING: {}}
        self._to_put: dict[Held, None] = {}  # with the next turn
        self._to_move: list[Held] = []  # to the end of the list of their device, some with each turn
        self._silenced: WeakSet[Tenure] = WeakSet()
        self._is_check_due, self._has_guards = True, Event()
        self.fence = FenceState(table, unfenced)
        self.guards = Guards(lambda: self._has_guards.set())
        self._thread = KernelThread(kernel, self._renewal_failed)
        self._turns = Turns(self._thread, self._plan, self._has_requests, self._due_at)
        self._groups = HeldGroups(self._thread, is_fenced=bool(table), offset=self._offset, wake=self._turns.wake)
        self._health = HealthReports(devices, self.fence, self._groups, self._held.values())
        self._lifetimes = Lifetimes(renew_seconds, None if unfenced else self._lives_until)

    async def run(self) -> None:
        """Carry out the requested changes in the kernel, and repair them, until cancelled."""
        stop_listening = self._devices.listen(self._on_event)
        try:
            async with create_task_group() as tg:
                tg.start_soon(self._thread.run)
                tg.start_soon(self._collect_guards)
                tg.start_soon(self._check)
                tg.start_soon(self._health.queue.run)
                await self._turns.run()
        finally:
            stop_listening()
            for held in self._held.values():
                held.problem = held.problem or _ENDED
            for held in tuple(self._in_state[State.LOWERING]):
                self._note_lowered(held, held.problem or _ENDED)  # it is taken off when the instance closes
            self._turns.stop()
            self.guards.stop()
            self._groups.stop()

    # The way in

    def holds(self, address: IPAddress) -> bool:
        """Return whether an address is RAISING, UP or MISSING."""
        return address in self._held

    def list_held(self, tenures: Container[Tenure] | None = None) -> list[IPAddress]:
        """Return the addresses that are RAISING, UP or MISSING; in some tenures, or in any."""
        return [address for address, held in self._held.items() if tenures is None or held.tenure in tenures]

    def find_raising(self, address: IPAddress) -> Held | None:
        """Return the address if a batch has raised it, and its task has not come yet."""
        held = self._held.get(address)
        return held if held is not None and held.state is State.RAISING else None

    async def raise_batch(self, batch: Sequence[Held]) -> None:
        """Try once to put addresses on their devices, in one turn; `Held.problem` says why that failed.

        This is the only way up. An address that failed stays RAISING: pass it again, or `abandon` it.
        """
        for held in batch:
            if held.state is State.WANTED and held.tenure not in self._silenced:
                self._held[held.vip.address] = held
                self._move(held, State.RAISING)
                self._groups.join(held.tenure)
                self._health.follow_link(held.place.index)
            self._to_put[held] = None
        await self._turns.flush()
        for held in batch:
            if held.state is not State.RAISING:
                held.problem = OVER

    def is_link_down(self, held: Held) -> bool:
        """Return whether the only problem of an address is its link: it may then be held, and wait for the link."""
        return held.problem == self._health.link_trouble(held.place.index)

    def enter(self, held: Held, report: Callable[[Health], None]) -> None:
        """Keep a RAISING address on its device from now on, and report its health."""
        held.report = report
        self._move(held, State.MISSING if held.problem else State.UP)
        self._health.report(held)

    def is_holding_on(self, index: int) -> bool:
        """Return whether any address is held on the device of that index."""
        return any(held.place.index == index for held in self._held.values())

    def move_to_end(self, addresses: Iterable[IPAddress]) -> None:
        """Take held addresses off and put them back in the same turn, so that their device lists them last."""
        self._to_move = [self._held[address] for address in addresses if address in self._held]
        self._turns.start()

    def adopt(self, places: Collection[Place]) -> None:
        """Go on with addresses that the process before this one put up, and left as they are."""
        self._owned_addresses.add(places)
        self._kernel.adopt(places)
        self._groups.inherited.update(place.group for place in places)

    # The way out

    def abandon(self, vip: VirtualIP) -> None:
        """Take an address off soon if it is RAISING: no task will come for it."""
        if (held := self.find_raising(vip.address)) is not None and held.vip == vip:
            self._queue_lowering(held)
            self._turns.wake()

    async def silence(self, tenures: Collection[Tenure]) -> bool:
        """Close the fence for these tenures, and raise nothing in them any more; return whether all is silent.

        Without a working fence their addresses are taken off before this returns.
        """
        tenures = set(tenures)
        self._silenced.update(tenures)
        leaving = [held for held in self._held.values() if held.tenure in tenures]
        for held in leaving:
            (self._queue_lowering if held.state is State.RAISING else self._release)(held)
        for tenure in tenures:
            self._groups.lower(tenure)
        await self._turns.flush()
        if self.fence.problem:
            await self._lower(leaving)
            return all(held.state is State.GONE for held in leaving)
        return True

    async def withdraw(self, held: Held) -> None:
        """Take an address off, and close the fence if no other needs it; `Held.problem` says why that failed.

        Behind a fence this gives up after _LOWER_SECONDS. Without one it gives up only after the address's lifetime,
        because the caller then lets another node take over.
        """
        give_up_at, pause, logged, is_fenced = current_time() + _LOWER_SECONDS, _FIRST_PAUSE_SECONDS, "", True
        while True:
            await self._lower([held])
            dies_at = self._lives_until(held)
            if held.problem and dies_at < current_time() and not self._devices.has(held.place.index, held.vip.address):
                self._note_lowered(held, "")  # its lifetime has run out
                self._owned_addresses.remove([held.place.address], self._held)
            if held.state is State.GONE:
                held.problem = ""
                return
            if held.problem != logged:
                logged = held.problem
                _logger.warning("withdrawing vip=%s address=%s: %s", held.vip.name, held.vip.address, logged)
            is_fenced = is_fenced and not self.fence.problem  # a fence that failed once may be open
            left = (give_up_at if is_fenced else max(give_up_at, dies_at + _EXPIRY_SECONDS)) - current_time()
            if left <= 0 or (self._turns.is_over and is_fenced):
                return
            await sleep(min(pause, left))
            pause = min(2 * pause, CHECK_SECONDS)

    def take_off(self, places: Collection[Place]) -> None:
        """Take off the adopted addresses that are not held here."""
        unused = tuple(place for place in places if place.address not in self._held)
        if unused and not self._turns.is_over:
            addresses = [place.address for place in unused]
            self._thread.carry_out(Work(lower=unused), lambda _: self._owned_addresses.remove(addresses, self._held))

    @asynccontextmanager
    async def paused_for_upgrade(self, seconds: float) -> AsyncGenerator[Mapping[str, object]]:
        """Keep addresses and fence as they are for `seconds` without this process, while the body runs.

        Yields the state for the next process.

        :raises AnnounceError: when that cannot be promised now.
        """
        async with self._turns.paused():
            answer: Latest[Mapping[str, object] | str | None] = Latest(None)
            renew_again = self._thread.hand_over(seconds, answer.set)
            try:
                state = await answer.wait_until(lambda said: said is not None)
                if not isinstance(state, Mapping):
                    raise AnnounceError(f"the addresses cannot be handed over to another version: {state}")
                yield state
            finally:
                renew_again()

    # States

    def _move(self, held: Held, state: State) -> None:
        """Change the state of an address. No other code does."""
        if held.state in self._in_state:
            del self._in_state[held.state][held]
        held.state = state
        if state in self._in_state:
            self._in_state[state][held] = None

    def _is_current(self, held: Held) -> bool:
        return self._held.get(held.vip.address) is held

    def _release(self, held: Held) -> None:
        self._groups.leave(held.tenure)
        if self._is_current(held):
            del self._held[held.vip.address]
        self._move(held, State.RELEASED)

    def _queue_lowering(self, held: Held) -> None:
        if held.state is State.WANTED:
            self._move(held, State.GONE)
        elif held.state is State.RAISING or held.is_entered:
            self._release(held)
        if held.state is State.RELEASED and self._turns.is_over:
            held.problem = held.problem or _ENDED
        elif held.state is State.RELEASED:
            held.lowered = Event()
            self._move(held, State.LOWERING)

    async def _lower(self, batch: Collection[Held]) -> None:
        """Try once to take addresses off; each is GONE or RELEASED afterwards."""
        for held in batch:
            self._queue_lowering(held)
        if self._in_state[State.LOWERING]:
            self._turns.start()
        for held in batch:
            if held.state is State.LOWERING and held.lowered is not None:
                await held.lowered.wait()

    def _note_lowered(self, held: Held, problem: str) -> None:
        held.problem = problem
        self._move(held, State.RELEASED if problem else State.GONE)
        if held.lowered is not None:
            held.lowered.set()

    # Turns

    def _has_requests(self) -> bool:
        return bool(self._to_put or self._to_move or self._in_state[State.LOWERING])

    def _due_at(self) -> float:
        """Return when the next renewal of lifetimes, or the next report of a link, is due."""
        return min(self._lifetimes.due_at if self._held else math.inf, self._health.due_at)

    def _lives_until(self, held: Held) -> float:
        """Return when an address is gone by itself, unless it is renewed; in the event loop's time."""
        return self._kernel.lives_until(held.place) - self._offset

    async def _collect_guards(self) -> None:
        """Collect new addresses for the fence: at the start thousands come one after the other."""
        while True:
            await self._has_guards.wait()
            self._has_guards = Event()
            await sleep(_COLLECT_SECONDS + _COLLECT_SECONDS_PER_ADDRESS * self.guards.count)
            self._turns.wake()

    async def _check(self) -> None:
        """Retry failed work, and do the due work, now and then. Without any, the thread alone checks the fence."""
        while True:
            await sleep(CHECK_SECONDS)
            is_unsettled = self._in_state[State.MISSING] or self._in_state[State.RAISING]
            if is_unsettled or self.fence.problem or self._groups.shut or self._due_at() <= current_time():
                self._is_check_due = True
                self._turns.wake()
            else:
                self._thread.renew()

    def _plan(self) -> Plan:
        now, missing = current_time(), self._in_state[State.MISSING]
        check, self._is_check_due = self._is_check_due, False
        if check or self.fence.problem:  # until then the fence keeps them silent
            for held in [held for held in self._in_state[State.RAISING] if held.tenure.valid_until <= now]:
                if held not in self._to_put:  # the thread refuses those, and its answer says why
                    self._queue_lowering(held)
        before = self._health.troubles()
        self._health.step_links(now)
        moving = self._next_to_move()
        self._to_put.update(dict.fromkeys(moving))
        putting, self._to_put = [held for held in self._to_put if self._is_current(held)], {}
        lowering = self._next_to_lower()
        for held in lowering:
            self._groups.lower(held.tenure)
        refresh = [held for held in self._lifetimes.take_due(now, self._held.values()) if self._is_current(held)]
        named = {held.place.group for held in (*refresh, *missing)}
        turn = self._groups.plan(now, {held.place.group for held in putting}, named)
        if check:
            groups = {held.place.group for held in missing} & turn.until.keys()
            turn.renew.update(turn.fence_keys.get(group, group) for group in groups)
        putting += [  # a missing address is put back whenever the fence of its group is renewed
            held
            for held in (missing.keys() - putting if missing else ())
            if turn.fence_keys.get(held.place.group, held.place.group) in turn.renew
        ]
        putting = self._without_downed(putting)
        guard, unguard = self.guards.next_changes(BATCH if self._held else None)
        work = Work(
            guard=guard,
            unguard=unguard,
            parked=self.guards.take_parked(),
            close=turn.close,
            lower=tuple(held.place for held in (*lowering, *(held for held in moving if held in putting))),
            owned=self._owned_addresses.add(held.place for held in putting),
            until=turn.until,
            renew=frozenset(turn.renew),
            fence_keys=turn.fence_keys,
            put=tuple(held.place for held in putting),
            refresh=tuple(held.place for held in refresh),
            check=check and self.fence.has_tables,
        )
        return Plan(work, partial(self._finish, work, putting, lowering, before))

    def _next_to_move(self) -> list[Held]:
        waiting = [held for held in self._to_move if self._is_current(held) and not held.problem]
        self._to_move = waiting[PER_TURN:]
        return waiting[:PER_TURN]

    def _next_to_lower(self) -> list[Held]:
        """Return the addresses to take off in this turn: all, unless the fence keeps the rest silent."""
        waiting, lowering = self._in_state[State.LOWERING], list[Held]()
        while waiting and not lowering:
            for held in tuple(islice(waiting, None if self.fence.problem else PER_TURN)):
                newer = self._held.get(held.vip.address)
                if newer is not None and newer.place.index == held.place.index:
                    self._note_lowered(held, "")  # this node leads again, and raised it before the last tenure let go
                else:
                    lowering.append(held)
        return lowering

    def _without_downed(self, putting: list[Held]) -> list[Held]:
        """Put nothing on a device that is switched off: an IPv6 address would not work when it is switched on."""
        for index in {held.place.index for held in putting}:
            device = self._devices.device(index)
            if device is not None and device.is_up:
                continue
            downed = [held for held in putting if held.place.index == index]
            putting = [held for held in putting if held.place.index != index]
            for held in downed:
                held.problem = device.trouble if device is not None else f"the device {held.place.device} is gone"
            self._health.queue.queue_reports(downed, may_pass=False)
        return putting

    def _finish(self, work: Work, put: list[Held], lowered: list[Held], before: Troubles, outcome: Outcome) -> None:
        self.guards.done()
        if work:
            self._groups.note_opened(work.renew, outcome.opened, work.until)
            self.fence.note_outcome(outcome, was_checked=work.check)
        for held in put:
            problem = outcome.failed.get(held.place.address, "") if outcome.failed else ""
            if held.is_entered and problem and problem != held.problem:
                _logger.warning("missing vip=%s: %s", held.vip.name, problem)
            elif not problem and held.state is State.MISSING:
                _logger.info("restored vip=%s", held.vip.name)
            held.problem, held.put_in_reading = problem, self._devices.readings
            if held.is_entered:
                self._move(held, State.MISSING if problem and self._is_current(held) else State.UP)
        for held in lowered:
            self._note_lowered(held, outcome.still_up.get(held.place.address, ""))
        self._owned_addresses.remove((held.place.address for held in lowered if not held.problem), self._held)
        self._health.report_changes(before, put)

    def _renewal_failed(self, outcome: Outcome) -> None:
        """Renew all groups once more, in a turn: one of them is closed, or all are."""
        before = self._health.troubles()
        self.fence.note_outcome(outcome, was_checked=False)
        self._health.report_changes(before, ())
        self._groups.reopen(outcome.opened)

    # The kernel's events

    def _on_event(self, event: AddressEvent | Device | None) -> None:
        """Check the held addresses after an event of the kernel about an address or a device."""
        if isinstance(event, AddressEvent):
            held = self._held.get(event.address)
            is_gone = event.is_gone and not self._devices.has(event.ifindex, event.address)
            if held is not None and held.is_entered and event.ifindex == held.place.index and is_gone:
                self._restore(held, "somebody removed it")
            return
        for held in tuple(self._held.values()):
            if event is None or event.ifindex == held.place.index or event.name == held.place.device:
                self._check_device(held)
        self._turns.wake()

    def _check_device(self, held: Held) -> None:
        """Check whether the device of a held address is there, and whether the address is on it."""
        place = held.place
        device = self._devices.device(place.index) or self._devices.device_named(place.device)
        if device is None:
            held.problem = f"this machine has no device {place.device} any more"
            if held.is_entered:
                self._move(held, State.MISSING)
            return
        if device.ifindex != place.index:
            self._health.follow_link(device.ifindex, instead_of=place.index)
            held.place = evolve(place, index=device.ifindex, device=device.name)
        elif device.name != place.device:
            held.rename(device.name, device.other_names)
            self._put_again(held)  # which records where it is, for leftovers to be known
        if held.is_entered and not self._devices.has(device.ifindex, held.place.address):
            self._restore(held, "it is gone from its device")

    def _restore(self, held: Held, why: str) -> None:
        """Put a missing address back at once. Only a failure of that makes this node less fit."""
        if held.put_in_reading != self._devices.readings:  # or the event may be of the tenure before
            if held.state is State.UP and held.tenure.remaining_seconds > 0:
                _logger.warning(
                    "missing vip=%s address=%s device=%s: %s", held.vip.name, held.vip.address, held.place.device, why
                )
            self._move(held, State.MISSING)
        self._put_again(held)

    def _put_again(self, held: Held) -> None:
        self._to_put[held] = None
        self._turns.start()
