"""Reads and writes the election's fields in a Lease (the record), in the format of client-go.

An `Observation` adds when this machine saw the record, on its own clock. That time decides when other candidates may
take the Lease. The holder may be another program, or a process that no longer exists.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

from attrs import evolve, frozen

from kubevip_k8s.fields import inner, number, text
from kubevip_k8s.leases import RAFT_HOLDER, LeaseName

#: A released Lease has no holder, and this duration, which nobody has to wait for. client-go does the same.
RELEASED_DURATION_SECONDS = 1


@frozen(kw_only=True)
class Record:
    """The fields of a Lease that the election uses.

    `holder` is an identity, or "" for nobody. `duration_seconds` is how long a renewal is valid, or None if the Lease
    does not say. The timestamps stay text. They are compared and shown, but never used in calculations, because the
    clocks of two machines differ.
    """

    holder: str = ""
    duration_seconds: int | None = None
    acquire_time: str = ""
    renew_time: str = ""
    transitions: int = 0

    @property
    def was_released(self) -> bool:
        """Whether an elector has released the Lease; False for one that was emptied by hand."""
        return not self.holder and self.duration_seconds == RELEASED_DURATION_SECONDS

    @property
    def is_foreign(self) -> bool:
        """Whether another program holds the Lease."""
        return bool(self.holder) and _OURS.fullmatch(self.holder) is None

    @property
    def holder_node(self) -> str | None:
        """The node of the holder."""
        return node_of(self.holder) or None


def node_of(identity: str) -> str:
    """Return the node of a holder identity: the text before the first underscore. Node names have no underscore."""
    return identity.partition("_")[0]


def read_record(lease: Mapping[str, object]) -> Record:
    """Read a Lease as the API gave it; a field of the wrong type counts as absent."""
    spec = inner(lease, "spec")
    return Record(
        holder=text(spec, "holderIdentity"),
        duration_seconds=max(number(spec, "leaseDurationSeconds"), 0) or None,
        acquire_time=text(spec, "acquireTime"),
        renew_time=text(spec, "renewTime"),
        transitions=max(number(spec, "leaseTransitions"), 0),
    )


def write_record(lease: Mapping[str, object], record: Record) -> dict[str, object]:
    """Return `lease` with `record` in it; all other fields stay, its version included."""
    ours: dict[str, object] = {
        "holderIdentity": record.holder,
        "leaseDurationSeconds": record.duration_seconds,
        "acquireTime": record.acquire_time,
        "renewTime": record.renew_time,
        "leaseTransitions": record.transitions,
    }
    return {**lease, "spec": {**inner(lease, "spec"), **ours}}


def with_labels(lease: Mapping[str, object], labels: Mapping[str, str]) -> dict[str, object]:
    """Return `lease` with `labels` added."""
    metadata = inner(lease, "metadata")
    return {**lease, "metadata": {**metadata, "labels": {**inner(metadata, "labels"), **labels}}}


def with_annotations(lease: Mapping[str, object], changes: Mapping[str, str | None]) -> dict[str, object]:
    """Return `lease` with annotations added, and without the ones that are None in `changes`."""
    kept = {name: value for name, value in {**annotations_of(lease), **changes}.items() if value is not None}
    return {**lease, "metadata": {**inner(lease, "metadata"), "annotations": kept}}


def annotations_of(lease: Mapping[str, object] | None) -> Mapping[str, object]:
    """Return the annotations of a Lease, empty if it has none."""
    return inner(lease, "metadata", "annotations")


def version_of(lease: Mapping[str, object]) -> str:
    """Return the resource version of an object or a list of the API; "" if it has none."""
    return text(lease, "metadata", "resourceVersion")


@frozen(kw_only=True)
class Observation:
    """A Lease as it was last seen.

    `lease` is the object from the API server, or None if it does not exist. `since` is when this record was first seen.
    From `free_at` on, candidates other than the holder may write the Lease. Both times are on a clock that keeps
    running while the machine is suspended.
    """

    record: Record | None
    lease: Mapping[str, object] | None
    version: str
    since: float
    free_at: float

    @property
    def holder(self) -> str:
        """The identity that holds it, "" for nobody."""
        return self.record.holder if self.record is not None else ""

    @property
    def is_vacant(self) -> bool:
        """Whether the Lease is missing, or its holder was removed by hand.

        In both cases a holder may still be active, and the time of its last renewal is unknown.
        """
        return self.record is None or not (self.record.holder or self.record.was_released)


def observe(
    before: Observation | None,
    record: Record | None,
    lease: Mapping[str, object] | None,
    version: str,
    *,
    now: float,
    default_seconds: float,
    vacant_seconds: float,
) -> Observation:
    """Return the observation after `record` was seen at `now`.

    :param version: the resource version of the Lease; if there is no Lease, that of the list.
    :param default_seconds: the duration to assume if the record has none.
    :param vacant_seconds: how long to wait before writing a missing or emptied Lease, so that its holder can restore
        it.
    """
    if before is not None and record == before.record:  # another version of the same record renews nothing
        return evolve(before, lease=lease, version=version)
    free_at = now
    if record is not None and record.holder:
        free_at += default_seconds if record.duration_seconds is None else record.duration_seconds
    seen = Observation(record=record, lease=lease, version=version, since=now, free_at=free_at)
    return evolve(seen, free_at=now + vacant_seconds) if seen.is_vacant else seen


def is_older(version: str, than: str) -> bool:
    """Return whether `version` is known to precede `than`; versions that are no numbers cannot be compared."""
    return version.isdecimal() and than.isdecimal() and int(version) < int(than)


#: The holder identities that kubevip writes: node, underscore, a counter of starts, and ten random hex digits.
_OURS = re.compile(r"[^_]+_[0-9]+-[0-9a-f]{10}")

#: A longer Lease duration gets a warning, because a failover would take too long. This is four times the default of
#: kube-vip and of Kubernetes' own components.
LONG_SECONDS = 60
_MAX_SHOWN_LENGTH = 80


def shown_holder(record: Record | None) -> str | None:
    """Return the holder of a Lease for display: the node of a kubevip, or the identity of another program."""
    if record is None or not record.holder:
        return None
    return f"{record.holder[:_MAX_SHOWN_LENGTH]} (foreign)" if record.is_foreign else record.holder_node


def warning_about(lease: LeaseName, record: Record | None) -> str:
    """Return a warning about a Lease's holder, "" if none is needed."""
    if record is None or not record.holder:
        return ""
    if record.holder == RAFT_HOLDER:
        return (
            f"Lease {lease} belongs to nodes that elect by raft. The last of their Pods frees it when it stops; "
            "if none runs any more, delete the Lease"
        )
    is_ours = not record.is_foreign
    seconds = record.duration_seconds or 0
    if is_ours and seconds <= LONG_SECONDS:
        return ""
    foreign_note = "" if is_ours else ", another program,"
    duration_note = f" for {seconds} s after each renewal" if seconds > LONG_SECONDS else ""
    held = f"{record.holder[:_MAX_SHOWN_LENGTH]!r}{foreign_note}{duration_note}".removesuffix(",")
    return f"Lease {lease} is held by {held}. If that holder will not come back, delete the Lease"
