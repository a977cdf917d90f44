"""Holds announcements back while a lease may be over although this machine's clock says that it goes on.

A hypervisor that pauses a machine stops its clocks, too. The machine resumes with what was left of its lease, while
another node has long taken over. An announcement would now draw all clients away from that successor. Two signs give
the pause away:

- Another member announces a held address. Its frames wait for the paused machine in the hypervisor's queue.
- The hardware clock, which the hypervisor keeps running, has jumped ahead of the kernel's. Or the wall clock was set.

Neither proves that the lease is over, so the node asks its election: it stays silent until the lease is renewed.
"""

from __future__ import annotations

import math
import time
from pathlib import Path
from typing import TYPE_CHECKING, Generic, TypeVar

from anyio import CapacityLimiter, current_time, to_thread
from attrs import define, field

if TYPE_CHECKING:
    from collections.abc import Callable

    from kubevip import Tenure

ItemT = TypeVar("ItemT")

#: An answer from before the pause may still renew the lease. Such answers are few, and they come at once.
RENEWALS, LEAST_SECONDS = 2, 0.25
#: The hardware clock counts whole seconds, so a smaller jump means nothing.
JUMP_SECONDS = 1.5
HARDWARE_CLOCK = Path("/sys/class/rtc/rtc0/since_epoch")


class PauseWatch:
    """Notices that the clocks which go on during a pause have jumped ahead of the kernel's."""

    def __init__(self) -> None:
        self._ahead: tuple[float, float] = (math.inf, math.inf)
        self._limiter = CapacityLimiter(1)

    async def has_paused(self) -> bool:
        """Return whether the machine was paused since the last call. A clock on a slow bus takes a millisecond."""
        before, self._ahead = self._ahead, await to_thread.run_sync(_read_clocks, limiter=self._limiter)
        return any(now - then > JUMP_SECONDS for then, now in zip(before, self._ahead, strict=True))


def _read_clocks() -> tuple[float, float]:
    """Return by how much the hardware clock and the wall clock are ahead of the kernel's; NaN for a missing one."""
    try:
        hardware = float(HARDWARE_CLOCK.read_bytes())
    except (OSError, ValueError):
        hardware = math.nan
    wall, kernel = time.time(), time.monotonic()  # noqa: TID251 -- only its jumps count
    return hardware - kernel, wall - kernel


@define
class _Doubt(Generic[ItemT]):
    stop_following: Callable[[], None]
    since: float
    valid_until: float
    renewals: int = 0
    held_back: list[ItemT] = field(factory=list[ItemT])


class Doubts(Generic[ItemT]):
    """The tenures that are in doubt, and the items that wait for each. In the event-loop thread only.

    :param release: gets each waiting item when its tenure is confirmed, or over.
    """

    def __init__(self, release: Callable[[ItemT], None]) -> None:
        self._release = release
        self._doubts: dict[Tenure, _Doubt[ItemT]] = {}

    def cast(self, tenure: Tenure) -> None:
        """Doubt a tenure from now on. One without an end has no successor, and is never renewed."""
        if tenure not in self._doubts and 0 < tenure.remaining_seconds < math.inf:
            stop_following = tenure.follow(lambda _: self._note_move(tenure))
            self._doubts[tenure] = _Doubt(stop_following, current_time(), tenure.valid_until)

    def hold_back(self, tenure: Tenure, item: ItemT) -> bool:
        """Return whether a tenure is in doubt; if so, keep the item for `release`."""
        if (doubt := self._doubts.get(tenure)) is not None:
            doubt.held_back.append(item)
        return doubt is not None

    def _note_move(self, tenure: Tenure) -> None:
        doubt = self._doubts[tenure]
        is_renewed = tenure.valid_until > doubt.valid_until  # the end also moves when the tenure is given up
        doubt.renewals, doubt.valid_until = doubt.renewals + is_renewed, tenure.valid_until
        is_confirmed = is_renewed and doubt.renewals >= RENEWALS and current_time() - doubt.since >= LEAST_SECONDS
        if is_confirmed or tenure.remaining_seconds <= 0:
            del self._doubts[tenure]
            doubt.stop_following()
            for item in doubt.held_back:
                self._release(item)
