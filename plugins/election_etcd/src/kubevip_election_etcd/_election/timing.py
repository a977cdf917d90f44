"""The intervals and timeouts that are derived from the lease's TTL."""

from __future__ import annotations

from attrs import frozen

#: Renewals per TTL, so that the lease survives several lost renewals. The maximum interval lets a node detect an
#: unresponsive endpoint quickly even with a long TTL.
_RENEWALS = 5
_LONGEST_PAUSE_SECONDS = 2.0

#: The minimum time that a holder needs to withdraw its addresses.
_LEAST_MARGIN_SECONDS = 0.2


@frozen(kw_only=True)
class Timing:
    """How often a lease of `ttl_seconds` is renewed, and how long the holder may rely on it.

    etcd counts the TTL from when it receives a renewal, and expires the lease up to half a second late. The holder
    counts from before it sent the renewal, and stops a tenth of the TTL early. The holder has therefore withdrawn its
    addresses before another node becomes first in the queue.
    """

    ttl_seconds: int

    @property
    def renew_seconds(self) -> float:
        """How often the lease is renewed, and how long etcd may take to answer before another endpoint is asked."""
        return min(self.ttl_seconds / _RENEWALS, _LONGEST_PAUSE_SECONDS)

    @property
    def hold_seconds(self) -> float:
        """How long the holder may rely on the lease, counted from when it sent the renewal."""
        return self.ttl_seconds - max(self.ttl_seconds / 10, _LEAST_MARGIN_SECONDS)
