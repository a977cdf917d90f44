"""Tells the keeper how to release this node's Kubernetes Leases if this process dies.

A released Lease lets another node take over at once, instead of after the Lease has expired. This module registers a
cleanup action with the keeper: the name of a function in `goodbye`, and a payload with the credentials and one patch
for each held Lease. The keeper runs its actions in the order of their order numbers.
"""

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

#: Changes are batched for this long, so that acquiring a thousand Leases causes only a few updates.
COLLECT_SECONDS = 0.02

#: The action is registered again at this interval, because tokens from commands and cloud providers expire.
RENEW_SECONDS = 60.0

#: The order numbers in use. A process may run several Lease elections, and each needs its own number.
_orders: set[int] = set()

#: Returns how the cleanup action can reach the API server now (see `goodbye.make`), or None if it cannot.
Access = Callable[[], Mapping[str, object] | None]


class CleanupAction:
    """Keeps the cleanup action of one Lease election up to date."""

    def __init__(self, set_action: Will, identity: str, access: Access, *, may_patch: bool) -> None:
        """Start with no Leases.

        `set_action` registers an action with the keeper, and `identity` is our holderIdentity.
        """
        self._set_action = set_action
        self._identity = identity
        self._access = access
        self._may_patch = may_patch
        self._held: dict[LeaseName, bytes] = {}  # the patch that releases each held Lease
        self._changed = Event()
        self._order = 0

    @contextmanager
    def registered(self) -> Generator[None]:
        """Reserve an order number for the action while the body runs, and remove the action afterwards.

        A process that reaches the end of the body has released its Leases itself.
        """
        self._order = next(order for order in count(goodbye.ORDER) if order not in _orders)
        _orders.add(self._order)
        try:
            yield
        finally:
            _orders.discard(self._order)
            self._set_action(self._order, goodbye.FUNCTION, None)

    def set(self, lease: LeaseName, transitions: int | None) -> None:
        """Make the action release `lease` if it is still ours and has these `transitions`. None removes the Lease."""
        patch = goodbye.patch(self._identity, transitions) if transitions is not None else None
        if patch == self._held.get(lease):
            return
        if patch is not None:
            self._held[lease] = patch
        else:
            del self._held[lease]
        self._changed.set()

    async def run(self) -> None:
        """Register the action after each change, and regularly with the newest credentials, until cancelled."""
        while True:
            with move_on_after(RENEW_SECONDS if self._held else None):
                await self._changed.wait()
            self._changed = Event()
            self.register()
            await sleep(COLLECT_SECONDS)

    def register(self) -> None:
        """Send the current action to the keeper."""
        access = self._access() if self._held else None
        payload = None
        if access is not None:
            patches = [(LEASES.path(lease.namespace, lease.name), patch) for lease, patch in self._held.items()]
            payload = goodbye.make(access, patches, may_patch=self._may_patch)
        self._set_action(self._order, goodbye.FUNCTION, payload)


def access_of(credentials: Credentials | None) -> Mapping[str, object] | None:
    """Return how the cleanup action reaches the API server (see `goodbye.make`).

    Returns None if the credentials have not been read yet, or if they use a proxy, which the action does not support.
    """
    if credentials is None or credentials.proxy is not None:
        return None
    url = urlsplit(credentials.server)
    is_secure = url.scheme == "https"
    access: dict[str, object] = {
        "host": url.hostname,
        "port": url.port or (443 if is_secure else 80),
        "prefix": url.path.rstrip("/"),
        "name": (credentials.tls_server_name or url.hostname) if is_secure else None,
        "ca": credentials.authority,
        "is_unverified": not credentials.is_verified,
        "certificate": credentials.certificate,
        "key": credentials.key,
        "headers": credentials.headers,
    }
    if credentials.token_file is not None:  # the token is rotated hourly, so the action reads the file itself
        access["token_file"] = str(credentials.token_file)
    else:
        access["authorization"] = credentials.authorization
    return {name: value for name, value in access.items() if value}
