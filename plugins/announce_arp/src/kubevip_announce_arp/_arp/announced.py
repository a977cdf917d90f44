"""The state of one virtual IP that this node announces by ARP or NDP: its schedule, its conflicts and its health.

`announcer.py` creates an `Announced` when this node becomes the holder of the address, and drops it when the tenure
ends.
"""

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
    """An announced address. `claimant` is the MAC address of another machine that claims it too, or empty."""

    vip: VirtualIP
    tenure: Tenure
    report: Callable[[Health], None]
    """Passes a changed health to kubevip's core."""
    segment: Segment
    """The raw sockets of the address's interface."""
    schedule: AnnouncementSchedule
    conflict: ConflictPolicy
    claimant: bytes = b""
    conflict_text: str = ""
    send_error: str = ""
    """Why the last frames could not be sent; "" when they could."""
    is_gone: bool = False
    """Whether the address was removed from its interface and has not come back."""
    is_held_back: bool = False
    """Whether an announcement is due, and waits for a lease renewal, because the machine may have been paused."""
    other_interfaces_due_at: float = math.inf
    """When to announce on the `alsoOn` interfaces alone, because they have changed; infinite if they have not."""
    report_gone_at: float = math.inf
    """When to report that the address is gone; infinite if no such report is pending."""
    health: Health | None = None
    """The health that was reported last."""

    def due_at(self) -> float:
        """Return when the next frame or report is due."""
        repeat_at = math.inf if self.is_gone else self.schedule.due_at
        send_at = math.inf if self.is_held_back else min(repeat_at, self.other_interfaces_due_at)
        settled_at = self.conflict.settled_at if self.claimant else math.inf
        return min(send_at, settled_at, self.report_gone_at)

    def report_health(self, advice: str) -> None:
        """Report the health if it has changed. `advice` is a recommendation to show while the address is healthy."""
        if self.is_gone and self.report_gone_at == math.inf:
            reason = f"{self.vip.address} is gone from its interface"
            health = Health(level=Level.DEGRADED, reason=reason)
        elif self.send_error:
            health = Health(level=Level.DEGRADED, reason=self.send_error)
        elif self.claimant:
            # Not a reason to fail over, because the next holder would have the same conflict.
            reason = f"{self.vip.address}: {self.conflict_text}"
            health = Health(level=Level.GOOD, reason=reason)
        else:
            health = Health(reason=advice)
        if health != self.health:
            self.health = health
            self.report(health)
