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
    """The latest value, for which readers can wait. Set and read in the event-loop thread only."""

    def __init__(self, value: T) -> None:
        self._value = value
        self._waiting: dict[Event, Callable[[T], bool]] = {}
        self._followers: tuple[Callable[[T], None], ...] = ()

    @property
    def value(self) -> T:
        """The current value."""
        return self._value

    def set(self, value: T) -> None:
        """Replace the value and wake the readers that wait for it; never blocks. An equal value is a change as well."""
        self._value = value
        for accepted, test in self._waiting.items():
            if test(value):
                accepted.set()
        for changed in self._followers:
            changed(value)

    def follow(self, changed: Callable[[T], None]) -> Callable[[], None]:
        """Call `changed(value)` for each value that is set from now on; return a function that stops this.

        It costs far less than a task that waits, where there are thousands of cells. `changed` must not block or raise.
        """

        def stop() -> None:
            self._followers = tuple(each for each in self._followers if each is not changed)

        self._followers += (changed,)
        return stop

    async def wait_until(self, test: Callable[[T], bool]) -> T:
        """Return the value as soon as `test` accepts it.

        A checkpoint comes first and nothing is awaited after the accepted test, so the value returned is still the
        value of the cell when the caller continues. Values that are replaced before the reader runs are not seen.

        :param test: must not raise, wait, or change anything: the task that sets a value calls it, so that a value that
            fails the test wakes no task.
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
        """Return the value as soon as it is another object than `seen`; at once for a reader that has seen nothing."""
        return await self.wait_until(lambda value: value is not seen)
