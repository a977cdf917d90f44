"""Finds the backends for a port of a Service, in EndpointSlices or in the Endpoints of an old cluster. No I/O.

A Service's port is matched to an endpoint's port by name and protocol. The numbers may differ, because the endpoint has
the target port. If the Service, and so the name, is unknown, the only port with that protocol is used, or else the port
with the same number.
"""

from __future__ import annotations

from functools import lru_cache
from ipaddress import ip_address
from sys import intern
from typing import TYPE_CHECKING

from attrs import frozen

from kubevip import Backend
from kubevip_k8s.fields import inner, number, objects, text, texts

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from kubevip_k8s import JsonObject

#: The label of an EndpointSlice that names its Service.
SERVICE_NAME = "kubernetes.io/service-name"


@frozen(kw_only=True)
class ServicePort:
    """A port of a Service. `name` is None if the Service is unknown, and "" if its only port has no name."""

    number: int
    protocol: str = "TCP"
    name: str | None = None


@frozen(kw_only=True)
class Endpoint:
    """One address of a Pod behind a Service. Each of its `ports` is a name, a protocol and a number.

    `is_serving`: the endpoint answers. `is_ready`: it wants new connections, which a terminating endpoint does not.
    """

    address: str
    node: str = ""
    is_ready: bool = True
    is_serving: bool = True
    ports: tuple[tuple[str, str, int], ...] = ()


def endpoints_of_slice(value: JsonObject) -> tuple[Endpoint, ...]:
    """Return the endpoints of an EndpointSlice, in order of their addresses, each once."""
    found: list[Endpoint] = []
    ports = tuple(_ports(objects(value, "ports")))
    for item in objects(value, "endpoints"):
        conditions = inner(item, "conditions")
        node = intern(text(item, "nodeName"))
        # discovery/v1: a missing `ready` means true, and `serving` defaults to `ready`.
        is_ready = conditions.get("ready") is not False
        serving = conditions.get("serving")
        is_serving = is_ready if serving is None else serving is True
        found += (
            Endpoint(address=address, node=node, is_ready=is_ready, is_serving=is_serving, ports=ports)
            for address in texts(item, "addresses")
        )
    return _merge_and_sort(found)


def endpoints_of_endpoints(value: JsonObject) -> tuple[Endpoint, ...]:
    """Return the endpoints of an Endpoints object, which does not mark terminating endpoints."""
    found: list[Endpoint] = []
    for subset in objects(value, "subsets"):
        ports = tuple(_ports(objects(subset, "ports")))
        for field, is_ready in (("addresses", True), ("notReadyAddresses", False)):
            found += (
                Endpoint(
                    address=text(item, "ip"),
                    node=intern(text(item, "nodeName")),
                    is_ready=is_ready,
                    is_serving=is_ready,
                    ports=ports,
                )
                for item in objects(subset, field)
            )
    return _merge_and_sort(found)


def all_of(parts: Sequence[tuple[Endpoint, ...]]) -> tuple[Endpoint, ...]:
    """Return the endpoints that several objects list for one Service, in order of their addresses, each once."""
    return parts[0] if len(parts) == 1 else _merge_and_sort(endpoint for part in parts for endpoint in part)


def _merge(one: Endpoint, other: Endpoint) -> Endpoint:
    """Merge two entries for one address. An endpoint may be in two slices while it moves, or with different ports."""
    return Endpoint(
        address=one.address,
        node=one.node or other.node,
        is_ready=one.is_ready or other.is_ready,
        is_serving=one.is_serving or other.is_serving,
        ports=tuple(dict.fromkeys((*one.ports, *other.ports))),
    )


def _ports(listed: Iterable[JsonObject]) -> Iterator[tuple[str, str, int]]:
    for port in listed:
        value = number(port, "port")
        if 1 <= value <= 65535:
            yield text(port, "name"), text(port, "protocol") or "TCP", value


def _merge_and_sort(endpoints: Iterable[Endpoint]) -> tuple[Endpoint, ...]:
    """Return the endpoints with one entry for each usable address, sorted by address."""
    found: dict[str, Endpoint] = {}
    for endpoint in endpoints:
        known = found.get(endpoint.address)
        found[endpoint.address] = endpoint if known is None else _merge(known, endpoint)
    kept = [(key, endpoint) for address, endpoint in found.items() if (key := _sort_key(address)) is not None]
    return tuple(endpoint for _, endpoint in sorted(kept, key=lambda pair: pair[0]))


@lru_cache(maxsize=4096)  # a change of one slice sorts the endpoints of all slices of its Service
def _sort_key(address: str) -> tuple[int, int] | None:
    """Return the sort key of an address; None if no backend can have it."""
    try:
        parsed = ip_address(address)
    except ValueError:  # a slice of addressType FQDN, or nonsense
        return None
    if parsed.is_unspecified or parsed.is_multicast or parsed.is_loopback or parsed.is_link_local:
        return None
    return parsed.version, int(parsed)


def active(endpoints: Sequence[Endpoint]) -> tuple[Endpoint, ...]:
    """Return the endpoints that take new connections.

    They are the ready ones; where none is ready, the terminating ones that still answer (KEP-1669).
    """
    return tuple(it for it in endpoints if it.is_ready) or tuple(it for it in endpoints if it.is_serving)


def backends_of(endpoints: Sequence[Endpoint], port: ServicePort, version: int = 4) -> tuple[tuple[Backend, ...], str]:
    """Return the backends of one port, and the problem if no endpoint has that port.

    :param version: the IP version of the virtual IP. Endpoints of the other version are used only if none has this one.
    """
    accepting = active(endpoints)
    matched = [(it, _matching(it.ports, port)) for it in accepting]
    found = [(it, value) for it, value in matched if value is not None]
    if accepting and not found:
        offered = ", ".join(
            sorted(
                {f"{name or '(no name)'} {value}/{protocol}" for it in accepting for name, protocol, value in it.ports}
            )
        )
        wanted = f"{port.name} " if port.name else ""
        return (), f"no endpoint has port {wanted}{port.number}/{port.protocol}; they have {offered or 'none'}"
    same = [(it, value) for it, value in found if (":" in it.address) == (version == 6)]
    return tuple(Backend(address=it.address, port=value) for it, value in same or found), ""


def draining_backends_of(endpoints: Sequence[Endpoint], port: ServicePort, version: int = 4) -> tuple[Backend, ...]:
    """Return the backends of one port that get no new connections but keep their open connections.

    These are the endpoints that are still listed but not ready. kube-proxy keeps their connections too. The proxy moves
    their UDP flows to ready endpoints after the drain time.
    """
    some_are_ready = any(it.is_ready for it in endpoints)
    draining = [it for it in endpoints if not (it.is_ready if some_are_ready else it.is_serving)]
    same = [it for it in draining if (":" in it.address) == (version == 6)]
    matched = [(it.address, _matching(it.ports, port)) for it in same or draining]
    return tuple(Backend(address=address, port=value, weight=0) for address, value in matched if value is not None)


def _matching(ports: Sequence[tuple[str, str, int]], wanted: ServicePort) -> int | None:
    """Return the target port that corresponds to a Service's port, by the rules at the top of this module."""
    of_protocol = [(name, value) for name, protocol, value in ports if protocol == wanted.protocol]
    if wanted.name is not None:
        return next((value for name, value in of_protocol if name == wanted.name), None)
    if len(of_protocol) == 1:
        return of_protocol[0][1]
    return next((value for _, value in of_protocol if value == wanted.number), None)
