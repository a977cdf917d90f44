"""How tests wait for a condition: `until` in asynchronous code, `wait_until` in synchronous code.

Both call `see` until it returns something true, or `wanted` if that is given, and return that value. The limit is long
because it only ends a test that has already failed. Pass `seconds` only if the limit is part of what the test asserts.
If `see` raises one of the exceptions in `ignoring`, the condition is not met yet.
"""

import inspect
import time

import anyio

LIMIT_SECONDS = 90.0
"""Shorter than pytest's timeout, so that a failure shows what the test last saw."""

_ANYTHING_TRUE = object()


async def until(see, wanted=_ANYTHING_TRUE, *, seconds=LIMIT_SECONDS, explain=str, ignoring=()):
    """Wait on the clock of the event loop, which may be virtual. `see` may return an awaitable."""
    seen = None
    with anyio.move_on_after(seconds):
        while True:
            try:
                seen = see()
                if inspect.isawaitable(seen):
                    seen = await seen
            except ignoring as error:
                seen = error
            else:
                if _is_wanted(seen, wanted):
                    return seen
            await anyio.sleep(0.005)
    raise _failure(seen, wanted, seconds, explain)


def wait_until(see, wanted=_ANYTHING_TRUE, *, seconds=LIMIT_SECONDS, explain=str, ignoring=()):
    """Wait in real time."""
    end = time.monotonic() + seconds
    pause_seconds = 0.005
    while True:
        try:
            seen = see()
        except ignoring as error:
            seen = error
        else:
            if _is_wanted(seen, wanted):
                return seen
        if time.monotonic() > end:
            raise _failure(seen, wanted, seconds, explain)
        time.sleep(pause_seconds)  # noqa: TID251 -- no event loop runs here
        pause_seconds = min(2 * pause_seconds, 0.05)  # `see` often starts a program


async def until_thread_is_done(see):
    """Wait for the work of a thread while virtual time passes. The limit is in real time, as the thread is."""
    end = time.monotonic() + LIMIT_SECONDS
    while not (seen := see()):
        if time.monotonic() > end:
            raise _failure(seen, _ANYTHING_TRUE, LIMIT_SECONDS, str)
        await anyio.sleep(0.1)
        time.sleep(0.001)  # noqa: ASYNC251, TID251 -- lets the thread run


def _is_wanted(seen, wanted):
    return bool(seen) if wanted is _ANYTHING_TRUE else seen == wanted


def _failure(seen, wanted, seconds, explain):
    expected = "a true value" if wanted is _ANYTHING_TRUE else repr(wanted)
    return AssertionError(f"not within {seconds:g} s: {explain()}\nexpected {expected}, last saw {seen!r}")
