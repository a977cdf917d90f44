"""The work of a takeover that the network does not wait for: a little at a time, and none while addresses move."""

from __future__ import annotations

import math
from collections import deque
from contextlib import contextmanager
from itertools import islice
from typing import TYPE_CHECKING

from anyio import Event, current_time, sleep
from anyio.lowlevel import checkpoint

from kubevip._runtime.slot import USERS_PER_TURN

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterable

#: That work takes half a millisecond for each address. Turns are so far apart that others have the processor most of
#: the time, first of all the election, which has to renew.
PAUSE_SECONDS = 0.03

#: News of a group takes a tenth of that.
NEWS_PER_TURN = 10 * USERS_PER_TURN

#: A large takeover comes in parts, which are closer together than this.
BETWEEN_PARTS_SECONDS = 0.06


class Chores:
    """Makes calls in the order of their coming, news first, while `run` runs.

    :param has_many: tells whether there are so many addresses that their chores would delay a takeover.
    """

    def __init__(self, has_many: Callable[[], bool]) -> None:
        self._has_many = has_many
        self._calls: deque[Callable[[], None]] = deque()
        self._news: dict[str, Callable[[], None]] = {}  # by group
        self._has_any = Event()
        self._raising = 0  # how many batches are being raised
        self._raised_at = self._quiet_until = -math.inf

    @property
    def quiet_seconds(self) -> float:
        """What is left of the time that `keep_quiet` asked for."""
        return max(self._quiet_until - current_time(), 0.0)

    def add(self, calls: Iterable[Callable[[], None]]) -> None:
        """Have calls made that each begin the rest of the work for a group or an address."""
        self._calls.extend(calls)
        self._has_any.set()

    def add_news(self, group: str, tell: Callable[[], None]) -> None:
        """Have a call made that tells people of a group's leadership."""
        if not self._news:
            self._has_any.set()
        self._news[group] = tell

    def tell_news(self, *groups: str) -> None:
        """Report the pending leadership changes of these groups now."""
        for group in groups:
            if (tell := self._news.pop(group, None)) is not None:
                tell()

    def keep_quiet(self, until: float) -> None:
        """Do nothing until then: the node that takes over may share this one's processors."""
        self._quiet_until = max(self._quiet_until, until)

    @contextmanager
    def put_off(self) -> Generator[None]:
        """Do nothing while the body raises addresses."""
        self._raising += 1
        try:
            yield
        finally:
            self._raising -= 1
            self._raised_at = current_time()

    async def run(self) -> None:
        """Make the calls until cancelled."""
        while True:
            await self._has_any.wait()
            if self._news:
                await checkpoint()  # its takeover begins in the same turn
            if not (self._has_many() and self._is_takeover_under_way()):
                self.tell_news(*islice(self._news, NEWS_PER_TURN))
                if not self._news:
                    _call_first(self._calls, USERS_PER_TURN)
            if self._calls or self._news:
                await sleep(PAUSE_SECONDS)
            else:
                self._has_any = Event()

    def finish(self) -> None:
        """Make all calls that are left."""
        self.tell_news(*self._news)
        while self._calls:
            self._calls.popleft()()

    def _is_takeover_under_way(self) -> bool:
        is_between_parts = current_time() < self._raised_at + BETWEEN_PARTS_SECONDS
        return bool(self._raising or self.quiet_seconds or (is_between_parts and len(self._calls) > USERS_PER_TURN))


def _call_first(calls: deque[Callable[[], None]], most: int) -> None:
    for _ in range(min(most, len(calls))):
        calls.popleft()()
