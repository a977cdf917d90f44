"""Assigns virtual IPs to this node and silences them, in batches of all addresses that move at the same moment.

A group's `Campaign` calls `begin` and `end` for each tenure. Announcers do the work. To silence an address is to stop
it from answering, for example with a firewall rule, even if it is still on its interface.

When a tenure begins, the address's listeners start listening, each announcer assigns the batch
(`kubevip.abc.SupportsBatches`), and the listeners start relaying. Then the work queue wakes each address's own task
(`virtual_ip.py`), which enters `announce` to hold the address.

When a tenure ends, the announcers silence the batch, so that the election may release the lease. Then the work queue
wakes each address's task, which closes its listeners and leaves `announce`.

Batches exist because each task needs half a millisecond. With a thousand addresses, clients would otherwise wait half a
second for the last task. The work queue (`work_queue.py`) postpones all work that clients do not wait for.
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
from kubevip._runtime.reports.moves import BatchMoved, GroupQueued
from kubevip._runtime.slot import Slot
from kubevip.abc import SupportsBatches

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable, Collection, Generator, Iterable, Sequence

    from anyio.abc import TaskGroup

    from kubevip._contract.desired import VirtualIP
    from kubevip._contract.tenure import Tenure
    from kubevip._runtime.bound_listeners import BoundListeners
    from kubevip._runtime.reports.moves import MoveEvent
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
    """Return the batch interface of an address's announcers.

    If any announcer lacks it, one adapter replaces all of them, because the announcers must act in order.
    """
    batching = tuple(it for it in announcers if supports(it, SupportsBatches))
    return batching if len(batching) == len(announcers) else _ONE_BY_ONE


@define(kw_only=True, eq=False)
class ReadyAddress:
    """A virtual IP whose announcers are open and prepared, and its listeners."""

    vip: VirtualIP
    text: str
    """The address as the election knows it."""
    announcers: tuple[SupportsBatches, ...]
    listeners: BoundListeners
    tenure: Slot[Tenure] = field(factory=Slot["Tenure"])
    """The tenure in which the address's task should hold the address."""
    assigned_in: Tenure | None = None
    """The last tenure in which all announcers assigned the address."""
    assigned_at: Sequence[float] = ()
    """The time at which each announcer had assigned it."""


_Assignment = tuple[ReadyAddress, "Tenure"]


class AddressMover:
    """Tracks this node's ready addresses and tenures, and assigns and silences the addresses while `running`.

    :param adopting: the announcers that took over addresses in an upgrade, which may be up before they are ready here.
    :param report: receives the progress of each failover, for the log.
    """

    def __init__(
        self,
        queue: WorkQueue,
        adopting: Collection[SupportsBatches] = (),
        report: Callable[[MoveEvent], None] = lambda event: None,
    ) -> None:
        self.expiries: Expiries | None = None
        """The timers that all groups share, while this is running."""
        self._queue = queue
        self._adopting = adopting
        self._report = report
        self._ready: defaultdict[str, dict[ReadyAddress, None]] = defaultdict(dict)  # by group
        self._tenures: dict[str, Tenure] = {}  # by group
        self._permitted: dict[str, Collection[str]] = {}  # by group, if its election limits the addresses
        self._to_assign: dict[ReadyAddress, Tenure] = {}  # the next batch to assign
        self._to_silence: list[Tenure] = []  # the next batch to silence
        self._silencing: dict[str, dict[Tenure, Event]] = {}  # by group: ended tenures whose addresses may still answer
        self._assignment_queued = Event()
        self._silencing_queued = Event()
        self._is_assigning = False  # while this is true, the work queue's deferred calls are paused
        self._idle_until = -math.inf

    @property
    def idle_seconds_left(self) -> float:
        """How much longer this node should stay idle, because the next holder may still be assigning addresses."""
        return max(self._idle_until - current_time(), 0.0)

    @asynccontextmanager
    async def running(self) -> AsyncGenerator[None]:
        """Run the background tasks until the body has ended, because a cancelled body still silences addresses."""
        scope = CancelScope(shield=True)

        async def work() -> None:
            with scope:
                async with create_task_group() as tasks:
                    self.expiries = Expiries(tasks)
                    tasks.start_soon(self._queue.run)
                    tasks.start_soon(self._run_silencing, tasks)
                    await self._run_assignments(tasks)

        async with create_task_group() as tg:
            tg.start_soon(work)
            try:
                yield
            finally:
                scope.cancel()

    @contextmanager
    def ready(self, address: ReadyAddress) -> Generator[None]:
        """Assign an address in each tenure of its group while the body runs, beginning with the current one."""
        group = address.vip.group
        self._ready[group][address] = None
        self._queue_for_assignment(group, [address])
        try:
            yield
        finally:
            self._to_assign.pop(address, None)
            del self._ready[group][address]
            if not self._ready[group]:
                del self._ready[group]

    def permit(self, group: str, addresses: Collection[str] | None) -> None:
        """Assign only these addresses of a group from now on; None permits all. See `Candidacy.permit_addresses`."""
        before = self._permitted.pop(group, None)
        if addresses is not None:
            self._permitted[group] = addresses
        if before is not None and group in self._tenures:
            self._queue_for_assignment(
                group, [ready for ready in self._ready.get(group, ()) if ready.text not in before]
            )

    def has_permits(self, group: str) -> bool:
        """Return whether the election of `group` permits its addresses one by one."""
        return group in self._permitted

    def is_permitted(self, group: str, address: str) -> bool:
        """Return whether this node may assign an address while it leads `group`."""
        return group not in self._permitted or address in self._permitted[group]

    def begin(self, tenure: Tenure) -> None:
        """Assign the addresses of a group that this node leads from now on."""
        self._tenures[tenure.group] = tenure
        self._report_group(tenure, is_taking=True)
        for address in self._ready.get(tenure.group, ()):
            address.listeners.stop_waiting()  # they may still be closing, if a lease has lapsed and is back
        self._queue_for_assignment(tenure.group, self._ready.get(tenure.group, ()))

    def end(self, tenure: Tenure) -> None:
        """Silence the addresses of a tenure that has ended."""
        del self._tenures[tenure.group]
        self._report_group(tenure, is_taking=False)
        if tenure.group in self._ready or self._adopting:
            self._silencing.setdefault(tenure.group, {})[tenure] = Event()
            self._to_silence.append(tenure)
            self._silencing_queued.set()

    async def wait_until_silent(self, group: str) -> None:
        """Return, even when cancelled, when no address answers any more for an ended tenure of the group."""
        while ended := self._silencing.get(group):
            with CancelScope(shield=True):  # bounded by the grace of each announcer
                await next(iter(ended.values())).wait()

    def _report_group(self, tenure: Tenure, *, is_taking: bool) -> None:
        if len(self._ready) > sizes.FEW:
            self._report(GroupQueued(tenure.group, is_taking=is_taking))

    # Assigning

    def _queue_for_assignment(self, group: str, addresses: Collection[ReadyAddress]) -> None:
        """Add permitted addresses to the next batch, if this node leads their group and has silenced it before."""
        if group not in self._tenures or group in self._silencing:
            return
        permitted = self._permitted.get(group)
        if permitted is not None:
            addresses = [address for address in addresses if address.text in permitted]
        if addresses:
            self._to_assign |= dict.fromkeys(addresses, self._tenures[group])
            self._assignment_queued.set()
            if not self._is_assigning:
                self._is_assigning = True
                self._queue.pause_deferred(math.inf)

    async def _run_assignments(self, tasks: TaskGroup) -> None:
        """Assign each queued batch, until cancelled.

        An announcer may skip an address that it cannot assign at once. Skipped addresses get a second attempt in the
        background, so that they do not delay the next batch. If that fails too, each address's own task assigns it.
        """

        async def retry(skipped: Sequence[_Assignment]) -> None:
            left_out = await self._assign(skipped, len(skipped))  # together, as all of them wait for probes
            self._queue.call_now_or_soon(partial(self._start_holding, *each) for each in left_out)

        while True:
            await self._assignment_queued.wait()
            self._assignment_queued = Event()
            # An election reports all groups of one decision in the same event loop iteration, so they form one batch.
            assignments = list(self._to_assign.items())
            self._to_assign = {}
            skipped = await self._assign(assignments, sizes.BATCH)
            if skipped:
                tasks.start_soon(retry, skipped)
            if not self._assignment_queued.is_set():
                self._is_assigning = False
                next_batch_seconds = sizes.BETWEEN_PARTS_SECONDS if self._queue.has_backlog else 0.0
                self._queue.pause_deferred(max(next_batch_seconds, self.idle_seconds_left))

    async def _assign(self, assignments: Sequence[_Assignment], batch_size: int) -> list[_Assignment]:
        """Assign addresses in batches, and let their listeners relay; return the addresses that were not assigned."""
        began = current_time()
        by_announcers: defaultdict[tuple[SupportsBatches, ...], list[_Assignment]] = defaultdict(list)
        for address, tenure in assignments:
            by_announcers[address.announcers].append((address, tenure))
        for announcers, batch in by_announcers.items():
            try:
                await self._assign_in_stages(announcers, batch, batch_size)
            except Exception:  # a bug in a plugin; its `announce` may still work
                logger.exception("an announcer failed to assign a batch of addresses")
        assigned = [(address, tenure) for address, tenure in assignments if address.assigned_in is tenure]
        self._report(BatchMoved(len(assigned), began, is_taking=True))
        with_listeners = ((address, tenure) for address, tenure in assigned if address.listeners.has_any)
        # Relaying starts last because it takes longest. Clients can already connect, and wait in the accept queues.
        async for address, tenure in in_turns(with_listeners):
            address.listeners.relay_for(tenure)
        self._queue.call_later(partial(self._start_holding, *each) for each in assigned)
        return [(address, tenure) for address, tenure in assignments if address.assigned_in is not tenure]

    async def _assign_in_stages(
        self, announcers: Sequence[SupportsBatches], assignments: Sequence[_Assignment], batch_size: int
    ) -> None:
        """Let the listeners listen, then pass the addresses from one announcer to the next.

        The stages form a pipeline: while the second announcer handles one batch, the first handles the next.
        """
        stages = [(announcer, Lock(fast_acquire=True)) for announcer in announcers]

        async def pass_stages(batch: Sequence[_Assignment], times: list[float], end: int) -> Sequence[_Assignment]:
            """Pass a batch to the next announcers, up to index `end`; return the addresses that all of them assigned.

            `times` has one entry for each announcer that has finished with the batch.
            """
            for announcer, lock in stages[len(times) : end]:
                async with lock:
                    names = await announcer.raise_all([(address.vip, tenure) for address, tenure in batch])
                times.append(current_time())
                batch = [(address, tenure) for address, tenure in batch if address.vip.name in names]
            return batch

        async def finish(batch: Sequence[_Assignment], times: list[float]) -> None:
            for address, tenure in await pass_stages(batch, times, len(stages)):
                address.assigned_in = tenure
                address.assigned_at = times

        async with create_task_group() as tg:
            async for start in in_turns(range(0, len(assignments), batch_size), 1):
                now = current_time()
                times = list[float]()
                listening = [
                    (address, tenure)
                    for address, tenure in assignments[start : start + batch_size]
                    if self._is_wanted(address, tenure) and tenure.valid_until > now
                    if address.listeners.listen_at_once(tenure)
                ]
                if listening:
                    tg.start_soon(finish, await pass_stages(listening, times, 1), times)

    def _is_wanted(self, address: ReadyAddress, tenure: Tenure) -> bool:
        """Return whether the address is still ready, and the tenure is still current. The lease may have expired."""
        return self._tenures.get(tenure.group) is tenure and address in self._ready.get(tenure.group, ())

    def _start_holding(self, address: ReadyAddress, tenure: Tenure) -> None:
        """Wake the address's task, so that it holds the address in this tenure."""
        if self._is_wanted(address, tenure):
            address.tenure.put(tenure)

    # Silencing

    async def _run_silencing(self, tasks: TaskGroup) -> None:
        """Silence each queued batch, until cancelled. If an announcer cannot, the addresses' tasks withdraw them."""
        while True:
            await self._silencing_queued.wait()
            self._silencing_queued = Event()
            tenures = self._to_silence
            self._to_silence = []
            failed = await self._silence(tenures)
            to_withdraw: list[tuple[Tenure, Sequence[ReadyAddress]]] = []
            for tenure in tenures:
                addresses = tuple(self._ready.get(tenure.group, ()))
                self._queue.call_later(partial(self._stop_holding, it, tenure, tasks) for it in addresses)
                unsilenced = [it for it in addresses if failed & {*it.announcers, *self._adopting}] if failed else []
                if unsilenced:
                    to_withdraw.append((tenure, unsilenced))
                else:
                    self._note_silent(tenure)
            self._queue.call_now_or_soon(partial(tasks.start_soon, self._withdraw, *each) for each in to_withdraw)

    async def _silence(self, tenures: Sequence[Tenure]) -> set[SupportsBatches]:
        """Silence the addresses of these tenures; return the announcers that could not guarantee silence."""
        began = current_time()
        failed = set[SupportsBatches]()
        addresses = [address for tenure in tenures for address in self._ready.get(tenure.group, ())]
        announcers = dict.fromkeys(it for address in addresses for it in address.announcers)
        for announcer in dict.fromkeys((*reversed(announcers), *self._adopting)):
            try:
                if not await announcer.silence_all(tenures):
                    failed.add(announcer)
            except Exception:  # a bug in a plugin; its `announce` may still withdraw
                logger.exception("an announcer failed to block a batch of addresses")
                failed.add(announcer)
        if not failed:
            self._report(BatchMoved(len(addresses), began, is_taking=False))

        # Postpone this node's cleanup while the next holder assigns the addresses. That is not needed if the
        # leases have already expired and only a few addresses are affected.
        if len(addresses) > sizes.FEW or any(it.valid_until > began for it in tenures):
            needed = sizes.REST_SECONDS_PER_ADDRESS * len(addresses) + sizes.REST_SECONDS_PER_GROUP * len(tenures)
            self._idle_until = max(self._idle_until, began + sizes.REST_SECONDS + needed)
        if not self._is_assigning:
            self._queue.pause_deferred(self.idle_seconds_left)
        return failed

    async def _withdraw(self, tenure: Tenure, addresses: Iterable[ReadyAddress]) -> None:
        """Wait until the tasks have withdrawn the addresses that no batch could silence."""
        async for address in in_turns(addresses):
            address.tenure.put(None)
        for address in addresses:
            await address.tenure.unwound()
            await address.listeners.close()  # the task may not have run during this tenure
        self._idle_until = max(self._idle_until, current_time() + sizes.REST_SECONDS)
        self._note_silent(tenure)

    def _note_silent(self, tenure: Tenure) -> None:
        """Record that no address of an ended tenure answers any more, and start the group's next tenure, if any."""
        tenure._move(-math.inf)  # other nodes may lead now, so announcers must not defend the addresses
        ended = self._silencing[tenure.group]
        ended.pop(tenure).set()
        if not ended:
            del self._silencing[tenure.group]
            self._queue_for_assignment(tenure.group, self._ready.get(tenure.group, ()))

    def _stop_holding(self, address: ReadyAddress, ended: Tenure, tasks: TaskGroup) -> None:
        """Wake the address's task, so that it cleans up after the ended tenure."""
        if address.tenure.content.value is ended:
            address.tenure.put(None)
        if address.listeners.unattended_in is ended:
            tasks.start_soon(address.listeners.close_unattended, ended)
