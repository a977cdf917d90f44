"""Reports the state of one virtual IP, so that the address's task (`virtual_ip.py`) has only the control flow.

Each change goes to the node's status, to the log, to the observers, and to the group's fitness. When the address comes
up in a new tenure, this module also measures the outage.
"""

from __future__ import annotations

import logging
import time
from itertools import accumulate, pairwise
from typing import TYPE_CHECKING

from anyio import current_time
from attrs import evolve

from kubevip._contract.health import Health
from kubevip._contract.snapshot import Outage, VipStatus
from kubevip._runtime.leadership.address_health import Origin

if TYPE_CHECKING:
    from collections.abc import Sequence

    from kubevip._contract.desired import VirtualIP
    from kubevip._contract.tenure import Tenure
    from kubevip._runtime.context import Context
    from kubevip._runtime.leadership.address_health import Finding
    from kubevip._runtime.leadership.campaign import Campaign
    from kubevip._runtime.leadership.fitness import Fitness
    from kubevip.abc import SupportsOutages

logger = logging.getLogger("kubevip.vip")


class AddressReports:
    """Publishes the changes of one virtual IP for its task."""

    def __init__(self, vip: VirtualIP, campaign: Campaign, fitness: Fitness, context: Context) -> None:
        self.part = f"vip {vip.name}"
        """The name of the address in the group's fitness."""
        self.is_retired = False
        """Whether the status and the fitness are left alone, because another task with the same name may own them."""
        self.watchers: Sequence[SupportsOutages] = ()
        """The announcers that watch the address on the network."""
        self._vip = vip
        self._campaign = campaign
        self._fitness = fitness
        self._store = context.store
        self._observers = context.observers
        self._holders = context.holders
        self._pauses = context.pauses
        self._is_held = False
        self._configured_at = current_time()
        self._last_announced_in: Tenure | None = None
        self.expect(vip)
        self._holders.set_address(vip.group, self, "")
        self._update_status(is_held=False)

    def expect(self, vip: VirtualIP) -> None:
        """Make the address count for its group's fitness, with the settings of `vip`."""
        self._fitness.expect(self.part, moves_group=vip.moves_group)

    def close(self) -> None:
        """Take the address out of its group's fitness, and stop updating the status and the fitness."""
        if not self.is_retired:
            self._fitness.forget(self.part)
        self.is_retired = True
        self._holders.remove_address(self._vip.group, self)

    def remove_status(self) -> None:
        """Remove the address from the status."""
        self._store.vips.remove(self._vip.name)
        self._store.touch()

    def is_held_in(self, tenure: Tenure) -> bool:
        """Return whether the address was announced in `tenure`, and is still up."""
        return self._is_held and self._last_announced_in is tenure

    def has_answered(self, since: float) -> bool | None:
        """Return whether another node has answered for the address after `since`; None if no announcer can tell."""
        answers = (watcher.has_answered(self._vip, since) for watcher in self.watchers)
        return next((answer for answer in answers if answer is not None), None)

    def report_announced(self, tenure: Tenure, announced_at: Sequence[float]) -> None:
        """Report that the address is up; `announced_at` has the time at which each announcing plugin was done."""
        vip = self._vip
        self._campaign.flush_reports()
        state = self._holders.note_up(tenure.group)
        start = state.presume_outage_start(tenure.cause, tenure.began_at)
        for watcher in self.watchers:
            start = watcher.end_outage(vip, start)
        # An address that was added or restarted during the tenure was not part of the failover.
        ends_outage = self._configured_at <= tenure.began_at and self._last_announced_in is not tenure
        was_frozen = ends_outage and self._has_missed_start(tenure, start)
        outage = _measure_outage(tenure, start, announced_at) if ends_outage and not was_frozen else None
        outage_ms = outage.parts if outage is not None else ()
        if not self.is_retired:
            cause = state.move.change.cause if state.move and tenure.cause else tenure.cause
            why = cause.why if cause else ""
            row = self._store.vips[vip.name]
            self._store.vips[vip.name] = evolve(row, why=why, last_outage=outage if ends_outage else row.last_outage)
            self._fitness.note_up(self.part)
        self._last_announced_in = tenure
        state.note_outage(outage_ms, was_frozen=was_frozen)
        self._log("announced vip=%s address=%s group=%s term=%d", vip.name, vip.address, tenure.group, tenure.term)
        message = f"{vip.address} announced"
        self._observers.notify("announced", message, vip=vip.name, group=tenure.group, outage_ms=outage_ms)
        self._update_status(is_held=True)

    def _has_missed_start(self, tenure: Tenure, start: float | None) -> bool:
        """Return whether this node was frozen when the outage seems to have begun, so that it may be longer."""
        is_end_of_own_lease = tenure.cause is not None and tenure.cause.kind == "returned"
        return start is not None and not is_end_of_own_lease and self._pauses.covers(start)

    def report_withdrawn(self) -> None:
        """Report that the address is down, whether it has been up or not."""
        if self._is_held:
            self._campaign.flush_reports()
            self._log("withdrawn vip=%s address=%s", self._vip.name, self._vip.address)
            self._observers.notify("withdrawn", f"{self._vip.address} withdrawn", vip=self._vip.name)
        self._update_status(is_held=False)
        if not self.is_retired:
            self._fitness.note_down(self.part)

    def report_health(self, finding: Finding) -> None:
        """Report the health of the address."""
        if self.is_retired:
            return
        health, origin = finding
        if origin is Origin.REPORTED:
            self._fitness.report(self.part, health)
        elif origin is Origin.TRIED and health.is_in_use:  # every node would fail alike, so the group stays here
            self._fitness.report(self.part, Health())
        elif origin is Origin.STALLED:
            self._fitness.report_stall(self.part, health.reason)
        else:
            self._fitness.refuse(self.part, health.reason, is_known_in_advance=origin is Origin.KNOWN_IN_ADVANCE)
        self._update_status_health(health)
        self._holders.set_address(
            self._vip.group, self, health.down_reason or (health.reason if health.is_in_use else "")
        )

    def report_listener(self, name: str, health: Health | None) -> None:
        """Report the health of one of the address's listeners; None means that the listener is gone."""
        if self.is_retired:
            return
        part = f"listener {name} of {self.part}"  # the load balancer may be bound to other addresses, too
        if health is None:
            self._fitness.forget_after_recovery(part)
        else:
            self._fitness.report(part, health, address=self.part)

    def _log(self, message: str, *arguments: object) -> None:
        """Log a line about this address; at DEBUG if there are many addresses, which share one line at INFO."""
        logger.log(logging.DEBUG if self._store.has_many_addresses else logging.INFO, message, *arguments)

    def _update_status_health(self, health: Health) -> None:
        row = self._store.vips.get(self._vip.name)
        if row is None or row.health == health:
            return
        self._store.vips[self._vip.name] = evolve(row, health=health)
        self._store.touch()
        if row.health.level is not health.level:
            level = health.level.name.lower()
            self._observers.notify("health", health.reason or "is healthy", vip=self._vip.name, level=level)

    def _update_status(self, *, is_held: bool) -> None:
        """Write the address's row of the status, and keep its health and its last outage."""
        self._is_held = is_held
        if self.is_retired:
            return
        row = self._store.vips.get(self._vip.name)
        self._store.vips[self._vip.name] = VipStatus(
            name=self._vip.name,
            address=self._vip.address,
            group=self._vip.group,
            is_held=is_held,
            held_since=time.time() if is_held else None,  # noqa: TID251 -- shown to people, decides nothing
            why=row.why if row is not None and is_held else "",
            last_outage=row.last_outage if row is not None else None,
            health=row.health if row is not None else Health(),
        )
        self._store.touch()


def _measure_outage(tenure: Tenure, start: float | None, announced_at: Sequence[float]) -> Outage | None:
    """Return how long the address was down, by phase; None if it is not known since when."""
    if start is None or not announced_at:
        return None
    candidate_at = start if tenure.cause is None or tenure.cause.stood_at is None else tenure.cause.stood_at
    # The phases between these times are detecting, electing, adding and announcing.
    times = accumulate((start, candidate_at, tenure.began_at, announced_at[0], announced_at[-1]), max)
    parts = tuple(1000 * (after - before) for before, after in pairwise(times))
    return Outage(milliseconds=sum(parts), parts=parts, how="")
