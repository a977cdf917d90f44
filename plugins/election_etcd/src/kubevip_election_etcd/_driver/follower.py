"""Keeps a local copy of the election's keys: lists them, then watches from that revision.

The etcd election runs `Follower.run` on each new connection. The keys say which nodes are candidates for each group of
virtual IPs. After each change, the follower asks `Groups` to decide the next step for the affected groups.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from kubevip import Latest
from kubevip_election_etcd._client.connection import Connection
from kubevip_election_etcd._client.errors import CompactedError
from kubevip_election_etcd._client.values import Change, KeyValue, Listing
from kubevip_election_etcd._driver.groups import Groups
from kubevip_election_etcd._driver.writer import Writer
from kubevip_election_etcd._election.table import GroupTable
from kubevip_netfilter import clock


class Follower:
    """Syncs the group table with etcd.

    `is_current` is true while the table is in sync. `has_begun` is true after the first sync.
    """

    def __init__(
        self, table: GroupTable, groups: Groups, writer: Writer, ttl_seconds: float, listed: Callable[[], None]
    ) -> None:
        """Start with no keys.

        :param ttl_seconds: how long a holder may keep its addresses after etcd has lost its key.
        :param listed: called each time the keys have been listed.
        """
        self.is_current = self.has_begun = False
        self._table = table
        self._groups = groups
        self._writer = writer
        self._ttl_seconds = ttl_seconds
        self._listed = listed
        self._cluster = 0  # the ID of the etcd cluster at the last listing
        self._revision = 0  # the highest revision seen; a listing with a lower one means that etcd lost data
        self.drained: Latest[str | None] = Latest(None)
        """The value of the key that lists drained backends: "" if the key is absent, None before the first sync."""

    async def run(self, connection: Connection) -> None:
        """List and watch the keys on one connection.

        :raises EtcdError: the connection broke, or its endpoint has no leader.
        """
        prefix = self._table.keys.all
        self.is_current = False
        while True:
            listing = await connection.list(prefix)
            self._apply_listing(listing)
            try:
                async with connection.watching(prefix, listing.revision + 1) as next_changes:
                    while True:
                        self._apply_changes(await next_changes())
            except CompactedError:
                pass  # list again, which covers the compacted changes

    def _apply_changes(self, changes: Sequence[Change]) -> None:
        groups: dict[str, None] = {}
        disputed = self._table.addresses.list_disputed_groups()
        for change in changes:
            self._writer.settle(change.key)
            if isinstance(change, KeyValue):
                self._revision = max(self._revision, change.created)
                if change.key == self._table.keys.drained:
                    self.drained.set(change.value.decode(errors="replace"))
            group = self._table.change(change)
            if group is not None:
                groups[group] = None
        # Any change may free an address for which a group waits, or give it to another group.
        disputed |= self._table.addresses.list_disputed_groups()
        self._groups.review_groups(groups | dict.fromkeys(disputed))

    def _apply_listing(self, listing: Listing) -> None:
        has_lost_data = self._cluster not in (0, listing.cluster) or listing.revision < self._revision
        if has_lost_data:  # etcd was restored from a backup or recreated, and the holder may not know yet
            self._groups.store_quiet_until = clock.now() + self._ttl_seconds
            self._groups.review_at(self._groups.store_quiet_until)
        self._cluster = listing.cluster
        self._revision = listing.revision
        self._writer.forget()
        self._table.list(listing.keys)
        drained = next((it.value for it in listing.keys if it.key == self._table.keys.drained), b"")
        self.drained.set(drained.decode(errors="replace"))
        self._groups.review_groups(self._table)
        self.is_current = self.has_begun = True
        self._listed()
