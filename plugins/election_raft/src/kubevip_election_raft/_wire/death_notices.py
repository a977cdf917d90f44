"""Receives the notice that a peer's process is dead, from its parent process, on a connection without a handshake.

Each process of a member draws a secret and tells its peers, to whom it has proven who it is, the SHA-256 of it: its
secret hash. The secret itself is only with its parent process, which says it when nothing of the process is up any
more. So whoever hears it knows who speaks, whatever way it came, without a handshake, which would take longer than all
the rest. Somebody who overhears it can only say the same again, of the same process, and it is as true then.

The message has a fixed length, so nothing of it is interpreted before it is believed.
"""

from __future__ import annotations

import hashlib
import logging
import socket
from collections.abc import Callable, Sequence

from anyio import wait_readable

from kubevip_election_raft._consensus.values.entries import Process
from kubevip_election_raft._consensus.values.messages import Goodbye, Message
from kubevip_election_raft._wire.codec import Ping
from kubevip_election_raft._wire.goodbye import HEARD, MAGIC, SECRET_BYTES

logger = logging.getLogger("kubevip.raft.transport")


#: How long a goodbye is. No record of TLS begins like it, nor a frame, whose length has a zero there.
GOODBYE_BYTES = len(MAGIC) + SECRET_BYTES


def hash_secret(secret: bytes) -> str:
    """Return the hash of a secret, which peers learn."""
    return hashlib.sha256(secret).hexdigest()


class SecretHashes:
    """The secret hashes of the peers, of the newest process of each."""

    def __init__(self) -> None:
        self._hashes: dict[str, tuple[Process, str]] = {}

    def learn(self, process: Process, secret_hash: str) -> None:
        """Record the secret hash that a process sent over a connection on which it has proven its name."""
        known = self._hashes.get(process.name)
        if secret_hash and (known is None or process.incarnation >= known[0].incarnation):
            self._hashes[process.name] = process, secret_hash

    def dead(self, said: bytes) -> Process | None:
        """Return the process of which a goodbye says that it is dead; None when nobody has to believe it."""
        if len(said) != GOODBYE_BYTES or not said.startswith(MAGIC):
            return None
        secret_hash = hash_secret(said[len(MAGIC) :])
        return next((process for process, known in self._hashes.values() if known == secret_hash), None)


class DeathNotices:
    """Sends peers the hash of this process's secret, and checks their goodbyes against theirs."""

    def __init__(
        self,
        secret_hash: str,
        *,
        receive: Callable[[Process, Sequence[Message]], None],
        refuse: Callable[[str, str], None],
    ) -> None:
        """Begin without any hashes of peers.

        :param secret_hash: of this process.
        :param receive: called with the process that is dead, and its Goodbye.
        :param refuse: called with the address of whoever said something that is not believed, and what is wrong.
        """
        self._secret_hash, self._receive, self._refuse = secret_hash, receive, refuse
        self._hashes = SecretHashes()

    def ping(self, config: str) -> Ping:
        """Return the ping by which a peer learns the secret hash of this process."""
        return Ping(config=config, secret_hash=self._secret_hash)

    def note_secret_hash(self, sender: Process, ping: Ping) -> None:
        """Learn the secret hash of a peer that has proven who it is."""
        self._hashes.learn(sender, ping.secret_hash)

    async def receive(self, accepted: socket.socket, source: str) -> bool:
        """Handle a goodbye, if a connection begins with one; return whether it was. The caller limits the time.

        :raises OSError: when the connection breaks.
        """
        await wait_readable(accepted)
        if accepted.recv(1, socket.MSG_PEEK) != MAGIC[:1]:
            return False
        said = b""
        while len(said) < GOODBYE_BYTES:
            await wait_readable(accepted)
            if not (data := accepted.recv(GOODBYE_BYTES - len(said))):
                break
            said += data
        process = self._hashes.dead(said)
        if process is None:
            self._refuse(source, "a goodbye that nobody has to believe")
            return True
        logger.info("peer=%s is dead, as its parent process reports incarnation=%d", process.name, process.incarnation)
        self._receive(process, (Goodbye(),))
        accepted.send(HEARD)
        return True
