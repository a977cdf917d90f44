"""Freezes one coroutine while all other tasks continue, to simulate a frozen process within a single test process.

The conformance check of elections uses it to freeze the leader. `Freezer.run` drives the coroutine by hand, like
`yield from`, and counts its steps. It can therefore stop the coroutine right after it has reported a renewal of its
lease, or right before the next report.
"""

from __future__ import annotations

import types
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any

from anyio import CancelScope, Event, get_cancelled_exc_class

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Awaitable, Generator


class Freezer:
    """Runs one coroutine, and can freeze it. A step is the work from one wake-up to the next wait."""

    def __init__(self) -> None:
        self._steps = 0  # since the last report
        self._steps_between_reports = 0
        self._halt_at = 0  # the number of steps after a report at which to halt
        self._released: Event | None = None  # set when the halt is over

    def note_report(self) -> None:
        """Note that the coroutine has reported."""
        self._steps_between_reports = self._steps
        self._steps = 0

    @asynccontextmanager
    async def halted(self, *, is_before_report: bool) -> AsyncGenerator[bool]:
        """Halt the coroutine at its next step, or at the one in which it would report, until the body ends.

        Yields False if the coroutine takes no steps between its reports: then another task makes them.
        """
        self._halt_at = self._steps_between_reports if is_before_report else 0
        self._released = Event()
        try:
            yield self._steps_between_reports > 0
        finally:
            self._released.set()

    @types.coroutine
    def run(self, work: Awaitable[None]) -> Generator[Any, Any]:  # Any: what an event loop and its tasks exchange
        """Await `work`, and pass on each wake-up and each cancellation; but not while it is halted."""
        inner = work.__await__()
        sent = None
        thrown = None
        while True:
            try:
                request = inner.send(sent) if thrown is None else inner.throw(thrown)
            except StopIteration:
                return
            try:
                sent = yield request
                thrown = None
            except BaseException as error:
                sent = None
                thrown = error
            self._steps += 1
            while self._released is not None and not self._released.is_set() and self._steps >= self._halt_at:
                thrown = (yield from _wait(self._released).__await__()) or thrown


async def _wait(released: Event) -> BaseException | None:
    """Wait until the halt is over. Return a cancellation by asyncio, which ignores shields, for later delivery."""
    try:
        with CancelScope(shield=True):
            await released.wait()
    except get_cancelled_exc_class() as cancellation:
        return cancellation
    return None
