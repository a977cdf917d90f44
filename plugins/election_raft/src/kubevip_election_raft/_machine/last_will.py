"""Leaves the parent process a will that says goodbye to all peers if this process dies."""

from __future__ import annotations

import secrets
from collections.abc import Generator, Mapping
from contextlib import contextmanager

from kubevip import Will
from kubevip_election_raft._wire import goodbye
from kubevip_election_raft._wire.death_notices import hash_secret
from kubevip_election_raft._wire.tcp.sockets import Endpoint


class LastWill:
    """Keeps the will of a member up to date. Its peers learn `secret_hash`.

    :param secret: the secret of the previous version, which goes on in this process; None: a new one is drawn.
    """

    def __init__(self, leave: Will, own: Endpoint, secret: bytes | None = None) -> None:
        """Begin without a will; nothing is left yet."""
        self._leave, self._own = leave, own
        self.secret = secret or secrets.token_bytes(goodbye.SECRET_BYTES)
        self.secret_hash = hash_secret(self.secret)

    @contextmanager
    def left(self, peers: Mapping[str, Endpoint]) -> Generator[None]:
        """Keep a will that notifies `peers` while the body runs.

        A process that reaches the end of the body has released its groups.
        """
        self.address_to(peers)
        try:
            yield
        finally:
            self._leave(goodbye.ORDER, goodbye.FUNCTION, None)

    def address_to(self, peers: Mapping[str, Endpoint]) -> None:
        """Let the will notify `peers` from now on, and no others."""
        listed = [(name, str(endpoint.address), int(endpoint.port)) for name, endpoint in peers.items()]
        will = goodbye.make(str(self._own.address), self.secret, listed) if listed else None
        self._leave(goodbye.ORDER, goodbye.FUNCTION, will)
