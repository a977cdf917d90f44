"""Carries out writes, many keys at once, and each only once while its outcome is unknown.

Whether it was carried out shows in the store; answers only say that it was refused.
"""

from __future__ import annotations

from anyio import Event

from kubevip_election_etcd._client.connection import MOST_WRITES, Connection
from kubevip_election_etcd._client.values import Write


class Writer:
    """Writes that wait, by key; the newest for a key counts."""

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
        """Forget all writes: nobody knows what became of it, and what is still wanted is asked for again."""
        self._waiting.clear()
        self._sent.clear()

    async def run(self, connection: Connection) -> None:
        """Send the writes over one connection until cancelled.

        :raises EtcdError: something was refused, or not answered in time.
        """
        while True:
            await self._has_work.wait()
            self._has_work = Event()
            while self._waiting:
                batch = [self._waiting.pop(key) for key in tuple(self._waiting)[:MOST_WRITES]]
                self._sent.update({write.key: write for write in batch})
                await connection.write(batch)
