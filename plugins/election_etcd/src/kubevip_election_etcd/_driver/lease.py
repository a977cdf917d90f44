"""Maintains the etcd lease to which all keys of this node are attached.

etcd deletes the keys when the lease expires, and other nodes then take over this node's virtual IPs. So each renewal
also extends a local deadline, which passes shortly before the lease can expire in etcd.
"""

from __future__ import annotations

import math
from collections.abc import Callable

from anyio import sleep

from kubevip import Latencies, Lease
from kubevip_election_etcd._client.connection import Connection
from kubevip_election_etcd._client.errors import EtcdError, LeaseNotFoundError, NoSpaceError, TokenError
from kubevip_election_etcd._client.values import Grant
from kubevip_election_etcd._driver.alarm import SpaceAlarm
from kubevip_election_etcd._election.timing import Timing
from kubevip_netfilter import clock


class LeaseRenewer:
    """Acquires an etcd lease, renews it, and acquires a new lease if it is lost.

    `id` is the lease ID in etcd, or 0 without a lease. `lease` is the local deadline by which this node must have
    withdrawn its addresses. An expired `lease` is replaced by a new object, even if etcd later renews the same ID.
    `answered_at` is the time of the last renewal on `clock`, and `answer_seconds` is its latency.
    """

    def __init__(
        self, timing: Timing, alarm: SpaceAlarm, changed: Callable[[], None], renewed: Callable[[], None]
    ) -> None:
        """Begin without a lease.

        :param changed: called when `id` has changed.
        :param renewed: called after each renewal, the first one included.
        """
        self.id = 0
        self.lease = Lease(-math.inf)
        self.answered_at = -math.inf
        self.answer_seconds = 0.0
        self.renewals = Latencies()
        self._timing = timing
        self._alarm = alarm
        self._changed = changed
        self._renewed = renewed

    async def run(self, connection: Connection) -> None:
        """Keep renewing the lease on one connection.

        :raises EtcdError: the endpoint failed to renew the lease in time. Another endpoint may still renew it.
        """
        logged_in_at = -math.inf
        while True:
            try:
                if not self.id:
                    await self._acquire(connection)
                await self._keep_renewing(connection)
            except LeaseNotFoundError:
                self.lose()
            except TokenError:
                if self.answered_at < logged_in_at:  # a new token has not helped
                    raise
                logged_in_at = clock.now()
                await connection.authenticate()
            except NoSpaceError:
                self._alarm.record_refusal()
                await sleep(self._timing.renew_seconds)  # no longer, because etcd closes a connection with only pings

    def lose(self) -> None:
        """Record that the lease no longer exists, and that etcd has therefore deleted this node's keys."""
        self.lease = Lease(-math.inf)
        self.id = 0
        self._changed()

    async def _acquire(self, connection: Connection) -> None:
        sent_at = clock.now()
        wanted = self._timing.ttl_seconds
        grant = await connection.grant(wanted)
        if grant.ttl_seconds > wanted:
            await connection.revoke(grant.lease)
            raise EtcdError(
                f"ttl: {wanted} s is too short for this etcd, whose election timeout allows {grant.ttl_seconds} s at "
                f"least; set ttl to {grant.ttl_seconds + 1}s or more"
            )
        self.id = grant.lease
        self._changed()
        self._apply_grant(grant, sent_at)

    async def _keep_renewing(self, connection: Connection) -> None:
        async with connection.renewing(self.id) as renew:
            while True:
                sent_at = clock.now()
                self._apply_grant(await renew(), sent_at)
                await sleep(self._timing.renew_seconds)

    def _apply_grant(self, grant: Grant, sent_at: float) -> None:
        """Extend the local deadline after etcd has granted or renewed the lease."""
        self.answered_at = clock.now()
        self.answer_seconds = self.answered_at - sent_at
        self.renewals.add(self.answer_seconds)
        # Use the server's TTL, and count it from before the request, because the response may have been delayed.
        until = clock.in_loop_time(sent_at + Timing(ttl_seconds=grant.ttl_seconds).hold_seconds)
        if not self.lease.renew(until):
            self.lease = Lease(until)
        self._renewed()
