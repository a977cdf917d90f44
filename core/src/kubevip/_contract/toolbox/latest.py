"""`Latest`, a cell that holds one value and tells other tasks when the value changes.

The core and plugins use it instead of a queue wherever only the current state matters.

Readers see only the newest value, so any number of values may be skipped between two reads. A new reader gets the
current value first, so it cannot miss a change between reading and waiting.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Generic, TypeVar

from anyio import Event
from anyio.lowlevel import checkpoint

if TYPE_CHECKING:
    from collections.abc import Callable

T = TypeVar("T")


class Latest(Generic[T]):
    """Holds one value, and lets tasks wait until the value changes. Use it only in the event-loop thread."""

    def __init__(self, value: T) -> None:
        self._value = value
        self._waiting: dict[Event, Callable[[T], bool]] = {}
        self._followers: tuple[Callable[[T], None], ...] = ()

    @property
    def value(self) -> T:
        """The current value."""
        return self._value

    def set(self, value: T) -> None:
        """Replace the value, and wake the tasks that wait for it. The call never blocks.

        Setting a value that equals the old value also counts as a change.
        """
        self._value = value
        for accepted, test in self._waiting.items():
            if test(value):
                accepted.set()
        for changed in self._followers:
            changed(value)

    def follow(self, changed: Callable[[T], None]) -> Callable[[], None]:
        """Call `changed(value)` for each value that is set from now on; return a function that stops these calls.

        A callback costs far less than a waiting task, which matters if you watch thousands of `Latest` objects.
        `changed` must not block or raise.
        """

        def stop() -> None:
            self._followers = tuple(each for each in self._followers if each is not changed)

        self._followers += (changed,)
        return stop

    async def wait_until(self, test: Callable[[T], bool]) -> T:
        """Wait until `test(value)` is true for the current value, and return that value.

        The method first lets other tasks run (an anyio checkpoint). Once `test` has returned True, the method returns
        without awaiting anything, so the returned value is still the current value when the caller continues. If a
        value is replaced before the waiting task gets to run, the task never sees that value.

        :param test: a function that must not raise, wait, or change anything, because it also runs in the task that
            calls `set`. `set` tests each new value itself, so that it wakes the waiting task only for a value that
            passes.
        """
        await checkpoint()
        while not test(self._value):
            accepted = Event()
            self._waiting[accepted] = test
            try:
                await accepted.wait()
            finally:
                del self._waiting[accepted]
        return self._value

    async def wait_for_change(self, seen: object) -> T:
        """Wait until the value is a different object than `seen`, and return the value.

        Pass the value that you read last as `seen`. If you have not read a value yet, pass a new `object()`. The method
        then returns the current value at once.
        """
        return await self.wait_until(lambda value: value is not seen)
