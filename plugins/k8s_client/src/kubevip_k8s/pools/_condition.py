"""The addresses that the cloud provider gave a Service: a status condition, which its users cannot write."""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip_k8s._json import as_mapping, as_sequence, as_text

if TYPE_CHECKING:
    from kubevip_k8s._api import JsonObject

#: The type of the condition. While it is "True" its message is the addresses, separated by commas; else it says why the
#: Service has none.
ALLOCATED = "kubevip.io/Allocated"


def allocation_of(service: JsonObject) -> JsonObject:
    """Return the condition of a Service; an empty object where there is none."""
    conditions = map(as_mapping, as_sequence(as_mapping(service.get("status")).get("conditions")))
    return next((it for it in conditions if it.get("type") == ALLOCATED), as_mapping(None))


def allocated_addresses(service: JsonObject) -> str:
    """Return the addresses that a Service was given, separated by commas; "" while it has none."""
    condition = allocation_of(service)
    return as_text(condition.get("message")) if condition.get("status") == "True" else ""
