"""Limits how often Envoy gets changed automatic certificates, so that its memory stays bounded.

Each change makes Envoy keep the listener's previous settings for `DRAIN_SECONDS`, whether or not a connection still
uses them. That takes about 12 kB for each certificate, and 35 kB more with HTTP/3. So 1,000 renewals of 1,000
certificates would take 12 GB. Envoy's secret discovery (SDS) keeps nothing, but takes quadratic time: 6 s for 400.
"""

from __future__ import annotations

import math

from kubevip_dataplane.pem import pair_up

#: How long connections may continue after their listener's `tls`, `trustedProxies` or `compression` has changed.
DRAIN_SECONDS = 86_400

#: How many certificates the changes of one listener may retire without a delay. As many are added in `DRAIN_SECONDS`.
MAX_RETIRED = 10_000


class AutomaticCertificates:
    """The automatic certificates that Envoy should have for one listener. A token bucket limits their changes."""

    def __init__(self) -> None:
        self.texts: list[str] = []
        """Each certificate, followed by its key."""
        self.is_postponed = False
        """Whether the last offer differs from `texts`."""
        self._full_at = -math.inf  # when the bucket is full again

    def offer(self, texts: list[str], now: float) -> None:
        """Use `texts`, unless there have been too many changes. Then offer them again when `is_due`."""
        if texts != self.texts and self._has_room(now):
            self._full_at = max(self._full_at, now) + len(pair_up(self.texts)) * DRAIN_SECONDS / MAX_RETIRED
            self.texts = texts
        self.is_postponed = texts != self.texts

    def is_due(self, now: float) -> bool:
        """Return whether a postponed change would be accepted now."""
        return self.is_postponed and self._has_room(now)

    def _has_room(self, now: float) -> bool:
        return self._full_at - now < DRAIN_SECONDS
