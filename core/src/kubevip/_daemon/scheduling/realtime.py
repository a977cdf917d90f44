"""Real-time scheduling of this process: before all ordinary processes, but never for long at a time.

An election whose heartbeat waits for a processor loses its groups although nothing is wrong. So an election that counts
in milliseconds asks for real time, at the lowest priority above all ordinary processes, where the machine permits it.
Four things are not as they seem:

- All threads count, as they share the interpreter's lock: one that has it and waits for a processor holds up the rest.
  A new thread does not inherit real time, so each existing thread gets it, and new threads are looked for. A thread
  that computes for long has to pause (`kubevip.in_background`), or it keeps the processor from the rest.
- No child process inherits real time (SCHED_RESET_ON_FORK). A child does inherit the soft RLIMIT_RTTIME, so a
  program that makes itself real-time has to raise that.
- A thread keeps its processor from its equals until it waits: from the one that renews the fence, from the one that
  saves a vote, from another instance. SCHED_RR shares only after 100 ms. So the kernel signals (RLIMIT_RTTIME) when
  a thread was at work for SLICE_SECONDS without waiting for anything; then the main thread waits for a moment.
- A real-time process could take a machine of one processor away from all other programs: reading 5,000 Services is
  seconds of work. So after BURST_SECONDS without any other waiting those moments grow to a quarter of the time, and
  after LONGEST_SECONDS the process is ordinary until the next look. Only the main thread is held back like this.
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

#: A control process needs some milliseconds for a heartbeat, however many addresses it holds. A takeover of thousands
#: is longer work, in which it must not be ordinary: on a busy machine it would lose them again.
BURST_SECONDS, LONGEST_SECONDS = 0.1, 0.5

#: The kernel counts a slice in ticks, and rounds up. A shorter pause may be over before the thread has left.
SLICE_SECONDS, _SHORT_PAUSE_SECONDS, _LONG_PAUSE_SECONDS = 0.008, 0.0001, 0.004

#: How often to look for new threads, and to return to real time after too much work.
POLL_SECONDS = 2.0

#: Where real time is refused this may be granted (RLIMIT_NICE): a processor sooner, though not at once.
FAVOURED_NICENESS = -10


class RealTime:
    """The scheduling of this process. One object a process, of its main thread."""

    def __init__(self) -> None:
        self._priorities: list[int] = []
        self._is_over = False
        self._is_resting = self._is_postponed = False
        self._waits, self._burst_began = -1, 0.0  # `_count_waits()` after the last slice; in the thread's time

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
                is_real_time = self._be_real_time()
                if is_real_time:
                    logger.info("scheduled in real time priority=%d", max(self._priorities))
                    tg.start_soon(self._keep, self._be_real_time)
                elif _raise_priority():
                    logger.info("scheduled with niceness=%d", FAVOURED_NICENESS)
                    tg.start_soon(self._keep, _raise_priority)
                if self._is_postponed:
                    _be_ordinary()
                yield is_real_time
                tg.cancel_scope.cancel()
        finally:
            self._priorities.remove(priority)
            if not self._priorities:
                _be_ordinary()

    @contextmanager
    def postponed(self) -> Generator[None]:
        """Postpone real time until the body has ended."""
        self._is_postponed = True
        try:
            yield
        finally:
            self._is_postponed = False
        if self._priorities and not self._is_over:
            self._be_real_time()

    def end(self) -> None:
        """Give up real time for good."""
        self._is_over = True
        _be_ordinary()

    def pause(self) -> None:
        """Give up real time until the next look for new threads."""
        self._is_resting = True
        _be_ordinary()

    async def _keep(self, apply_priority: Callable[[], bool]) -> None:
        while True:
            await sleep(POLL_SECONDS)
            if self._is_over:
                return
            if self._is_resting:
                logger.debug("was at work for %g s without a pause, and ordinary since", LONGEST_SECONDS)
                self._is_resting = False
            if not self._is_postponed:
                apply_priority()

    def _be_real_time(self) -> bool:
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
        """Let other processes run, between two instructions of the long computation."""
        if _count_waits() != self._waits:
            self._burst_began = time.thread_time() - SLICE_SECONDS
        if (worked := time.thread_time() - self._burst_began) >= LONGEST_SECONDS:
            self.pause()
            return
        pause = _SHORT_PAUSE_SECONDS if worked < BURST_SECONDS else _LONG_PAUSE_SECONDS
        time.sleep(pause)  # noqa: TID251 -- the thread has to leave its processor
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
            _schedule(thread, niceness=FAVOURED_NICENESS)
    except OSError as error:
        logger.debug("not favoured: %s", error)
        return False
    return True


def _be_ordinary() -> None:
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
