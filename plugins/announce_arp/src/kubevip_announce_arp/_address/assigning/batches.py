"""Combines the requests that many tasks make at about the same time into one call.

At startup, thousands of tasks each prepare one virtual IP. With `Batches` they share one write of a file, or one search
of the nftables tables, instead of making one each.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Generic, TypeVar

from anyio import Event, sleep

from kubevip import in_turns

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

ItemT = TypeVar("ItemT")
ResultT = TypeVar("ResultT")

#: After a batch of at least _MANY items, more are likely to come. The next batch waits _COLLECT_SECONDS for them.
_MANY = 20
_COLLECT_SECONDS = 0.05


class Batches(Generic[ItemT, ResultT]):
    """Collects items while `run` runs, and gives them to `work` together. `work` must not raise."""

    def __init__(self, work: Callable[[Sequence[ItemT]], Awaitable[ResultT]]) -> None:
        self._work = work
        self._waiting: dict[Event, ItemT] = {}  # each item, by the event that its task waits for
        self._result: list[ResultT] = []  # receives the result of the batch that is being collected
        self._has_waiting = Event()

    async def submit(self, item: ItemT) -> ResultT:
        """Add an item to the next batch, and return the result of that batch."""
        done = Event()
        result = self._result
        self._waiting[done] = item
        self._has_waiting.set()
        try:
            await done.wait()
        finally:
            self._waiting.pop(done, None)
        return result[0]

    async def run(self) -> None:
        """Work on one batch after the other, until cancelled."""
        while True:
            await self._has_waiting.wait()
            waiting = self._waiting
            result = self._result
            self._waiting = {}
            self._result = []
            self._has_waiting = Event()
            result.append(await self._work(tuple(waiting.values())))
            async for done in in_turns(waiting):  # lets other tasks run in between
                done.set()
            if len(waiting) >= _MANY:
                await sleep(_COLLECT_SECONDS)
