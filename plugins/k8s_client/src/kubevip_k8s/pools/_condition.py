"""The addresses in the status of a Service, which its users cannot write."""

from __future__ import annotations

import json
from contextlib import suppress
from ipaddress import ip_address
from typing import TYPE_CHECKING

from kubevip_k8s import fields
from kubevip_k8s.fields import as_mapping, as_sequence, as_text

if TYPE_CHECKING:
    from kubevip import IPAddress
    from kubevip_k8s._api import JsonObject

#: The type of the condition. While it is "True" its message is the addresses, separated by commas; else it says why the
#: Service has none.
ALLOCATED = "kubevip.io/Allocated"
#: A node adds this condition when another machine answers for allocated addresses, which its message lists. The cloud
#: provider then gives the Service others, and removes the condition.
IN_USE = "kubevip.io/AddressInUse"
#: The agent `dhcp` writes this condition. While it is "True" its message is the lease as JSON; else it says why there
#: is none.
LEASED = "kubevip.io/Leased"


def condition_of(service: JsonObject, kind: str) -> JsonObject:
    """Return the condition of a Service that has the type `kind`; an empty object where there is none."""
    conditions = fields.objects(service, "status", "conditions")
    return next((it for it in conditions if it.get("type") == kind), as_mapping(None))


def allocation_of(service: JsonObject) -> JsonObject:
    """Return the condition `ALLOCATED` of a Service; an empty object where there is none."""
    return condition_of(service, ALLOCATED)


def ingress_addresses(service: JsonObject) -> tuple[IPAddress, ...]:
    """Return the addresses in `status.loadBalancer`, whichever load balancer wrote them."""
    ingress = as_sequence(fields.inner(service, "status", "loadBalancer").get("ingress"))
    found: dict[IPAddress, None] = {}
    for item in ingress:
        with suppress(ValueError):  # an item may have a host name alone
            found[ip_address(as_text(as_mapping(item).get("ip")))] = None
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
