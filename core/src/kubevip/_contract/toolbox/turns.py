"""Iterates over many items without keeping other tasks waiting.

A "turn" is one iteration of the event loop. A long loop in one task would block all other tasks, so `in_turns` spreads
the loop over several turns.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Generic, TypeVar

from anyio.lowlevel import checkpoint

from kubevip._contract.toolbox.sizes import PER_TURN

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterable

T = TypeVar("T")


def in_turns(items: Iterable[T], per_turn: int = PER_TURN) -> AsyncIterator[T]:
    """Iterate over items with `async for`, and yield to the event loop after every `per_turn` items.

    This lets a node with thousands of addresses renew its leases during a long loop.
    """
    return _Turns(items, per_turn)


class _Turns(Generic[T]):
    """An iterator class, because an asynchronous generator has to be closed when a loop is left early."""

    def __init__(self, items: Iterable[T], per_turn: int) -> None:
        self._items = iter(items)
        self._per_turn = per_turn
        self._left = per_turn

    def __aiter__(self) -> _Turns[T]:
        return self

    async def __anext__(self) -> T:
        if self._left == 0:
            await checkpoint()
            self._left = self._per_turn
        self._left -= 1
        for item in self._items:
            return item
        raise StopAsyncIteration
