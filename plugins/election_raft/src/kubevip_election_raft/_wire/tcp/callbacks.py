"""Callbacks that the event loop runs directly: when a socket is readable, and at a given time.

A heartbeat is a small, frequent job on an otherwise idle machine. Waking a task takes an extra loop iteration, and
anyio registers the socket again for each wait. Together that costs more than the job itself. So on asyncio, which the
daemon uses, the loop makes the call directly. On other event loops a task makes it.
"""

from __future__ import annotations

import asyncio  # noqa: TID251 -- see above
import math
import socket
from collections.abc import Callable
from typing import NoReturn

from anyio import CancelScope, current_time, sleep_forever, wait_readable


async def call_when_readable(source: socket.socket, read: Callable[[], bool]) -> None:
    """Call `read` whenever `source` has bytes to read, until it returns true.

    An error of `read` is raised here. When it returns, raises or is cancelled, `read` is called no more. Nobody else
    may wait for the same socket to be readable meanwhile.
    """
    loop = _asyncio_loop()
    if loop is None:
        while True:
            await wait_readable(source)
            if read():
                return
    outcome = loop.create_future()
    loop.add_reader(source, _settle, outcome, read)
    try:
        await outcome
    finally:
        loop.remove_reader(source)


class Alarm:
    """Calls `ring` once, at the time that it was set to last, while `run` runs.

    `ring` may set it again. It may ring a little early or late: read a clock for the exact time.
    """

    def __init__(self, ring: Callable[[], None]) -> None:
        self._ring = ring
        self._at = math.inf
        self._loop: asyncio.AbstractEventLoop | None = None
        self._outcome: asyncio.Future[None] | None = None
        self._handle: asyncio.TimerHandle | None = None
        self._scope = CancelScope()

    def set(self, seconds: float) -> None:
        """Ring in `seconds`, replacing the previous time. Zero or less means the next iteration of the event loop."""
        loop = self._loop
        self._at = (current_time() if loop is None else loop.time()) + max(seconds, 0.0)
        if loop is None:
            self._scope.deadline = self._at
        else:
            self._arm(loop)

    async def run(self) -> None:
        """Ring when the alarm is due, until cancelled; exceptions of `ring` pass through."""
        loop = _asyncio_loop()
        if loop is None:
            await self._run_as_task()
        self._outcome = loop.create_future()
        self._loop = loop
        self._arm(loop)
        try:
            await self._outcome
        finally:
            self._disarm()
            self._loop = None

    async def _run_as_task(self) -> NoReturn:
        while True:
            with CancelScope(deadline=self._at) as self._scope:
                await sleep_forever()
            self._at = math.inf
            self._ring()

    def _arm(self, loop: asyncio.AbstractEventLoop) -> None:
        self._disarm()
        if self._at < math.inf:
            self._handle = loop.call_at(self._at, self._go_off)

    def _disarm(self) -> None:
        if self._handle is not None:
            self._handle.cancel()
            self._handle = None

    def _go_off(self) -> None:
        self._at = math.inf
        self._handle = None
        assert self._outcome is not None  # `run` runs
        _settle(self._outcome, self._ring_and_continue)

    def _ring_and_continue(self) -> bool:
        self._ring()
        return False


def _asyncio_loop() -> asyncio.AbstractEventLoop | None:
    """The event loop that the caller runs on, if it is one of asyncio's."""
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


def _settle(outcome: asyncio.Future[None], call: Callable[[], bool]) -> None:
    """Run `call`, and end `outcome` when it returns true or raises. The loop itself would only log an error."""
    if outcome.done():
        return
    try:
        is_over = call()
    except Exception as error:
        outcome.set_exception(error)
    else:
        if is_over:
            outcome.set_result(None)
