"""Shares the backends that `kubevip backend` has drained, in an annotation of the election's Lease.

An operator drains a load balancer's backend on one node, and the backend must stay drained after a failover. So each
node writes its changes to the annotation, and learns the changes of other nodes from its watch of the Leases.
"""

from __future__ import annotations

import logging

from anyio import sleep

from kubevip import DrainedBackends, Latest
from kubevip_election_k8s._lease.record import annotations_of
from kubevip_k8s import LEASES, MERGE_PATCH, Api, ApiError, JsonObject

logger = logging.getLogger("kubevip.lease")

ANNOTATION = "kubevip.io/drained-backends"

REQUEST_SECONDS = RETRY_SECONDS = 5.0


class DrainedAnnotation:
    """Reads and writes the annotation. If each group has its own Lease, the first Lease by name has the annotation."""

    def __init__(self, api: Api, namespace: str, drained: DrainedBackends) -> None:
        self._api = api
        self._namespace = namespace
        self._drained = drained
        self._lease_name: str | None = None  # the Lease that has the annotation
        self._stored: Latest[str | None] = Latest(None)  # the annotation's value; None while no Lease is known

    def apply_lease(self, name: str, lease: JsonObject | None) -> None:
        """Record a Lease that the watch has reported. `lease` is None if the Lease was deleted."""
        if lease is not None and name <= (self._lease_name or name):
            text = str(annotations_of(lease).get(ANNOTATION, ""))
            self._lease_name = name
            if text != self._stored.value:
                self._stored.set(text)
        elif name == self._lease_name:
            self._lease_name = None
            self._stored.set(None)

    async def run(self) -> None:
        """Keep the annotation and this node's drained backends equal, until cancelled."""
        await self._drained.keep_in(self._stored, self._write)

    async def _write(self, text: str) -> None:
        path = LEASES.path(self._namespace, self._lease_name)
        patch = {"metadata": {"annotations": {ANNOTATION: text}}}
        try:
            await self._api.request(
                "PATCH", path, body=patch, content_type=MERGE_PATCH, timeout_seconds=REQUEST_SECONDS
            )
        except ApiError as error:
            logger.warning("lease=%s: cannot tell the other nodes of drained backends yet: %s", self._lease_name, error)
            await sleep(RETRY_SECONDS)
