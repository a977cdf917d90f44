"""Reads from a Kubernetes Service the addresses that it asks for, and the addresses that it has been given.

Users ask in annotations or in the spec. kubevip's components answer in conditions of the Service's status, which users
cannot write. The cloud provider is the component that allocates addresses from pools.
"""

from __future__ import annotations

import json
from contextlib import suppress
from ipaddress import ip_address
from typing import TYPE_CHECKING

from kubevip_k8s import fields
from kubevip_k8s.fields import as_mapping, as_text

if TYPE_CHECKING:
    from kubevip import IPAddress
    from kubevip_k8s._api import JsonObject

#: The condition that the cloud provider writes. While it is "True", its message lists the addresses, separated by
#: commas. Otherwise the message says why the Service has no address.
ALLOCATED = "kubevip.io/Allocated"
#: A node adds this condition when another machine answers for allocated addresses, which its message lists. The cloud
#: provider then gives the Service others, and removes the condition.
IN_USE = "kubevip.io/AddressInUse"
#: The cloud provider adds this condition for allocated addresses that are nodes' own, which its message lists. No
#: node assigns, announces or filters them.
OF_NODES = "kubevip.io/NodeAddress"
#: kubevip's DHCP client writes this condition. While it is "True" its message is the lease as JSON; else it says why
#: there is none.
LEASED = "kubevip.io/Leased"
#: kubevip's own prefix, MetalLB's, and MetalLB's older one. The first annotation that is set applies.
PREFIXES = ("kubevip.io/", "metallb.io/", "metallb.universe.tf/")
ASKED_ADDRESSES = "loadBalancerIPs"
ASKED_POOL = "address-pool"
SHARING_KEY = "allow-shared-ip"
#: The full names of these annotations, under all prefixes.
REQUEST_ANNOTATIONS = tuple(prefix + name for prefix in PREFIXES for name in (ASKED_ADDRESSES, ASKED_POOL, SHARING_KEY))

#: A Service asks for this address to get one from a DHCP server.
BY_DHCP = "0.0.0.0"


def find_annotation(service: JsonObject, name: str) -> tuple[str, str]:
    """Return the full name and the value of an annotation under any of the prefixes; the value is "" without one."""
    annotations = fields.inner(service, "metadata", "annotations")
    for prefix in PREFIXES:
        value = fields.as_text(annotations.get(prefix + name)).strip()
        if value:
            return prefix + name, value
    return "", ""


def is_for_class(service: JsonObject, load_balancer_class: str, *, only_class: bool) -> bool:
    """Return whether a Service asks for a load balancer of this class; without a class it does, unless `only_class`."""
    ignore = fields.text(service, "metadata", "annotations", "kube-vip.io/ignore").strip().lower()
    if fields.text(service, "spec", "type") != "LoadBalancer" or ignore == "true":
        return False
    wanted = fields.text(service, "spec", "loadBalancerClass")
    return wanted == load_balancer_class if wanted else not only_class


def find_request(service: JsonObject) -> tuple[tuple[str, ...], str]:
    """Return the path and the text of the field that names a Service's addresses; the text is "" if none does."""
    annotation, _ = find_annotation(service, ASKED_ADDRESSES)
    paths = (
        ("metadata", "annotations", "kube-vip.io/loadbalancerIPs"),
        ("metadata", "annotations", annotation),
        ("spec", "loadBalancerIP"),
    )
    for path in paths:
        text = fields.text(service, *path).strip()
        if text:
            return path, text
    return (), ""


def asks_for_dhcp(service: JsonObject) -> bool:
    """Return whether a Service asks for an address from a DHCP server."""
    _, requested = find_request(service)
    return BY_DHCP in map(str.strip, requested.split(","))


def condition_of(service: JsonObject, kind: str) -> JsonObject:
    """Return the condition of a Service that has the type `kind`; an empty object where there is none."""
    conditions = fields.objects(service, "status", "conditions")
    return next((it for it in conditions if it.get("type") == kind), as_mapping(None))


def allocation_of(service: JsonObject) -> JsonObject:
    """Return the condition `ALLOCATED` of a Service; an empty object where there is none."""
    return condition_of(service, ALLOCATED)


def ingress_addresses(service: JsonObject) -> tuple[IPAddress, ...]:
    """Return the addresses in `status.loadBalancer`, whichever load balancer wrote them."""
    found: dict[IPAddress, None] = {}
    for item in fields.objects(service, "status", "loadBalancer", "ingress"):
        with suppress(ValueError):  # an item may have a host name alone
            found[ip_address(fields.text(item, "ip"))] = None
    return tuple(found)


def allocated_addresses(service: JsonObject) -> str:
    """Return the addresses that a Service was given, separated by commas; "" while it has none."""
    condition = allocation_of(service)
    return as_text(condition.get("message")) if condition.get("status") == "True" else ""


def leased_address(service: JsonObject) -> str:
    """Return the address that a DHCP server gave to a Service; "" while it has none."""
    condition = condition_of(service, LEASED)
    with suppress(ValueError, RecursionError):
        if condition.get("status") == "True":
            return fields.text(json.loads(as_text(condition.get("message"))), "address")
    return ""
