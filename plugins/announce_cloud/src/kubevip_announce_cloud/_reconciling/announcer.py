"""The announcer that carries out `rules.py` with a driver.

One task waits until a read is due, and starts a *check* of the addresses: a read, and then a move for each address that
points elsewhere. Checks run concurrently, so a slow request never delays another failover. An address is in one check
at a time. The beginning or the end of a tenure takes the address out of its check, because that answer is out of date.
"""

from __future__ import annotations

import logging
import math
from contextlib import asynccontextmanager, contextmanager
from typing import TYPE_CHECKING, cast

from anyio import CancelScope, Event, create_task_group, current_time, move_on_after, move_on_at, sleep
from attrs import define, field

from kubevip import Handover, Health, Latest, in_turns
from kubevip.errors import AnnounceError
from kubevip_announce_cloud._driver import CloudError, Location
from kubevip_announce_cloud._reconciling.rules import SLOW_READ_SECONDS, AddressState, quick_interval

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable, Collection, Generator, Mapping, Sequence

    from anyio.abc import TaskGroup

    from kubevip import IPAddress, Tenure, VirtualIP
    from kubevip_announce_cloud._driver import Answer, Driver
    from kubevip_announce_cloud._reconciling.locations import Locations

logger = logging.getLogger("kubevip.cloud")

#: The minimum time between two searches for due addresses, each of which looks at all addresses.
_SEARCH_PAUSE_SECONDS = 0.02
#: The most reads of single addresses that run at a time. Those of a standby leave room for those of a failover.
_MAX_READS = 16
_MAX_STANDBY_READS = 4
#: With more addresses, the log has no line for each move, and the status names only so many.
_FEW = 20


@define(eq=False)
class _Address:
    """An address that is prepared or announced."""

    address: IPAddress
    state: AddressState
    group: str = ""
    health: Latest[Health] = field(factory=lambda: Latest(Health()))
    is_settled: Latest[bool] = field(factory=lambda: Latest(False))
    users: int = 0
    tenure: Tenure | None = None
    request: CancelScope | None = None
    """The scope of the running move, or of the running read, which other addresses may share."""
    is_moving: bool = False


class CloudAnnouncer:
    """Keeps the cloud pointing at this node for the addresses that it holds, while `run` runs."""

    def __init__(
        self, driver: Driver, locations: Locations, poll_seconds: float, handed_over: Handover | None = None
    ) -> None:
        before: Mapping[str, object] = {} if handed_over is None else handed_over.state
        self._unconfirmed = set(cast("list[str]", before.get("unconfirmed", [])))  # of the previous version
        self._driver = driver
        self._locations = locations
        self._quick_seconds = quick_interval(poll_seconds)
        self._addresses: dict[IPAddress, _Address] = {}
        self._reads: set[CancelScope] = set()
        self._next_standby_read_at = 0.0
        self._changed = Event()
        self._is_paused = False
        self._last_warning = ""

    @property
    def max_start_seconds(self) -> float:
        """How long `announce` waits for the cloud; see `kubevip.abc.SupportsSlowStart`."""
        return self._driver.max_seconds

    def is_in_use(self, address: IPAddress) -> bool:
        """Return whether an address is prepared or announced."""
        return address in self._addresses

    def status(self) -> Mapping[str, object]:
        """Return some of the addresses, so that `kubevip doctor` can also test those of Kubernetes Services."""
        return {"addresses": [str(address) for address in list(self._addresses)[:_FEW]]}

    async def request(self, verb: str, args: Mapping[str, object]) -> bool:
        """Answer the request "retry" of `kubevip move`; see `kubevip.abc.SupportsRequests`."""
        if verb != "retry":
            raise AnnounceError(f"unknown request {verb!r}")
        is_allowed = False
        async for entry in in_turns([it for it in self._addresses.values() if it.group == args.get("group")]):
            if entry.state.allow_move(current_time()):
                is_allowed = True
                self._publish_health(entry)
        return is_allowed

    @asynccontextmanager
    async def prepare(self, vip: VirtualIP) -> AsyncGenerator[Latest[Health]]:
        """Keep reading the address's location; see `kubevip.abc.SupportsPreparation`."""
        with self._tracking(vip) as entry:
            yield entry.health

    async def raise_all(self, led: Sequence[tuple[VirtualIP, Tenure]]) -> Collection[str]:
        """Start the moves; see `kubevip.abc.SupportsBatches`. Waiting here would delay listeners and other batches."""
        prepared = [(vip, tenure) for vip, tenure in led if vip.address in self._addresses]
        for vip, tenure in prepared:
            self._begin_tenure(self._addresses[vip.address], tenure)
        return {vip.name for vip, _ in prepared}

    async def silence_all(self, tenures: Collection[Tenure]) -> bool:
        """Stop writing for these tenures; see `kubevip.abc.SupportsBatches`. The fence silences the addresses."""
        ended = set(tenures)
        for entry in self._addresses.values():
            if entry.tenure in ended:
                self._end_tenure(entry)
        return True

    @asynccontextmanager
    async def announce(self, vip: VirtualIP, tenure: Tenure, report: Callable[[Health], None]) -> AsyncGenerator[None]:
        """Enter when the cloud points at this node, or when waiting is useless; see `kubevip.abc.Announcer`."""
        with self._tracking(vip) as entry:
            self._begin_tenure(entry, tenure)
            stop_reporting = entry.health.follow(report)
            try:
                report(entry.health.value)
                with move_on_after(self.max_start_seconds):
                    await entry.is_settled.wait_until(bool)
                yield
            finally:
                stop_reporting()
                if entry.tenure is tenure:
                    self._end_tenure(entry)

    @asynccontextmanager
    async def hand_over(self, seconds: float) -> AsyncGenerator[Callable[[], Handover]]:
        """End all reads, so that no command outlives this process; see `kubevip.abc.SupportsHandover`."""

        def describe() -> Handover:
            if self._reads or any(entry.is_moving for entry in self._addresses.values()):
                raise BlockingIOError("the cloud is moving an address")
            held = (it for it in self._addresses.values() if it.state.is_held)
            return Handover(state={"unconfirmed": [str(it.address) for it in held if not it.state.was_confirmed]})

        self._is_paused = True
        for read in self._reads:
            read.cancel()
        try:
            yield describe
        finally:
            self._is_paused = False
            self._changed.set()

    async def run(self) -> None:
        """Start each check when it is due, until cancelled."""
        async with create_task_group() as tasks:
            while True:
                self._changed = Event()
                with move_on_at(math.inf if self._is_paused else self._start_due_checks(tasks)):
                    await sleep(_SEARCH_PAUSE_SECONDS)
                    await self._changed.wait()

    # Addresses and tenures

    @contextmanager
    def _tracking(self, vip: VirtualIP) -> Generator[_Address]:
        entry = self._addresses.get(vip.address)
        if entry is None:
            entry = _Address(vip.address, AddressState(self._locations.get(vip.address), self._quick_seconds))
            self._addresses[vip.address] = entry
            self._changed.set()
        entry.group = vip.group
        entry.users += 1
        try:
            yield entry
        finally:
            entry.users -= 1
            if not entry.users:
                self._end_tenure(entry)
                del self._addresses[vip.address]

    def _begin_tenure(self, entry: _Address, tenure: Tenure) -> None:
        if entry.tenure is tenure or tenure.remaining_seconds <= 0:
            return
        if entry.tenure is not None:
            self._end_tenure(entry)
        entry.tenure = tenure
        entry.state.begin_tenure(current_time(), tenure.cause)
        if tenure.cause and tenure.cause.kind == "upgraded" and str(entry.address) not in self._unconfirmed:
            entry.state.continue_tenure(current_time())
        entry.is_settled.set(False)
        self._publish_health(entry)
        self._leave_check(entry)

    def _end_tenure(self, entry: _Address) -> None:
        entry.state.end_tenure(current_time())
        entry.tenure = None
        self._leave_check(entry)

    def _leave_check(self, entry: _Address) -> None:
        """Take an address out of its check, and cancel its move."""
        if entry.request is not None and entry.is_moving:
            entry.request.cancel()
        entry.request = None
        entry.is_moving = False
        self._changed.set()

    # Checks

    def _start_due_checks(self, tasks: TaskGroup) -> float:
        """Start the checks that are due, and return when the next one is."""
        now = current_time()
        intervals = self._driver.intervals
        idle = {it: it.state.next_read_at(intervals, now) for it in self._addresses.values() if not it.request}
        if not self._driver.reads_all_at_once:
            for entry, due_at in idle.items():
                limit = _MAX_READS if entry.state.is_held else _MAX_STANDBY_READS
                if due_at <= now and len(self._reads) < limit:  # else the end of a read starts the next search
                    self._start_check([entry], tasks)
            return min((due_at for due_at in idle.values() if due_at > now), default=math.inf)

        # Only a holder may read sooner, or each of a thousand new addresses would cost every node a request.
        earliest = self._next_standby_read_at
        times = (due_at if entry.state.is_held else max(due_at, earliest) for entry, due_at in idle.items())
        next_at = min(times, default=math.inf)
        if next_at > now:
            return next_at
        self._next_standby_read_at = now + self._quick_seconds
        self._start_check(list(idle), tasks)
        return math.inf

    def _start_check(self, entries: Sequence[_Address], tasks: TaskGroup) -> None:
        read = CancelScope()
        self._reads.add(read)
        for entry in entries:
            entry.request = read
        tasks.start_soon(self._check, entries, read, tasks)
        if waiting := [it for it in entries if it.state.needs_answer]:
            tasks.start_soon(self._watch_read, waiting, read)

    async def _watch_read(self, entries: Sequence[_Address], read: CancelScope) -> None:
        """Tell the addresses of a slow read, and those that wait behind it: its timeout may exceed `failBack`."""
        await sleep(SLOW_READ_SECONDS)
        if not any(it.request is read for it in entries):
            return
        async for entry in in_turns([it for it in self._addresses.values() if it.state.needs_answer]):
            if entry.request in (read, None):
                entry.state.note_slow_read()
                self._publish_health(entry)

    async def _check(self, entries: Sequence[_Address], read: CancelScope, tasks: TaskGroup) -> None:
        """Read the addresses, and start a move for each held address that points elsewhere."""
        addresses = list(self._addresses) if self._driver.reads_all_at_once else [entry.address for entry in entries]
        answers: Mapping[IPAddress, Answer] = {}
        with read:
            try:
                answers = await self._driver.read(addresses)
            except CloudError as error:
                answers = dict.fromkeys(addresses, error)
        working = {it.tenure for it in self._addresses.values() if it.state.is_held and it.state.location.is_here}
        failing_count = sum(it.state.is_failing for it in self._addresses.values())
        async for entry in in_turns(entries):
            if entry.request is not read:
                continue
            entry.request = None
            if read.cancelled_caught:
                continue
            entry.state.does_group_work = entry.tenure in working
            answer = answers[entry.address]
            if isinstance(answer, CloudError):
                entry.state.note_read_error(str(answer), current_time())
            elif entry.state.note_read(self._refuse_taken_anchor(entry, answer), current_time(), failing_count):
                entry.request = CancelScope()
                entry.is_moving = True
                tasks.start_soon(self._move, entry, entry.request)
            self._publish(entry)
        self._reads.remove(read)
        self._changed.set()

    def _refuse_taken_anchor(self, entry: _Address, location: Location) -> Location:
        """Give an anchor to the address that arrives here, else to a held one, else to the one that has it.

        The check of the configuration refuses a second address, but does not see those of Kubernetes Services.
        """
        if self._driver.reads_all_at_once:  # it shares the anchors out itself, and may have changed the owner's too
            return location
        owner = self._locations.anchors.value.get(location.anchor) if location.anchor else None
        if owner is None or owner == entry.address or not self.is_in_use(owner):
            return location
        other = self._addresses[owner].state
        if (location.is_here, entry.state.is_held) > (other.location.is_here, other.is_held):
            return location
        problem = f"this node's anchor serves {owner}: remove the announcer from one of the addresses"
        return Location(problem=problem, is_node_at_fault=True)

    async def _move(self, entry: _Address, move: CancelScope) -> None:
        def still_holds() -> bool:
            return entry.request is move and entry.tenure is not None and entry.tenure.remaining_seconds > 0

        began = current_time()
        failure: CloudError | None = None
        with move:
            if entry.tenure is not None and entry.state.was_confirmed:
                await _wait_for_renewals(entry.tenure)
            try:
                await self._driver.move_here(entry.address, still_holds)
            except CloudError as error:
                failure = error
        if entry.request is not move:
            return
        if failure is None:
            entry.state.note_moved(current_time())
            level = logging.DEBUG if len(self._addresses) > _FEW else logging.INFO
            logger.log(level, "the cloud has moved address=%s here in %.1f s", entry.address, current_time() - began)
        elif still_holds():
            entry.state.note_move_error(failure, current_time())
        else:  # an expired lease says nothing about this node's access to the API
            self._end_tenure(entry)
        self._leave_check(entry)
        self._publish(entry)

    def _publish(self, entry: _Address) -> None:
        """Pass an address's state on to the core, to the log and to the disk."""
        self._locations.set(entry.address, entry.state.location)
        entry.is_settled.set(entry.state.is_settled)
        self._publish_health(entry)

    def _publish_health(self, entry: _Address) -> None:
        health = entry.state.health
        if health == entry.health.value:
            return
        if health.reason != self._last_warning:  # a thousand addresses may have the same problem
            self._last_warning = health.reason
            if health.reason:
                logger.warning("address=%s: %s", entry.address, health.reason)
            else:
                logger.info("address=%s: the problem with the cloud has ended", entry.address)
        entry.health.set(health)


async def _wait_for_renewals(tenure: Tenure) -> None:
    """Return when the election has shown that this node is still the holder.

    The clock of a paused virtual machine may stop. The machine then resumes with the rest of its lease, although
    another node holds the address by now. One renewal proves nothing, because it may date from before the pause.
    """
    if tenure.valid_until == math.inf:  # such a lease has no renewals
        return
    valid_until = Latest(tenure.valid_until)
    stop_following = tenure.follow(valid_until.set)
    try:
        for _ in range(2):
            before = valid_until.value
            await valid_until.wait_until(lambda until: until > before)  # noqa: B023 -- awaited before the next round
    finally:
        stop_following()
