"""Makes the patches that write a decision into its Service.

Pure. Each names the version of the Service that it was made from, so that the server refuses one that is out of date.
The addresses are written first where consumers look: the annotation `kube-vip.io/loadbalancerIPs` and
`spec.loadBalancerIP`. The condition in the status follows, and with it they count as given. In the other order they
would look like a wish of somebody else in between.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip_cloud_provider._allocation.claim import ADDRESSES, FINALIZER, INTERFACE, read_addresses, show_addresses
from kubevip_k8s.pools import ALLOCATED

if TYPE_CHECKING:
    from kubevip import IPAddress
    from kubevip_cloud_provider._allocation.allocator import Outcome
    from kubevip_k8s import JsonObject

#: The server takes 32768 characters of a condition's message.
_LONGEST_MESSAGE = 1000


def service_patch(outcome: Outcome) -> JsonObject | None:
    """Return the merge patch of a Service; None: it is as it should be.

    A refused request stays: it belongs to its author, and the condition says that it was refused.
    """
    claim, addresses = outcome.claim, outcome.addresses
    annotations: dict[str, object] = {}
    spec: dict[str, object] = {}
    is_refused = bool(claim.asked_badly) or not set(claim.asked) <= set(addresses)
    if addresses and not is_refused:
        if _named(claim.annotation) != set(addresses):  # however they are spelt
            annotations[ADDRESSES] = show_addresses(addresses)
        if not _named(claim.specified) & set(addresses):
            spec["loadBalancerIP"] = str(addresses[0])
        if outcome.interface and not claim.interface:
            annotations[INTERFACE] = outcome.interface
    elif claim.given and not claim.is_served and not claim.is_deleted:
        if _named(claim.annotation) == set(claim.given):
            annotations[ADDRESSES] = None
        if _named(claim.specified) & set(claim.given):
            spec["loadBalancerIP"] = None
    metadata: dict[str, object] = {"annotations": annotations} if annotations else {}
    finalizers = _finalizers(outcome)
    if finalizers != claim.finalizers:
        metadata["finalizers"] = list(finalizers) or None
    if not metadata and not spec:
        return None
    return {"metadata": {**metadata, "resourceVersion": claim.version}, **({"spec": spec} if spec else {})}


def _named(text: str) -> set[IPAddress]:
    return set(read_addresses(text.split(",")))


def _finalizers(outcome: Outcome) -> tuple[str, ...]:
    """Return the finalizers that a Service should have: ours while it has an address, so that we see it go."""
    others = tuple(it for it in outcome.claim.finalizers if it != FINALIZER)
    if not outcome.addresses:
        return others
    return outcome.claim.finalizers if FINALIZER in outcome.claim.finalizers else (*others, FINALIZER)


def status_patch(outcome: Outcome, *, version: str, now: str) -> JsonObject | None:
    """Return the merge patch of a Service's status; None: it is as it should be.

    :param version: the version of the Service after `service_patch`.
    :param now: wall-clock time as "2026-11-22T10:15:02Z".
    """
    claim = outcome.claim
    if claim.is_deleted:
        return None
    before = claim.condition
    conditions = [dict(it) for it in claim.conditions if it.get("type") != ALLOCATED]
    if claim.is_served:
        status, reason = ("True", "Allocated") if outcome.addresses else ("False", "Pending")
        message = show_addresses(outcome.addresses) or outcome.problem[:_LONGEST_MESSAGE]
        if (before.get("status"), before.get("message")) == (status, message):
            return None
        since = (before.get("status") == status and before.get("lastTransitionTime")) or now
        conditions.append(
            {"type": ALLOCATED, "status": status, "reason": reason, "message": message, "lastTransitionTime": since}
        )
    elif not before:
        return None
    return {"metadata": {"resourceVersion": version}, "status": {"conditions": conditions or None}}
