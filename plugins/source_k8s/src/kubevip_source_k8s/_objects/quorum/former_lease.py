"""A Lease by which addresses were held before the nodes elected among themselves. Pure.

In a rolling update Pods that elect by it, kubevip's or kube-vip's, hold the addresses while they hold the Lease. When
it is free, one of the new nodes takes it for all of them and for good: the record lasts for as long as a Lease can. So
no old elector ever holds again, and the Lease needs no renewal.
"""

from __future__ import annotations

import math
import re
from typing import TYPE_CHECKING

from kubevip_k8s.fields import inner, text, version_of
from kubevip_k8s.leases import RAFT_HOLDER

if TYPE_CHECKING:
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
    return {"metadata": metadata, "spec": dict(inner(value, "spec"))}


class FormerLease:
    """The known state of one Lease. Times are readings of one clock, given by the caller.

    `is_taken`: the Lease belongs to the nodes that elect among themselves, which may hold its addresses. `holder`: its
    holder otherwise, "" for none. `free_at`: from when on it may be taken; infinity: not before it changes.
    `is_of_kubevip`: its last known holder is a kubevip, of whatever release.
    """

    def __init__(self) -> None:
        self.is_taken, self.holder, self.free_at = False, "", math.inf
        self.is_of_kubevip = False
        self._record: object = None
        self.version = ""
        """The Lease's resourceVersion; "" if the API has no such Lease."""

    def observe(self, lease: JsonObject | None, now: float) -> None:
        """Record the Lease as the API has it; None: there is no such Lease."""
        spec = inner(lease, "spec")
        record = (lease is not None, dict(spec))
        self.version = version_of(lease)
        if record == self._record:
            return  # a new version with the same record is no renewal
        self._record, self.holder = record, text(spec, "holderIdentity")
        if self.holder:
            self.is_of_kubevip = self.holder == RAFT_HOLDER or _KUBEVIP.fullmatch(self.holder) is not None
        seconds = spec.get("leaseDurationSeconds")
        if self.holder == RAFT_HOLDER:
            self.is_taken, self.free_at = True, math.inf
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
        """Leave the Lease alone until `until`: an attempt has failed."""
        self.free_at = max(self.free_at, until)

    def taken(self, stamp: str) -> JsonObject:
        """Return the merge patch that takes the Lease; it fails if the Lease has changed meanwhile.

        :param stamp: the time of day, as a MicroTime.
        """
        spec = {
            "holderIdentity": RAFT_HOLDER,
            "leaseDurationSeconds": FOR_GOOD_SECONDS,
            "acquireTime": stamp,
            "renewTime": stamp,
        }
        return {"metadata": {"resourceVersion": self.version} if self.version else {}, "spec": spec}
