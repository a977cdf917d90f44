"""The intervals and timeouts of the etcd election, which all follow from the TTL of a node's etcd lease.

The holder must stop answering before etcd lets its lease expire.
"""

from __future__ import annotations

from attrs import frozen

#: Renewals per TTL, so that the lease survives several lost renewals. The maximum interval lets a node detect an
#: unresponsive endpoint quickly even with a long TTL.
_RENEWALS = 5
_MAX_PAUSE_SECONDS = 2.0

#: The minimum time that a holder needs to withdraw its addresses.
_MIN_MARGIN_SECONDS = 0.2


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
        return min(self.ttl_seconds / _RENEWALS, _MAX_PAUSE_SECONDS)

    @property
    def hold_seconds(self) -> float:
        """How long the holder may rely on the lease, counted from when it sent the renewal."""
        return self.ttl_seconds - max(self.ttl_seconds / 10, _MIN_MARGIN_SECONDS)
