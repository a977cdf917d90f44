"""The base of both announcers: it sends a worker process the routes, their tenures, and each renewal of a lease.

Routes only steer traffic. Split brain is prevented by the fence of the announcer "address", so a failover does not wait
for the worker to reply. `_protocol/table.py` lists the messages ("orders") to the worker.
"""

from __future__ import annotations

import math
import time
from abc import ABC, abstractmethod
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any
from weakref import WeakSet

from anyio import Event, create_task_group, current_time, sleep
from anyio.lowlevel import checkpoint
from attrs import define, field

from kubevip import Handover, Health, Latest, in_turns
from kubevip.errors import AnnounceError
from kubevip_announce_bgp._advertisements import ANYCAST_CAUSE

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable, Collection, Generator, Mapping, Sequence

    from kubevip import Lease, Tenure, VirtualIP
    from kubevip_announce_bgp._control.process import WorkerProcess
    from kubevip_announce_bgp._protocol.table import Route

#: After an upgrade, the previous version's routes are withdrawn after this time, unless this version took them over.
_ADOPTION_SECONDS = 30.0

_ADDRESSES_PER_CHUNK = 100

#: The number of `Route` fields that an outdated worker accepts.
_FIRST_ROUTE_FIELDS = 5


@define(eq=False)
class Address:
    """A virtual IP that is prepared or announced. `users` counts the active calls of `prepare` and `announce`."""

    vip: VirtualIP
    text: str
    routes: Sequence[Route]
    health: Latest[Health] = field(factory=lambda: Latest(Health()))
    holding: _Holding | None = None
    users: int = 0


@define(eq=False)
class _Deadline:
    """A lease as the worker knows it, or the end of one tenure that no longer follows its lease."""

    number: int
    source: Lease | Tenure
    stop_following: Callable[[], None]
    users: int = 0


@define(eq=False)
class _Holding:
    """A tenure as the worker knows it."""

    number: int
    tenure: Tenure
    deadline: _Deadline | None = None
    addresses: set[Address] = field(factory=set[Address])
    stops: tuple[Callable[[], None], ...] = ()


class RouteAnnouncer(ABC):
    """An announcer whose worker keeps routes; see `kubevip.abc.Announcer` and `SupportsBatches`."""

    watchdog_seconds: float

    def __init__(self, worker: WorkerProcess) -> None:
        self._worker = worker
        self._addresses: dict[str, Address] = {}
        self._holdings: dict[Tenure, _Holding] = {}
        self._deadlines: dict[Lease | Tenure, _Deadline] = {}
        self._silenced: WeakSet[Tenure] = WeakSet()
        self._adopted: dict[str, list[int]] = {}  # the tenures of the version before, by group
        self._last_number = 0
        self._puts = 0
        self._health_changed = Event()

    @abstractmethod
    def find_routes(self, vip: VirtualIP) -> Sequence[Route]:
        """Return the routes to an address.

        :raises AnnounceError: when it can have none.
        """

    @abstractmethod
    def find_health(self, address: Address) -> Health:
        """Return whether the routes to an address can reach the network now."""

    @abstractmethod
    def send_settings(self) -> None:
        """Send the worker its "configure" message."""

    @abstractmethod
    def apply_status(self, status: Mapping[str, Any] | None) -> None:  # Any: JSON
        """Apply the worker's report; None: the worker is gone."""

    @abstractmethod
    async def clean_up(self) -> None:
        """Remove what a dead worker left behind."""

    def describe_state(self) -> Mapping[str, object]:
        """Return the announcer's own part of a handover."""
        return {}

    async def adopt(self, handover: Handover) -> bool:
        """Take over the worker and the routes of the previous version; return False if that is impossible."""
        state: Mapping[str, Any] = handover.state
        if is_adopted := await self._worker.adopt(state["worker"], handover.descriptors[0]):
            self._adopted = state["tenures"]
            self._last_number = state["last_number"]
        return is_adopted

    async def run(self) -> None:
        """Keep the worker running and the health of the addresses up to date, until cancelled."""
        async with create_task_group() as tg:
            tg.start_soon(self._worker.run, self)
            if self._adopted:
                tg.start_soon(self._end_adopted)
            while True:
                await self._health_changed.wait()
                self._health_changed = Event()
                async for address in in_turns(tuple(self._addresses.values()), _ADDRESSES_PER_CHUNK):
                    if (health := self.find_health(address)) != address.health.value:
                        address.health.set(health)

    async def send_state(self) -> None:
        """Send a new worker its settings and all routes."""
        self.send_settings()
        for holding in self._holdings.values():
            self._send_holding(holding)
        async for address in in_turns(tuple(self._addresses.values()), _ADDRESSES_PER_CHUNK):
            if address.holding is not None:
                self._send_routes(address.holding, [address])

    @asynccontextmanager
    async def prepare(self, vip: VirtualIP) -> AsyncGenerator[Latest[Health]]:
        """Work out the routes to an address; the yielded health says whether they could reach the network now."""
        with self._using(vip) as address:
            yield address.health

    @asynccontextmanager
    async def announce(self, vip: VirtualIP, tenure: Tenure, report: Callable[[Health], None]) -> AsyncGenerator[None]:
        """Announce the routes to an address while the body runs. Report a failure while they cannot be announced."""
        with self._using(vip) as address:
            if not await self.raise_all([(vip, tenure)]):
                raise AnnounceError(f"virtual IP {vip.name}: this node no longer leads {tenure.group}")
            stop_reporting = address.health.follow(report)
            try:
                await self._worker.wait_until_done()
                await checkpoint()
                report(address.health.value)
                yield
            finally:
                stop_reporting()
                if address.holding is not None and address.holding.tenure is tenure:
                    self._drop(address)
                await self._worker.wait_until_done()

    async def raise_all(self, led: Sequence[tuple[VirtualIP, Tenure]]) -> Collection[str]:
        """Send the routes of prepared addresses to the worker, and return their names."""
        raised = set[str]()
        added = dict[_Holding, list[Address]]()
        now = current_time()
        for vip, tenure in led:
            address = self._addresses.get(str(vip.address))
            if address is None or tenure.valid_until <= now or tenure in self._silenced:
                continue
            holding = self._holdings.get(tenure) or self._begin_holding(tenure)
            if address.holding is not holding:
                if address.holding is not None:
                    address.holding.addresses.remove(address)
                address.holding = holding
                holding.addresses.add(address)
                added.setdefault(holding, []).append(address)
            raised.add(vip.name)
        for holding, addresses in added.items():
            self._send_routes(holding, addresses)
        return raised

    async def silence_all(self, tenures: Collection[Tenure]) -> bool:
        """Withdraw the routes of these tenures.

        If a router keeps a route, the next holder's better MED overrides it.
        """
        self._silenced.update(tenures)
        self._end(tenures)
        return True

    @asynccontextmanager
    async def hand_over(self, seconds: float) -> AsyncGenerator[Callable[[], Handover]]:
        """Hand the worker over to the next version. The elections have already extended their leases."""

        def describe() -> Handover:
            worker, descriptors = self._worker.describe()
            tenures = {group: list(numbers) for group, numbers in self._adopted.items()}
            for holding in self._holdings.values():
                tenures.setdefault(holding.tenure.group, []).append(holding.number)
            state = {"worker": worker, "tenures": tenures, "last_number": self._last_number}
            return Handover(state={**state, **self.describe_state()}, descriptors=descriptors)

        yield describe

    @contextmanager
    def _using(self, vip: VirtualIP) -> Generator[Address]:
        text = str(vip.address)
        if (address := self._addresses.get(text)) is None:
            address = self._addresses[text] = Address(vip, text, self.find_routes(vip))
            address.health.set(self.find_health(address))
        address.users += 1
        try:
            yield address
        finally:
            address.users -= 1
            if not address.users:
                self._drop(address)
                del self._addresses[text]
                self.forget(address)

    def forget(self, address: Address) -> None:  # noqa: B027 -- not every announcer remembers anything
        """Note that an address is no longer wanted."""

    def _drop(self, address: Address) -> None:
        if (holding := address.holding) is not None:
            address.holding = None
            holding.addresses.remove(address)
            self._worker.send({"do": "drop", "address": address.text})

    def _begin_holding(self, tenure: Tenure) -> _Holding:
        holding = self._holdings[tenure] = _Holding(self._next_number(), tenure)
        changed = partial(self._follow_tenure, holding)
        holding.stops = tenure.follow_end(changed), tenure.follow_rank(changed)
        changed()
        return holding

    def _follow_tenure(self, holding: _Holding) -> None:
        """Send the worker the rank of a tenure and the source of its deadline, or its end."""
        tenure = holding.tenure
        if tenure.ends_at == -math.inf:
            self._end([tenure])
            return
        source = tenure.lease if tenure.ends_at == math.inf else tenure
        if source not in self._deadlines:
            stop_following = source.follow(lambda _: self._renew(source))
            self._deadlines[source] = _Deadline(self._next_number(), source, stop_following)
        self._deadlines[source].users += 1
        self._release_deadline(holding)
        holding.deadline = self._deadlines[source]
        self._send_holding(holding)

    def _renew(self, source: Lease | Tenure) -> None:
        if (deadline := self._deadlines.get(source)) is None:
            return
        self._worker.send({"do": "renew", "lease": deadline.number, "until": _until(source)}, is_awaited=False)
        if source.valid_until == -math.inf:  # a tenure with a lease of its own has ended
            self._end([it.tenure for it in self._holdings.values() if it.deadline is deadline])

    def _release_deadline(self, holding: _Holding) -> None:
        if (deadline := holding.deadline) is not None:
            deadline.users -= 1
            if not deadline.users:
                deadline.stop_following()
                del self._deadlines[deadline.source]

    def _end(self, tenures: Collection[Tenure]) -> None:
        numbers = [number for it in tenures for number in self._adopted.pop(it.group, ())]
        for holding in [self._holdings.pop(it) for it in tenures if it in self._holdings]:
            numbers.append(holding.number)
            self._release_deadline(holding)
            for stop in holding.stops:
                stop()
            for address in holding.addresses:
                address.holding = None
        if numbers:
            self._worker.send({"do": "end", "tenures": numbers})

    async def _end_adopted(self) -> None:
        await sleep(_ADOPTION_SECONDS)
        self._worker.send({"do": "end", "tenures": [it for numbers in self._adopted.values() for it in numbers]})
        self._adopted = {}

    def _send_holding(self, holding: _Holding) -> None:
        assert holding.deadline is not None  # from its beginning on
        lease = {"lease": holding.deadline.number, "until": _until(holding.deadline.source)}
        rank = {"rank": holding.tenure.rank, "is_draining": holding.tenure.is_draining}
        is_demoted = holding.tenure.cause is ANYCAST_CAUSE and holding.tenure.rank is not None
        self._worker.send({"do": "hold", "tenure": holding.number, **lease, **rank, "is_demoted": is_demoted})

    def _send_routes(self, holding: _Holding, addresses: Sequence[Address]) -> None:
        if any(route.med is not None or route.prepend for it in addresses for route in it.routes):
            self._worker.require_newest()
        known = _FIRST_ROUTE_FIELDS if self._worker.is_outdated else None
        routes = {it.text: [route[:known] for route in it.routes] for it in addresses}
        self._worker.send({"do": "put", "tenure": holding.number, "routes": routes})
        self._puts += 1

    def _next_number(self) -> int:
        self._last_number += 1
        return self._last_number


def _until(source: Lease | Tenure) -> float:
    """Return the end of a lease on the worker's clock; a pause between the two readings makes it earlier."""
    return max(time.monotonic() + source.remaining_seconds, 0.0)
