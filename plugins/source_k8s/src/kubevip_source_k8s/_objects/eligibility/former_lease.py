"""Tracks a Lease that decided the holder before the nodes elected among themselves by raft. No I/O.

During a rolling update, old Pods of kubevip or kube-vip hold the addresses while they hold the Lease. When the Lease is
free, one new node takes it on behalf of all new nodes, with the longest possible duration. So the Lease needs no
renewal, and no old Pod can take it after an outage of the API server. When kubevip is uninstalled, the Lease ends in
one of two ways:

- A node that stops shortens the duration, and the remaining nodes lengthen it again. After the last node has stopped,
  the Lease expires.
- The Pods' service account owns the Lease, so Kubernetes deletes the Lease together with the manifest. The Pods have
  lost their permissions by then.
"""

from __future__ import annotations

import math
import re
from typing import TYPE_CHECKING

from kubevip_k8s.fields import inner, objects, text, version_of
from kubevip_k8s.leases import LEFT_SECONDS, RAFT_HOLDER

if TYPE_CHECKING:
    from collections.abc import Sequence

    from kubevip_k8s import JsonObject

#: The maximum that the API server accepts (int32): 68 years. Old Pods wait for the duration in the Lease, not for their
#: own setting.
MAX_LEASE_SECONDS = 2**31 - 1

#: A missing Lease may have had a holder a moment ago. A holder writes it again within a second or two.
VACANT_SECONDS = 5.0

#: The duration to assume if the Lease has none: client-go's usual lease duration.
UNKNOWN_SECONDS = 15.0

#: A Pod that releases a Lease leaves no holder, and this duration.
_RELEASED_SECONDS = 1

#: kube-vip releases its Lease before it removes its addresses, so this node waits this long. kubevip needs no wait.
WITHDRAW_SECONDS = 2.0

#: The holder identity of a kubevip: node, a counter of starts, and a random number. kube-vip uses the node's name.
_KUBEVIP = re.compile(r".+_\d+-[0-9a-f]+")


def kept_lease(value: JsonObject) -> JsonObject:
    """Reduce a Lease to the fields that this module reads, for the cache."""
    metadata = {name: text(value, "metadata", name) for name in ("namespace", "name", "resourceVersion")}
    owners = objects(value, "metadata", "ownerReferences")
    return {"metadata": {**metadata, "ownerReferences": owners}, "spec": dict(inner(value, "spec"))}


def owners_of(review: JsonObject, namespace: str) -> list[JsonObject]:
    """Return the service account in a SelfSubjectReview as the owner of a Lease; none if it is not of `namespace`."""
    user, uid = (text(review, "status", "userInfo", name) for name in ("username", "uid"))
    name = user.removeprefix(f"system:serviceaccount:{namespace}:")
    return [{"apiVersion": "v1", "kind": "ServiceAccount", "name": name, "uid": uid}] if uid and name != user else []


def leaving_patch(stamp: str) -> list[JsonObject]:
    """Return the JSON Patch of a node that stops; it fails if the Lease has another holder."""
    return [
        {"op": "test", "path": "/spec/holderIdentity", "value": RAFT_HOLDER},
        {"op": "add", "path": "/spec/leaseDurationSeconds", "value": LEFT_SECONDS},
        {"op": "add", "path": "/spec/renewTime", "value": stamp},
    ]


class FormerLease:
    """The known state of one Lease. The caller provides all times, from one clock.

    - `is_taken`: the Lease belongs to the raft nodes, so they may hold its addresses.
    - `holder`: the identity of the holder, or "".
    - `free_at`: when this node may write the Lease. Infinity until the Lease has been observed.
    - `is_of_kubevip`: the last known holder is a kubevip of any release.
    - `is_long`: the raft nodes hold the Lease with the longest duration, as they do while they run.
    - `has_owner`: the Lease has an owner reference, so Kubernetes deletes it with its owner.
    """

    def __init__(self) -> None:
        self.is_taken = False
        self.holder = ""
        self.free_at = math.inf
        self.is_of_kubevip = self.is_long = self.has_owner = False
        self._record: object = None  # whether the Lease existed, and its spec, as last seen
        self.version = ""
        """The Lease's resourceVersion; "" if the API has no such Lease."""

    def observe(self, lease: JsonObject | None, now: float) -> None:
        """Update the state from the Lease as the API server has it. None means that the Lease does not exist."""
        spec = inner(lease, "spec")
        record = (lease is not None, dict(spec))
        self.version = version_of(lease)
        self.has_owner = bool(objects(lease, "metadata", "ownerReferences"))
        if record == self._record:
            return  # a new version with the same record is no renewal
        self.holder = text(spec, "holderIdentity")
        self._record = record
        if self.holder:
            self.is_of_kubevip = self.holder == RAFT_HOLDER or _KUBEVIP.fullmatch(self.holder) is not None
        seconds = spec.get("leaseDurationSeconds")
        self.is_long = self.holder == RAFT_HOLDER and seconds == MAX_LEASE_SECONDS
        if self.holder == RAFT_HOLDER:
            self.is_taken = True
            self.free_at = now
        elif self.holder:
            self.is_taken = False
            self.free_at = now + (seconds if isinstance(seconds, int) and seconds > 0 else UNKNOWN_SECONDS)
        elif self.is_taken:  # the nodes write it again at once
            self.free_at = now
        elif seconds == _RELEASED_SECONDS:
            self.free_at = now + (0.0 if self.is_of_kubevip else WITHDRAW_SECONDS)
        else:
            self.free_at = now + VACANT_SECONDS

    def postpone(self, until: float) -> None:
        """Leave the Lease alone until `until`."""
        self.free_at = max(self.free_at, until)

    def taken(self, stamp: str, owners: Sequence[JsonObject]) -> JsonObject:
        """Return the merge patch that takes the Lease; it fails if the Lease has changed meanwhile.

        :param stamp: the time of day, as a MicroTime.
        """
        spec = {
            "holderIdentity": RAFT_HOLDER,
            "leaseDurationSeconds": MAX_LEASE_SECONDS,
            "acquireTime": stamp,
            "renewTime": stamp,
        }
        version = {"resourceVersion": self.version} if self.version else {}
        return {"metadata": {**version, **({"ownerReferences": owners} if owners else {})}, "spec": spec}
