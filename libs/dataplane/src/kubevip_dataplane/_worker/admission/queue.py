"""Lets clients wait until a backend has room for them, first come, first served.

A listener in a worker process uses the queue while all backends are at their `backendLimit`, or have not passed their
first health check. Each set of backends has a queue of its own, whose key is the client's `line`.
"""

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
        # By `line`: the waiting clients in their order, each with its deadline.
        self._queues: defaultdict[Hashable, OrderedDict[BackendRequester, float]] = defaultdict(OrderedDict)
        self._is_serve_scheduled = False
        self._is_expiry_scheduled = False

    def set_limits(self, wire: Message) -> None:
        """Apply other limits to the clients that come from now on."""
        self._limit = int(wire["waiting"])
        self._seconds = float(wire["seconds"])

    def __len__(self) -> int:
        return sum(map(len, self._queues.values()))

    def admit(self, requester: BackendRequester) -> None:
        """Let `requester` find a backend, after the clients that wait already."""
        queue = self._queues[requester.line]
        if not queue and requester.seek():
            return
        if len(self) >= self._limit:
            requester.reject(f"all backends are busy, and {self._limit or 'no'} clients may wait")
            return
        queue[requester] = self._loop.now + self._seconds
        self._changed()
        self.wake()  # a backend that was down may be due to be tried again
        if not self._is_expiry_scheduled:
            self._is_expiry_scheduled = True
            self._loop.call_at(queue[requester], self._expire)

    def discard(self, requester: BackendRequester) -> None:
        """Remove `requester`, which has left, from its queue."""
        for queue in self._queues.values():
            if queue.pop(requester, None) is not None:
                self._changed()

    def wake(self) -> None:
        """Retry the waiting clients after the current batch of events, because a backend may have room now."""
        if not self._is_serve_scheduled and any(self._queues.values()):
            self._is_serve_scheduled = True
            self._loop.call_soon(self._serve)

    def _serve(self) -> None:
        """Let the clients of each queue try in their order, until one of them finds all backends busy."""
        self._is_serve_scheduled = False
        for queue in tuple(self._queues.values()):
            while queue:
                # Remove the client first, because `seek` may fail at once and queue the client again.
                requester, deadline = queue.popitem(last=False)
                if not requester.seek():
                    queue[requester] = deadline
                    queue.move_to_end(requester, last=False)
                    break
                self._changed()

    def _expire(self) -> None:
        """Turn away the clients that have waited for too long."""
        now = self._loop.now
        self._is_expiry_scheduled = False
        for queue in tuple(self._queues.values()):
            while queue and next(iter(queue.values())) <= now:
                requester, _ = queue.popitem(last=False)
                requester.reject(f"no backend had free capacity within {self._seconds:g} s")
                self._changed()
        deadlines = [next(iter(queue.values())) for queue in self._queues.values() if queue]
        if deadlines:
            self._is_expiry_scheduled = True
            self._loop.call_at(min(deadlines), self._expire)
