"""Finds the Kubernetes Leases of removed groups of virtual IPs, so that the election can delete them. No I/O.

With `scope: service` each group has its own Lease, which stays behind when the group is removed. A held Lease is
renewed every few seconds, and a candidate takes a free Lease within seconds. So a Lease that has not changed for a long
time has no group. The deletion applies only to the version that was seen. If the group returns, its candidates create a
new Lease.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping

from attrs import frozen

from kubevip_election_k8s._lease.record import version_of
from kubevip_k8s.fields import text

#: A Lease that has not changed for this long is unused. This is far longer than any Lease duration or API delay.
FORGOTTEN_SECONDS = 600.0


@frozen(kw_only=True)
class Leftover:
    """One version of a Lease. `since` is when this node first saw that version."""

    name: str
    uid: str
    version: str
    since: float

    def delete_options(self) -> dict[str, object]:
        """Return the options that delete the Lease only in exactly this state."""
        preconditions = {"uid": self.uid, "resourceVersion": self.version}
        return {"apiVersion": "v1", "kind": "DeleteOptions", "preconditions": preconditions}


class Leftovers:
    """Remembers when each Lease of an election last changed."""

    def __init__(self) -> None:
        self._seen: dict[str, Leftover] = {}

    def apply_lease(self, name: str, lease: Mapping[str, object] | None, now: float) -> None:
        """Record the new state of a Lease."""
        if lease is None:
            self._seen.pop(name, None)
        elif (seen := self._seen.get(name)) is None or seen.version != version_of(lease):
            uid = text(lease, "metadata", "uid")
            self._seen[name] = Leftover(name=name, uid=uid, version=version_of(lease), since=now)

    def apply_list(self, names: Collection[str]) -> None:
        """Forget the Leases that are missing from a full list of `names`."""
        self._seen = {name: seen for name, seen in self._seen.items() if name in names}

    def due(self, now: float, used: Collection[str]) -> Iterator[Leftover]:
        """Yield the Leases that should be deleted. `used` names the Leases that this node still competes for."""
        for seen in self._seen.values():
            if seen.name not in used and now - seen.since >= FORGOTTEN_SECONDS:
                yield seen
