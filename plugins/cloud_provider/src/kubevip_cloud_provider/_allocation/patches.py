"""Builds the patch that writes the allocator's decision (an `Outcome`) into a Kubernetes Service. No I/O.

The patch goes to `services/status`, which can also change annotations and finalizers, but not the spec. It includes the
resourceVersion that the decision was based on, so the API server refuses it if the Service has changed since. The patch
never changes an annotation that a user wrote. It adds no finalizer, so a Service can be deleted while kubevip is not
running.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip_cloud_provider._allocation.claim import ADDRESSES, FINALIZER, INTERFACE, show_addresses
from kubevip_k8s.options import POOL_INTERFACE
from kubevip_k8s.pools import ALLOCATED, IN_USE, OF_NODES

if TYPE_CHECKING:
    from kubevip_cloud_provider._allocation.allocator import Outcome
    from kubevip_k8s import JsonObject

#: The server takes 32768 characters of a condition's message.
_MAX_MESSAGE_LENGTH = 1000


def service_patch(outcome: Outcome, *, now: str, annotates: bool = False) -> JsonObject | None:
    """Return the merge patch of a Service; None: no change is needed.

    :param now: wall-clock time as "2026-11-22T10:15:02Z".
    :param annotates: also write the annotations in which kube-vip looks. Users write them, too, and the server then
        refuses their server-side apply.
    """
    claim = outcome.claim
    metadata: dict[str, object] = {}
    status: dict[str, object] = {}
    finalizers = _finalizers(outcome)
    if finalizers != claim.finalizers:
        metadata["finalizers"] = list(finalizers) or None
    if not claim.is_deleted:
        annotations = _annotations(outcome, annotates=annotates)
        if annotations:
            metadata["annotations"] = annotations
        conditions = _conditions(outcome, now)
        if conditions != claim.conditions:
            status["conditions"] = [dict(it) for it in conditions] or None
    if not metadata and not status:
        return None
    return {"metadata": {**metadata, "resourceVersion": claim.version}, **({"status": status} if status else {})}


def _annotations(outcome: Outcome, *, annotates: bool) -> dict[str, str | None]:
    """Return the changes of the annotations."""
    claim = outcome.claim
    interface = outcome.interface if outcome.addresses else None
    # An interface that is already in kube-vip's annotation stays there, because earlier releases read only that one.
    named = interface if interface and (annotates or claim.named_interface) else ""
    noted = None if named else interface
    changes: dict[str, str | None] = {}
    for name, value, wanted in (
        (ADDRESSES, claim.annotation, show_addresses(outcome.addresses) if annotates else ""),
        (INTERFACE, claim.named_interface, named),
    ):
        is_from_user = bool(value) and name not in claim.written
        if value != wanted and not is_from_user:
            changes[name] = wanted or None
    if claim.pool_interface != noted:
        changes[POOL_INTERFACE] = noted
    return changes


def _finalizers(outcome: Outcome) -> tuple[str, ...]:
    """Return the finalizers that a Service should have.

    A finalizer from an earlier kubevip release is removed at once. Another cloud provider's finalizer is removed only
    together with the address, because that provider may still run and would add the finalizer again.
    """
    claim = outcome.claim
    if outcome.addresses and FINALIZER not in claim.written:
        return claim.finalizers
    return tuple(it for it in claim.finalizers if it != FINALIZER)


def _conditions(outcome: Outcome, now: str) -> tuple[JsonObject, ...]:
    """Return the conditions that a Service should have. A new allocation removes the condition `IN_USE`."""
    claim = outcome.claim
    before = outcome.claim.condition
    others = tuple(it for it in claim.conditions if it.get("type") not in (ALLOCATED, IN_USE, OF_NODES))
    if not claim.is_served:
        return others
    status, reason = ("True", "Allocated") if outcome.addresses else ("False", "Pending")
    message = show_addresses(outcome.addresses) or outcome.problem[:_MAX_MESSAGE_LENGTH]
    if (before.get("status"), before.get("message")) == (status, message):
        return claim.conditions
    since = (before.get("status") == status and before.get("lastTransitionTime")) or now
    own = {"type": ALLOCATED, "status": status, "reason": reason, "message": message, "lastTransitionTime": since}
    of_nodes = {**own, "type": OF_NODES, "reason": "NodeAddress", "message": show_addresses(outcome.of_nodes)}
    return (*others, own, of_nodes) if outcome.of_nodes else (*others, own)
