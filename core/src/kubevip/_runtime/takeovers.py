"""Addresses that are taken over, or given away, at the same moment: first in one go all that the network sees.

Each address has a task of its own, which opens listeners, enters announcers, reports and writes the log. For a thousand
that is a second of work, and the network would wait for the last of them. So where announcers can
(`kubevip.abc.SupportsBatches`), they first raise or silence all addresses of all groups that one decision moved. The
tasks follow, some in each turn of the event loop, and find their work done.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING

from anyio import Event, Lock, create_task_group, current_time, sleep
from attrs import define

from kubevip._contract.toolbox.turns import in_turns
from kubevip._runtime.chores import Chores
from kubevip._runtime.leadership.expiries import Expiries
from kubevip._runtime.leadership.summary import FEW, Summary

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterable, Sequence

    from anyio.abc import TaskGroup

    from kubevip._contract.desired import VirtualIP
    from kubevip._contract.tenure import Tenure
    from kubevip._runtime.bound_listeners import BoundListeners
    from kubevip.abc import SupportsBatches

logger = logging.getLogger("kubevip.takeover")

#: So many addresses go from one announcer to the next at a time: while the first are announced, more are put up.
ADDRESSES_AT_ONCE = 128

#: For so long addresses that get ready one after the other are collected.
COLLECT_SECONDS = 0.02

#: For so long after everything is silent here its connections are left alone: clients that are told to connect again
#: then find the next holder.
RESET_SECONDS = 0.05

#: The next holder needs about so much longer for each address, and for each group.
SECONDS_PER_ADDRESS, SECONDS_PER_GROUP = 0.00015, 0.0003


@define(kw_only=True, eq=False)
class ReadyAddress:
    """A virtual IP whose announcers are open and ready for it, and its listeners."""

    vip: VirtualIP
    announcers: tuple[SupportsBatches, ...]
    listeners: BoundListeners
    raised_in: Tenure | None = None
    """The tenure in which all announcers raised it last, together with others."""
    raised_at: Sequence[float] = ()
    """When each of them had done that."""
    attempt: _Attempt | None = None
    """The last request by which it was to be raised together with others."""

    def listen_at_once(self, tenure: Tenure) -> bool:
        """Have its listeners listen, unless a newer tenure asks for it; return whether they do."""
        return self.attempt is not None and self.attempt.tenure is tenure and self.listeners.listen_at_once(tenure)


#: An address that is ready, and the tenure in which it is to be raised.
_Led = tuple[ReadyAddress, "Tenure"]


@define(eq=False)
class _Attempt:
    """A request to raise addresses of a tenure; `waiting` are called in their turns when that was tried."""

    tenure: Tenure
    waiting: list[Callable[[], None]]
    is_done: bool = False

    def finish(self) -> None:
        self.is_done = True
        while self.waiting:
            self.waiting.pop(0)()

    async def wait(self) -> None:
        self.waiting.append((done := Event()).set)
        await done.wait()


class Takeovers:
    """Knows all addresses that are ready here. It works while `run` runs; without that every address is on its own."""

    def __init__(self) -> None:
        self._ready: defaultdict[str, dict[ReadyAddress, None]] = defaultdict(dict)  # by group
        self._count = 0
        self.heirs: list[SupportsBatches] = []
        """Announcers that the version before has left addresses: these may be up before they are ready here."""
        self.expiries: Expiries | None = None
        """The timers that all groups share, while `run` runs."""
        self._is_running = False
        self._begun: list[_Attempt] = []
        self._ended: list[tuple[Tenure, Callable[[bool], None]]] = []
        self._late: list[tuple[ReadyAddress, _Attempt]] = []
        self._has_begun, self._has_ended, self._has_late = Event(), Event(), Event()
        self._chores, self._summary = Chores(lambda: self.has_many), Summary()

    @property
    def quiet_seconds(self) -> float:
        """For how long the next holder of the addresses that were silenced here may still be raising them."""
        return self._chores.quiet_seconds

    @property
    def has_many(self) -> bool:
        """Whether there are so many addresses that each of them is not worth a line in the log."""
        return self._is_running and self._count > FEW

    @property
    def has_many_groups(self) -> bool:
        """Whether the addresses belong to so many groups that each of them is not worth a line in the log."""
        return self._is_running and len(self._ready) > FEW

    @contextmanager
    def ready(self, address: ReadyAddress) -> Generator[None]:
        """Count an address among those that can be raised in one go, while the body runs."""
        group = self._ready[address.vip.group]
        group[address] = None
        self._count += 1
        try:
            yield
        finally:
            self._count -= 1
            del group[address]
            if not group:
                self._ready.pop(address.vip.group, None)

    async def run(self) -> None:
        """Raise and silence what is asked for, until cancelled."""
        self._is_running = True
        try:
            async with create_task_group() as tg:
                self.expiries = Expiries(tg)
                tg.start_soon(self._keep_raising, tg)
                tg.start_soon(self._keep_catching_up, tg)
                tg.start_soon(self._chores.run)
                tg.start_soon(self._summary.run)
                tg.start_soon(self._keep_silencing, tg)
        finally:
            self._is_running, self.expiries = False, None
            while self._ended:
                self._ended.pop(0)[1](False)
            for attempt in (*self._begun, *(attempt for _, attempt in self._late)):
                attempt.finish()
            self._chores.finish()

    def call_in_turn(self, calls: Iterable[Callable[[], None]]) -> None:
        """Call each when there is time for work that the network does not wait for. Only while `run` runs."""
        self._chores.add(calls)

    def tell_people(self, group: str, tell: Callable[[], None]) -> None:
        """Call `tell()`: at once, or with many groups when the network has seen the takeover."""
        if self.has_many_groups:
            self._chores.add_news(group, tell)
        else:
            tell()

    def tell_people_now(self, group: str) -> None:
        """Tell the news of a group that still wait: people hear of a leadership before they hear of its addresses."""
        self._chores.tell_news(group)

    async def wait_for_turn(self) -> None:
        """Return when there is time for work that the network does not wait for."""
        if self._is_running:
            self.call_in_turn([(turn := Event()).set])
            await turn.wait()

    def raise_all(self, tenure: Tenure, tried: Callable[[], None]) -> None:
        """Have the addresses raised of a group that is led from now on; call `tried()` afterwards, in its turn."""
        if self._is_running:
            self._begun.append(_Attempt(tenure, [tried]))
            self._has_begun.set()
        else:
            tried()

    async def catch_up(self, address: ReadyAddress, tenure: Tenure) -> None:
        """Return when an address was tried together with others; at once, unless it or its task came out of turn."""
        if not self._is_running or tenure.remaining_seconds <= 0:
            return
        if address.attempt is None or address.attempt.tenure is not tenure:
            address.attempt = late = _Attempt(tenure, [])
            self._late.append((address, late))
            self._has_late.set()
            await late.wait()
        elif not address.attempt.is_done:
            await address.attempt.wait()
            await self.wait_for_turn()

    def silence_all(self, tenure: Tenure, tried: Callable[[bool], None]) -> None:
        """Have all silenced that `tenure` guarded; then tell `tried` whether the silence can be promised."""
        if self._is_running:
            self._ended.append((tenure, tried))
            self._has_ended.set()
        else:
            tried(False)

    async def _keep_raising(self, tasks: TaskGroup) -> None:
        while True:
            await self._has_begun.wait()
            self._has_begun = Event()
            begun, self._begun = self._begun, []  # all that one decision moved was told in one turn
            now = current_time()
            live = [each for each in begun if each.tenure.valid_until > now]
            if live and self.has_many_groups:
                self._summary.add_groups([each.tenure.group for each in live], is_taking=True)
            led: list[_Led] = []
            for each in live:
                for address in self._ready.get(each.tenure.group, ()):
                    if address.attempt is None or address.attempt.tenure is not each.tenure:
                        address.attempt = each
                        led.append((address, each.tenure))
            await self._raise_for(begun, led, tasks)

    async def _keep_catching_up(self, tasks: TaskGroup) -> None:
        while True:
            await self._has_late.wait()
            await sleep(COLLECT_SECONDS)
            self._has_late = Event()
            late, self._late = self._late, []
            led = [(address, each.tenure) for address, each in late]
            await self._raise_for([each for _, each in late], led, tasks)

    async def _raise_for(self, waiting: Sequence[_Attempt], led: Sequence[_Led], tasks: TaskGroup) -> None:
        """Raise addresses, then give those who wait their turns. Slow addresses hold up only their own tenures."""

        async def raise_slow() -> None:
            await _raise(slow, len(slow), self._summary)  # together, as all of them wait for the same
            self.call_in_turn(each.finish for each in waiting if each.tenure in delayed)

        with self._chores.put_off():
            slow = await _raise(led, ADDRESSES_AT_ONCE, self._summary)
        if delayed := {tenure for _, tenure in slow}:
            tasks.start_soon(raise_slow)
        self.call_in_turn(each.finish for each in waiting if each.tenure not in delayed)

    async def _keep_silencing(self, tasks: TaskGroup) -> None:
        def close_listeners(address: ReadyAddress, ended: Tenure) -> None:
            if self._is_running:
                tasks.start_soon(address.listeners.close_unattended, ended)

        while True:
            await self._has_ended.wait()
            self._has_ended = Event()
            ended, is_silent = tuple(self._ended), False
            tenures = [tenure for tenure, _ in ended]
            try:
                if self.has_many_groups:
                    self._summary.add_groups([tenure.group for tenure in tenures], is_taking=False)
                is_silent = await self._silence(tenures)
            except Exception:  # a mistake in a plugin; then each address is waited for
                logger.exception("addresses cannot be silenced in one go")
            del self._ended[: len(ended)]  # not sooner: `run` tells them if this is cancelled
            for _, tried in ended:
                tried(is_silent)
            self.call_in_turn(
                partial(close_listeners, address, tenure)
                for tenure in tenures
                for address in self._ready.get(tenure.group, ())
                if address.listeners.unattended_in is tenure
            )

    async def _silence(self, tenures: list[Tenure]) -> bool:
        """Return whether nothing of these tenures answers any more."""
        began = current_time()
        addresses = [address for tenure in tenures for address in self._ready.get(tenure.group, ())]
        announcers = dict.fromkeys(announcer for address in addresses for announcer in reversed(address.announcers))
        announcers |= dict.fromkeys(self.heirs)
        is_silent = bool(announcers) and all([await announcer.silence_all(tenures) for announcer in announcers])
        needed = SECONDS_PER_ADDRESS * len(addresses) + SECONDS_PER_GROUP * len(tenures)
        self._chores.keep_quiet(until=began + RESET_SECONDS + needed)
        if is_silent and self.has_many:
            self._summary.add_addresses(len(addresses), began, is_taking=False)
        return is_silent


async def _raise(led: Sequence[_Led], at_once: int, summary: Summary) -> list[_Led]:
    """Raise addresses, so many at once, and have their listeners relay; return those that are not up."""
    began = current_time()
    by_announcers: defaultdict[tuple[SupportsBatches, ...], list[_Led]] = defaultdict(list)
    for address, tenure in led:
        by_announcers[address.announcers].append((address, tenure))
    try:
        for announcers, some in by_announcers.items():
            await _raise_in_stages(announcers, some, at_once)
    except Exception:  # a mistake in a plugin; the task of each address goes the long way
        logger.exception("addresses cannot be raised in one go")
        return []
    missing = [(address, tenure) for address, tenure in led if address.raised_in is not tenure]
    summary.add_addresses(len(led) - len(missing), began, is_taking=True)
    # Last, as it takes longest: clients can connect already, and wait in the queues of the sockets.
    async for address, tenure in in_turns(each for each in led if each[0].listeners.has_any):
        if address.raised_in is tenure:
            address.listeners.relay_for(tenure)
    return missing


async def _raise_in_stages(announcers: Sequence[SupportsBatches], led: Sequence[_Led], at_once: int) -> None:
    """Have listeners listen, then addresses raised by one announcer after the other, and note it in each.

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
                if tenure.valid_until > now and address.listen_at_once(tenure)
            ]
            if listening:
                tg.start_soon(finish, await pass_stages(listening, times, 1), times)
