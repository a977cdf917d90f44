"""Clients that wait until a backend has room for them, first come, first served."""

from __future__ import annotations

from collections import OrderedDict, defaultdict
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable

    from kubevip_dataplane._messages import Message
    from kubevip_dataplane._worker.loop import Loop


class BackendRequester(Protocol):
    """A connection or a request that needs a backend."""

    @property
    def line(self) -> Hashable:
        """The key of the queue to wait in. Each set of backends has its own queue, so a busy set delays no other."""
        raise NotImplementedError

    def seek(self) -> bool:
        """Start to connect to a backend, or fail if there is none. Return False, and do nothing, if all are busy."""
        raise NotImplementedError

    def reject(self, reason: str) -> None:
        """Reject the client; `reason` is a human-readable message."""


class BackendQueue:
    """Lets clients wait while all backends that could serve them are at their limit, or unchecked.

    :param wire: `waiting`, how many may wait, and `seconds`, for how long, as `BackendLimit.wire` has them.
    :param changed: called when the number of waiting clients has changed.
    """

    def __init__(self, loop: Loop, wire: Message, changed: Callable[[], None]) -> None:
        self._loop = loop
        self._changed = changed
        self.set_limits(wire)
        self._queues: defaultdict[Hashable, OrderedDict[BackendRequester, float]] = defaultdict(
            OrderedDict
        )  # and their deadlines
        self._is_awake = self._is_timed = False

    def set_limits(self, wire: Message) -> None:
        """Apply other limits to the clients that come from now on."""
        self._limit = int(wire["waiting"])
        self._seconds = float(wire["seconds"])

    def __len__(self) -> int:
        return sum(map(len, self._queues.values()))

    def admit(self, requester: BackendRequester) -> None:
        """Let `requester` find a backend, after the clients that wait already."""
        line = self._queues[requester.line]
        if not line and requester.seek():
            return
        if len(self) >= self._limit:
            requester.reject(f"all backends are busy, and {self._limit or 'no'} clients may wait")
            return
        line[requester] = self._loop.now + self._seconds
        self._changed()
        self.wake()  # a backend that was down may be due to be tried again
        if not self._is_timed:
            self._is_timed = True
            self._loop.call_at(line[requester], self._expire)

    def discard(self, requester: BackendRequester) -> None:
        """Remove `requester`, which has left, from its queue."""
        for line in self._queues.values():
            if line.pop(requester, None) is not None:
                self._changed()

    def wake(self) -> None:
        """Retry the waiting clients after the current batch of events, because a backend may have room now."""
        if not self._is_awake and any(self._queues.values()):
            self._is_awake = True
            self._loop.call_soon(self._serve)

    def _serve(self) -> None:
        self._is_awake = False
        for line in tuple(self._queues.values()):
            while line:
                requester, deadline = line.popitem(last=False)  # first: it may fail at once, and queue again
                if not requester.seek():
                    line[requester] = deadline
                    line.move_to_end(requester, last=False)
                    break
                self._changed()

    def _expire(self) -> None:
        """Turn away the clients that have waited for too long."""
        now = self._loop.now
        self._is_timed = False
        for line in tuple(self._queues.values()):
            while line and next(iter(line.values())) <= now:
                requester, _ = line.popitem(last=False)
                requester.reject(f"no backend had room within {self._seconds:g} s")
                self._changed()
        if deadlines := [next(iter(line.values())) for line in self._queues.values() if line]:
            self._is_timed = True
            self._loop.call_at(min(deadlines), self._expire)
