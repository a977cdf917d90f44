"""A Lease by which addresses were held before the nodes elected among themselves. Pure.

In a rolling update Pods that elect by it, kubevip's or kube-vip's, hold the addresses while they hold the Lease. When
it is free, one of the new nodes takes it for all of them: the record lasts for as long as a Lease can. So it needs no
renewal, and no old elector holds after an outage of the API. It ends with the installation, in one of two ways:

- A node that stops shortens the record, and the other nodes lengthen it again. After the last node it runs out.
- The Pods' service account owns the Lease, so Kubernetes deletes it with the manifest. The Pods have no rights by then.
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

#: The most that the API takes (int32): 68 years. Electors wait for the duration in the record, not for their own
#: setting.
FOR_GOOD_SECONDS = 2**31 - 1

#: A missing Lease may have had a holder a moment ago. A holder writes it again within a second or two.
VACANT_SECONDS = 5.0

#: The duration of a record that names none: the longest that client-go's electors ask for by default.
UNKNOWN_SECONDS = 15.0

#: An elector that releases a Lease leaves no holder, and this duration.
_RELEASED_SECONDS = 1

#: kube-vip releases its Lease first, and removes its addresses then; it gets so long for that. kubevip needs no time.
WITHDRAW_SECONDS = 2.0

#: The identity of a kubevip: node, incarnation, and a random number. kube-vip's is the name of its node.
_KUBEVIP = re.compile(r".+_\d+-[0-9a-f]+")


def kept_lease(value: JsonObject) -> JsonObject:
    """Return the kept fields of a Lease."""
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
    """The known state of one Lease. Times are readings of one clock, given by the caller.

    `is_taken`: the Lease belongs to the nodes that elect among themselves, which may hold its addresses. `holder`: its
    holder otherwise, "" for none. `free_at`: from when on it may be written; infinity: it is not known yet.
    `is_of_kubevip`: its last known holder is a kubevip, of whatever release. `is_long`: its record is that
    of running nodes. `has_owner`: it is deleted with some other object.
    """

    def __init__(self) -> None:
        self.is_taken, self.holder, self.free_at = False, "", math.inf
        self.is_of_kubevip = self.is_long = self.has_owner = False
        self._record: object = None
        self.version = ""
        """The Lease's resourceVersion; "" if the API has no such Lease."""

    def observe(self, lease: JsonObject | None, now: float) -> None:
        """Record the Lease as the API has it; None: there is no such Lease."""
        spec = inner(lease, "spec")
        record = (lease is not None, dict(spec))
        self.version, self.has_owner = version_of(lease), bool(objects(lease, "metadata", "ownerReferences"))
        if record == self._record:
            return  # a new version with the same record is no renewal
        self._record, self.holder = record, text(spec, "holderIdentity")
        if self.holder:
            self.is_of_kubevip = self.holder == RAFT_HOLDER or _KUBEVIP.fullmatch(self.holder) is not None
        seconds = spec.get("leaseDurationSeconds")
        self.is_long = self.holder == RAFT_HOLDER and seconds == FOR_GOOD_SECONDS
        if self.holder == RAFT_HOLDER:
            self.is_taken, self.free_at = True, now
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
            "leaseDurationSeconds": FOR_GOOD_SECONDS,
            "acquireTime": stamp,
            "renewTime": stamp,
        }
        version = {"resourceVersion": self.version} if self.version else {}
        return {"metadata": {**version, **({"ownerReferences": owners} if owners else {})}, "spec": spec}
