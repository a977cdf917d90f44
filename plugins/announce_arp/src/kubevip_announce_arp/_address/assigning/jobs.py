"""Batches the changes to addresses and nftables rules into jobs, and runs one job at a time.

`reconciler.py` queues the changes. The "kernel thread" (`kernel_thread.py`) makes the blocking system calls of a job.
All changes that are requested while a job runs go into the next job together. So a thousand tasks that each add one
address cause only a few writes to the kernel, and the first task does not have to wait.
"""

from __future__ import annotations

import math
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, NamedTuple

from anyio import Event, move_on_at

from kubevip_announce_arp._address.assigning.kernel import Outcome

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable

    from kubevip_announce_arp._address.assigning.kernel import Work
    from kubevip_announce_arp._address.assigning.kernel_thread import KernelThread


class Plan(NamedTuple):
    """The work of one job, and the function that takes its outcome in the event-loop thread."""

    work: Work
    finish: Callable[[Outcome], None]


class JobScheduler:
    """Starts jobs, and wakes the tasks that wait for them. In the event-loop thread only.

    :param plan: takes the requested changes out of their queues, and returns the plan for them.
    :param has_requests: returns whether those queues hold more.
    :param due_at: returns when the next job is due without any request.
    """

    def __init__(
        self,
        thread: KernelThread,
        plan: Callable[[], Plan],
        has_requests: Callable[[], bool],
        due_at: Callable[[], float],
    ) -> None:
        self._thread = thread
        self._plan = plan
        self._has_requests = has_requests
        self._due_at = due_at
        self._waiting_for_next: list[Event] = []  # one event for each task in `flush`
        self._waiting_for_current: list[Event] = []
        # the state of the thread
        self._is_busy = False
        self._idle = Event()
        # the state of `run`
        self._woken = Event()
        self._sleeps_until = math.inf
        self.is_over = False
        """Whether `stop` was called, so that no further job runs."""

    async def run(self) -> None:
        """Start a job whenever one is due or `wake` was called, until cancelled."""
        while True:
            self._sleeps_until = self._due_at()
            with move_on_at(self._sleeps_until):
                await self._woken.wait()
            self._woken = Event()
            if self._is_busy:
                await self._idle.wait()
            self.start()

    def stop(self) -> None:
        """Wake all tasks that wait for a job, and make later calls of `flush` return at once."""
        self.is_over = True
        for done in (*self._waiting_for_next, *self._waiting_for_current):
            done.set()

    def wake(self) -> None:
        """Request a job soon, after the tasks that are ready now have queued their changes."""
        self._woken.set()

    async def flush(self) -> None:
        """Start a job as soon as possible, and return when it is done."""
        if self.is_over:
            return
        done = Event()
        self._waiting_for_next.append(done)
        self.start()
        if not done.is_set():
            await done.wait()

    def start(self) -> None:
        """Start a job now. If one is already running, the next job starts when it ends."""
        if self._is_busy:
            return
        waiting = self._waiting_for_next
        self._waiting_for_next = []
        work, finish = self._plan()

        def finish_and_notify(outcome: Outcome) -> None:
            finish(outcome)
            for done in waiting:
                done.set()

        def on_done(outcome: Outcome) -> None:
            self._note_idle()
            finish_and_notify(outcome)
            if self._waiting_for_next or self._has_requests():
                self.start()
            elif self._due_at() < self._sleeps_until:
                self.wake()

        if work:
            self._is_busy = True
            self._idle = Event()
            self._waiting_for_current = waiting
            self._thread.carry_out(work, on_done)
        else:
            finish_and_notify(Outcome())

    @asynccontextmanager
    async def paused(self) -> AsyncGenerator[None]:
        """Wait for the end of the current job, and start none while the body runs."""
        while self._is_busy:
            await self._idle.wait()
        self._is_busy = True
        self._idle = Event()
        try:
            yield
        finally:
            self._note_idle()
            self.wake()

    def _note_idle(self) -> None:
        self._is_busy = False
        self._idle.set()
