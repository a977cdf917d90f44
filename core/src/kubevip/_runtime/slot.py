"""A thing that comes and goes, and work that must unwind before it goes.

A service instance and a leadership have the same shape: others use them while they are there, and whoever takes them
away waits until every user has let go. The cell survives the thing, so users need not be restarted with it.

Thousands of addresses hang on one leadership. Were they all told of it at once, nothing else would have a turn before
each has done its first step, the election that has to renew the lease included. So users are ushered in and out.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Generic, TypeVar

from anyio import CancelScope, Event, sleep
from anyio.lowlevel import checkpoint

from kubevip._contract.toolbox.latest import Latest

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

T = TypeVar("T")

#: So many users are told in one turn of the event loop. Each goes on for a fraction of a millisecond, in this turn and
#: in some that follow, so that about five times as many are under way at any time: ten milliseconds.
USERS_PER_TURN = 20


def _always(_: object) -> bool:
    return True


class Slot(Generic[T]):
    """Holds a thing or nothing. `content` changes when a thing comes or goes; read it, and change it by `put`."""

    def __init__(self) -> None:
        self.content: Latest[T | None] = Latest(None)
        self._using: dict[CancelScope, None] = {}  # guarded bodies that have not unwound yet
        self._waiting: dict[Event, None] = {}  # for a thing that is another than the one of now
        self._to_tell: list[Callable[[], object]] = []  # that the thing is gone or there, in the order of coming
        # there only while somebody waits for them: thousands of slots have nobody who does
        self._unused: Event | None = None

    def put(self, thing: T | None, *, tell_now: bool = True) -> None:
        """Replace what is there. The first users are told at once, the others by `usher`.

        :param tell_now: whether those first ones are.
        """
        if self._using:
            self._to_tell += [scope.cancel for scope in self._using]
        if thing is not None and self._waiting:
            self._to_tell += [turn.set for turn in self._waiting]
            self._waiting.clear()
        if tell_now and self._to_tell:
            self.tell_some()  # before those who merely look on: they go on in the order in which they are told
        self.content.set(thing)

    async def usher(self, *, pause_seconds: float = 0.0) -> None:
        """Tell all users that have not been told what became of the thing, some in each turn of the event loop.

        :param pause_seconds: how long to leave the processor to others after each turn; for work that nobody waits for.
        """
        pause = 0.0
        while self._to_tell:
            await sleep(pause)
            self.tell_some()
            pause = pause_seconds

    @property
    def is_behind(self) -> bool:
        """Whether there is somebody left to tell."""
        return bool(self._to_tell)

    @property
    def is_far_behind(self) -> bool:
        """Whether more are left than `tell_some` tells."""
        return len(self._to_tell) > USERS_PER_TURN

    async def while_filled(self, guarded: Callable[[T], Awaitable[None]], test: Callable[[T], bool] = _always) -> None:
        """Run `guarded(thing)` for each thing that comes and passes `test`; cancel it when the thing goes.

        Returns only by cancellation or an error of `guarded`.

        :raises RuntimeError: when `guarded` returns although the thing is still there.
        """
        while True:
            thing = await self._wait_for_thing(test)
            with CancelScope() as scope:
                self._using[scope] = None
                try:
                    await guarded(thing)
                    if self.content.value is thing:
                        await checkpoint()  # cancelled meanwhile = unwound
                        raise RuntimeError("guarded work ended although what it depends on is still there")
                finally:
                    del self._using[scope]
                    if not self._using and self._unused is not None:
                        self._unused.set()

    async def unwound(self) -> None:
        """Wait, also under cancellation, until no guarded body is left; bounded by the grace of each."""
        if not self._to_tell and not self._using:
            return
        with CancelScope(shield=True):
            await self.usher()
            while self._using:
                if self._unused is None or self._unused.is_set():  # several may wait
                    self._unused = Event()
                await self._unused.wait()

    async def empty(self) -> None:
        """Take the thing away and wait, also under cancellation, until its users have let go."""
        self.put(None)
        await self.unwound()

    async def _wait_for_thing(self, test: Callable[[T], bool]) -> T:
        """Return the thing as soon as there is one that passes; it is still there when the caller goes on."""
        if self.content.value is not None:  # else waiting is one
            await checkpoint()
        while (thing := self.content.value) is None or not test(thing):
            turn = Event()
            self._waiting[turn] = None
            try:
                await turn.wait()
            finally:
                self._waiting.pop(turn, None)
        return thing

    def tell_some(self) -> None:
        """Tell as many users as one turn of the event loop has time for."""
        some = self._to_tell[:USERS_PER_TURN]
        del self._to_tell[:USERS_PER_TURN]
        for tell in some:
            tell()
