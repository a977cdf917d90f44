"""Receives and verifies a goodbye from a peer's keeper.

Each process generates a secret, and sends its SHA-256 hash to its authenticated peers. It gives the secret itself only
to its keeper, which sends it once all addresses of the dead process are withdrawn. So the secret authenticates the
goodbye without a TLS handshake, which would take longer than the rest of the failover. An eavesdropper can only replay
the goodbye for the same process, and it is still true then.

A goodbye has a fixed length, so nothing in it is parsed before it is verified.
"""

from __future__ import annotations

import hashlib
import socket

from anyio import wait_readable

from kubevip_election_raft._consensus.values.entries import Process
from kubevip_election_raft._wire.goodbye import MAGIC, SECRET_BYTES

#: The length of a goodbye. Its first byte distinguishes it from a TLS record, and from a frame, which starts with 0.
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

    def dead(self, data: bytes) -> Process | None:
        """Return the process that a goodbye declares dead, or None if its secret matches no known hash."""
        if len(data) != GOODBYE_BYTES or not data.startswith(MAGIC):
            return None
        secret_hash = hash_secret(data[len(MAGIC) :])
        return next((process for process, known in self._hashes.values() if known == secret_hash), None)


async def read_goodbye(accepted: socket.socket) -> bytes | None:
    """Return the goodbye that a connection begins with, unchecked; None if it has none. The caller limits the time.

    :raises OSError: when the connection breaks.
    """
    await wait_readable(accepted)
    if accepted.recv(1, socket.MSG_PEEK) != MAGIC[:1]:
        return None
    received = b""
    while len(received) < GOODBYE_BYTES:
        await wait_readable(accepted)
        data = accepted.recv(GOODBYE_BYTES - len(received))
        if not data:
            break
        received += data
    return received
