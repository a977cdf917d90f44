"""Reports the health of the held addresses when a link or the fence changes; of thousands, some in each turn."""

from __future__ import annotations

import math
from itertools import islice
from typing import TYPE_CHECKING, NamedTuple

from anyio import Event, move_on_after, sleep

from kubevip_announce_arp._sizes import PER_TURN

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from kubevip_announce_arp._upkeep.held import Held

_PAUSE_SECONDS = 0.002

#: A fence that was late opens with the next renewal. To report that of many addresses would move all of them away from
#: a node that is only busy, and make the next one busy.
PASSING_SECONDS = 0.5
#: The trouble of a link counts when it has lasted so long, and its end when that has lasted so long.
_DOWN_SECONDS, _UP_SECONDS = 0.1, 1.0


class Troubles(NamedTuple):
    """The faults that concern many addresses: each link's by its index, the fence's, and the shut groups."""

    links: dict[int, str]
    fence: str
    shut: frozenset[str]


class Reports:
    """Calls `report` for addresses; it reports the health that each has at that moment."""

    def __init__(self, report: Callable[[Held], None]) -> None:
        self._report = report
        self._waiting: dict[Held, None] = {}
        self._has_any, self._is_urgent = Event(), Event()

    def queue_reports(self, addresses: Collection[Held], *, may_pass: bool) -> None:
        """Report a few addresses now, and many soon; a while later if their trouble `may_pass` by itself."""
        if len(addresses) <= PER_TURN:
            for held in addresses:
                self._report(held)
            return
        self._waiting |= dict.fromkeys(addresses)
        self._has_any.set()
        if not may_pass:
            self._is_urgent.set()

    async def run(self) -> None:
        """Report the waiting addresses, until cancelled."""
        while True:
            await self._has_any.wait()
            with move_on_after(PASSING_SECONDS):
                await self._is_urgent.wait()
            while some := tuple(islice(self._waiting, PER_TURN)):
                for held in some:
                    del self._waiting[held]
                    if not held.is_leaving:
                        self._report(held)
                await sleep(_PAUSE_SECONDS)
            self._has_any, self._is_urgent = Event(), Event()


class CarrierFilter:
    """Follows the trouble of one link ("" = it works), and filters short flaps out."""

    def __init__(self, trouble: str) -> None:
        self.reported = self._seen = trouble
        self.due_at = math.inf
        """When `step` is to be called again although nothing was seen."""

    def step(self, now: float, trouble: str) -> str:
        """Note the link's current trouble, and return the trouble that counts."""
        if trouble != self._seen:
            was_bad, self._seen = bool(self._seen), trouble
            if bool(trouble) == bool(self.reported):
                self.due_at = math.inf  # back where it was
                if trouble:
                    self.reported = trouble
            elif bool(trouble) != was_bad:
                self.due_at = now + (_DOWN_SECONDS if trouble else _UP_SECONDS)
        if now >= self.due_at:
            self.reported, self.due_at = self._seen, math.inf
        return self.reported
