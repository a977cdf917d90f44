"""Keeps addresses on devices: hands requests to the kernel's thread, then renews, repairs and reports."""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Mapping
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

from anyio import Event, create_task_group, current_time, move_on_at, sleep
from attrs import evolve

from kubevip import Latest
from kubevip.errors import AnnounceError
from kubevip_announce_arp._sizes import BATCH, PER_TURN
from kubevip_announce_arp._upkeep.addresses import Place
from kubevip_announce_arp._upkeep.guards import FenceState, Guards, name_groups
from kubevip_announce_arp._upkeep.held import Held, Lifetimes
from kubevip_announce_arp._upkeep.held_groups import HeldGroups
from kubevip_announce_arp._upkeep.kernel import CHECK_SECONDS, Kernel, Outcome, Work
from kubevip_announce_arp._upkeep.kernel_thread import KernelThread
from kubevip_announce_arp._upkeep.reports import CarrierFilter, Reports, Troubles
from kubevip_netfilter.devices import AddressEvent

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Collection, Iterable
    from ipaddress import IPv4Network, IPv6Network

    from kubevip import IPAddress, Tenure, VirtualIP
    from kubevip_announce_arp._netlink.devices import Devices
    from kubevip_announce_arp._upkeep.owned import OwnedAddresses
    from kubevip_netfilter.devices import Device

_logger = logging.getLogger("kubevip.address")

#: For so long addresses are collected for the fence. The kernel checks all of it at each change, so a large one waits.
_COLLECT_SECONDS, _COLLECT_SECONDS_PER_ADDRESS = 0.01, 0.00005


class AddressReconciler:
    """Queues address changes for the kernel thread: `putting` and `lowering`, then `work`.

    :param kernel: makes the changes, in that thread.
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
        self._devices, self.owned_addresses, self._kernel = devices, owned_addresses, kernel
        self.fence = FenceState(table, unfenced)
        self.offset = time.monotonic() - current_time()  # trio's clock has another origin
        self.held: dict[IPAddress, Held] = {}
        self.missing: set[Held] = set()  # held, entered, and not on their devices
        self.unclaimed: dict[Held, None] = {}  # raised with others, and not announced yet
        self.putting: dict[Held, None] = {}
        self.lowering: dict[Held, None] = {}
        self.carriers: dict[int, CarrierFilter] = {}
        self.guards = Guards(lambda: self._guarding.set())
        self._thread = KernelThread(kernel, self._renewal_failed)
        self.held_groups = HeldGroups(
            self._thread, is_fenced=bool(table), offset=self.offset, wake=lambda: self._wake.set()
        )
        self._turns: list[Event] = []  # of the tasks that wait for the next work
        self._turns_in_progress: list[Event] = []  # of the tasks that wait for the current work
        self._is_working, self._idle = False, Event()  # of the thread
        self._in_progress: tuple[Held, ...] = ()  # the addresses that it works on, or will never get to
        self._idle.set()
        self._wake, self._guarding = Event(), Event()
        self.is_over = False
        self._is_check_due, self._sleeps_until = True, math.inf
        self._reports = Reports(self.report)
        self._lifetimes = Lifetimes(renew_seconds, None if unfenced else self.lives_until)

    def lives_until(self, held: Held) -> float:
        """Return when an address is gone by itself, unless it is renewed; in the event loop's time."""
        return self._kernel.lives_until(held.place) - self.offset

    async def run(self) -> None:
        """Carry out the requested changes in the kernel, and repair them, until cancelled."""
        stop_listening = self._devices.listen(self._on_event)
        try:
            async with create_task_group() as tg:
                tg.start_soon(self._thread.run)
                tg.start_soon(self._guard)
                tg.start_soon(self._check)
                tg.start_soon(self._reports.run)
                while True:
                    self._sleeps_until = self._due_at()
                    with move_on_at(self._sleeps_until):
                        await self._wake.wait()
                    self._wake = Event()
                    await self._idle.wait()
                    self.work()
        finally:
            stop_listening()
            self.is_over = True
            for held in (*self._in_progress, *self.putting, *self.lowering, *self.held.values()):
                held.problem = held.problem or "the announcer has ended"
                held.note_lowered()  # an address that is still up is taken off when the instance closes
            for turn in (*self._turns, *self._turns_in_progress):
                turn.set()
            self.guards.stop()
            self.held_groups.stop()

    @asynccontextmanager
    async def paused_for_upgrade(self, seconds: float) -> AsyncGenerator[Mapping[str, object]]:
        """Keep addresses and fence as they are for `seconds` without this process, while the body runs.

        Yields the state for the next process.

        :raises AnnounceError: when that cannot be promised now.
        """
        while self._is_working:
            await self._idle.wait()
        answer: Latest[Mapping[str, object] | str | None] = Latest(None)
        self._is_working, self._idle = True, Event()  # nothing else is handed to the thread
        go_on = self._thread.hand_over(seconds, answer.set)
        try:
            state = await answer.wait_until(lambda said: said is not None)
            if not isinstance(state, Mapping):
                raise AnnounceError(f"the addresses cannot be handed over to another version: {state}")
            yield state
        finally:
            go_on()
            self._is_working = False
            self._idle.set()
            self._wake.set()

    def adopt(self, places: Collection[Place]) -> None:
        """Go on with addresses that the process before this one put up, and left as they are."""
        self.owned_addresses.add(places)
        self._kernel.adopt(places)
        self.held_groups.inherited.update(place.group for place in places)

    def take_off(self, places: Collection[Place]) -> None:
        """Take off the adopted addresses that are not held here."""
        unused = tuple(place for place in places if place.address not in self.held)
        if unused and not self.is_over:
            addresses = [place.address for place in unused]
            self._thread.carry_out(
                Work(lower=unused), lambda outcome: self.owned_addresses.remove(addresses, self.held)
            )

    async def _guard(self) -> None:
        """Collect new addresses for the fence: at the start thousands come one after the other."""
        while True:
            await self._guarding.wait()
            self._guarding = Event()
            await sleep(_COLLECT_SECONDS + _COLLECT_SECONDS_PER_ADDRESS * self.guards.count)
            self._wake.set()

    async def _check(self) -> None:
        """Retry failed work, and do the due work, now and then.

        Without such work, the thread alone checks that the fence is there.
        """
        while True:
            await sleep(CHECK_SECONDS)
            has_failed = self.missing or self.unclaimed or self.fence.problem or self.held_groups.shut
            if has_failed or self._due_at() <= current_time():  # `run` may still wait for an older due time
                self._is_check_due = True
                self._wake.set()
            else:
                self._thread.renew()

    async def flush(self) -> None:
        """Return when all changes that are requested now were tried."""
        if self.is_over:
            return
        done = Event()
        self._turns.append(done)
        self.work()
        if not done.is_set():
            await done.wait()

    async def put_up(self, batch: Iterable[Held]) -> None:
        """Try once to put held addresses on their devices; `Held.problem` says why that failed."""
        self.putting.update(dict.fromkeys(batch))
        await self.flush()

    def hold(self, vip: VirtualIP, tenure: Tenure, device: Device, place: Place | None = None) -> Held:
        """Add an address to the held ones.

        :param place: made ahead of the takeover; used if it is still right.
        """
        subnet = self._subnet_to_route(vip, device)
        if place is None or (place.group, place.device, place.subnet) != (tenure.group, device.name, subnet):
            place = Place(
                address=vip.address, group=tenure.group, index=device.ifindex, device=device.name, subnet=subnet
            )
        held = self.held[vip.address] = Held(vip, tenure, place)
        self.held_groups.join(tenure)
        if device.ifindex not in self.carriers:
            self.carriers[device.ifindex] = CarrierFilter(device.trouble)
        return held

    def _subnet_to_route(self, vip: VirtualIP, device: Device) -> IPv4Network | IPv6Network | None:
        """Return the subnet that the address was written with, if its device is not in it by itself."""
        if vip.subnet is None or self._devices.machine().has_subnet_for(vip.address, device.name):
            return None
        return vip.subnet

    def let_go(self, held: Held) -> None:
        """Remove an address from the held ones, once."""
        if held.is_leaving:
            return
        held.is_leaving = True
        self.held_groups.leave(held.tenure)
        self.missing.discard(held)
        if self.held.get(held.vip.address) is held:
            del self.held[held.vip.address]

    def lower_unclaimed(self, held: Held) -> None:
        """Take an address off that a batch raised, and for which `announce` was not entered."""
        self.unclaimed.pop(held, None)
        self.let_go(held)
        self.lowering[held] = None
        self._wake.set()

    def enqueue(self, where: dict[Held, None], held: Held) -> None:
        """Add an address to `putting` or `lowering`, and start the work."""
        if self.is_over:
            held.problem = held.problem or "the announcer has ended"
            held.note_lowered()
        elif held not in where:
            where[held] = None
            self.work()

    def report(self, held: Held) -> None:
        """Report the health of an address, once `announce` is entered."""
        if not held.is_entered:
            return
        carrier = self.carriers.get(held.place.index)
        held.report_health(
            carrier.reported if carrier is not None else "",
            self.fence.problem,
            is_shut=self.held_groups.is_shut(held.tenure.group),
        )

    def work(self) -> None:
        """Hand the pending changes to the thread; while the thread is at work, they come afterwards."""
        if self._is_working:
            return
        now = current_time()
        if self._is_check_due or self.fence.problem:  # until then the fence keeps them silent
            for held in [held for held in self.unclaimed if held.tenure.valid_until <= now]:
                self.lower_unclaimed(held)
        turns, self._turns = self._turns, []
        before = self._troubles()
        for index, carrier in self.carriers.items():
            device = self._devices.device(index)
            carrier.step(now, device.trouble if device is not None else "gone")
        putting, self.putting = [held for held in self.putting if self._is_held(held)], {}
        lowering = self._next_to_lower()
        work = self._plan(now, putting, lowering)
        if not work:
            self.guards.done()
            self._report_health(before, putting)
            for turn in turns:
                turn.set()
            return
        self._is_working, self._idle = True, Event()
        self._in_progress, self._turns_in_progress = (*putting, *lowering), turns

        def done(outcome: Outcome) -> None:
            self._is_working, self._in_progress = False, ()
            self._idle.set()
            self.guards.done()
            self._apply_outcome(work, outcome, putting, lowering)
            self._report_health(before, putting)
            for turn in turns:
                turn.set()
            if self.putting or self.lowering or self._turns:
                self.work()
            elif self._due_at() < self._sleeps_until:
                self._wake.set()

        self._thread.carry_out(work, done)

    def _next_to_lower(self) -> list[Held]:
        """Take the next addresses out of `lowering`: all, unless the fence keeps the rest silent."""
        waiting, self.lowering, lowering = self.lowering, {}, list[Held]()
        for held in waiting:
            if len(lowering) >= PER_TURN and not (held.is_lowering or self.fence.problem):
                self.lowering[held] = None
            elif self._is_held_again(held):
                held.problem = ""
                held.note_lowered()
            else:
                lowering.append(held)
        return lowering

    def _troubles(self) -> Troubles:
        carriers = {index: carrier.reported for index, carrier in self.carriers.items()}
        return Troubles(carriers, self.fence.problem, self.held_groups.shut)

    def _report_health(self, before: Troubles, put: Iterable[Held]) -> None:
        """Report the health of the addresses that were put up; of all addresses, if a common trouble has changed."""
        now = self._troubles()
        if shut := now.shut - before.shut:
            _logger.warning("fence: group=%s is silent, it could not be opened in time; tried again", name_groups(shut))
        for held in put:
            self.report(held)
        if now != before:
            self._reports.queue_reports(self.held.values(), may_pass=now._replace(shut=before.shut) == before)

    def _plan(self, now: float, putting: list[Held], lowering: list[Held]) -> Work:
        for held in lowering:
            self.held_groups.lower(held.tenure)
        refresh = [held for held in self._lifetimes.take_due(now, self.held.values()) if self._is_held(held)]
        named = {held.place.group for held in (*refresh, *self.missing)}
        turn = self.held_groups.plan(now, {held.place.group for held in putting}, named)
        check, self._is_check_due = self._is_check_due, False
        if check:
            groups = {held.place.group for held in self.missing} & turn.until.keys()
            turn.renew.update(turn.fence_keys.get(group, group) for group in groups)
        putting += [
            held
            for held in self.missing.difference(putting)
            if turn.fence_keys.get(held.place.group, held.place.group) in turn.renew
        ]
        self._leave_out_downed(putting)
        guard, unguard = self.guards.next_changes(BATCH if self.held else None)
        return Work(
            guard=guard,
            unguard=unguard,
            parked=self.guards.take_parked(),
            close=turn.close,
            lower=tuple(held.place for held in lowering),
            owned=self.owned_addresses.add(held.place for held in putting),
            until=turn.until,
            renew=frozenset(turn.renew),
            fence_keys=turn.fence_keys,
            put=tuple(held.place for held in putting),
            refresh=tuple(held.place for held in refresh),
            check=check and not self.fence.unfenced,
        )

    def _apply_outcome(self, work: Work, outcome: Outcome, putting: list[Held], lowering: list[Held]) -> None:
        self.held_groups.note_opened(work.renew, outcome.opened, work.until)
        self.fence.note_outcome(outcome, was_checked=work.check)
        for held in putting:
            problem = outcome.failed.get(held.place.address, "") if outcome.failed else ""
            if held.is_entered and problem and problem != held.problem:
                _logger.warning("missing vip=%s: %s", held.vip.name, problem)
            elif not problem and held in self.missing:
                _logger.info("restored vip=%s", held.vip.name)
            held.problem, held.put_in_reading = problem, self._devices.readings
            if held.is_entered and self._is_held(held):
                (self.missing.add if problem else self.missing.discard)(held)
        for held in lowering:
            held.problem = outcome.still_up.get(held.place.address, "")
            held.note_lowered()
        self.owned_addresses.remove((held.place.address for held in lowering if not held.problem), self.held)

    def _renewal_failed(self, outcome: Outcome) -> None:
        """Renew all groups once more, as work: one of them is closed, or all are."""
        before = self._troubles()
        self.fence.note_outcome(outcome, was_checked=False)
        self._report_health(before, ())
        self.held_groups.reopen(outcome.opened)

    def _leave_out_downed(self, putting: list[Held]) -> None:
        """Put nothing on a device that is switched off: an IPv6 address would not work when it is switched on."""
        for index in {held.place.index for held in putting}:
            device = self._devices.device(index)
            if device is not None and device.is_up:
                continue
            downed = [held for held in putting if held.place.index == index]
            putting[:] = [held for held in putting if held.place.index != index]
            for held in downed:
                held.problem = device.trouble if device is not None else f"the device {held.place.device} is gone"
            self._reports.queue_reports(downed, may_pass=False)

    def _is_held_again(self, held: Held) -> bool:
        """Return whether an address is to stay: this node leads again, and raised it before the last tenure let go."""
        now = self.held.get(held.vip.address)
        return now is not None and now is not held and now.place.index == held.place.index

    def _is_held(self, held: Held) -> bool:
        return self.held.get(held.vip.address) is held

    def _due_at(self) -> float:
        """Return when the next renewal of lifetimes, or the next report of a link, is due."""
        refresh = self._lifetimes.due_at if self.held else math.inf
        return min(refresh, *(carrier.due_at for carrier in self.carriers.values()), math.inf)

    def _on_event(self, event: AddressEvent | Device | None) -> None:
        """Check the held addresses after an event of the kernel about an address or a device."""
        if isinstance(event, AddressEvent):
            held = self.held.get(event.address)
            is_gone = event.is_gone and not self._devices.has(event.ifindex, event.address)
            if held is not None and held.is_entered and event.ifindex == held.place.index and is_gone:
                self._restore_missing(held, "somebody removed it")
            return
        for held in self.held.values():
            if event is None or event.ifindex == held.place.index or event.name == held.place.device:
                self._check_device(held)
        self._wake.set()

    def _check_device(self, held: Held) -> None:
        """Check whether the device of a held address is there, and whether the address is on it."""
        place = held.place
        device = self._devices.device(place.index) or self._devices.device_named(place.device)
        if device is None:
            held.problem = f"this machine has no device {place.device} any more"
            self.missing.add(held)
            return
        if device.ifindex != place.index:
            self.carriers.pop(place.index, None)
            self.carriers.setdefault(device.ifindex, CarrierFilter(device.trouble))
            held.place = evolve(place, index=device.ifindex, device=device.name)
        elif device.name != place.device:
            held.rename(device.name, device.other_names)
            self.enqueue(self.putting, held)  # which records where it is, for leftovers to be known
        if held.is_entered and not self._devices.has(device.ifindex, held.place.address):
            self._restore_missing(held, "it is gone from its device")

    def _restore_missing(self, held: Held, why: str) -> None:
        """Put a missing address back at once. Only a failure of that makes this node less fit."""
        if held.put_in_reading == self._devices.readings:  # the event may be of the tenure before
            self.enqueue(self.putting, held)
            return
        if held not in self.missing and held.tenure.remaining_seconds > 0:
            _logger.warning(
                "missing vip=%s address=%s device=%s: %s", held.vip.name, held.vip.address, held.place.device, why
            )
        self.missing.add(held)
        self.enqueue(self.putting, held)
