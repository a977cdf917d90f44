"""Follows the keys of all groups: a list, then a watch from there on."""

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
    """Keeps the table up to date. `is_current`: the table is up to date now. `has_begun`: it ever was."""

    def __init__(
        self, table: GroupTable, groups: Groups, writer: Writer, ttl_seconds: float, listed: Callable[[], None]
    ) -> None:
        """Begin without any keys.

        :param ttl_seconds: how long a holder may go on after etcd has lost its key.
        :param listed: called after each list.
        """
        self.is_current = self.has_begun = False
        self._table = table
        self._groups = groups
        self._writer = writer
        self._ttl_seconds = ttl_seconds
        self._listed = listed
        self._cluster = self._revision = 0
        self.drained: Latest[str | None] = Latest(None)
        """The value of the key of drained backends; "" if there is none, None before the first list."""

    async def run(self, connection: Connection) -> None:
        """Follow the keys over one connection.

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
                pass  # the next list covers the changes that etcd has forgotten

    def _apply_changes(self, changes: Sequence[Change]) -> None:
        groups: dict[str, None] = {}
        for change in changes:
            self._writer.settle(change.key)
            if isinstance(change, KeyValue):
                self._revision = max(self._revision, change.created)
                if change.key == self._table.keys.drained:
                    self.drained.set(change.value.decode(errors="replace"))
            if (group := self._table.change(change)) is not None:
                groups[group] = None
        self._groups.review_groups(groups)

    def _apply_listing(self, listing: Listing) -> None:
        is_other = self._cluster not in (0, listing.cluster) or listing.revision < self._revision
        if is_other:  # restored from a backup, or made anew: the holder may not know yet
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
