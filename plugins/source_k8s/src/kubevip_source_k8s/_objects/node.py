"""Reads from a Node object the facts that kubevip needs. No I/O."""

from __future__ import annotations

from ipaddress import ip_address
from typing import TYPE_CHECKING

from attrs import field, frozen

from kubevip_k8s.fields import inner, objects, text, texts
from kubevip_k8s.pools import labels_of

if TYPE_CHECKING:
    from collections.abc import Mapping

    from kubevip_k8s import JsonObject

ZONE_LABEL = "topology.kubernetes.io/zone"

#: This label has a value on some clusters, and none on others.
CONTROL_PLANE_LABEL = "node-role.kubernetes.io/control-plane"

#: The label that excludes a Node from load balancers. kubeadm sets it on every control-plane node.
EXCLUDED = "node.kubernetes.io/exclude-from-external-load-balancers"

#: These values of the label do not exclude a node, as in Kubernetes' service controller (strconv.ParseBool). Any other
#: value does, including the empty value.
_NOT_EXCLUDED = ("0", "f", "F", "false", "False", "FALSE")

#: With this taint an administrator declares that a node is powered off.
OUT_OF_SERVICE_TAINT = "node.kubernetes.io/out-of-service"

#: The taints with which Cluster Autoscaler, Karpenter and Cluster API mark a node that they are going to delete.
DELETION_TAINTS = frozenset(
    {
        "ToBeDeletedByClusterAutoscaler",
        "karpenter.sh/disrupted",
        "karpenter.sh/disruption",
        "node.cluster.x-k8s.io/outdated-revision",
    }
)

#: The condition that a network plugin or a cloud sets while Pods on a node cannot be reached.
NO_NETWORK = "NetworkUnavailable"


@frozen(kw_only=True)
class NodeInfo:
    """The facts of a Node."""

    name: str = ""
    address: str = ""
    """The first InternalIP, or empty."""
    zone: str = ""
    created: str = ""
    pod_networks: tuple[str, ...] = ()
    labels: Mapping[str, str] = field(factory=dict[str, str])
    annotations: Mapping[str, str] = field(factory=dict[str, str])
    is_control_plane: bool = False
    is_leaving: bool = False
    """The Node is cordoned, or about to be deleted. It gives up its addresses and its vote if others can take them."""
    is_excluded: bool = False
    is_out_of_service: bool = False
    is_ready: bool = False
    is_not_ready: bool = False
    """The condition Ready is False or Unknown. Without the condition, a Node is neither ready nor not ready."""
    lacks_network: bool = False


def read_node(node: JsonObject, *, keeps_labels: bool = False, annotation_prefix: str | None = None) -> NodeInfo:
    """Return the facts of a Node object.

    :param keeps_labels: labels take most of the memory in a large cluster, so they are kept only on request.
    :param annotation_prefix: the annotations with this prefix are kept, without the prefix.
    """
    labels = labels_of(node, "metadata", "labels")
    taints = {text(taint, "key") for taint in objects(node, "spec", "taints")}
    conditions = {
        text(condition, "type"): text(condition, "status") for condition in objects(node, "status", "conditions")
    }
    is_cordoned = inner(node, "spec").get("unschedulable") is True
    is_terminating = bool(text(node, "metadata", "deletionTimestamp"))
    return NodeInfo(
        name=text(node, "metadata", "name"),
        address=_find_address(node),
        zone=labels.get(ZONE_LABEL, ""),
        created=text(node, "metadata", "creationTimestamp"),
        pod_networks=tuple(texts(node, "spec", "podCIDRs") or filter(None, [text(node, "spec", "podCIDR")])),
        labels=labels if keeps_labels else {},
        annotations=_select_annotations(node, annotation_prefix),
        is_control_plane=CONTROL_PLANE_LABEL in labels,
        is_leaving=is_cordoned or is_terminating or not taints.isdisjoint(DELETION_TAINTS),
        is_excluded=is_excluded(labels),
        is_out_of_service=OUT_OF_SERVICE_TAINT in taints,
        is_ready=conditions.get("Ready") == "True",
        is_not_ready=conditions.get("Ready") in ("False", "Unknown"),
        lacks_network=conditions.get(NO_NETWORK) == "True",
    )


def is_excluded(labels: Mapping[str, str]) -> bool:
    """Return whether the labels of a Node exclude it from load balancers."""
    return labels.get(EXCLUDED, "false") not in _NOT_EXCLUDED


def _find_address(node: JsonObject) -> str:
    for each in objects(node, "status", "addresses"):
        if text(each, "type") == "InternalIP":
            try:
                return str(ip_address(text(each, "address")))
            except ValueError:
                continue
    return ""


def _select_annotations(node: JsonObject, prefix: str | None) -> dict[str, str]:
    selected: dict[str, str] = {}
    for key, value in labels_of(node, "metadata", "annotations").items():
        key_prefix, _, name = key.partition("/")
        if key_prefix == prefix:
            selected[name] = value
    return selected
