"""Limits how many Leases one node holds and orders its requests, so that many Leases never flood the API server.

Each held Lease costs one request in every retry period. A node holds only as many Leases as it can renew with one
request at a time. If the API server responds within 10 ms, that is 100 renewals a second. If the server slows down,
because of load or a slow disk, the node keeps its Leases but takes no more.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from heapq import heapify, heappop, heappush
from itertools import count

from anyio import Event, move_on_after
from attrs import define

from kubevip import Latencies, Latest
from kubevip_election_k8s._election.groups import Clock
from kubevip_k8s.leases import LeaseName

#: The maximum number of concurrent requests. It matters in a failover or a shutdown, when many requests are due.
MAX_AT_ONCE = 8

#: A node renews no more Leases in a second than this, however fast the API is.
MAX_PER_SECOND = 100

#: A node acquires up to `BURST` new Leases at once, and then `GROWTH_PER_SECOND`. Their renewals have to show in the
#: server's latency before the node takes more.
BURST = 30
GROWTH_PER_SECOND = 15.0

#: While other requests wait, a failed request keeps its slot for this long, or until another request succeeds.
FAILURE_PAUSE_SECONDS = 0.4

#: The average latency covers about this many responses.
SAMPLES = 20


@define
class RequestSlot:
    """The permission to send one request.

    `has_waited` is true if other requests went first, so the decision may be out of date. The sender sets `has_failed`
    and `is_write`.
    """

    has_waited: bool = False
    has_failed: bool = False
    is_write: bool = True


class RateLimiter:
    """The limit that all Leases of one election share.

    :param retry_seconds: how often each Lease is renewed.
    """

    def __init__(self, clock: Clock, retry_seconds: float) -> None:
        self._clock = clock
        self._retry_seconds = retry_seconds
        self._free_slots = MAX_AT_ONCE
        #: A heap of the waiting requests: deadline, number, wake-up event.
        self._waiting: list[tuple[float, int, Event]] = []
        self._numbers = count()  # orders requests with the same deadline
        self._answered = Event()  # set and replaced after each successful request
        self.answer_seconds = 0.0  # how long the API takes to write a Lease, on average
        self.writes = Latencies()
        self._admitted: set[LeaseName] = set()
        self._tokens = float(BURST)  # a token bucket: acquiring a Lease takes one token
        self._refilled_at = clock.now()
        self.refused = Latest(False)
        """Set when a Lease was refused because the limit is reached. The code that reports this resets it."""

    @property
    def max_leases(self) -> int:
        """How many Leases this node can renew at the API server's current latency. At least one."""
        per_second = min(1 / max(self.answer_seconds, 1e-6), MAX_PER_SECOND)
        return max(int(per_second * self._retry_seconds), 1)

    def admit(self, lease: LeaseName) -> bool:
        """Return whether this node may acquire `lease`. An admitted Lease counts against the limit until `dismiss`."""
        if lease in self._admitted:
            return True
        if len(self._admitted) >= self.max_leases:
            self.refused.set(True)
            return False
        now = self._clock.now()
        self._tokens = min(self._tokens + (now - self._refilled_at) * GROWTH_PER_SECOND, BURST)
        self._refilled_at = now
        if self._tokens < 1:
            return False
        self._tokens -= 1
        self._admitted.add(lease)
        return True

    def dismiss(self, lease: LeaseName) -> None:
        """Note that this node does not hold `lease`."""
        self._admitted.discard(lease)

    @asynccontextmanager
    async def slot(self, due: float) -> AsyncGenerator[RequestSlot]:
        """Wait for a free slot. The body of the `async with` sends one request.

        :param due: when the response is needed. The request with the earliest time goes first.
        """
        slot = RequestSlot(has_waited=not self._free_slots)
        await self._acquire_slot(due)
        began = self._clock.now()
        try:
            yield slot
            took = self._clock.now() - began
            # Reads and quick failures do not count, because they say nothing about how long a renewal takes.
            if slot.is_write and (not slot.has_failed or took > self.answer_seconds):
                self.answer_seconds += (took - self.answer_seconds) / (SAMPLES if self.answer_seconds else 1)
                self.writes.add(took)
            if not slot.has_failed:
                self._answered.set()
                self._answered = Event()
            elif self._waiting:
                with move_on_after(FAILURE_PAUSE_SECONDS):
                    await self._answered.wait()
        finally:
            self._release_slot()

    async def _acquire_slot(self, due: float) -> None:
        if self._free_slots:
            self._free_slots -= 1
            return
        ready = Event()
        entry = (due, next(self._numbers), ready)
        heappush(self._waiting, entry)
        try:
            await ready.wait()
        except BaseException:
            if entry in self._waiting:
                self._waiting.remove(entry)
                heapify(self._waiting)
            else:
                self._release_slot()  # the request got its turn just as it was cancelled
            raise

    def _release_slot(self) -> None:
        """Pass the slot to the next waiting request, or free it."""
        if self._waiting:
            _, _, ready = heappop(self._waiting)
            ready.set()
        else:
            self._free_slots += 1
