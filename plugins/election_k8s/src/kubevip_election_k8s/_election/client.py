"""Reads and writes one Kubernetes Lease for the leader election.

The election logic (`Candidate`) does no I/O, and returns a `Read` or a `Write`. `LeaseClient` sends that decision to
the API server. A write carries a record: the holder, duration and timestamps for the Lease's `spec`.
"""

from __future__ import annotations

from kubevip_election_k8s._lease.candidate import Read, Write
from kubevip_election_k8s._lease.record import with_annotations, with_labels, write_record
from kubevip_k8s import LEASES, Api, ApiError, Forbidden, JsonObject, Unauthorized
from kubevip_k8s.leases import LeaseName

#: The RBAC verbs that kubevip needs on Leases.
VERBS = "get, list, watch, create, update and patch"


class LeaseClient:
    """Turns the decisions of a candidate into requests for `lease`.

    :param labels: added to the Lease with every write, even if another program created the Lease.
    """

    def __init__(self, api: Api, lease: LeaseName, labels: dict[str, str]) -> None:
        self.lease = lease
        self._api = api
        self._labels = labels

    async def send(self, decision: Read | Write) -> JsonObject:
        """Send one request, and return the Lease from the answer.

        :raises ApiError: the request failed.
        """
        namespace = self.lease.namespace
        name = self.lease.name
        seconds = decision.timeout_seconds
        if isinstance(decision, Read):
            return await self._api.request("GET", LEASES.path(namespace, name), timeout_seconds=seconds)
        if decision.lease is None:
            fresh = {
                "apiVersion": LEASES.api_version,
                "kind": LEASES.kind,
                "metadata": {"name": name, "namespace": namespace, "labels": self._labels},
            }
            body = write_record(fresh, decision.record)
            return await self._api.request("POST", LEASES.path(namespace), body=body, timeout_seconds=seconds)
        body = with_labels(write_record(decision.lease, decision.record), self._labels)
        if decision.annotations:
            body = with_annotations(body, decision.annotations)
        return await self._api.request("PUT", LEASES.path(namespace, name), body=body, timeout_seconds=seconds)

    def explain(self, error: ApiError) -> str:
        """Return the message of a failed request, with the remedy if one is known."""
        if isinstance(error, Unauthorized):
            return f"{error}; the token or certificate has expired, or is for another cluster"
        if isinstance(error, Forbidden):
            return f"{error}; kubevip needs permission to {VERBS} leases in namespace {self.lease.namespace}"
        return str(error)
