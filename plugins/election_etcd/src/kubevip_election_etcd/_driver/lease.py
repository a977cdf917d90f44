"""Keeps the lease to which all keys of this node are attached."""

from __future__ import annotations

import math
from collections.abc import Callable

from anyio import sleep

from kubevip import Latencies, Lease
from kubevip_election_etcd._client.connection import Connection
from kubevip_election_etcd._client.errors import EtcdError, LeaseNotFoundError
from kubevip_election_etcd._client.values import Grant
from kubevip_election_etcd._election.timing import Timing
from kubevip_netfilter import clock


class LeaseKeeper:
    """Gets a lease from etcd, renews it, and gets another one when it has ended.

    `id` is the lease's ID in etcd, 0 while there is none. `lease` ends when this node must have withdrawn; once it has
    run out it is replaced, even if etcd renews the same ID later. `answered_at` is when etcd last renewed it, on
    `clock`, and `answer_seconds` how long that took.
    """

    def __init__(self, timing: Timing, changed: Callable[[], None], renewed: Callable[[], None]) -> None:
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
        self._changed = changed
        self._renewed = renewed

    async def run(self, connection: Connection) -> None:
        """Keep the lease over one connection.

        :raises EtcdError: the endpoint does not renew it in time. The lease goes on: another endpoint may renew it.
        """
        while True:
            if not self.id:
                await self._get(connection)
            try:
                await self._keep(connection)
            except LeaseNotFoundError:
                self.lose()

    def lose(self) -> None:
        """Note that the lease has ended, and every key with it."""
        self.lease = Lease(-math.inf)
        self.id = 0
        self._changed()

    async def _get(self, connection: Connection) -> None:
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

    async def _keep(self, connection: Connection) -> None:
        async with connection.renewing(self.id) as renew:
            while True:
                sent_at = clock.now()
                self._apply_grant(await renew(), sent_at)
                await sleep(self._timing.renew_seconds)

    def _apply_grant(self, grant: Grant, sent_at: float) -> None:
        self.answered_at = clock.now()
        self.answer_seconds = self.answered_at - sent_at
        self.renewals.add(self.answer_seconds)
        # Use the server's TTL, counted from before the request: the answer may have been slow.
        until = clock.in_loop_time(sent_at + Timing(ttl_seconds=grant.ttl_seconds).hold_seconds)
        if not self.lease.renew(until):
            self.lease = Lease(until)
        self._renewed()
