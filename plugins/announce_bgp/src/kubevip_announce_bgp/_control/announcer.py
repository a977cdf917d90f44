"""The base class of the announcers "bgp" and "route", the plugins that attract a virtual IP's traffic with routes.

A separate worker process announces the routes, and withdraws them by itself when their deadline passes. This class
keeps the worker informed. A typical sequence of messages is:

1. The node wins a group: "hold" gives the worker the tenure and its deadline, and "put" gives it the routes.
2. The election renews the lease: "renew" moves the deadline.
3. The node loses the group: "end" withdraws the routes.

`_protocol/table.py` lists the messages. A failover does not wait for the worker's reply, because routes only steer
traffic. Split brain is prevented elsewhere, by the fence.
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
_OLD_ROUTE_FIELDS = 5


@define(eq=False)
class Address:
    """A virtual IP that is prepared or announced. `users` counts the active calls of `prepare` and `announce`."""

    vip: VirtualIP
    text: str
    """The IP address as a string."""
    routes: Sequence[Route]
    health: Latest[Health] = field(factory=lambda: Latest(Health()))
    held: _HeldTenure | None = None
    """The tenure under which the routes are announced; None while the address is only prepared."""
    users: int = 0


@define(eq=False)
class _Deadline:
    """The time at which the worker withdraws the routes of some tenures; the messages call it "lease".

    Usually `source` is a lease, which many tenures share. A tenure that has been given an end of its own is its own
    source. `users` counts the tenures, and `number` identifies the deadline in messages.
    """

    number: int
    source: Lease | Tenure
    stop_following: Callable[[], None]
    users: int = 0


@define(eq=False)
class _HeldTenure:
    """A tenure that the worker has been told about. `number` identifies it in messages."""

    number: int
    tenure: Tenure
    deadline: _Deadline | None = None
    addresses: set[Address] = field(factory=set[Address])
    unsubscribers: tuple[Callable[[], None], ...] = ()


class RouteAnnouncer(ABC):
    """An announcer whose worker keeps routes; see `kubevip.abc.Announcer` and `SupportsBatches`."""

    watchdog_seconds: float

    def __init__(self, worker: WorkerProcess) -> None:
        self._worker = worker
        self._addresses: dict[str, Address] = {}
        self._held_tenures: dict[Tenure, _HeldTenure] = {}
        self._deadlines: dict[Lease | Tenure, _Deadline] = {}
        self._withdrawn: WeakSet[Tenure] = WeakSet()  # these tenures must not get routes again
        self._adopted: dict[str, list[int]] = {}  # after an upgrade: the old version's tenure numbers, by group
        self._last_number = 0
        self._route_messages_sent = 0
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
        for held in self._held_tenures.values():
            self._send_tenure(held)
        async for address in in_turns(tuple(self._addresses.values()), _ADDRESSES_PER_CHUNK):
            if address.held is not None:
                self._send_routes(address.held, [address])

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
                if address.held is not None and address.held.tenure is tenure:
                    self._drop(address)
                await self._worker.wait_until_done()

    async def raise_all(self, led: Sequence[tuple[VirtualIP, Tenure]]) -> Collection[str]:
        """Announce many prepared addresses at once, and return the names of those whose tenure is still valid."""
        raised = set[str]()
        added = dict[_HeldTenure, list[Address]]()
        now = current_time()
        for vip, tenure in led:
            address = self._addresses.get(str(vip.address))
            if address is None or tenure.valid_until <= now or tenure in self._withdrawn:
                continue
            held = self._held_tenures.get(tenure) or self._begin_tenure(tenure)
            if address.held is not held:
                if address.held is not None:
                    address.held.addresses.remove(address)
                address.held = held
                held.addresses.add(address)
                added.setdefault(held, []).append(address)
            raised.add(vip.name)
        for held, addresses in added.items():
            self._send_routes(held, addresses)
        return raised

    async def silence_all(self, tenures: Collection[Tenure]) -> bool:
        """Withdraw the routes of these tenures.

        If a router keeps a route, the next holder's better MED overrides it.
        """
        self._withdrawn.update(tenures)
        self._end(tenures)
        return True

    @asynccontextmanager
    async def hand_over(self, seconds: float) -> AsyncGenerator[Callable[[], Handover]]:
        """Hand the worker over to the next version. The elections have already extended their leases."""

        def describe() -> Handover:
            worker, descriptors = self._worker.describe()
            tenures = {group: list(numbers) for group, numbers in self._adopted.items()}
            for held in self._held_tenures.values():
                tenures.setdefault(held.tenure.group, []).append(held.number)
            state = {"worker": worker, "tenures": tenures, "last_number": self._last_number}
            return Handover(state={**state, **self.describe_state()}, descriptors=descriptors)

        yield describe

    @contextmanager
    def _using(self, vip: VirtualIP) -> Generator[Address]:
        """Yield the shared `Address` of a virtual IP. The first user creates it, and the last user removes it."""
        text = str(vip.address)
        address = self._addresses.get(text)
        if address is None:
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
        """Withdraw the routes to one address."""
        held = address.held
        if held is not None:
            address.held = None
            held.addresses.remove(address)
            self._worker.send({"do": "drop", "address": address.text})

    def _begin_tenure(self, tenure: Tenure) -> _HeldTenure:
        """Tell the worker about a new tenure, and subscribe to the changes of the tenure."""
        held = self._held_tenures[tenure] = _HeldTenure(self._next_number(), tenure)
        changed = partial(self._follow_tenure, held)
        held.unsubscribers = tenure.follow_end(changed), tenure.follow_rank(changed)
        changed()
        return held

    def _follow_tenure(self, held: _HeldTenure) -> None:
        """Send the worker the current state of a tenure: its deadline and its rank, or that it has ended.

        The rank is a number from the election that makes routers prefer the newest holder's routes.
        """
        tenure = held.tenure
        if tenure.ends_at == -math.inf:
            self._end([tenure])
            return

        has_own_end = tenure.ends_at != math.inf
        source = tenure if has_own_end else tenure.lease
        if source not in self._deadlines:
            stop_following = source.follow(lambda _: self._renew(source))
            self._deadlines[source] = _Deadline(self._next_number(), source, stop_following)
        self._deadlines[source].users += 1
        self._release_deadline(held)
        held.deadline = self._deadlines[source]
        self._send_tenure(held)

    def _renew(self, source: Lease | Tenure) -> None:
        """Send the worker the new expiry time of a deadline."""
        deadline = self._deadlines.get(source)
        if deadline is None:
            return
        self._worker.send({"do": "renew", "lease": deadline.number, "until": _until(source)}, is_awaited=False)
        if source.valid_until == -math.inf:  # a tenure with a lease of its own has ended
            self._end([it.tenure for it in self._held_tenures.values() if it.deadline is deadline])

    def _release_deadline(self, held: _HeldTenure) -> None:
        deadline = held.deadline
        if deadline is not None:
            deadline.users -= 1
            if not deadline.users:
                deadline.stop_following()
                del self._deadlines[deadline.source]

    def _end(self, tenures: Collection[Tenure]) -> None:
        """Withdraw all routes of these tenures, and those that the previous version announced for the same groups."""
        numbers = [number for it in tenures for number in self._adopted.pop(it.group, ())]
        for held in [self._held_tenures.pop(it) for it in tenures if it in self._held_tenures]:
            numbers.append(held.number)
            self._release_deadline(held)
            for stop in held.unsubscribers:
                stop()
            for address in held.addresses:
                address.held = None
        if numbers:
            self._worker.send({"do": "end", "tenures": numbers})

    async def _end_adopted(self) -> None:
        """After an upgrade, wait and then withdraw the routes that still belong to the previous version."""
        await sleep(_ADOPTION_SECONDS)
        self._worker.send({"do": "end", "tenures": [it for numbers in self._adopted.values() for it in numbers]})
        self._adopted = {}

    def _send_tenure(self, held: _HeldTenure) -> None:
        assert held.deadline is not None  # `_begin_tenure` has set it
        lease = {"lease": held.deadline.number, "until": _until(held.deadline.source)}
        rank = {"rank": held.tenure.rank, "is_draining": held.tenure.is_draining}
        is_demoted = held.tenure.cause is ANYCAST_CAUSE and held.tenure.rank is not None
        self._worker.send({"do": "hold", "tenure": held.number, **lease, **rank, "is_demoted": is_demoted})

    def _send_routes(self, held: _HeldTenure, addresses: Sequence[Address]) -> None:
        if any(route.med is not None or route.prepend for it in addresses for route in it.routes):
            self._worker.require_newest()
        field_count = _OLD_ROUTE_FIELDS if self._worker.is_outdated else None
        routes = {it.text: [route[:field_count] for route in it.routes] for it in addresses}
        self._worker.send({"do": "put", "tenure": held.number, "routes": routes})
        self._route_messages_sent += 1

    def _next_number(self) -> int:
        self._last_number += 1
        return self._last_number


def _until(source: Lease | Tenure) -> float:
    """Return the end of a lease on the worker's clock; a pause between the two readings makes it earlier."""
    return max(time.monotonic() + source.remaining_seconds, 0.0)
