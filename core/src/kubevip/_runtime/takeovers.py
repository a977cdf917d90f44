"""Raises and silences addresses. Every address goes this way, in a batch with all others that move at the same moment.

In: the listeners listen, each announcer raises the batch (`kubevip.abc.SupportsBatches`), the listeners relay. Then the
queue wakes the task of each address, which enters `announce` to hold it, and reports.

Out: the announcers silence the batch, and the election may release. Then the queue wakes the task of each address,
which closes its listeners and leaves `announce`.

The tasks need half a millisecond each; with a thousand, the network would else wait for the last one.
"""

from __future__ import annotations

import logging
import math
from collections import defaultdict
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from typing import TYPE_CHECKING

from anyio import CancelScope, Event, Lock, create_task_group, current_time
from attrs import define, field

from kubevip._contract.toolbox import sizes
from kubevip._contract.toolbox.turns import in_turns
from kubevip._plugins.abilities import supports
from kubevip._runtime.leadership.expiries import Expiries
from kubevip._runtime.leadership.summary import Summary
from kubevip._runtime.slot import Slot
from kubevip.abc import SupportsBatches

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Collection, Generator, Iterable, Sequence

    from anyio.abc import TaskGroup

    from kubevip._contract.desired import VirtualIP
    from kubevip._contract.tenure import Tenure
    from kubevip._runtime.bound_listeners import BoundListeners
    from kubevip._runtime.work_queue import WorkQueue
    from kubevip.abc import Announcer

logger = logging.getLogger("kubevip.takeover")


class _OneByOne:
    """The adapter for announcers that have only `announce`: it leaves each address of a batch to the address's task."""

    async def raise_all(self, led: Sequence[tuple[VirtualIP, Tenure]]) -> Collection[str]:
        return ()

    async def silence_all(self, tenures: Collection[Tenure]) -> bool:
        return False


_ONE_BY_ONE = (_OneByOne(),)


def as_batches(announcers: Sequence[Announcer]) -> tuple[SupportsBatches, ...]:
    """Return the announcers of an address for batches. One adapter stands for all if one lacks them: order counts."""
    batching = tuple(it for it in announcers if supports(it, SupportsBatches))
    return batching if len(batching) == len(announcers) else _ONE_BY_ONE


@define(kw_only=True, eq=False)
class ReadyAddress:
    """A virtual IP whose announcers are open and prepared, and its listeners."""

    vip: VirtualIP
    announcers: tuple[SupportsBatches, ...]
    listeners: BoundListeners
    tenure: Slot[Tenure] = field(factory=Slot["Tenure"])
    """The tenure in which its task is to hold it."""
    raised_in: Tenure | None = None
    """The last tenure in which all announcers raised it."""
    raised_at: Sequence[float] = ()
    """The time at which each announcer had raised it."""


_Led = tuple[ReadyAddress, "Tenure"]


class Takeovers:
    """Knows the ready addresses and the tenures of this node, and moves the addresses while `running`.

    :param adopting: the announcers that took over addresses in an upgrade, which may be up before they are ready here.
    """

    def __init__(self, queue: WorkQueue, adopting: Collection[SupportsBatches] = ()) -> None:
        self.expiries: Expiries | None = None
        """The timers that all groups share, while this is running."""
        self._queue, self._adopting, self._summary = queue, adopting, Summary()
        self._ready: defaultdict[str, dict[ReadyAddress, None]] = defaultdict(dict)  # by group
        self._tenures: dict[str, Tenure] = {}  # by group
        self._to_raise: dict[ReadyAddress, Tenure] = {}
        self._to_silence: list[Tenure] = []
        self._silencing: dict[str, dict[Tenure, Event]] = {}  # by group: ended tenures whose addresses may still answer
        self._has_raising, self._has_silencing = Event(), Event()
        self._is_raising, self._rests_until = False, -math.inf

    @property
    def rest_seconds(self) -> float:
        """For how long the next holder may still be raising the addresses that were silenced here."""
        return max(self._rests_until - current_time(), 0.0)

    @asynccontextmanager
    async def running(self) -> AsyncGenerator[None]:
        """Work while the body runs, also after a cancellation: a body that unwinds gives addresses away."""
        scope = CancelScope(shield=True)

        async def work() -> None:
            with scope:
                async with create_task_group() as tasks:
                    self.expiries = Expiries(tasks)
                    tasks.start_soon(self._queue.run)
                    tasks.start_soon(self._summary.run)
                    tasks.start_soon(self._keep_silencing, tasks)
                    await self._keep_raising(tasks)

        async with create_task_group() as tg:
            tg.start_soon(work)
            try:
                yield
            finally:
                scope.cancel()

    @contextmanager
    def ready(self, address: ReadyAddress) -> Generator[None]:
        """Raise an address in each tenure of its group while the body runs, beginning with the current one."""
        group = address.vip.group
        self._ready[group][address] = None
        self._ask_to_raise(group, [address])
        try:
            yield
        finally:
            self._to_raise.pop(address, None)
            del self._ready[group][address]
            if not self._ready[group]:
                del self._ready[group]

    def begin(self, tenure: Tenure) -> None:
        """Raise the addresses of a group that this node leads from now on."""
        self._tenures[tenure.group] = tenure
        self._sum_up_group(tenure, is_taking=True)
        for address in self._ready.get(tenure.group, ()):
            address.listeners.stop_waiting()  # they may still be closing, if a lease has lapsed and is back
        self._ask_to_raise(tenure.group, self._ready.get(tenure.group, ()))

    def end(self, tenure: Tenure) -> None:
        """Silence the addresses of a tenure that has ended."""
        del self._tenures[tenure.group]
        self._sum_up_group(tenure, is_taking=False)
        if tenure.group in self._ready or self._adopting:
            self._silencing.setdefault(tenure.group, {})[tenure] = Event()
            self._to_silence.append(tenure)
            self._has_silencing.set()

    async def wait_until_silent(self, group: str) -> None:
        """Return, also under cancellation, when no address answers any more for an ended tenure of the group."""
        while ended := self._silencing.get(group):
            with CancelScope(shield=True):  # bounded by the grace of each announcer
                await next(iter(ended.values())).wait()

    def _sum_up_group(self, tenure: Tenure, *, is_taking: bool) -> None:
        if len(self._ready) > sizes.FEW:
            self._summary.add_group(tenure.group, is_taking=is_taking)

    # In

    def _ask_to_raise(self, group: str, addresses: Collection[ReadyAddress]) -> None:
        """Put addresses into the next batch, if their group is led and its last tenure is silent."""
        if addresses and group in self._tenures and group not in self._silencing:
            self._to_raise |= dict.fromkeys(addresses, self._tenures[group])
            self._has_raising.set()
            if not self._is_raising:
                self._is_raising = True
                self._queue.pause_deferred(math.inf)

    async def _keep_raising(self, tasks: TaskGroup) -> None:
        async def raise_slow(slow: Sequence[_Led]) -> None:
            left_out = await self._raise(slow, len(slow))  # together, as all of them wait for probes
            self._queue.call_now_or_soon(partial(self._start_holding, *each) for each in left_out)

        while True:
            await self._has_raising.wait()
            self._has_raising = Event()
            led, self._to_raise = list(self._to_raise.items()), {}  # one decision is reported in one turn
            if slow := await self._raise(led, sizes.BATCH):
                tasks.start_soon(raise_slow, slow)
            if not self._has_raising.is_set():
                self._is_raising = False
                next_part_seconds = sizes.BETWEEN_PARTS_SECONDS if self._queue.has_backlog else 0.0
                self._queue.pause_deferred(max(next_part_seconds, self.rest_seconds))

    async def _raise(self, led: Sequence[_Led], at_once: int) -> list[_Led]:
        """Raise addresses, so many at once, and let their listeners relay; return the addresses that are left out."""
        began = current_time()
        by_announcers: defaultdict[tuple[SupportsBatches, ...], list[_Led]] = defaultdict(list)
        for address, tenure in led:
            by_announcers[address.announcers].append((address, tenure))
        for announcers, some in by_announcers.items():
            try:
                await self._raise_in_stages(announcers, some, at_once)
            except Exception:  # a mistake in a plugin; its `announce` may still work
                logger.exception("addresses cannot be raised in one go")
        raised = [(address, tenure) for address, tenure in led if address.raised_in is tenure]
        self._summary.add_addresses(len(raised), began, is_taking=True)
        # Last, as it takes longest: clients can connect already, and wait in the queues of the sockets.
        async for address, tenure in in_turns(each for each in raised if each[0].listeners.has_any):
            address.listeners.relay_for(tenure)
        self._queue.call_later(partial(self._start_holding, *each) for each in raised)
        return [(address, tenure) for address, tenure in led if address.raised_in is not tenure]

    async def _raise_in_stages(self, announcers: Sequence[SupportsBatches], led: Sequence[_Led], at_once: int) -> None:
        """Let the listeners listen, then pass the addresses from one announcer to the next.

        While the first addresses are with the second announcer, the next ones are with the first.
        """
        stages = [(announcer, Lock(fast_acquire=True)) for announcer in announcers]

        async def pass_stages(some: Sequence[_Led], times: list[float], end: int) -> Sequence[_Led]:
            for announcer, turn in stages[len(times) : end]:
                async with turn:
                    names = await announcer.raise_all([(address.vip, tenure) for address, tenure in some])
                times.append(current_time())
                some = [(address, tenure) for address, tenure in some if address.vip.name in names]
            return some

        async def finish(some: Sequence[_Led], times: list[float]) -> None:
            for address, tenure in await pass_stages(some, times, len(stages)):
                address.raised_in, address.raised_at = tenure, times

        async with create_task_group() as tg:
            async for start in in_turns(range(0, len(led), at_once), 1):
                now, times = current_time(), list[float]()
                listening = [
                    (address, tenure)
                    for address, tenure in led[start : start + at_once]
                    if self._is_wanted(address, tenure) and tenure.valid_until > now
                    if address.listeners.listen_at_once(tenure)
                ]
                if listening:
                    tg.start_soon(finish, await pass_stages(listening, times, 1), times)

    def _is_wanted(self, address: ReadyAddress, tenure: Tenure) -> bool:
        """Return whether an address is still ready, and the tenure has not ended. It may have run out all the same."""
        return self._tenures.get(tenure.group) is tenure and address in self._ready.get(tenure.group, ())

    def _start_holding(self, address: ReadyAddress, tenure: Tenure) -> None:
        if self._is_wanted(address, tenure):
            address.tenure.put(tenure)

    # Out

    async def _keep_silencing(self, tasks: TaskGroup) -> None:
        while True:
            await self._has_silencing.wait()
            self._has_silencing = Event()
            tenures, self._to_silence = self._to_silence, []
            failed = await self._silence(tenures)
            slow: list[tuple[Tenure, Sequence[ReadyAddress]]] = []
            for tenure in tenures:
                addresses = tuple(self._ready.get(tenure.group, ()))
                self._queue.call_later(partial(self._stop_holding, it, tenure, tasks) for it in addresses)
                if failed and (loud := [it for it in addresses if failed & {*it.announcers, *self._adopting}]):
                    slow.append((tenure, loud))
                else:
                    self._note_silent(tenure)
            self._queue.call_now_or_soon(partial(tasks.start_soon, self._withdraw, *each) for each in slow)

    async def _silence(self, tenures: Sequence[Tenure]) -> set[SupportsBatches]:
        """Silence the addresses of these tenures; return the announcers that cannot promise it."""
        began, failed = current_time(), set[SupportsBatches]()
        addresses = [address for tenure in tenures for address in self._ready.get(tenure.group, ())]
        announcers = dict.fromkeys(it for address in addresses for it in address.announcers)
        for announcer in dict.fromkeys((*reversed(announcers), *self._adopting)):
            try:
                if not await announcer.silence_all(tenures):
                    failed.add(announcer)
            except Exception:  # a mistake in a plugin; its `announce` may still withdraw
                logger.exception("addresses cannot be silenced in one go")
                failed.add(announcer)
        if not failed:
            self._summary.add_addresses(len(addresses), began, is_taking=False)
        if len(addresses) > sizes.FEW or any(it.valid_until > began for it in tenures):  # a few lost ones go at once
            needed = sizes.REST_SECONDS_PER_ADDRESS * len(addresses) + sizes.REST_SECONDS_PER_GROUP * len(tenures)
            self._rests_until = max(self._rests_until, began + sizes.REST_SECONDS + needed)
        if not self._is_raising:
            self._queue.pause_deferred(self.rest_seconds)
        return failed

    async def _withdraw(self, tenure: Tenure, addresses: Iterable[ReadyAddress]) -> None:
        """Wait until the tasks have withdrawn the addresses that no batch could silence."""
        async for address in in_turns(addresses):
            address.tenure.put(None)
        for address in addresses:
            await address.tenure.unwound()
            await address.listeners.close()  # the task may have had no turn in this tenure
        self._rests_until = max(self._rests_until, current_time() + sizes.REST_SECONDS)
        self._note_silent(tenure)

    def _note_silent(self, tenure: Tenure) -> None:
        tenure._move(-math.inf)  # others may lead from now on: no announcer here may defend the addresses
        ended = self._silencing[tenure.group]
        ended.pop(tenure).set()
        if not ended:
            del self._silencing[tenure.group]
            self._ask_to_raise(tenure.group, self._ready.get(tenure.group, ()))

    def _stop_holding(self, address: ReadyAddress, ended: Tenure, tasks: TaskGroup) -> None:
        if address.tenure.content.value is ended:
            address.tenure.put(None)
        if address.listeners.unattended_in is ended:
            tasks.start_soon(address.listeners.close_unattended, ended)
