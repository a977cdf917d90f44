"""Registers the cleanup action with the parent process: the endpoints, and the request that revokes the lease."""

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

#: The position of the first instance's action. Actions below 100 clean up this node, and must run earlier.
_FIRST_ORDER = 120

#: The positions in use. Each instance of the election in this process registers its action at its own position.
_orders: set[int] = set()


class LastWill:
    """Keeps the cleanup action of one election instance up to date."""

    def __init__(self, leave: Will, endpoints: Sequence[Endpoint], credentials: Credentials) -> None:
        """Start with no cleanup action registered."""
        self._leave = leave
        self._endpoints = endpoints
        self._credentials = credentials
        self._order = 0

    @contextmanager
    def kept(self) -> Generator[None]:
        """Reserve a position, and unregister the action on exit, when this process has tried to revoke the lease."""
        self._order = next(order for order in count(_FIRST_ORDER) if order not in _orders)
        _orders.add(self._order)
        try:
            yield
        finally:
            _orders.discard(self._order)
            self._leave(self._order, goodbye.FUNCTION, None)

    def set(self, lease: int, connection: Connection | None) -> None:
        """Register an action that revokes `lease`. It uses the token of `connection`, and tries its endpoint first.

        A lease of 0 unregisters the action.
        """
        if not lease or connection is None:
            self._leave(self._order, goodbye.FUNCTION, None)
            return
        first = connection.endpoint
        order = (first, *(endpoint for endpoint in self._endpoints if endpoint != first))
        described = [_describe(endpoint, lease, connection.token) for endpoint in order]
        paths = {
            "ca": self._credentials.ca_file,
            "certificate": self._credentials.cert_file,
            "key": self._credentials.key_file,
        }
        will = {"endpoints": described, **{name: path and str(path.absolute()) for name, path in paths.items()}}
        self._leave(self._order, goodbye.FUNCTION, json.dumps(will).encode())


def _describe(endpoint: Endpoint, lease: int, token: str) -> dict[str, object]:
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
