"""Reports the health of the virtual IPs that this node holds to kubevip's core, which may then move them away.

`reconciler.py` calls this module after each batch of kernel changes. Two kinds of problem affect many addresses at
once: a link that is down, and a fault of the fence. A group is "shut" if the fence blocks it although this node holds
it. Short link flaps are ignored, and thousands of addresses are reported in chunks so that other tasks can run.
"""

from __future__ import annotations

import logging
import math
from itertools import islice
from typing import TYPE_CHECKING, NamedTuple

from anyio import Event, move_on_after, sleep

from kubevip_announce_arp._address.assigning.fence_members import name_groups
from kubevip_announce_arp._sizes import CHUNK_SIZE

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable

    from kubevip_announce_arp._address.assigning.fence_members import FenceState
    from kubevip_announce_arp._address.assigning.held import Held
    from kubevip_announce_arp._address.assigning.held_groups import HeldGroups
    from kubevip_announce_arp._netlink.devices import Devices

_logger = logging.getLogger("kubevip.address")

_PAUSE_SECONDS = 0.002

#: How long reports about a late fence are delayed, because the next renewal usually opens it. Reporting at once would
#: move all addresses away from a node that is only busy, and would overload the next node.
TRANSIENT_SECONDS = 0.5
#: How long a link must be down, or up again, before the change is reported.
_DOWN_SECONDS = 0.1
_UP_SECONDS = 1.0


class SharedProblems(NamedTuple):
    """The problems that affect many addresses: of each link (by index), of the fence, and the blocked groups."""

    links: dict[int, str]
    fence: str
    shut: frozenset[str]


class Reports:
    """A queue of health reports. `report` sends the health that an address has at the time of the call."""

    def __init__(self, report: Callable[[Held], None]) -> None:
        self._report = report
        self._waiting: dict[Held, None] = {}
        self._has_any = Event()
        self._is_urgent = Event()

    def queue_reports(self, addresses: Collection[Held], *, is_transient: bool) -> None:
        """Report a few addresses at once, and many in the background, after a delay if the problem `is_transient`."""
        if len(addresses) <= CHUNK_SIZE:
            for held in addresses:
                self._report(held)
            return
        self._waiting |= dict.fromkeys(addresses)
        self._has_any.set()
        if not is_transient:
            self._is_urgent.set()

    async def run(self) -> None:
        """Report the waiting addresses, until cancelled."""
        while True:
            await self._has_any.wait()
            with move_on_after(TRANSIENT_SECONDS):
                await self._is_urgent.wait()
            while chunk := tuple(islice(self._waiting, CHUNK_SIZE)):
                for held in chunk:
                    del self._waiting[held]
                    if held.is_entered:
                        self._report(held)
                await sleep(_PAUSE_SECONDS)
            self._has_any = Event()
            self._is_urgent = Event()


class HealthReports:
    """Tracks the problems that many addresses share, and reports the resulting health of each address.

    :param held: a view of all held addresses.
    """

    def __init__(self, devices: Devices, fence: FenceState, groups: HeldGroups, held: Collection[Held]) -> None:
        self.queue = Reports(self.report)
        self._devices = devices
        self._fence = fence
        self._groups = groups
        self._held = held
        self._links: dict[int, CarrierFilter] = {}

    @property
    def due_at(self) -> float:
        """When to call `step_links` even if the kernel has sent no event."""
        return min((link.due_at for link in self._links.values()), default=math.inf)

    def follow_link(self, index: int, *, instead_of: int = 0) -> None:
        """Follow the link of the interface with that index, which may have replaced another interface."""
        if instead_of:
            self._links.pop(instead_of, None)
        if index not in self._links:
            self._links[index] = CarrierFilter(self._current_problem(index))

    def step_links(self, now: float) -> None:
        """Update the state of all followed links."""
        for index, link in self._links.items():
            link.step(now, self._current_problem(index))

    def link_problem(self, index: int) -> str:
        """Return the problem of a link if it has lasted long enough to be reported; otherwise ""."""
        link = self._links.get(index)
        return link.reported if link is not None else ""

    def shared_problems(self) -> SharedProblems:
        """Return the shared problems as they are now, for `report_changes` to compare with."""
        links = {index: link.reported for index, link in self._links.items()}
        return SharedProblems(links, self._fence.problem, self._groups.shut)

    def report(self, held: Held) -> None:
        """Report the health of one address, if its task holds it."""
        if held.is_entered:
            is_shut = self._groups.is_shut(held.tenure.group)
            held.report_health(self.link_problem(held.place.index), self._fence.problem, is_shut=is_shut)

    def report_changes(self, before: SharedProblems, put: Iterable[Held]) -> None:
        """Report the health of the addresses in `put`, and of all addresses if a shared problem has changed."""
        now = self.shared_problems()
        shut = now.shut - before.shut
        if shut:
            _logger.warning(
                "fence: group=%s is blocked, because the fence could not be opened in time; retrying", name_groups(shut)
            )
        for held in put:
            self.report(held)
        if now != before:
            only_shut_changed = now._replace(shut=before.shut) == before
            self.queue.queue_reports(self._held, is_transient=only_shut_changed)

    def _current_problem(self, index: int) -> str:
        device = self._devices.device(index)
        return device.trouble if device is not None else "gone"


class CarrierFilter:
    """Debounces the state of one link, so that short flaps are not reported. A problem of "" means that it works."""

    def __init__(self, problem: str) -> None:
        self.reported: str = problem
        self._seen: str = problem
        self.due_at = math.inf
        """When to call `step` again even if nothing has changed."""

    def step(self, now: float, problem: str) -> str:
        """Record the link's current problem, and return the problem to report."""
        if problem != self._seen:
            was_bad = bool(self._seen)
            self._seen = problem
            if bool(problem) == bool(self.reported):
                self.due_at = math.inf  # the link is back in the state that was reported
                if problem:
                    self.reported = problem
            elif bool(problem) != was_bad:
                self.due_at = now + (_DOWN_SECONDS if problem else _UP_SECONDS)
        if now >= self.due_at:
            self.reported = self._seen
            self.due_at = math.inf
        return self.reported
