"""Reduces each Kubernetes object to the fields that the source reads, to save memory. No I/O.

A complete object is ten times larger, because of managed fields, labels, other programs' annotations, and a reference
for each endpoint. With thousands of Services that would be most of the process's memory. `EndpointIndex` collects the
endpoints of a Service, which arrive in several objects.
"""

from __future__ import annotations

from sys import intern
from typing import TYPE_CHECKING

from attrs import frozen

from kubevip_k8s import ENDPOINT_SLICES, ENDPOINTS, ChangeKind
from kubevip_k8s.fields import inner, key_of, number, objects, text, texts
from kubevip_k8s.pools import ALLOCATED, IN_USE, LEASED, OF_NODES, REQUEST_ANNOTATIONS, condition_of
from kubevip_source_k8s._config import EndpointsFrom
from kubevip_source_k8s._objects.endpoints import SERVICE_NAME, all_of, endpoints_of_endpoints, endpoints_of_slice
from kubevip_source_k8s._objects.entries import SERVICES_KEY
from kubevip_source_k8s._objects.request import MAX_PORTS
from kubevip_source_k8s._objects.service import FURTHER_PORTS, OWN_PREFIX, PREFIX, SOURCES_ANNOTATION

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from kubevip_k8s import Change, JsonObject, Resource
    from kubevip_k8s.fields import Key
    from kubevip_source_k8s._objects.endpoints import Endpoint

#: The fields that name an object, in its Events and in a patch of it.
_IDENTITY = ("namespace", "name", "uid", "resourceVersion")
#: The fields of a Service's spec that are kept unchanged.
_SPEC_FIELDS = (
    "type",
    "loadBalancerClass",
    "loadBalancerIP",
    "externalTrafficPolicy",
    "sessionAffinity",
    "trafficDistribution",
)


@frozen(kw_only=True)
class EndpointList:
    """The endpoints of `service` that one object lists."""

    service: Key
    endpoints: tuple[Endpoint, ...]


def kept_service(value: JsonObject) -> JsonObject:
    """Return the kept fields of a Service: its requests, its ports, and the addresses in its status."""
    metadata = inner(value, "metadata")
    spec = inner(value, "spec")
    kept = _picked(metadata, (*_IDENTITY, "creationTimestamp", "deletionTimestamp"))
    annotations = inner(metadata, "annotations")
    prefixes = (PREFIX, OWN_PREFIX, SOURCES_ANNOTATION, *REQUEST_ANNOTATIONS)
    ours = {intern(name): annotations[name] for name in annotations if name.startswith(prefixes)}
    if ours:
        kept["annotations"] = ours

    kept_spec = _picked(spec, _SPEC_FIELDS)
    ports = objects(spec, "ports")
    if kept_spec.get("type") == "LoadBalancer" and len(ports) > MAX_PORTS:
        further = (f"{text(it, 'protocol') or 'TCP'}/{number(it, 'port')}" for it in ports[MAX_PORTS:])
        kept_spec[FURTHER_PORTS] = ",".join(further).lower()
        ports = ports[: MAX_PORTS + 1]  # one more than the limit, so that the excess can be reported
    kept_spec["ports"] = [_picked(port, ("name", "port", "protocol")) for port in ports]
    sources = texts(spec, "loadBalancerSourceRanges")
    if sources:
        kept_spec["loadBalancerSourceRanges"] = sources
    families = texts(spec, "ipFamilies")
    if families:
        kept_spec["ipFamilies"] = tuple(map(intern, families))
    status = _picked(inner(value, "status"), ("loadBalancer",))
    conditions = [it for kind in (ALLOCATED, IN_USE, LEASED, OF_NODES) if (it := condition_of(value, kind))]
    if conditions:
        status["conditions"] = [_picked(it, ("type", "status", "message")) for it in conditions]
    return {"metadata": kept, "spec": kept_spec, **({"status": status} if status else {})}


def kept_service_with_labels(value: JsonObject) -> JsonObject:
    """Return the kept fields of a Service, and the labels by which MetalLB's advertisements select it."""
    kept = kept_service(value)
    labels = inner(value, "metadata", "labels")
    if not labels or text(value, "spec", "type") != "LoadBalancer":
        return kept
    return {**kept, "metadata": {**inner(kept, "metadata"), "labels": labels}}


def kept_config_map(value: JsonObject) -> JsonObject:
    """Return the kept fields of a ConfigMap: the text of the entries."""
    data = _picked(inner(value, "data"), (SERVICES_KEY,))
    return {"metadata": _picked(inner(value, "metadata"), _IDENTITY), "data": data}


def kept_slice(value: JsonObject) -> EndpointList:
    """Return the kept fields of an EndpointSlice."""
    namespace, _ = key_of(value)
    service = text(value, "metadata", "labels", SERVICE_NAME)
    return EndpointList(service=(intern(namespace), service), endpoints=endpoints_of_slice(value))


def kept_endpoints(value: JsonObject) -> EndpointList:
    """Return the kept fields of an Endpoints object, which has the name of its Service."""
    return EndpointList(service=key_of(value), endpoints=endpoints_of_endpoints(value))


ENDPOINTS_BY: Mapping[EndpointsFrom, tuple[Resource, Callable[[JsonObject], EndpointList]]] = {
    EndpointsFrom.SLICES: (ENDPOINT_SLICES, kept_slice),
    EndpointsFrom.ENDPOINTS: (ENDPOINTS, kept_endpoints),
}
"""By the setting `endpoints`: the resource to read, and the function that keeps the needed part of an object."""


def _picked(value: JsonObject, names: Iterable[str]) -> dict[str, object]:
    """Return the fields `names` of `value`. Strings are interned, because many objects have the same strings."""
    found = {name: value[name] for name in names if name in value}
    return {name: intern(it) if isinstance(it, str) else it for name, it in found.items()}


class EndpointIndex:
    """The endpoints of each Service, collected from EndpointSlices or Endpoints objects."""

    def __init__(self) -> None:
        #: By Service, and then by the name of the object that lists the endpoints.
        self._lists: dict[Key, dict[Key, EndpointList]] = {}

    def put(
        self, key: Key, part: EndpointList, *, before: EndpointList | None = None, is_gone: bool = False
    ) -> tuple[Key, ...]:
        """Store an object, whose previous version is `before`; return the Services of both versions."""
        moved = before is not None and before.service != part.service
        if before is not None and (is_gone or moved):
            parts = self._lists.get(before.service, {})
            parts.pop(key, None)
            if not parts:
                self._lists.pop(before.service, None)
        if not is_gone:
            self._lists.setdefault(part.service, {})[key] = part
        return (part.service, before.service) if before is not None and moved else (part.service,)

    def apply_changes(self, changes: Iterable[Change[EndpointList]]) -> list[Key]:
        """Apply changes; return the Services that they concern, in order, each once."""
        services: dict[Key, None] = {}
        for it in changes:
            is_gone = it.kind is ChangeKind.DELETED
            services |= dict.fromkeys(self.put(it.key, it.object, before=it.old, is_gone=is_gone))
        return list(services)

    def endpoints(self, service: Key) -> tuple[Endpoint, ...]:
        """Return the endpoints of a Service."""
        parts = self._lists.get(service)
        return all_of([part.endpoints for part in parts.values()]) if parts else ()
