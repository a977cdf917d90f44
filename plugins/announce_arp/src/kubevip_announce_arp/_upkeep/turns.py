"""Gives the kernel's thread one piece of work at a time: a *turn*.

All changes that are requested during a turn go into the next one together. So a thousand tasks that each ask for one
address cause a few writes to the kernel, and the first of them waits for nobody.
"""

from __future__ import annotations

import math
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, NamedTuple

from anyio import Event, move_on_at

from kubevip_announce_arp._upkeep.kernel import Outcome

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable

    from kubevip_announce_arp._upkeep.kernel import Work
    from kubevip_announce_arp._upkeep.kernel_thread import KernelThread


class Plan(NamedTuple):
    """The work of one turn, and the function that takes its outcome in the event-loop thread."""

    work: Work
    finish: Callable[[Outcome], None]


class Turns:
    """Starts turns, and tells waiting tasks when theirs is done. In the event-loop thread only.

    :param plan: takes the requested changes out of their queues, and returns the plan for them.
    :param has_requests: returns whether those queues hold more.
    :param due_at: returns when the next turn is due without any request.
    """

    def __init__(
        self,
        thread: KernelThread,
        plan: Callable[[], Plan],
        has_requests: Callable[[], bool],
        due_at: Callable[[], float],
    ) -> None:
        self._thread, self._plan, self._has_requests, self._due_at = thread, plan, has_requests, due_at
        self._waiting_for_next: list[Event] = []
        self._waiting_for_current: list[Event] = []
        self._is_busy, self._idle = False, Event()  # of the thread
        self._woken, self._sleeps_until = Event(), math.inf  # of `run`
        self.is_over = False
        """Whether `stop` was called: no turn comes any more."""

    async def run(self) -> None:
        """Start a turn whenever one is due or `wake` was called, until cancelled."""
        while True:
            self._sleeps_until = self._due_at()
            with move_on_at(self._sleeps_until):
                await self._woken.wait()
            self._woken = Event()
            if self._is_busy:
                await self._idle.wait()
            self.start()

    def stop(self) -> None:
        """Wake all tasks that wait for a turn, and let no other wait."""
        self.is_over = True
        for done in (*self._waiting_for_next, *self._waiting_for_current):
            done.set()

    def wake(self) -> None:
        """Ask for a turn soon, when the tasks that are ready now have made their requests."""
        self._woken.set()

    async def flush(self) -> None:
        """Start a turn as soon as possible, and return when it is done."""
        if self.is_over:
            return
        done = Event()
        self._waiting_for_next.append(done)
        self.start()
        if not done.is_set():
            await done.wait()

    def start(self) -> None:
        """Start a turn now, unless one is under way: its end starts the next."""
        if self._is_busy:
            return
        waiting, self._waiting_for_next = self._waiting_for_next, []
        work, finish = self._plan()

        def finish_and_tell(outcome: Outcome) -> None:
            finish(outcome)
            for done in waiting:
                done.set()

        def go_on(outcome: Outcome) -> None:
            self._note_idle()
            finish_and_tell(outcome)
            if self._waiting_for_next or self._has_requests():
                self.start()
            elif self._due_at() < self._sleeps_until:
                self.wake()

        if work:
            self._is_busy, self._idle, self._waiting_for_current = True, Event(), waiting
            self._thread.carry_out(work, go_on)
        else:
            finish_and_tell(Outcome())

    @asynccontextmanager
    async def paused(self) -> AsyncGenerator[None]:
        """Wait for the end of the current turn, and start none while the body runs."""
        while self._is_busy:
            await self._idle.wait()
        self._is_busy, self._idle = True, Event()
        try:
            yield
        finally:
            self._note_idle()
            self.wake()

    def _note_idle(self) -> None:
        self._is_busy = False
        self._idle.set()
