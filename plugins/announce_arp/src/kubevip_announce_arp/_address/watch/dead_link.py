"""Decides how much a link that has failed its check (`link_check.py`) lowers this node's fitness. No I/O.

On an uplink with one public address, only the holder has an IPv4 address from which to ask the gateway. A standby there
is *limited*: it can ask only its peers. Their silence may mean that their own links are dead, and a repair of its own
link may go unnoticed. So the failed link of a limited node ranks between a working link and one that a holder has found
dead. The node gets no failback, but takes the group from such a holder, and then asks the gateway itself.
A standby that only lacks the default route, and so does not know the gateway, has the same rank.

If all links are dead, the group would circle. So a node that has tried in vain waits ever longer before its next try.
"""

from __future__ import annotations

import math
from functools import partial
from typing import TYPE_CHECKING

from kubevip import Health, Level

if TYPE_CHECKING:
    from kubevip_announce_arp._address.watch.link_check import LinkCheck

#: On a link that loses more requests than this, a short silence may be chance. The holder then waits longer.
_MAX_LOSS = 0.2
_LOSS_SECONDS = 6.0
#: The share of clients that a node is presumed to miss if only machines other than its peers and its gateway reply.
_PARTIAL_SHORTFALL = 0.5
#: The same if the fault may be a peer's, or may be over.
_UNCERTAIN_SHORTFALL = 0.25
#: The same if other machines reply, and no gateway is silent. All peers may be down, and a limited one must not win.
_LIKELY_WORKING_SHORTFALL = 0.125
_FIRST_PAUSE_SECONDS = 30.0
_MAX_PAUSE_SECONDS = 600.0
#: How long a limited node counts as fit for a group when `kubevip move` has named both.
_MOVE_SECONDS = 30.0


class DeadLink:
    """Rates the failures of the link `name`."""

    def __init__(self, name: str, check: LinkCheck) -> None:
        self.is_limited = False
        self._name = name
        self._check = check
        self._pause_seconds = 0.0  # after the next tenure on the failed link
        self._pause_until = -math.inf
        self._fit_until: dict[str, float] = {}  # by group

    def note_limit(self, now: float, *, is_limited: bool) -> None:
        """Note whether this node is limited. That changes when a tenure begins or ends."""
        if not self._check.has_failed:
            self._pause_seconds = 0.0
            self._pause_until = -math.inf
        elif is_limited and not self.is_limited:
            self._pause_until = now + self._pause_seconds
            self._pause_seconds = min(2 * self._pause_seconds or _FIRST_PAUSE_SECONDS, _MAX_PAUSE_SECONDS)
        elif self.is_limited and not is_limited:
            self._check.ask_again()
        if not is_limited:
            self._fit_until.clear()
        self.is_limited = is_limited

    def allow_move(self, group: str, now: float) -> bool:
        """Let a limited node with a failed link count as fit until it holds `group`; return whether it is one."""
        if not (self.is_limited and self._check.has_failed):
            return False
        self._fit_until[group] = now + _MOVE_SECONDS
        self._pause_seconds = 0.0  # a user's try does not make the group circle
        return True

    def list_allowed_groups(self, now: float) -> set[str]:
        """Return the groups for which the link counts as working, because of `allow_move`."""
        return {group for group, until in self._fit_until.items() if now < until}

    def evaluate(self, now: float, settle_seconds: float) -> Health:
        """Return the health of the addresses on the link, as far as the link's check decides it."""
        check = self._check
        if not check.has_failed:
            return Health()
        if check.loss > _MAX_LOSS:
            settle_seconds += _LOSS_SECONDS
        failure = partial(Health, level=Level.DEGRADED, settle_seconds=settle_seconds)
        if self.is_limited:
            reason = (
                f"link {self._name} reaches no other node, and only a holder can ask other machines there; check the "
                "VLANs and the switch ports"
            )
            return failure(reason=reason, shortfall=1.0 if now < self._pause_until else _UNCERTAIN_SHORTFALL)
        if not check.reaches_others:
            reason = f"link {self._name} has carrier, but no neighbour replies; check its VLAN and its switch port"
            return failure(reason=reason, shortfall=_UNCERTAIN_SHORTFALL if check.relies_on_one_peer else 1.0)
        reason = f"link {self._name} reaches some machines, but no other node; check the VLANs and the switch ports"
        return failure(reason=reason, shortfall=_PARTIAL_SHORTFALL if check.has_gateway else _LIKELY_WORKING_SHORTFALL)
