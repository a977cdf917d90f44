"""The time spans that follow from the time to live of a lease."""

from __future__ import annotations

from attrs import frozen

#: Renewals per time to live: several may be lost before the last one runs out. The longest pause lets a node notice a
#: silent endpoint soon, also with a long time to live.
_RENEWALS = 5
_LONGEST_PAUSE_SECONDS = 2.0

#: The least time that a holder needs to withdraw its addresses.
_LEAST_MARGIN_SECONDS = 0.2


@frozen(kw_only=True)
class Timing:
    """How a lease of `ttl_seconds` is kept, and how long it is good for.

    etcd counts from when it gets a renewal, and ends the lease up to half a second late. The holder counts from before
    it sent it, and stops early by a tenth: so it has withdrawn before another node comes first.
    """

    ttl_seconds: int

    @property
    def renew_seconds(self) -> float:
        """How often the lease is renewed, and how long etcd may take to answer before another endpoint is asked."""
        return min(self.ttl_seconds / _RENEWALS, _LONGEST_PAUSE_SECONDS)

    @property
    def hold_seconds(self) -> float:
        """How long after a renewal was sent its lease is good for."""
        return self.ttl_seconds - max(self.ttl_seconds / 10, _LEAST_MARGIN_SECONDS)
