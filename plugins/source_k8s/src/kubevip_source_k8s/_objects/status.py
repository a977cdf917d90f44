"""Builds the patches for the status of a Service. No I/O.

Each patch carries the resourceVersion that it was built from. If the Service has changed since, the server responds
with 409, and the writer checks the next version. Together with the addresses, a patch writes an annotation that names
the source. So any node can tell kubevip's addresses from those of another load balancer, even after a restart or when
kubevip no longer serves the Service. Permission to write the status is enough to write this annotation.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip_k8s.fields import as_mapping, inner, objects, text, version_of
from kubevip_k8s.pools import IN_USE, condition_of

if TYPE_CHECKING:
    from collections.abc import Sequence

    from kubevip import IPAddress
    from kubevip_k8s import JsonObject

#: The annotation that marks a status as kubevip's. Its value is "ADDRESS,ADDRESS SOURCE".
WRITTEN = "kubevip.io/status-written"
#: kube-vip's annotation; its value is the node that holds the addresses.
HOLDER = "kube-vip.io/vipHost"


def ingress_of(service: JsonObject) -> list[JsonObject]:
    """Return the ingress entries that the Service's status has now."""
    return objects(service, "status", "loadBalancer", "ingress")


def wanted_ingress(addresses: Sequence[IPAddress], ip_mode: str) -> list[JsonObject]:
    """Return the ingress entries that the status should have.

    :param ip_mode: "VIP" lets kube-proxy intercept traffic to the address on every node. "Proxy" makes that traffic go
        through kubevip's proxy. "" is for a server that does not know the field.
    """
    return [{"ip": str(address), **({"ipMode": ip_mode} if ip_mode else {})} for address in addresses]


def status_patch(
    service: JsonObject, addresses: Sequence[IPAddress], ip_mode: str, source: str, holder: str = ""
) -> JsonObject | None:
    """Return the merge patch that writes `addresses` into the status; None when the status has them already.

    :param source: the name of the writing source: unique in the cluster, and the same on all its nodes.
    :param holder: the node to name in the annotation `HOLDER`, or "" to leave that annotation unchanged.
    """
    ingress = wanted_ingress(addresses, ip_mode)
    compared = ("ip", "ipMode", "hostname") if ip_mode else ("ip", "hostname")
    current = [{key: value for key, value in item.items() if key in compared} for item in ingress_of(service)]
    mark = f"{','.join(sorted(map(str, addresses)))} {source}"
    if holder and text(service, "metadata", "annotations", HOLDER) != holder:
        return _patch(service, ingress, mark, {HOLDER: holder})
    if sorted(map(repr, current)) == sorted(map(repr, ingress)) and _mark_of(service) == mark:
        return None
    return _patch(service, ingress, mark)


def mode_patch(service: JsonObject, ip_mode: str) -> JsonObject | None:
    """Return the merge patch that sets `ipMode` in a status that another load balancer left; None if it is set.

    It adds no annotation, so kubevip never clears that status.
    """
    ingress = ingress_of(service)
    if not ip_mode or all(item.get("ipMode", "VIP") == ip_mode for item in ingress if "ip" in item):
        return None
    return _patch(service, [{**item, "ipMode": ip_mode} if "ip" in item else item for item in ingress], None)


def in_use_patch(service: JsonObject, addresses: Sequence[IPAddress], now: str) -> JsonObject | None:
    """Return the strategic merge patch that reports addresses in use by another machine to the cloud provider.

    :param now: wall-clock time as "2026-11-22T10:15:02Z".
    """
    message = ",".join(map(str, addresses))
    if condition_of(service, IN_USE).get("message") == message:
        return None
    condition = {"type": IN_USE, "status": "True", "reason": "Answered", "message": message, "lastTransitionTime": now}
    return {"metadata": {"resourceVersion": version_of(service)}, "status": {"conditions": [condition]}}


def apply_patch(value: JsonObject, patch: JsonObject) -> JsonObject:
    """Return an object with one of these patches applied, as by the server (RFC 7386; conditions merge by type)."""
    merged = dict(value)
    for key, change in patch.items():
        if change is None:
            merged.pop(key, None)
        elif as_mapping(change) is change:
            merged[key] = apply_patch(inner(value, key), inner(patch, key))
        elif key == "conditions":
            merged[key] = list({text(it, "type"): it for it in (*objects(value, key), *objects(patch, key))}.values())
        else:
            merged[key] = change
    return merged


def is_marked(service: JsonObject) -> bool:
    """Return whether a source of kubevip wrote the status."""
    return bool(_mark_of(service))


def writer_of(service: JsonObject) -> str:
    """Return the name of the source that wrote the status, or "" if no source of kubevip did."""
    return _mark_of(service).partition(" ")[2]


def was_written(service: JsonObject, address: IPAddress) -> bool:
    """Return whether a source of kubevip wrote an address into the status, even if a user has emptied it since."""
    return str(address) in _mark_of(service).partition(" ")[0].split(",")


def clearing_patch(service: JsonObject, source: str) -> JsonObject | None:
    """Return the merge patch that removes the status that `source` wrote, or None if `source` wrote no status.

    Addresses that another writer has set since then are left alone.
    """
    written, _, writer = _mark_of(service).partition(" ")
    if writer != source:
        return None
    ingress = ingress_of(service)
    current = ",".join(sorted(text(item, "ip") for item in ingress))
    is_as_written = all("ip" in item for item in ingress) and written == current
    if not is_as_written:
        return _patch(service, ingress, None)
    return _patch(service, None, None, {HOLDER: None} if text(service, "metadata", "annotations", HOLDER) else None)


def knows_ip_mode(answer: JsonObject) -> bool:
    """Return whether the server kept the `ipMode` that it was sent. Servers before 1.29 drop it silently."""
    return any("ipMode" in item for item in ingress_of(answer))


def _mark_of(service: JsonObject) -> str:
    return text(service, "metadata", "annotations", WRITTEN)


def _patch(
    service: JsonObject, ingress: list[JsonObject] | None, mark: str | None, more: JsonObject | None = None
) -> JsonObject:
    """Return a merge patch that sets the ingress entries, the annotation `WRITTEN`, and `more` annotations."""
    return {
        "metadata": {"resourceVersion": version_of(service), "annotations": {WRITTEN: mark, **(more or {})}},
        "status": {"loadBalancer": {"ingress": ingress or None}},
    }
