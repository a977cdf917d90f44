"""The three durations of a leader election on a Kubernetes Lease, and the timeouts that follow from them.

They are client-go's LeaseDuration, RenewDeadline and RetryPeriod, and must satisfy the same conditions.
"""

from __future__ import annotations

from attrs import frozen

#: client-go's JitterFactor: a period is stretched by up to this factor, and the deadline has to leave room for it.
JITTER_FACTOR = 1.2

#: A request may use this share of the time until the deadline, so that there is time left to retry.
ATTEMPT_SHARE = 0.75

#: With less time left, a request gets all of it, because connection, handshake and response need about this long.
LAST_SECONDS = 0.2


@frozen(kw_only=True)
class Timing:
    """How long a Lease is valid after a renewal, when its holder gives up, and how often the holder renews.

    Other nodes take over `lease_seconds` after they have *seen* a renewal. The holder stops `renew_seconds` after it
    has *sent* that renewal. The difference is the holder's time to withdraw, however long messages take. The clocks
    only have to run at the same rate.
    """

    lease_seconds: int = 5
    renew_seconds: float = 3.0
    retry_seconds: float = 1.0

    def __attrs_post_init__(self) -> None:
        if self.lease_seconds < 1:
            raise ValueError("leaseDuration: a Lease lasts whole seconds, at least one")
        if self.retry_seconds <= 0:
            raise ValueError("retryPeriod: expected a duration above zero")
        if self.lease_seconds <= self.renew_seconds:
            raise ValueError(
                f"leaseDuration: {self.lease_seconds:g} s must be more than renewDeadline, {self.renew_seconds:g} s: "
                "the holder needs the time in between to remove the address"
            )
        if self.renew_seconds <= self.retry_seconds * JITTER_FACTOR:
            raise ValueError(
                f"renewDeadline: {self.renew_seconds:g} s must be more than {JITTER_FACTOR:g} times retryPeriod, "
                f"{self.retry_seconds:g} s: otherwise one lost request costs the address"
            )

    @property
    def max_failover_seconds(self) -> float:
        """How long clients wait at most when the holder is lost."""
        return self.lease_seconds + self.retry_seconds

    def attempt_seconds(self, remaining_seconds: float) -> float:
        """Return the timeout of one attempt to renew, given the time until the deadline.

        One delayed or lost request must not cost the address. So an attempt times out while there is still time for
        another attempt. The last attempt gets all the remaining time.
        """
        if remaining_seconds <= LAST_SECONDS:
            return remaining_seconds
        return ATTEMPT_SHARE * remaining_seconds

    def pause_seconds(self, remaining_seconds: float) -> float:
        """Return the holder's longest pause between two attempts to renew, given the time until the deadline."""
        return (1 - ATTEMPT_SHARE) * remaining_seconds

    @property
    def acquire_seconds(self) -> float:
        """The timeout of an attempt to acquire the Lease. It leaves the new holder half its time to renew."""
        return self.renew_seconds / 2
