"""Delays ARP and NDP announcements after a virtual machine was paused, because its lease may have ended unnoticed.

A hypervisor that pauses a machine also stops its clocks. The machine resumes with the rest of its lease, although
another node took over long ago. An announcement would now draw all clients away from the new holder. Two signs reveal
such a pause:

- Another node announces a held address. Its frames wait for the paused machine in the hypervisor's queue.
- The hardware clock, which the hypervisor keeps running, has jumped ahead of the kernel's. Or the wall clock was set.

Neither sign proves that the lease is over. So the node announces nothing until its election has renewed the lease.

Each renewal of the lease extends the tenure.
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

#: A tenure is confirmed after this many renewals and MIN_SECONDS. A reply from before the pause may still renew the
#: lease, but such replies are few, and arrive at once.
RENEWALS = 2
MIN_SECONDS = 0.25
#: The hardware clock counts whole seconds, so a smaller jump means nothing.
JUMP_SECONDS = 1.5
HARDWARE_CLOCK = Path("/sys/class/rtc/rtc0/since_epoch")


class PauseWatch:
    """Detects that the clocks which keep running during a pause have jumped ahead of the kernel's monotonic clock."""

    def __init__(self) -> None:
        self._ahead: tuple[float, float] = (math.inf, math.inf)  # the last result of `_read_clocks`
        self._limiter = CapacityLimiter(1)

    async def has_paused(self) -> bool:
        """Return whether the machine was paused since the last call. A clock on a slow bus takes a millisecond."""
        before = self._ahead
        self._ahead = await to_thread.run_sync(_read_clocks, limiter=self._limiter)
        return any(now - then > JUMP_SECONDS for then, now in zip(before, self._ahead, strict=True))


def _read_clocks() -> tuple[float, float]:
    """Return by how much the hardware clock and the wall clock are ahead of the kernel's; NaN for a missing one."""
    try:
        hardware = float(HARDWARE_CLOCK.read_bytes())
    except OSError, ValueError:
        hardware = math.nan
    wall = time.time()  # noqa: TID251 -- only its jumps count
    kernel = time.monotonic()
    return hardware - kernel, wall - kernel


@define
class _Confirmation(Generic[ItemT]):
    """How far a tenure is from being confirmed: the renewals since the suspected pause, and the waiting items."""

    stop_following: Callable[[], None]
    since: float
    valid_until: float
    renewals: int = 0
    held_back: list[ItemT] = field(factory=list[ItemT])


class UnconfirmedTenures(Generic[ItemT]):
    """The tenures that need confirmation after a suspected pause, and the items that wait. Event loop only.

    :param release: gets each waiting item when its tenure is confirmed, or over.
    """

    def __init__(self, release: Callable[[ItemT], None]) -> None:
        self._release = release
        self._unconfirmed: dict[Tenure, _Confirmation[ItemT]] = {}

    def add(self, tenure: Tenure) -> None:
        """Require a tenure to be confirmed. A tenure without an end is exempt: it is never renewed or taken over."""
        if tenure not in self._unconfirmed and 0 < tenure.remaining_seconds < math.inf:
            stop_following = tenure.follow(lambda _: self._on_end_changed(tenure))
            self._unconfirmed[tenure] = _Confirmation(stop_following, current_time(), tenure.valid_until)

    def hold_back(self, tenure: Tenure, item: ItemT) -> bool:
        """Return whether a tenure is unconfirmed. If so, keep the item for `release`."""
        confirmation = self._unconfirmed.get(tenure)
        if confirmation is not None:
            confirmation.held_back.append(item)
        return confirmation is not None

    def _on_end_changed(self, tenure: Tenure) -> None:
        """Count a renewal, and release the waiting items once the tenure is confirmed or over."""
        confirmation = self._unconfirmed[tenure]
        is_renewed = tenure.valid_until > confirmation.valid_until  # the end also moves when the tenure is given up
        if is_renewed:
            confirmation.renewals += 1
        confirmation.valid_until = tenure.valid_until
        is_confirmed = (
            is_renewed and confirmation.renewals >= RENEWALS and current_time() - confirmation.since >= MIN_SECONDS
        )
        if is_confirmed or tenure.remaining_seconds <= 0:
            del self._unconfirmed[tenure]
            confirmation.stop_following()
            for item in confirmation.held_back:
                self._release(item)
