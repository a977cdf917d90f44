"""etcd's keys and revisions, in memory."""

from __future__ import annotations

from kubevip_election_etcd._client.values import Change, Deleted, KeyValue, Put, Write
from kubevip_election_etcd._election.keys import Keys

KEYS = Keys(prefix="/kubevip")


class Store:
    """A model of etcd: it carries out writes one after the other, and reports them to all nodes in that order."""

    def __init__(self) -> None:
        self.keys: dict[bytes, KeyValue] = {}
        self.revision = 0

    def write(self, write: Write) -> Change | None:
        self.revision += 1
        before = self.keys.get(write.key)
        if isinstance(write, Put):
            created = before.created if before is not None else self.revision
            after = KeyValue(key=write.key, value=write.value, created=created, lease=write.lease)
            self.keys[write.key] = after
            return after
        if before is None or before.created != write.created:
            return None
        del self.keys[write.key]
        return Deleted(key=write.key)
