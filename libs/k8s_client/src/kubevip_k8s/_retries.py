"""Retries failed writes of single Kubernetes objects, so that an object that the server refuses delays no other.

A controller that writes many objects adds a refused object to `Retries`, and skips that object from then on.
`Retries.run` tries each such object again with its own exponential backoff, until the write succeeds.
"""

from __future__ import annotations

import math
from heapq import heappop, heappush
from itertools import islice
from typing import TYPE_CHECKING

from anyio import Event, current_time, move_on_at, sleep

from kubevip import Backoff
from kubevip_k8s._errors import ApiError, Refused, TimedOut

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from random import Random

    from kubevip_k8s.fields import Key

FIRST_PAUSE_SECONDS = 1.0
MAX_PAUSE_SECONDS = 60.0
#: The pause after an attempt that failed again: any number of refused objects cost five requests a second.
SPACING_SECONDS = 0.2

_MAX_PROBLEMS = 5
#: These statuses mean that the credentials, the server or a proxy before it fail for every object.
_GENERAL_STATUSES = (401, 429, 502, 503, 504)


def may_concern_one_object(error: ApiError) -> bool:
    """Return whether writes of other objects may succeed after `error`.

    etcd refuses a large object with 500, and an admission webhook may refuse with any status, or hang.
    """
    return isinstance(error, TimedOut) or (isinstance(error, Refused) and error.status not in _GENERAL_STATUSES)


class Retries:
    """The objects whose last write failed, each with its own backoff. Writers skip them, and `run` retries them."""

    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self._failed: dict[Key, tuple[Backoff, str]] = {}  # each object's backoff and last error
        self._due: list[tuple[float, Key]] = []  # a heap of the next attempts, by time
        self._wakeup = Event()

    def __contains__(self, key: Key) -> bool:
        return key in self._failed

    @property
    def problems(self) -> list[str]:
        """The first few objects, each with its error."""
        found = islice(self._failed.items(), _MAX_PROBLEMS)
        return [f"cannot write {'/'.join(key)}: {why}" for key, (_, why) in found]

    def add(self, key: Key, error: ApiError) -> None:
        """Note that the write of an object failed for the first time."""
        if key not in self._failed:
            self._postpone(key, Backoff(FIRST_PAUSE_SECONDS, MAX_PAUSE_SECONDS), error)

    async def run(self, write: Callable[[Key], Awaitable[object]]) -> None:
        """Call `write` for one object at a time until it raises no `ApiError`; runs until cancelled."""
        while True:
            self._wakeup = Event()
            with move_on_at(self._due[0][0] if self._due else math.inf):
                await self._wakeup.wait()
                continue  # an object was added, and may be due earlier
            _, key = heappop(self._due)
            try:
                await write(key)
            except ApiError as error:
                backoff, _ = self._failed[key]
                self._postpone(key, backoff, error)
                await sleep(SPACING_SECONDS)
            else:
                del self._failed[key]

    def _postpone(self, key: Key, backoff: Backoff, error: ApiError) -> None:
        self._failed[key] = backoff, str(error)
        heappush(self._due, (current_time() + backoff.next(self._rng.random()), key))
        self._wakeup.set()
