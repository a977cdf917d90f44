"""Carries out writes, many keys at once, and each only once while its outcome is unknown.

The watch shows whether a write was carried out; answers only report refusals.
"""

from __future__ import annotations

from anyio import Event

from kubevip_election_etcd._client.connection import MOST_WRITES, Connection
from kubevip_election_etcd._client.values import Write


class Writer:
    """Queues writes by key; a newer write replaces an older one."""

    def __init__(self) -> None:
        self._waiting: dict[bytes, Write] = {}
        self._sent: dict[bytes, Write] = {}
        self._has_work = Event()

    def ask(self, write: Write) -> None:
        """Queue a write, unless the same one is under way."""
        if self._sent.get(write.key) != write:
            self._waiting[write.key] = write
            self._has_work.set()

    def settle(self, key: bytes) -> None:
        """Note that a key has changed: the request for it has been carried out, or is out of date."""
        self._sent.pop(key, None)

    def forget(self) -> None:
        """Forget all writes: their outcome is unknown. The next review queues the needed ones again."""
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
                batch = [self._waiting.pop(key) for key in tuple(self._waiting)[:MOST_WRITES]]
                self._sent.update({write.key: write for write in batch})
                await connection.write(batch)
