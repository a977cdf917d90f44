"""The clocks on which asynchronous tests run instead of real time: virtual time, and real time without stalls."""

from __future__ import annotations

import asyncio  # noqa: TID251 -- a clock is set beneath anyio
import selectors
import time
from typing import Any

import trio.testing  # noqa: TID251 -- the same

from kubevip.testing import VirtualTimeLoop

#: A longer time between two readings of the clock is a stall, unless the event loop chose to wait.
_STEP_SECONDS = 0.002


def virtual_time_backend(name: str) -> tuple[str, dict[str, Any]]:
    """Return the value of the fixture `anyio_backend` that runs asyncio or trio on a clock that skips every wait."""
    if name == "asyncio":
        return name, {"loop_factory": VirtualTimeLoop}
    return name, {"clock": trio.testing.MockClock(autojump_threshold=0)}


class StallFreeClock(trio.abc.Clock):
    """Real time, less the stalls of the process: a wait for a processor, a collection of garbage, a frozen host.

    Members that share an event loop on this clock are never late for one another, so no lease of theirs lapses on a
    busy machine. Sockets, threads and child processes stay real. Kernel timers and other processes do not follow it.
    """

    def __init__(self) -> None:
        self._now = self._read_at = time.monotonic()
        self._waits_seconds = 0.0

    def start_clock(self) -> None:
        pass

    def current_time(self) -> float:
        read_at = time.monotonic()
        self._now += min(read_at - self._read_at, self._waits_seconds + _STEP_SECONDS)
        self._read_at, self._waits_seconds = read_at, 0.0
        return self._now

    def deadline_to_sleep_time(self, deadline: float) -> float:
        """Return how long the event loop waits now; the next reading may be later by that much."""
        self._waits_seconds = max(0.0, deadline - self.current_time())
        return self._waits_seconds

    def backend(self, name: str) -> tuple[str, dict[str, Any]]:
        """Return the value of the fixture `anyio_backend` that runs asyncio or trio on this clock."""
        return name, {"loop_factory": lambda: _Loop(self)} if name == "asyncio" else {"clock": self}


class _Selector(selectors.DefaultSelector):
    def __init__(self, clock: StallFreeClock) -> None:
        super().__init__()
        self._clock = clock

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        self._clock.deadline_to_sleep_time(self._clock.current_time() + (timeout or 0.0))
        return super().select(timeout)


class _Loop(asyncio.SelectorEventLoop):
    def __init__(self, clock: StallFreeClock) -> None:
        self._clock = clock
        super().__init__(_Selector(clock))

    def time(self) -> float:
        return self._clock.current_time()
