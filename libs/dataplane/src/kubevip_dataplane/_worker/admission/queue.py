"""Clients that wait until a backend has room for them, first come, first served."""

from __future__ import annotations

from collections import OrderedDict, defaultdict
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable

    from kubevip_dataplane._messages import Message
    from kubevip_dataplane._worker.loop import Loop


class Seeker(Protocol):
    """A connection or a request that needs a backend."""

    @property
    def line(self) -> Hashable:
        """The queue to wait in: one for each set of usable backends, so that a busy set delays no other."""
        raise NotImplementedError

    def seek(self) -> bool:
        """Begin with a backend, or give up if there is none; return False, and do nothing, if all backends are busy."""
        raise NotImplementedError

    def turn_away(self, reason: str) -> None:
        """Refuse the client; `reason` is for people."""


class BackendQueue:
    """Lets clients wait while all backends that could serve them are at their limit, or unchecked.

    :param wire: `waiting`, how many may wait, and `seconds`, for how long, as `BackendLimit.wire` has them.
    :param changed: called when the number of waiting clients has changed.
    """

    def __init__(self, loop: Loop, wire: Message, changed: Callable[[], None]) -> None:
        self._loop, self._changed = loop, changed
        self.set_limits(wire)
        self._lines: defaultdict[Hashable, OrderedDict[Seeker, float]] = defaultdict(OrderedDict)  # and their deadlines
        self._is_awake = self._is_timed = False

    def set_limits(self, wire: Message) -> None:
        """Apply other limits to the clients that come from now on."""
        self._most, self._seconds = int(wire["waiting"]), float(wire["seconds"])

    def __len__(self) -> int:
        return sum(map(len, self._lines.values()))

    def admit(self, seeker: Seeker) -> None:
        """Let `seeker` find a backend, after the clients that wait already."""
        line = self._lines[seeker.line]
        if not line and seeker.seek():
            return
        if len(self) >= self._most:
            seeker.turn_away(f"all backends are busy, and {self._most or 'no'} clients may wait")
            return
        line[seeker] = self._loop.now + self._seconds
        self._changed()
        self.wake()  # a backend that was down may be due to be tried again
        if not self._is_timed:
            self._is_timed = True
            self._loop.call_at(line[seeker], self._expire)

    def discard(self, seeker: Seeker) -> None:
        """Remove `seeker`, which has left, from its queue."""
        for line in self._lines.values():
            if line.pop(seeker, None) is not None:
                self._changed()

    def wake(self) -> None:
        """Let the waiting clients look again after the events in hand: there may be room."""
        if not self._is_awake and any(self._lines.values()):
            self._is_awake = True
            self._loop.call_soon(self._serve)

    def _serve(self) -> None:
        self._is_awake = False
        for line in tuple(self._lines.values()):
            while line:
                seeker, deadline = line.popitem(last=False)  # first: it may fail at once, and queue again
                if not seeker.seek():
                    line[seeker] = deadline
                    line.move_to_end(seeker, last=False)
                    break
                self._changed()

    def _expire(self) -> None:
        """Turn away the clients that have waited for too long."""
        now, self._is_timed = self._loop.now, False
        for line in tuple(self._lines.values()):
            while line and next(iter(line.values())) <= now:
                line.popitem(last=False)[0].turn_away(f"no backend had room within {self._seconds:g} s")
                self._changed()
        if deadlines := [next(iter(line.values())) for line in self._lines.values() if line]:
            self._is_timed = True
            self._loop.call_at(min(deadlines), self._expire)
