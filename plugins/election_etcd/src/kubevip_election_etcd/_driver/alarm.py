"""Tracks etcd's alarm NOSPACE, which etcd raises when its database has reached the quota.

During the alarm, etcd refuses puts and new leases. It still deletes keys and renews leases, so the nodes that are
already candidates can still fail over. etcd raises the alarm only when it refuses a write, so its list of alarms can be
empty although it is full. This module therefore asks whether etcd would accept a put.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

from anyio import Event, move_on_after, sleep

from kubevip_election_etcd._client.connection import Connection
from kubevip_election_etcd._client.errors import EtcdError, NoSpaceError
from kubevip_election_etcd._election.participant import Space
from kubevip_netfilter import clock

logger = logging.getLogger("kubevip.etcd")

#: The interval of the checks. Each costs etcd one entry in its raft log.
CHECK_SECONDS = 5.0

PROBLEM = (
    "etcd has raised the alarm NOSPACE, so a node that restarts or hands a group over cannot become a candidate again. "
    "See `etcdctl alarm list`; free space in etcd, then run `etcdctl alarm disarm`"
)


class SpaceAlarm:
    """Knows whether etcd is full. `space` is the result of the last check or refusal."""

    def __init__(self, key: bytes, changed: Callable[[], None]) -> None:
        """Assume that etcd has space.

        :param key: any key that this node may write. The checks do not change it.
        :param changed: called at the start and the end of the alarm, and after a requested check.
        """
        self.space = Space()
        self._key = key
        self._changed = changed
        self._is_check_requested = Event()

    def request_check(self) -> None:
        """Check at once, instead of at the end of the interval."""
        self._is_check_requested.set()

    def record_refusal(self) -> None:
        """Record that etcd has refused a request for lack of space."""
        if not self.space.is_full:
            logger.warning("%s", PROBLEM)
            self.space = Space(is_full=True)
            self._changed()

    async def run(self, connection: Connection) -> None:
        """Check regularly, and on request, until cancelled."""
        while True:
            with move_on_after(CHECK_SECONDS):
                await self._is_check_requested.wait()
            sent_at = clock.now()
            try:
                await connection.check_space(self._key)
            except NoSpaceError:
                self._is_check_requested = Event()
                self.record_refusal()
            except EtcdError as error:  # a slow disk must not end a connection that still renews the lease
                logger.debug("%s", error)
                await sleep(CHECK_SECONDS)
            else:
                self._record_acceptance(sent_at)

    def _record_acceptance(self, sent_at: float) -> None:
        was_full = self.space.is_full
        was_requested = self._is_check_requested.is_set()
        self._is_check_requested = Event()
        self.space = Space(checked_at=sent_at)
        if was_full:
            logger.info("etcd accepts writes again")
        if was_full or was_requested:
            self._changed()
