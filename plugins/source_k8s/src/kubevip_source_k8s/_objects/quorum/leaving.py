"""Says when a Node is leaving. Such a node gives up both its addresses and its vote if another node can take them."""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip_k8s.fields import inner, objects, text

if TYPE_CHECKING:
    from kubevip_k8s import JsonObject

#: The taints with which Cluster Autoscaler, Karpenter and Cluster API mark a node that they are going to delete.
DELETION_TAINTS = frozenset(
    {
        "ToBeDeletedByClusterAutoscaler",
        "karpenter.sh/disrupted",
        "karpenter.sh/disruption",
        "node.cluster.x-k8s.io/outdated-revision",
    }
)


def is_leaving(node: JsonObject) -> bool:
    """Return whether a Node is cordoned, or about to be deleted."""
    is_cordoned = inner(node, "spec").get("unschedulable") is True
    is_terminating = bool(text(node, "metadata", "deletionTimestamp"))
    is_marked = any(text(taint, "key") in DELETION_TAINTS for taint in objects(node, "spec", "taints"))
    return is_cordoned or is_terminating or is_marked
