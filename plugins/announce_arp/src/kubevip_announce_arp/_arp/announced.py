"""An address that is announced here: when its next frames are due, who claims it too, and its health."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from attrs import define

from kubevip import Health, Level

if TYPE_CHECKING:
    from collections.abc import Callable

    from kubevip import Tenure, VirtualIP
    from kubevip_announce_arp._arp.schedule import AnnouncementSchedule, ConflictPolicy
    from kubevip_announce_arp._arp.segment import Segment


@define(eq=False)
class Announced:
    """An announced address: its schedule, and the machine that claims it too."""

    vip: VirtualIP
    tenure: Tenure
    report: Callable[[Health], None]
    segment: Segment
    schedule: AnnouncementSchedule
    conflict: ConflictPolicy
    rival: bytes = b""
    rival_name: str = ""
    trouble: str = ""
    """Why the last frames could not be sent; "" when they could."""
    is_gone: bool = False
    """Whether the address went from its device and has not come back."""
    is_held_back: bool = False
    """Whether an announcement is due, and waits until the election confirms the tenure."""
    report_gone_at: float = math.inf
    """When to report that the address is gone; infinite when that is done."""
    health: Health | None = None

    def due_at(self) -> float:
        """Return when the next frame or report is due."""
        send_at = math.inf if self.is_gone or self.is_held_back else self.schedule.due_at
        settled_at = self.conflict.settled_at if self.rival else math.inf
        return min(send_at, settled_at, self.report_gone_at)

    def report_health(self, advice: str) -> None:
        """Report the health if it has changed; `advice` is a change to recommend although all is well."""
        if self.is_gone and self.report_gone_at == math.inf:
            reason = f"{self.vip.address} is gone from its device"
            health = Health(level=Level.DEGRADED, reason=reason)
        elif self.trouble:
            health = Health(level=Level.DEGRADED, reason=self.trouble)
        elif self.rival:
            # not a reason to leave: it would be claimed from the next node just the same
            reason = f"{self.vip.address}: {self.rival_name}"
            health = Health(level=Level.GOOD, reason=reason)
        else:
            health = Health(reason=advice)
        if health != self.health:
            self.health = health
            self.report(health)
