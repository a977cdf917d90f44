"""Reports the health of the held addresses when a link or the fence changes; of thousands, some in each turn."""

from __future__ import annotations

import logging
import math
from itertools import islice
from typing import TYPE_CHECKING, NamedTuple

from anyio import Event, move_on_after, sleep

from kubevip_announce_arp._sizes import PER_TURN
from kubevip_announce_arp._upkeep.guards import name_groups

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable

    from kubevip_announce_arp._netlink.devices import Devices
    from kubevip_announce_arp._upkeep.guards import FenceState
    from kubevip_announce_arp._upkeep.held import Held
    from kubevip_announce_arp._upkeep.held_groups import HeldGroups

_logger = logging.getLogger("kubevip.address")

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
                    if held.is_entered:
                        self._report(held)
                await sleep(_PAUSE_SECONDS)
            self._has_any, self._is_urgent = Event(), Event()


class HealthReports:
    """Knows the troubles that many addresses share, and reports the health that follows for each.

    :param held: a view of all held addresses.
    """

    def __init__(self, devices: Devices, fence: FenceState, groups: HeldGroups, held: Collection[Held]) -> None:
        self.queue = Reports(self.report)
        self._devices, self._fence, self._groups, self._held = devices, fence, groups, held
        self._links: dict[int, CarrierFilter] = {}

    @property
    def due_at(self) -> float:
        """When `step_links` is to be called although the kernel has reported nothing."""
        return min((link.due_at for link in self._links.values()), default=math.inf)

    def follow_link(self, index: int, *, instead_of: int = 0) -> None:
        """Follow the link of the device with that index, which may have replaced another device."""
        if instead_of:
            self._links.pop(instead_of, None)
        if index not in self._links:
            self._links[index] = CarrierFilter(self._trouble_now(index))

    def step_links(self, now: float) -> None:
        """Look at all followed links again."""
        for index, link in self._links.items():
            link.step(now, self._trouble_now(index))

    def link_trouble(self, index: int) -> str:
        """Return the trouble of a link, if it has lasted long enough to count; "" for none."""
        link = self._links.get(index)
        return link.reported if link is not None else ""

    def troubles(self) -> Troubles:
        """Return the shared troubles as they are now, for `report_changes` to compare with."""
        links = {index: link.reported for index, link in self._links.items()}
        return Troubles(links, self._fence.problem, self._groups.shut)

    def report(self, held: Held) -> None:
        """Report the health of one address, if its task holds it."""
        if held.is_entered:
            is_shut = self._groups.is_shut(held.tenure.group)
            held.report_health(self.link_trouble(held.place.index), self._fence.problem, is_shut=is_shut)

    def report_changes(self, before: Troubles, put: Iterable[Held]) -> None:
        """Report the health of the addresses that were put up; of all addresses, if a shared trouble has changed."""
        now = self.troubles()
        if shut := now.shut - before.shut:
            _logger.warning("fence: group=%s is silent, it could not be opened in time; tried again", name_groups(shut))
        for held in put:
            self.report(held)
        if now != before:
            self.queue.queue_reports(self._held, may_pass=now._replace(shut=before.shut) == before)

    def _trouble_now(self, index: int) -> str:
        device = self._devices.device(index)
        return device.trouble if device is not None else "gone"


class CarrierFilter:
    """Follows the trouble of one link ("" = it works), and filters short flaps out."""

    def __init__(self, trouble: str) -> None:
        self.reported: str = trouble
        self._seen: str = trouble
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
