"""The event loop of a worker process: one epoll instance, with callbacks and timers.

Workers relay a proxy's traffic, and use this small loop instead of asyncio. One iteration (`turn`) handles a batch of
events, then the callbacks of `call_soon`, and then the timers that are due.

`discard` delays closing a descriptor until the current batch of events is handled. Otherwise a new connection could get
the same descriptor number, and would receive the events of the old connection.
"""

from __future__ import annotations

import select
from collections import deque
from heapq import heappop, heappush
from itertools import count
from time import monotonic
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from collections.abc import Callable

#: The maximum number of events per iteration. This bounds the delay of timers and messages at full load.
BATCH = 256


class Source(Protocol):
    """An object with a descriptor that the loop watches."""

    def on_events(self, events: int) -> None:
        """Handle `events`, a mask of `select.EPOLL...`; must not block."""


class Closable(Protocol):
    """A socket or another object with a descriptor."""

    def close(self) -> None:
        """Close the descriptor."""


class Loop:
    """Calls sources on their events, callbacks soon or at a time, until `stop`.

    :param clock: returns the time, in seconds; must not go back.
    """

    def __init__(self, clock: Callable[[], float] = monotonic) -> None:
        self._clock = clock
        self.now = clock()
        """The time, which is read once per loop iteration."""
        self._epoll = select.epoll()
        self._sources: dict[int, Source] = {}
        self._soon: deque[Callable[[], None]] = deque()
        self._timers: list[tuple[float, int, Callable[[], None]]] = []
        self._sequence = count()  # keeps timers of the same time in order
        self._discarded: list[Closable] = []
        self._is_in_batch = self._is_stopped = False

    def add(self, fd: int, source: Source, mask: int) -> None:
        """Watch `fd` for the events in `mask`."""
        self._sources[fd] = source
        self._epoll.register(fd, mask)

    def modify(self, fd: int, mask: int) -> None:
        """Watch `fd` for other events; with EPOLLET, pending events are reported again."""
        self._epoll.modify(fd, mask)

    def hand_over(self, fd: int, source: Source) -> None:
        """Give the events of `fd` to `source` from now on."""
        self._sources[fd] = source

    def remove(self, fd: int) -> None:
        """Stop watching `fd`; needed before a close only where another process shares the open file."""
        if self._sources.pop(fd, None) is not None:
            self._epoll.unregister(fd)

    def discard(self, fd: int, thing: Closable) -> None:
        """Close `thing`, whose descriptor is `fd`, as soon as no event of this batch can refer to it."""
        self._sources.pop(fd, None)
        if self._is_in_batch:
            self._discarded.append(thing)
        else:
            thing.close()

    def call_soon(self, callback: Callable[[], None]) -> None:
        """Call `callback` after the current batch of events."""
        self._soon.append(callback)

    def call_first(self, callback: Callable[[], None]) -> None:
        """Call `callback` after the current batch of events, but before the callbacks of `call_soon`."""
        self._soon.appendleft(callback)

    def call_at(self, when: float, callback: Callable[[], None]) -> None:
        """Call `callback` at the time `when`.

        Timers cannot be cancelled: the callback checks whether it still applies.
        """
        heappush(self._timers, (when, next(self._sequence), callback))

    def stop(self) -> None:
        """Return from `run` after the current iteration."""
        self._is_stopped = True

    def run(self) -> None:
        """Run until stopped."""
        while not self._is_stopped:
            self.turn(self._timeout())

    def turn(self, patience: float | None) -> None:
        """Run one iteration: wait up to `patience` seconds (None: forever), then handle events and callbacks."""
        batch = self._epoll.poll(patience, BATCH)
        self.now = self._clock()
        sources = self._sources
        self._is_in_batch = True
        for fd, events in batch:
            source = sources.get(fd)
            if source is not None:
                source.on_events(events)
        self._is_in_batch = False

        if self._discarded:
            for thing in self._discarded:
                thing.close()
            self._discarded.clear()
        for _ in range(len(self._soon)):
            self._soon.popleft()()
        while self._timers and self._timers[0][0] <= self.now:  # the time of the earliest timer
            _, _, callback = heappop(self._timers)
            callback()

    def _timeout(self) -> float | None:
        """Return how long the next iteration may wait for events; None: without a limit."""
        if self._soon:
            return 0
        if not self._timers:
            return None
        when, _, _ = self._timers[0]
        return max(0.0, when - self._clock())
