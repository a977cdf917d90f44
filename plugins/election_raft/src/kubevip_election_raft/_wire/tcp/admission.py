"""Limits unauthenticated connections: how many may be open at once, and how many are accepted per second.

The raft transport calls `admit` for each accepted connection, and `leave` once the other side has sent its *greeting*,
the first message, which says who it is. Until then the other side is a *stranger*.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable, Iterable

logger = logging.getLogger("kubevip.raft.transport")

#: The maximum number of open connections that have not sent a greeting; more are closed unread. Each member's address
#: has its own slots, so that idle connections from elsewhere cannot lock a member out.
MAX_STRANGERS = 16

#: A handshake costs about a millisecond of CPU time, so the addresses of non-members share this rate limit.
STRANGERS_PER_SECOND = 20.0
MAX_STRANGER_BURST = 64

#: The same refusal of the same address is logged again after this time; in between it is only counted.
QUIET_SECONDS = 60.0

_MAX_LOGGED_REFUSALS = 256


class Admission:
    """Admits connections, and counts the refused ones."""

    def __init__(self, addresses: Iterable[str], clock: Callable[[], float]) -> None:
        """Begin without connections.

        :param addresses: where members come from.
        """
        self._addresses = set(addresses)
        self._clock = clock
        self._inside: Counter[str] = Counter()  # by address; "" for all that no member has
        self._left = float(MAX_STRANGER_BURST)  # the tokens in the rate limiter's bucket
        self._filled_at = clock()
        self._logged_at: dict[tuple[str, str], float] = {}  # by address and reason
        self.refused_count = 0

    def expect(self, addresses: Iterable[str]) -> None:
        """Record that members come from these addresses."""
        self._addresses = set(addresses)

    def admit(self, address: str) -> str | None:
        """Return the slot that a new connection takes, to be given to `leave`; None when there is none."""
        slot = address if address in self._addresses else ""
        if self._inside[slot] >= MAX_STRANGERS or not (slot or self._has_time()):
            self.refused_count += 1
            return None
        self._inside[slot] += 1
        return slot

    def leave(self, slot: str) -> None:
        """Give back a slot: its client has greeted, or is gone."""
        self._inside[slot] -= 1
        if not self._inside[slot]:
            del self._inside[slot]

    def refuse(self, source: str, why: str) -> None:
        """Count a refusal, and log it unless the same was logged a short time ago."""
        self.refused_count += 1
        refusal = (source, why)
        now = self._clock()
        if now - self._logged_at.get(refusal, -QUIET_SECONDS) < QUIET_SECONDS:
            return
        if len(self._logged_at) >= _MAX_LOGGED_REFUSALS:
            self._logged_at.clear()
        self._logged_at[refusal] = now
        logger.warning("connection from %s refused: %s", source, why)

    def _has_time(self) -> bool:
        """Take a token from the rate limiter's bucket, and return whether there was one."""
        now = self._clock()
        gained = (now - self._filled_at) * STRANGERS_PER_SECOND
        self._left = min(MAX_STRANGER_BURST, self._left + gained)
        self._filled_at = now
        if self._left < 1:
            return False
        self._left -= 1
        return True
