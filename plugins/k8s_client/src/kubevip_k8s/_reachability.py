"""Shares within this process whether a server answers, so that all parts go on as soon as an outage is over.

Each part of kubevip has a connection of its own, and pauses of its own after a failure. Those of an election are short;
a part that follows objects may wait for half a minute, and goes on as soon as the election was answered.
"""

from __future__ import annotations

from typing import Protocol, runtime_checkable
from weakref import WeakValueDictionary

from anyio import Event


@runtime_checkable
class SupportsRecovery(Protocol):
    """An `Api` that knows when its server answers again."""

    async def recovered(self) -> None:
        """Return when the server next answers any request after it had failed to answer one."""
        ...


class Reachability:
    """The state of one server. Event-loop thread only."""

    def __init__(self) -> None:
        self._answers, self._recovered = True, Event()

    def record_outcome(self, *, is_answered: bool) -> None:
        """Record whether the server answered a request; every answer counts, except that it cannot work."""
        has_recovered, self._answers = is_answered and not self._answers, is_answered
        if has_recovered:
            self._recovered.set()
            self._recovered = Event()

    async def recovered(self) -> None:
        """See `SupportsRecovery`."""
        await self._recovered.wait()


_known: WeakValueDictionary[str, Reachability] = WeakValueDictionary()


def reachability_of(server: str) -> Reachability:
    """Return the reachability of a server, by its address; all clients of that server share the object."""
    found = _known.get(server)
    if found is None:
        found = _known[server] = Reachability()
    return found
