"""Runs long computations in a thread that cannot take the CPU away from the event loop.

The core and plugins use it for work such as parsing a large file, while the event loop has to renew leases in time.
"""

from __future__ import annotations

import os
import sys
import time
from contextlib import suppress
from typing import TYPE_CHECKING, TypeVar

from anyio import to_thread

if TYPE_CHECKING:
    from collections.abc import Callable

    from anyio import CapacityLimiter

T = TypeVar("T")

#: In real time the thread works for this long, then pauses for this long.
_WORK_SECONDS = 0.002
_PAUSE_SECONDS = 0.003


async def in_background(work: Callable[[], T], limiter: CapacityLimiter | None = None) -> T:
    """Run `work()` in a thread, and return its result. Use this for computations of more than a few milliseconds.

    If the calling task is cancelled, `work` continues in its thread, and its result is dropped.

    kubevip may run with real-time priority. A real-time thread keeps its CPU until it blocks (sched(7), SCHED_FIFO), so
    a long computation could keep the event loop from running. While kubevip has real-time priority, `in_background`
    therefore pauses `work` every few milliseconds.

    Giving the thread of `work` a lower priority would not solve the problem. On a busy machine that thread would wait
    for a CPU while it holds Python's global interpreter lock (GIL), and so block the event loop.
    """
    return await to_thread.run_sync(_run_with_pauses, work, abandon_on_cancel=True, limiter=limiter)


def _run_with_pauses(work: Callable[[], T]) -> T:
    """Return `work()`, and pause it every few milliseconds while the process runs in real time.

    A trace function makes the pauses, because nothing else can interrupt a Python thread: signal handlers run in the
    main thread only, and `work` is often code of a library or a plugin, such as the YAML parser, that calls nothing of
    ours. A child process cannot do the work either, because its input and result include functions of plugins.
    """
    pause_at = time.monotonic() + _WORK_SECONDS

    def pause_when_due(frame: object, event: str, argument: object) -> None:
        nonlocal pause_at
        if time.monotonic() >= pause_at:
            if _follow_main_thread():
                time.sleep(_PAUSE_SECONDS)  # noqa: TID251 -- in a thread of its own
            pause_at = time.monotonic() + _WORK_SECONDS

    if not _follow_main_thread() and not _has_used_real_time():
        return work()  # the trace function makes Python code several times slower
    tracer = sys.gettrace()  # of a debugger
    sys.settrace(tracer or pause_when_due)  # called whenever this thread enters a function
    try:
        return work()
    finally:
        sys.settrace(tracer)


def _has_used_real_time() -> bool:
    """Return whether the process has asked for real time. It leaves real time for moments, but keeps this limit."""
    is_limited = False
    if sys.platform == "linux":
        import resource

        soft_limit, _ = resource.getrlimit(resource.RLIMIT_RTTIME)
        is_limited = soft_limit != resource.RLIM_INFINITY
    return is_limited


def _follow_main_thread() -> bool:
    """Give this thread the main thread's scheduling, which no thread inherits; return whether that is real time."""
    if sys.platform == "linux":
        with suppress(OSError):
            main = os.getpid()
            priority = os.sched_getparam(main)
            if priority != os.sched_getparam(0):
                os.sched_setscheduler(0, os.sched_getscheduler(main), priority)
            return priority.sched_priority > 0
    return False
