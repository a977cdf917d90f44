"""The annotations by which a Service asks for addresses, for a pool, and to share."""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip_k8s import fields

if TYPE_CHECKING:
    from kubevip_k8s._api import JsonObject

#: kubevip's own prefix, MetalLB's, and MetalLB's older one. The first annotation that is set counts.
PREFIXES = ("kubevip.io/", "metallb.io/", "metallb.universe.tf/")
ASKED_ADDRESSES, ASKED_POOL, SHARING_KEY = "loadBalancerIPs", "address-pool", "allow-shared-ip"
#: The full names of all of them.
REQUEST_ANNOTATIONS = tuple(prefix + name for prefix in PREFIXES for name in (ASKED_ADDRESSES, ASKED_POOL, SHARING_KEY))

#: A Service asks for this address to get one from a DHCP server.
BY_DHCP = "0.0.0.0"


def find_annotation(service: JsonObject, name: str) -> tuple[str, str]:
    """Return the full name and the value of an annotation under any of the prefixes; the value is "" without one."""
    annotations = fields.inner(service, "metadata", "annotations")
    found = ((prefix + name, fields.as_text(annotations.get(prefix + name)).strip()) for prefix in PREFIXES)
    return next((it for it in found if it[1]), ("", ""))


def asks_for_dhcp(service: JsonObject) -> bool:
    """Return whether a Service asks for an address from a DHCP server."""
    asked = fields.text(service, "metadata", "annotations", "kube-vip.io/loadbalancerIPs").strip()
    asked = asked or find_annotation(service, ASKED_ADDRESSES)[1] or fields.text(service, "spec", "loadBalancerIP")
    return BY_DHCP in map(str.strip, asked.split(","))
