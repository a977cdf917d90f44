"""Gives this process real-time priority over ordinary processes, but never for long at a time.

An election whose heartbeat waits for a CPU loses its groups although nothing has failed. An election with timeouts of
milliseconds therefore requests the lowest real-time priority, if the machine permits it. There are four pitfalls:

- All threads need the priority, because a thread that holds the GIL and waits for a CPU blocks all others. A new thread
  does not inherit the priority, so this module polls for new threads. A thread that computes for long must pause
  (`kubevip.in_background`), or it keeps the CPU from the other threads.
- No child process inherits real time (SCHED_RESET_ON_FORK). A child does inherit the soft RLIMIT_RTTIME, so a
  program that makes itself real-time has to raise that.
- A real-time thread keeps its CPU from threads of equal priority until it blocks. These include the threads that renew
  a lease or save a vote, and other daemons. SCHED_RR switches only after 100 ms. This module therefore has the
  kernel send a signal (RLIMIT_RTTIME) when a thread has run for SLICE_SECONDS without blocking. The main thread then
  sleeps for a moment.
- On a machine with one CPU, a real-time process could starve all other programs: reading 5,000 Services takes seconds.
  After BURST_SECONDS of continuous work the sleeps therefore grow to a quarter of the time. After LONGEST_SECONDS the
  process uses normal scheduling until the next poll. Only the main thread is throttled like this.
"""

from __future__ import annotations

import logging
import os
import signal
import sys
import time
from contextlib import asynccontextmanager, contextmanager, suppress
from typing import TYPE_CHECKING

from anyio import create_task_group, sleep

if sys.platform == "linux":
    import resource

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable, Generator
    from types import FrameType

logger = logging.getLogger("kubevip.app")

#: A heartbeat takes some milliseconds, however many addresses the node holds. A failover of thousands of addresses
#: takes longer and must keep the priority, or a busy machine would lose the addresses again.
BURST_SECONDS = 0.1
LONGEST_SECONDS = 0.5

#: The kernel counts a slice in ticks, and rounds up. A shorter pause may be over before the thread has left.
SLICE_SECONDS = 0.008
_SHORT_PAUSE_SECONDS = 0.0001
_LONG_PAUSE_SECONDS = 0.004

#: How often to look for new threads, and to return to real time after too much work.
POLL_SECONDS = 2.0

#: The niceness to use if real-time scheduling is refused; RLIMIT_NICE may permit it. It shortens the wait for a CPU.
FALLBACK_NICENESS = -10


class RealTime:
    """Controls the scheduling of this process. Create only one object, and use it in the main thread."""

    def __init__(self) -> None:
        self._priorities: list[int] = []  # one for each open `held` context; the highest applies
        self._is_over = False
        self._is_resting = False  # whether `pause` has suspended real time until the next poll
        self._is_postponed = False
        self._waits = -1  # the result of `_count_waits()` after the last slice
        self._burst_began = 0.0  # in the thread's CPU time

    @asynccontextmanager
    async def held(self, priority: int) -> AsyncGenerator[bool]:
        """Run in real time while the body runs; yields whether that is permitted. The body runs in any case.

        :param priority: of SCHED_FIFO, 1 to 99; 1 is above all ordinary processes.
        """
        if self._is_over or (not self._priorities and _is_real_time()):
            yield not self._is_over  # the program that started this process chose real time
            return
        self._priorities.append(priority)
        try:
            async with create_task_group() as tg:
                is_real_time = self._use_real_time()
                if is_real_time:
                    logger.info("scheduled in real time priority=%d", max(self._priorities))
                    tg.start_soon(self._reapply_priority, self._use_real_time)
                elif _raise_priority():
                    logger.info("scheduled with niceness=%d", FALLBACK_NICENESS)
                    tg.start_soon(self._reapply_priority, _raise_priority)
                if self._is_postponed:
                    _use_normal_scheduling()
                yield is_real_time
                tg.cancel_scope.cancel()
        finally:
            self._priorities.remove(priority)
            if not self._priorities:
                _use_normal_scheduling()

    @contextmanager
    def postponed(self) -> Generator[None]:
        """Postpone real time until the body has ended."""
        self._is_postponed = True
        try:
            yield
        finally:
            self._is_postponed = False
        if self._priorities and not self._is_over:
            self._use_real_time()

    def end(self) -> None:
        """Give up real time permanently."""
        self._is_over = True
        _use_normal_scheduling()

    def pause(self) -> None:
        """Use normal scheduling until the next poll for new threads."""
        self._is_resting = True
        _use_normal_scheduling()

    async def _reapply_priority(self, apply_priority: Callable[[], bool]) -> None:
        """Apply the priority again at each poll, for new threads and after a pause, until cancelled."""
        while True:
            await sleep(POLL_SECONDS)
            if self._is_over:
                return
            if self._is_resting:
                logger.debug("left real time after running for %g s without a pause", LONGEST_SECONDS)
                self._is_resting = False
            if not self._is_postponed:
                apply_priority()

    def _use_real_time(self) -> bool:
        """Give all threads real-time priority; return whether that is permitted."""
        try:
            signal.signal(signal.SIGXCPU, self._end_slice)  # first: its default action ends the process
            _limit_slices()
            for thread in _threads():
                _schedule(thread, priority=max(self._priorities))
        except (OSError, ValueError) as error:
            logger.debug("not scheduled in real time: %s", error)
            return False
        return _is_real_time()

    def _end_slice(self, number: int, frame: FrameType | None) -> None:
        """Handle SIGXCPU: sleep for a moment in the middle of a long computation, so that others can run."""
        if _count_waits() != self._waits:  # the thread has blocked since the last slice, so this is a new burst
            self._burst_began = time.thread_time() - SLICE_SECONDS
        worked = time.thread_time() - self._burst_began
        if worked >= LONGEST_SECONDS:
            self.pause()
            return
        pause = _SHORT_PAUSE_SECONDS if worked < BURST_SECONDS else _LONG_PAUSE_SECONDS
        time.sleep(pause)  # noqa: TID251 -- the thread has to leave its CPU
        self._waits = _count_waits()
        with suppress(OSError, ValueError):  # the interrupted code must not see an error
            _limit_slices()


def _limit_slices() -> None:
    """Ask the kernel to signal the end of a time slice; the kernel adds a second to the limit each time.

    :raises ValueError: when the limit is refused.
    """
    if sys.platform == "linux":
        _, hard = resource.getrlimit(resource.RLIMIT_RTTIME)
        soft = int(SLICE_SECONDS * 1e6)
        resource.setrlimit(resource.RLIMIT_RTTIME, (soft if hard == resource.RLIM_INFINITY else min(soft, hard), hard))


def _count_waits() -> int:
    """Return how often this thread has blocked."""
    if sys.platform == "linux":
        return resource.getrusage(resource.RUSAGE_THREAD).ru_nvcsw
    else:
        return 0


def _is_real_time() -> bool:
    return sys.platform == "linux" and os.sched_getscheduler(0) & ~os.SCHED_RESET_ON_FORK in (
        os.SCHED_FIFO,
        os.SCHED_RR,
    )


def _raise_priority() -> bool:
    """Raise the priority of all threads among ordinary processes; return whether that is permitted."""
    try:
        for thread in _threads():
            _schedule(thread, niceness=FALLBACK_NICENESS)
    except OSError as error:
        logger.debug("cannot raise the priority: %s", error)
        return False
    return True


def _use_normal_scheduling() -> None:
    with suppress(OSError):  # this is never refused; without /proc no thread was changed
        for thread in _threads():
            _schedule(thread)


def _threads() -> list[int]:
    """Return the kernel's numbers of the threads of this process.

    :raises OSError: where the system is not Linux.
    """
    return [int(name) for name in os.listdir("/proc/self/task")]


def _schedule(thread: int, *, priority: int = 0, niceness: int = 0) -> None:
    """Set a thread's scheduling, if the thread still exists.

    :param priority: of SCHED_FIFO; 0: ordinary scheduling, with this niceness.
    :raises PermissionError: when the machine refuses that.
    """
    if sys.platform == "linux":
        policy = os.SCHED_FIFO if priority else os.SCHED_OTHER
        with suppress(ProcessLookupError):
            os.sched_setscheduler(thread, policy | os.SCHED_RESET_ON_FORK, os.sched_param(priority))
            if niceness or (not priority and os.getpriority(os.PRIO_PROCESS, thread) < 0):
                os.setpriority(os.PRIO_PROCESS, thread, niceness)
