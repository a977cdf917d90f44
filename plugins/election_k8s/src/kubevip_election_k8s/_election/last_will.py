"""Keeps the last will of a holder up to date: if its process dies, its parent releases the Leases."""

from __future__ import annotations

from collections.abc import Callable, Generator, Mapping
from contextlib import contextmanager
from itertools import count
from urllib.parse import urlsplit

from anyio import Event, move_on_after, sleep

from kubevip import Will
from kubevip_election_k8s._election import goodbye
from kubevip_k8s import LEASES, Credentials
from kubevip_k8s.leases import LeaseName

#: Changes are collected for so long: a thousand Leases that are acquired at once are one will, or a few.
COLLECT_SECONDS = 0.02

#: Credentials of commands and clouds are renewed, so the will is as well.
RENEW_SECONDS = 60.0

#: Each instance of the election in this process leaves a will of its own, under an order of its own.
_orders: set[int] = set()

#: Returns how a will reaches the API now (see `goodbye.make`); None if it cannot.
Access = Callable[[], Mapping[str, object] | None]


class LastWill:
    """Keeps the will of one instance up to date."""

    def __init__(self, leave: Will, identity: str, access: Access, *, may_patch: bool) -> None:
        """Begin without a will; nothing is left yet."""
        self._leave, self._identity, self._access, self._may_patch = leave, identity, access, may_patch
        self._held: dict[LeaseName, bytes] = {}
        self._changed = Event()
        self._order = 0

    @contextmanager
    def left(self) -> Generator[None]:
        """Keep a will that releases the Leases while the body runs.

        A process that reaches the end of the body has released them itself.
        """
        self._order = next(order for order in count(goodbye.ORDER) if order not in _orders)
        _orders.add(self._order)
        try:
            yield
        finally:
            _orders.discard(self._order)
            self._leave(self._order, goodbye.FUNCTION, None)

    def set(self, lease: LeaseName, transitions: int | None) -> None:
        """Let the will release `lease` if it is ours with this count of transitions; None: take it out of the will."""
        patch = goodbye.patch(self._identity, transitions) if transitions is not None else None
        if patch == self._held.get(lease):
            return
        if patch is not None:
            self._held[lease] = patch
        else:
            del self._held[lease]
        self._changed.set()

    async def run(self) -> None:
        """Leave the will whenever it has changed, and now and then with the newest credentials, until cancelled."""
        while True:
            with move_on_after(RENEW_SECONDS if self._held else None):
                await self._changed.wait()
            self._changed = Event()
            self.leave()
            await sleep(COLLECT_SECONDS)

    def leave(self) -> None:
        """Leave the will as it is now."""
        access = self._access() if self._held else None
        will = None
        if access is not None:
            patches = [(LEASES.path(lease.namespace, lease.name), patch) for lease, patch in self._held.items()]
            will = goodbye.make(access, patches, may_patch=self._may_patch)
        self._leave(self._order, goodbye.FUNCTION, will)


def access_of(credentials: Credentials | None) -> Mapping[str, object] | None:
    """Return how a will reaches the API (see `goodbye.make`); None where it cannot: through a proxy, or not yet."""
    if credentials is None or credentials.proxy is not None:
        return None
    place = urlsplit(credentials.server)
    is_secure = place.scheme == "https"
    access: dict[str, object] = {
        "host": place.hostname,
        "port": place.port or (443 if is_secure else 80),
        "prefix": place.path.rstrip("/"),
        "name": (credentials.tls_server_name or place.hostname) if is_secure else None,
        "ca": credentials.authority,
        "is_unverified": not credentials.is_verified,
        "certificate": credentials.certificate,
        "key": credentials.key,
        "headers": credentials.headers,
    }
    if credentials.token_file is not None:  # renewed every hour, and read when it is needed
        access["token_file"] = str(credentials.token_file)
    else:
        access["authorization"] = credentials.authorization
    return {name: value for name, value in access.items() if value}
