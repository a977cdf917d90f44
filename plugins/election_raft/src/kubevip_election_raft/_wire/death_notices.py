"""Receives the notice that a peer's process is dead, from its parent process, on a connection without a handshake.

Each process of a member draws a secret, and sends its SHA-256, the secret hash, to its authenticated peers. Only its
parent process has the secret itself, and sends it when all addresses of the process are withdrawn. So the secret
authenticates the notice without a handshake, which would take longer than all the rest. An eavesdropper can only repeat
the notice for the same process, and it is still true then.

The message has a fixed length, so nothing of it is interpreted before it is believed.
"""

from __future__ import annotations

import hashlib
import socket

from anyio import wait_readable

from kubevip_election_raft._consensus.values.entries import Process
from kubevip_election_raft._wire.goodbye import MAGIC, SECRET_BYTES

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
        if secret_hash and (known is None or not process.is_earlier_run_of(known[0])):
            self._hashes[process.name] = process, secret_hash

    def dead(self, said: bytes) -> Process | None:
        """Return the process of which a goodbye says that it is dead; None when its secret fits no known hash."""
        if len(said) != GOODBYE_BYTES or not said.startswith(MAGIC):
            return None
        secret_hash = hash_secret(said[len(MAGIC) :])
        return next((process for process, known in self._hashes.values() if known == secret_hash), None)


async def read_goodbye(accepted: socket.socket) -> bytes | None:
    """Return the goodbye that a connection begins with, unchecked; None if it has none. The caller limits the time.

    :raises OSError: when the connection breaks.
    """
    await wait_readable(accepted)
    if accepted.recv(1, socket.MSG_PEEK) != MAGIC[:1]:
        return None
    said = b""
    while len(said) < GOODBYE_BYTES:
        await wait_readable(accepted)
        if not (data := accepted.recv(GOODBYE_BYTES - len(said))):
            break
        said += data
    return said
