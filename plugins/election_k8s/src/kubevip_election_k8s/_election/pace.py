"""Limits how many Leases one node renews, and orders its requests, so that many Leases never flood the API.

Each Lease that a node holds costs a request each retry period. So a node holds as many as one request at a time can
renew: where the API answers within 10 ms, that is 100 each second. When it answers more slowly, because many nodes ask
or its disk is slow, a node keeps its Leases and takes no more.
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

#: So many requests are under way at once at most: for a takeover or a stop, when many are due.
MOST_AT_ONCE = 8

#: A node renews no more Leases in a second than this, however fast the API is.
MOST_PER_SECOND = 100

#: A node takes so many new Leases at once, and then so many in a second: their renewals have to show in the pace of the
#: API before it takes more.
BURST, GROWTH_PER_SECOND = 30, 15.0

#: While an API is away and many wait, each request that failed is followed by another one only after this time.
REST_SECONDS = 0.4

#: How many of the last answers count for the time that the API takes.
SAMPLES = 20


@define
class Turn:
    """One request.

    `has_waited`: others went first, so the decision may be out of date. The sender sets `has_failed` and `is_write`.
    """

    has_waited: bool = False
    has_failed: bool = False
    is_write: bool = True


class Pace:
    """The limit that the electors of one process share.

    :param retry_seconds: how often each Lease is renewed.
    """

    def __init__(self, clock: Clock, retry_seconds: float) -> None:
        self._clock, self._retry_seconds = clock, retry_seconds
        self._free = MOST_AT_ONCE
        self._waiting: list[tuple[float, int, Event]] = []  # a heap
        self._numbers = count()
        self._answered = Event()
        self.answer_seconds = 0.0  # how long the API takes to write a Lease, on average
        self.writes = Latencies()
        self._admitted: set[LeaseName] = set()
        self._allowance, self._allowed_at = float(BURST), clock.now()
        self.refused = Latest(False)
        """Set when a Lease was refused for want of room; the code that reports this resets it."""

    @property
    def most_leases(self) -> int:
        """How many Leases this node can renew at the pace at which the API answers; at least one."""
        per_second = min(1 / max(self.answer_seconds, 1e-6), MOST_PER_SECOND)
        return max(int(per_second * self._retry_seconds), 1)

    def admit(self, lease: LeaseName) -> bool:
        """Return whether this node may take `lease`; it counts from then on, until it is dismissed."""
        if lease in self._admitted:
            return True
        if len(self._admitted) >= self.most_leases:
            self.refused.set(True)
            return False
        now = self._clock.now()
        self._allowance = min(self._allowance + (now - self._allowed_at) * GROWTH_PER_SECOND, BURST)
        self._allowed_at = now
        if self._allowance < 1:
            return False
        self._allowance -= 1
        self._admitted.add(lease)
        return True

    def dismiss(self, lease: LeaseName) -> None:
        """Note that this node does not hold `lease`."""
        self._admitted.discard(lease)

    @asynccontextmanager
    async def turn(self, due: float) -> AsyncGenerator[Turn]:
        """Wait for a turn to send one request; the body sends it.

        :param due: when its answer is needed, on the clock; the earliest goes first.
        """
        turn = Turn(has_waited=not self._free)
        await self._enter(due)
        began = self._clock.now()
        try:
            yield turn
            took = self._clock.now() - began
            # a read is answered from memory, and a refusal at once: neither says how fast Leases are renewed
            if turn.is_write and (not turn.has_failed or took > self.answer_seconds):
                self.answer_seconds += (took - self.answer_seconds) / (SAMPLES if self.answer_seconds else 1)
                self.writes.add(took)
            if not turn.has_failed:
                self._answered.set()
                self._answered = Event()
            elif self._waiting:
                with move_on_after(REST_SECONDS):
                    await self._answered.wait()
        finally:
            self._leave()

    async def _enter(self, due: float) -> None:
        if self._free:
            self._free -= 1
            return
        mine = (due, next(self._numbers), Event())
        heappush(self._waiting, mine)
        try:
            await mine[2].wait()
        except BaseException:
            if mine in self._waiting:
                self._waiting.remove(mine)
                heapify(self._waiting)
            else:
                self._leave()  # the request got its turn just as it was cancelled
            raise

    def _leave(self) -> None:
        """Give the turn to the next request."""
        if self._waiting:
            heappop(self._waiting)[2].set()
        else:
            self._free += 1
