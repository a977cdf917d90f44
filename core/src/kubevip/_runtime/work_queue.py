"""Spreads the work for thousands of addresses over many turns (iterations) of the event loop.

Doing all that work at once would block the loop, and the election could not renew its leases in time.

The queue has two priorities. Urgent work is work that clients wait for; some of it runs in every iteration. Deferred
work runs in portions with pauses between them, and never during a failover. It includes logging, notifying observers,
updating the status, and waking the tasks that hold assigned addresses or remove silenced addresses.
"""

from __future__ import annotations

import math
from collections import deque
from typing import TYPE_CHECKING

from anyio import Event, current_time, move_on_at

from kubevip._contract.toolbox.sizes import CHEAP_PER_TURN, PAUSE_SECONDS, PER_TURN

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    Call = Callable[[], object]


class WorkQueue:
    """Makes urgent and deferred calls, while `run` runs; the deferred ones in order. A call must not block or raise."""

    def __init__(self) -> None:
        self._urgent: deque[Call] = deque()
        self._deferred: deque[tuple[Call, int]] = deque()  # each with its cost, in cheap calls
        self._deferred_at = -math.inf  # when the deferred calls continue
        self._changed = Event()

    def call_now_or_soon(self, calls: Iterable[Call]) -> None:
        """Make calls that the network waits for; the first calls at once, unless others are waiting."""
        was_empty = not self._urgent
        self._urgent.extend(calls)
        if was_empty:
            self._call_urgent()

    def call_later(self, calls: Iterable[Call], *, is_cheap: bool = False) -> None:
        """Queue deferred calls. A call that wakes a task is not cheap."""
        cost = 1 if is_cheap else CHEAP_PER_TURN // PER_TURN
        self._deferred.extend((call, cost) for call in calls)
        self._changed.set()

    def pause_deferred(self, seconds: float) -> None:
        """Make no deferred calls for this long, which may be infinite. This replaces any earlier pause."""
        self._deferred_at = current_time() + seconds
        self._changed.set()

    @property
    def has_backlog(self) -> bool:
        """Whether the deferred calls need more than one turn."""
        return len(self._deferred) > PER_TURN

    async def run(self) -> None:
        """Make the calls until cancelled."""
        while True:
            with move_on_at(self._deferred_at if self._deferred else math.inf):
                await self._changed.wait()
            self._changed = Event()
            if self._urgent:
                self._call_urgent()
            elif current_time() >= self._deferred_at:
                self._call_deferred()

    def _call_urgent(self) -> None:
        for call in [self._urgent.popleft() for _ in range(min(PER_TURN, len(self._urgent)))]:
            call()
        if self._urgent:
            self._changed.set()

    def _call_deferred(self) -> None:
        budget = CHEAP_PER_TURN
        while self._deferred and budget > 0:
            call, cost = self._deferred.popleft()
            budget -= cost
            call()
        if self._deferred:
            self._deferred_at = max(self._deferred_at, current_time() + PAUSE_SECONDS)
