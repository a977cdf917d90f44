"""Sends writes to etcd in batches, and does not repeat a write that is still in flight.

The etcd election decides on the same write again and again until it sees the result. Its watch of the keys confirms
that a write was applied. The response to a write is only checked for errors.
"""

from __future__ import annotations

from anyio import Event

from kubevip_election_etcd._client.connection import MAX_WRITES, Connection
from kubevip_election_etcd._client.values import Write


class Writer:
    """Queues writes by key; a newer write replaces an older one."""

    def __init__(self) -> None:
        self._waiting: dict[bytes, Write] = {}
        self._sent: dict[bytes, Write] = {}  # sent, but not yet seen by the watch
        self._has_work = Event()

    def ask(self, write: Write) -> None:
        """Queue a write, unless an identical write is in flight."""
        if self._sent.get(write.key) != write:
            self._waiting[write.key] = write
            self._has_work.set()

    def settle(self, key: bytes) -> None:
        """Record that the watch saw `key` change, so its write in flight was applied or is obsolete."""
        self._sent.pop(key, None)

    def forget(self) -> None:
        """Drop all writes, because their outcome is unknown. The election queues the needed ones again."""
        self._waiting.clear()
        self._sent.clear()

    async def run(self, connection: Connection) -> None:
        """Send the writes over one connection until cancelled.

        :raises EtcdError: a write was refused, or not answered in time.
        """
        while True:
            await self._has_work.wait()
            self._has_work = Event()
            while self._waiting:
                batch = [self._waiting.pop(key) for key in tuple(self._waiting)[:MAX_WRITES]]
                self._sent.update({write.key: write for write in batch})
                await connection.write(batch)
