"""Finds what kubevip has written into a Service, Lease or ConfigMap, and builds the patches that remove it. No I/O.

`kubevip uninstall` sends these patches. Each patch includes the object's resourceVersion, so the API server refuses it
if the object has changed since. Fields that a user or another program wrote stay as they are.
"""

from __future__ import annotations

import json
from contextlib import suppress
from datetime import datetime
from typing import TYPE_CHECKING

from kubevip_cloud_provider._allocation import entries
from kubevip_cloud_provider._allocation.claim import (
    ADDRESSES,
    FINALIZER,
    INTERFACE,
    MANAGER,
    SPECIFIED,
    STATUS_WRITTEN,
    is_ours_alone,
    show_addresses,
    written_by_kubevip,
)
from kubevip_k8s.fields import inner, number, objects, text, texts, version_of
from kubevip_k8s.leases import RAFT_HOLDER, SCOPE_LABEL
from kubevip_k8s.options import POOL_INTERFACE
from kubevip_k8s.pools import ALLOCATED, IN_USE, LEASED, OF_NODES, condition_of, find_request, ingress_addresses

if TYPE_CHECKING:
    from kubevip_k8s import JsonObject

#: The Leases that the manifests for Services name, in any namespace.
_LEASES = ("plndr-svcs-lock", "plunder-lock", "kubevip-cloud-provider")
_CONDITIONS = (ALLOCATED, IN_USE, LEASED, OF_NODES)
_HOLDER = "kube-vip.io/vipHost"
#: kube-vip's annotations for a lease of DHCP, by the keys of the condition `LEASED`.
_OF_A_LEASE = {"hardwareAddress": "kube-vip.io/hwaddr", "address": "kube-vip.io/requestedIP"}


def spec_patch(service: JsonObject) -> JsonObject | None:
    """Return the merge patch that takes the address of an earlier release out of a Service's specification."""
    if SPECIFIED not in written_by_kubevip(inner(service, "metadata")):
        return None
    return {"metadata": {"resourceVersion": version_of(service)}, "spec": {"loadBalancerIP": None}}


def status_patch(service: JsonObject, *, keeps_addresses: bool) -> JsonObject | None:
    """Return the merge patch of `services/status`, which changes the metadata, too; None if there is no trace.

    :param keeps_addresses: the addresses stay in the status, where MetalLB looks, and go into kube-vip's annotation.
    """
    metadata = _metadata_changes(service, keeps_addresses=keeps_addresses)
    status = _status_changes(service, keeps_addresses=keeps_addresses)
    if not metadata and not status:
        return None
    return {"metadata": {**metadata, "resourceVersion": version_of(service)}, "status": status}


def _metadata_changes(service: JsonObject, *, keeps_addresses: bool) -> JsonObject:
    metadata = inner(service, "metadata")
    written = written_by_kubevip(metadata)
    own = (STATUS_WRITTEN, POOL_INTERFACE, *(() if keeps_addresses else written))
    annotations: dict[str, str | None] = {name: None for name in own if name in inner(metadata, "annotations")}
    if is_ours_alone(metadata, "f:metadata", "f:annotations", f"f:{_HOLDER}"):
        annotations[_HOLDER] = None
    if keeps_addresses:
        annotations |= _annotations_of_lease(service)
        if _is_status_ours(service) and not find_request(service)[1]:
            annotations[ADDRESSES] = show_addresses(ingress_addresses(service))
        if (device := text(metadata, "annotations", POOL_INTERFACE)) and not text(metadata, "annotations", INTERFACE):
            annotations[INTERFACE] = device
    changes: dict[str, object] = {"annotations": annotations} if annotations else {}
    was_served = bool(condition_of(service, ALLOCATED))
    if FINALIZER in texts(metadata, "finalizers") and (was_served or FINALIZER in written):
        changes["finalizers"] = [it for it in texts(metadata, "finalizers") if it != FINALIZER] or None
    return changes


def _annotations_of_lease(service: JsonObject) -> dict[str, str]:
    """Return the annotations by which kube-vip asks a DHCP server for the same address again."""
    with suppress(ValueError, RecursionError):
        lease = json.loads(text(condition_of(service, LEASED), "message"))
        return {name: value for key, name in _OF_A_LEASE.items() if (value := text(lease, key))}
    return {}


def _status_changes(service: JsonObject, *, keeps_addresses: bool) -> JsonObject:
    status: dict[str, object] = {}
    conditions = objects(service, "status", "conditions")
    if len(others := [it for it in conditions if it.get("type") not in _CONDITIONS]) < len(conditions):
        status["conditions"] = others or None
    if _is_status_ours(service):
        # Without an ipMode kube-proxy balances the address again.
        kept = [{"ip": str(it)} for it in ingress_addresses(service)] if keeps_addresses else None
        status["loadBalancer"] = {"ingress": kept}
    return status


def _is_status_ours(service: JsonObject) -> bool:
    """Return whether the status has the addresses that kubevip wrote, and no others."""
    noted = text(service, "metadata", "annotations", STATUS_WRITTEN).partition(" ")[0]
    return bool(noted) and set(noted.split(",")) == set(map(str, ingress_addresses(service)))


def is_left_lease(lease: JsonObject) -> bool:
    """Return whether a Lease was kubevip's for Services, and no other program has taken it."""
    holder = text(lease, "spec", "holderIdentity")
    metadata = inner(lease, "metadata")
    if holder == RAFT_HOLDER:
        return True
    is_for_services = text(metadata, "name") in _LEASES or text(metadata, "labels", SCOPE_LABEL) in _LEASES
    return is_for_services and is_ours_alone(metadata, "f:spec", "f:holderIdentity")


def is_renewed(lease: JsonObject, now: datetime) -> bool:
    """Return whether a running kubevip, such as `kubevip manager`, still renews a Lease for Services."""
    is_for_one_service = text(lease, "metadata", "name").startswith("kubevip-")
    is_ours = is_left_lease(lease) or (is_for_one_service and is_all_ours(lease))
    if not is_ours or text(lease, "spec", "holderIdentity") in ("", RAFT_HOLDER):
        return False
    try:
        renewed = datetime.fromisoformat(text(lease, "spec", "renewTime"))
    except ValueError:
        return False
    return (now - renewed).total_seconds() < number(lease, "spec", "leaseDurationSeconds")


def list_patch(config_map: JsonObject) -> JsonObject | None:
    """Return the merge patch that takes kubevip's entries out of a namespace's list; None if it wrote none."""
    if not is_ours_alone(inner(config_map, "metadata"), "f:data", f"f:{entries.KEY}"):
        return None
    metadata = {"resourceVersion": version_of(config_map), "annotations": dict.fromkeys(entries.PROVIDER)}
    return {"metadata": metadata, "data": {entries.KEY: entries.text_by_hand(config_map)}}


def is_all_ours(found: JsonObject) -> bool:
    """Return whether no other program has written to an object."""
    return {it.get("manager") for it in objects(found, "metadata", "managedFields")} == {MANAGER}
