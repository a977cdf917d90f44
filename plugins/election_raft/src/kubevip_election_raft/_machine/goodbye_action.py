"""Arranges that the raft peers learn at once if this process dies, so that they need not wait for its leases to expire.

After a crash the keeper takes the virtual IPs down, and runs the registered cleanup actions. The action of this module
sends each peer a goodbye, with a secret that proves its origin.
"""

from __future__ import annotations

import secrets
from collections.abc import Generator, Mapping
from contextlib import contextmanager

from kubevip import Will
from kubevip_election_raft._wire import goodbye
from kubevip_election_raft._wire.death_notices import hash_secret
from kubevip_election_raft._wire.tcp.sockets import Endpoint


class GoodbyeAction:
    """Keeps a member's goodbye action up to date. Peers learn `secret_hash`, so that they can verify the goodbye.

    :param secret: the secret of the previous version after an upgrade, or None to generate a new secret.
    """

    def __init__(self, register: Will, own: Endpoint, secret: bytes | None = None) -> None:
        """Choose the secret. Nothing is registered yet."""
        self._register = register
        self._own = own
        self.secret = secret or secrets.token_bytes(goodbye.SECRET_BYTES)
        self.secret_hash = hash_secret(self.secret)

    @contextmanager
    def registered(self, peers: Mapping[str, Endpoint]) -> Generator[None]:
        """Keep an action registered that notifies `peers`, while the body runs.

        A process that reaches the end of the body has released its groups, and needs no goodbye.
        """
        self.set_recipients(peers)
        try:
            yield
        finally:
            self._register(goodbye.ORDER, goodbye.FUNCTION, None)

    def set_recipients(self, peers: Mapping[str, Endpoint]) -> None:
        """Replace the peers that the action notifies."""
        listed = [(name, str(endpoint.address), int(endpoint.port)) for name, endpoint in peers.items()]
        payload = goodbye.make(str(self._own.address), self.secret, listed) if listed else None
        self._register(goodbye.ORDER, goodbye.FUNCTION, payload)
