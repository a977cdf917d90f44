"""A slot holds something that other tasks depend on and that comes and goes, such as an open plugin or a lease.

The owner calls `put`. A user calls `while_filled(guarded)`, which runs the function `guarded` whenever the slot has
content. When the content is replaced, the slot cancels all work that uses the old content, and the owner can wait until
that work has finished. The slot outlives its content, so its users continue with the next content and need no restart.

For example, the task of a virtual IP uses the plugin "arp" through a slot. When a reload restarts that plugin, the slot
cancels the task's `guarded` function, and calls it again with the new plugin object.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Generic, TypeVar

from anyio import CancelScope, Event
from anyio.lowlevel import checkpoint

from kubevip._contract.toolbox.latest import Latest

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from kubevip._runtime.work_queue import WorkQueue

T = TypeVar("T")


def _always(_: object) -> bool:
    return True


class Slot(Generic[T]):
    """Holds one value, or None. Read `content`, and change it by `put`.

    :param queue: wakes the users some at a time, for a slot that may have thousands.
    """

    def __init__(self, queue: WorkQueue | None = None) -> None:
        self.content: Latest[T | None] = Latest(None)
        self._queue = queue
        self._using: dict[CancelScope, None] = {}  # the scopes of the guarded functions that still run
        self._waiting: dict[Event, None] = {}  # users that wait for the next content
        self._unused: Event | None = None  # set when `_using` is empty; made on demand, as there are thousands of slots

    def put(self, content: T | None) -> None:
        """Replace the content: cancel the users of the old one, and wake the users that wait."""
        wakeups: list[Callable[[], object]] = [scope.cancel for scope in self._using]
        if content is not None:
            wakeups += [filled.set for filled in self._waiting]
            self._waiting.clear()
        if self._queue is not None:
            self._queue.call_now_or_soon(wakeups)
        else:
            for wake in wakeups:
                wake()
        self.content.set(content)  # last, so that the users continue before mere readers

    async def while_filled(self, guarded: Callable[[T], Awaitable[None]], test: Callable[[T], bool] = _always) -> None:
        """Run `guarded(content)` for each content that passes `test`; cancel it when the content goes.

        Returns only by cancellation or an error of `guarded`.

        :raises RuntimeError: when `guarded` returns although the content is still there.
        """
        while True:
            content = await self._wait_for_content(test)
            with CancelScope() as scope:
                self._using[scope] = None
                try:
                    await guarded(content)
                    if self.content.value is content:
                        await checkpoint()  # raises if the scope was cancelled meanwhile, which is a normal end
                        raise RuntimeError("guarded work ended although what it depends on is still there")
                finally:
                    del self._using[scope]
                    if not self._using and self._unused is not None:
                        self._unused.set()

    async def unwound(self) -> None:
        """Wait until all guarded functions have finished, even if cancelled. Each has its own grace period."""
        while self._using:
            if self._unused is None or self._unused.is_set():  # several may wait
                self._unused = Event()
            with CancelScope(shield=True):
                await self._unused.wait()

    async def empty(self) -> None:
        """Remove the content and wait, even when cancelled, until all work that used it has stopped."""
        self.put(None)
        await self.unwound()

    async def _wait_for_content(self, test: Callable[[T], bool]) -> T:
        """Return the first content that passes `test`; it is still there when the caller continues."""
        if self.content.value is not None:  # else waiting is a checkpoint
            await checkpoint()
        while (content := self.content.value) is None or not test(content):
            filled = Event()
            self._waiting[filled] = None
            try:
                await filled.wait()
            finally:
                self._waiting.pop(filled, None)
        return content
