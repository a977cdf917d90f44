"""Tells the keeper how to revoke this node's etcd lease if this process crashes.

Revoking the lease lets other nodes take over at once, instead of after the TTL. The keeper has no gRPC library, so this
module encodes the request in advance, and registers it as a cleanup action: a function name and a payload. The module
`goodbye` has the function that sends the request.
"""

from __future__ import annotations

import json
from collections.abc import Generator, Sequence
from contextlib import contextmanager
from itertools import count

from hpack import Encoder

from kubevip import Will
from kubevip_election_etcd._client.connection import Connection
from kubevip_election_etcd._client.credentials import Credentials
from kubevip_election_etcd._client.endpoint import Endpoint
from kubevip_election_etcd._client.messages import LeaseRevokeRequest
from kubevip_election_etcd._will import goodbye

#: The position of the first election's action. Actions below 100 clean up this node, and must run earlier.
_FIRST_ORDER = 120

#: The positions in use. A process may run several etcd elections, and each needs its own position.
_orders: set[int] = set()


class CleanupAction:
    """Keeps the cleanup action of one etcd election up to date."""

    def __init__(self, set_action: Will, endpoints: Sequence[Endpoint], credentials: Credentials) -> None:
        """Start with no cleanup action registered.

        :param set_action: registers an action with the keeper, at a position in the order of all actions. The payload
            None removes the action.
        """
        self._set_action = set_action
        self._endpoints = endpoints
        self._credentials = credentials
        self._order = 0
        self._registered: tuple[int, Endpoint, str] | None = None  # the action's lease, first endpoint and token

    @contextmanager
    def registered(self) -> Generator[None]:
        """Reserve a position for the action while the body runs, and remove the action afterwards."""
        self._order = next(order for order in count(_FIRST_ORDER) if order not in _orders)
        _orders.add(self._order)
        try:
            yield
        finally:
            _orders.discard(self._order)
            self._set_action(self._order, goodbye.FUNCTION, None)

    def set(self, lease: int, connection: Connection | None) -> None:
        """Register an action that revokes `lease`. It uses the token of `connection`, and tries its endpoint first.

        A lease of 0 unregisters the action.
        """
        if not lease or connection is None:
            self._registered = None
            self._set_action(self._order, goodbye.FUNCTION, None)
            return
        first = connection.endpoint
        if self._registered == (lease, first, connection.token):
            return
        self._registered = (lease, first, connection.token)
        endpoints = (first, *(endpoint for endpoint in self._endpoints if endpoint != first))
        described = [_describe(endpoint, lease, connection.token) for endpoint in endpoints]
        paths = {
            "ca": self._credentials.ca_file,
            "certificate": self._credentials.cert_file,
            "key": self._credentials.key_file,
        }
        payload = {"endpoints": described, **{name: path and str(path.absolute()) for name, path in paths.items()}}
        self._set_action(self._order, goodbye.FUNCTION, json.dumps(payload).encode())


def _describe(endpoint: Endpoint, lease: int, token: str) -> dict[str, object]:
    """Return an endpoint's address, and the encoded gRPC request that revokes `lease` there."""
    host = f"[{endpoint.host}]" if ":" in endpoint.host else endpoint.host
    fields: dict[bytes | str, bytes | str] = {
        ":method": "POST",
        ":scheme": "https" if endpoint.is_secure else "http",
        ":path": "/etcdserverpb.Lease/LeaseRevoke",
        ":authority": f"{host}:{endpoint.port}",
        "te": "trailers",
        "content-type": "application/grpc",
    }
    if token:
        fields["token"] = token
    request = goodbye.request(Encoder().encode(fields), LeaseRevokeRequest(ID=lease).SerializeToString())
    return {"host": endpoint.host, "port": endpoint.port, "is_secure": endpoint.is_secure, "request": request.hex()}
