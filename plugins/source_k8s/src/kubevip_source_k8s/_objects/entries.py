"""Reads the entries that kube-vip's cloud provider writes into a ConfigMap, under the key `plndr-services`. No I/O.

`{"services": [{"vip": "192.168.0.80", "port": 80, "type": "TCP", "uid": "...", "serviceName": "web"}]}`

Each entry becomes an `AddressRequest`: an address, and a port that leads to a Service. Unknown keys are ignored. If the
text is not such a list, the whole ConfigMap is refused. If one entry is invalid, only that entry is refused.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

from attrs import evolve, frozen

from kubevip import Problem
from kubevip.errors import ConfigError
from kubevip_k8s.fields import as_mapping, as_sequence, inner, key_of, objects, text
from kubevip_source_k8s._objects.endpoints import ServicePort
from kubevip_source_k8s._objects.request import AddressRequest, places_of, read_address

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from kubevip import Places
    from kubevip_k8s import JsonObject
    from kubevip_source_k8s._objects.request import Network

SERVICES_KEY = "plndr-services"
PROTOCOLS = ("TCP", "UDP")

_NO_UDP = (
    "the proxy tcp does not balance UDP: set `proxy: nft` for this source, or serve the Service with "
    "`mode: services`, where kube-proxy balances"
)

#: A Kubernetes object holds at most 1.5 MiB. This many entries of the usual length fill half of that.
MAX_ENTRIES = 5000


@frozen(kw_only=True)
class Entries:
    """The requests of a ConfigMap, by uid or, where that is missing, "NAME:PORT"; and the problems of the rest.

    `refused` are the keys of invalid entries, whose last good versions stay.
    """

    requests: Mapping[str, AddressRequest]
    problems: tuple[Problem, ...] = ()
    refused: frozenset[str] = frozenset()


def read_entries(config_map: JsonObject, permitted: Sequence[Network] = (), *, with_udp: bool = False) -> Entries:
    """Return the requests of a ConfigMap; one without the key has none.

    :param with_udp: whether there is a proxy for UDP; without one the address would have no listener.
    :raises ConfigError: when the text under the key is no list of entries; the last good list stays then.
    """
    namespace, name = key_of(config_map)
    owner = f"ConfigMap {namespace}/{name}"
    places = places_of(owner)
    written = inner(config_map, "data").get(SERVICES_KEY)
    if written is None or written == "":
        return Entries(requests={})
    requests: dict[str, AddressRequest] = {}
    listed: dict[tuple[object, ...], AddressRequest] = {}
    problems: list[Problem] = []
    refused: set[str] = set()
    for index, entry in enumerate(_parse_entries(written, places)):
        key = _key(entry)
        try:
            request = _read_request(entry, namespace, owner, index, permitted)
            if request.ports[0].protocol == "UDP" and not with_udp:
                _, service_name = request.service
                raise ValueError(f"{service_name}: {_NO_UDP}")
        except ValueError as error:
            problems.append(places.problem(str(error), "data", SERVICES_KEY, "services", index))
            if key:
                refused.add(key)
            continue
        why = _find_duplicate(key, request, requests, listed)
        if why:
            problems.append(request.places.problem(why))
            continue
        requests[key] = listed[_listener_key(request)] = request
    return Entries(requests=requests, problems=tuple(problems), refused=frozenset(refused - requests.keys()))


def _parse_entries(written: object, places: Places) -> list[JsonObject]:
    """Parse the JSON text of the ConfigMap into its entries, or raise `ConfigError`."""
    path = ("data", SERVICES_KEY)
    try:
        value: object = json.loads(written) if isinstance(written, str) else None
    except (ValueError, RecursionError) as error:
        raise ConfigError([places.problem(f"is not JSON: {error}; kubevip keeps the last good list", *path)]) from None
    services = as_mapping(value).get("services")
    if as_mapping(value) is value and services is None:
        return []  # the provider leaves null when the last Service is gone
    listed = as_sequence(services)
    if listed is not services:
        raise ConfigError([places.problem('expected {"services": [...]}; kubevip keeps the last good list', *path)])
    if len(listed) > MAX_ENTRIES:
        message = f"expected at most {MAX_ENTRIES} services; kubevip keeps the last good list"
        raise ConfigError([places.problem(message, *path)])
    # An item that is not a mapping becomes an empty mapping, so that it is refused under its own index.
    return list(map(as_mapping, listed))


def _key(entry: JsonObject) -> str:
    name = text(entry, "serviceName")
    return text(entry, "uid") or (f"{name}:{entry.get('port')}" if name else "")


def _find_duplicate(
    key: str,
    request: AddressRequest,
    requests: Mapping[str, AddressRequest],
    listed: Mapping[tuple[object, ...], AddressRequest],
) -> str:
    """Return a problem and its remedy if an entry duplicates an earlier entry, or else "". The earlier entry wins."""
    (port,) = request.ports
    other = listed.get(_listener_key(request))
    if other is not None:
        (address,) = other.addresses
        return (
            f"{other.label} leads {address} to port {port.number}/{port.protocol} of this Service already; this one, "
            f"for {request.addresses[0]}, is left out: remove one of them, or give it another port"
        )
    other = requests.get(key)
    if other is not None:
        return (
            f'{other.label} has the uid "{key}" already; this one, for port {port.number}/{port.protocol}, is left '
            "out: remove one of them, or give it a uid of its own"
        )
    return ""


def _listener_key(request: AddressRequest) -> tuple[object, ...]:
    """Return the fields that must be unique among the entries, because they name the entry's load balancer."""
    return (request.service, request.ports, request.addresses[0].version)


def _read_request(
    entry: JsonObject, namespace: str, owner: str, index: int, permitted: Sequence[Network]
) -> AddressRequest:
    """Return the request of one entry, or raise `ValueError` with a message for the user."""
    name = text(entry, "serviceName")
    port = entry.get("port")
    protocol = text(entry, "type").upper() or "TCP"
    if not name:
        raise ValueError('missing "serviceName"')
    if not isinstance(port, int) or isinstance(port, bool) or not 1 <= port <= 65535:
        raise ValueError(f'{name}: expected a "port" of 1-65535, got {json.dumps(port)[:20]}')
    if protocol not in PROTOCOLS:
        raise ValueError(f'{name}: expected a "type" of {" or ".join(PROTOCOLS)}, got "{protocol[:20]}"')
    try:
        address = read_address(text(entry, "vip"), permitted)
    except ValueError as error:
        raise ValueError(f"{name}: vip: {error}") from None
    return AddressRequest(
        owner=owner,
        path=("data", SERVICES_KEY, "services", index),
        ports_at=("port",),
        service=(namespace, name),
        addresses=(address,),
        ports=(ServicePort(number=port, protocol=protocol),),
        rank=(f"{index:06}",),  # new entries are appended, so the oldest entry wins a contested address
    )


def with_names(request: AddressRequest, service: JsonObject | None) -> AddressRequest:
    """Return the request of an entry with the name of its port, which only the Service has."""
    if service is None:
        return request
    (wanted,) = request.ports
    for port in objects(service, "spec", "ports"):
        if port.get("port") == wanted.number and (text(port, "protocol") or "TCP") == wanted.protocol:
            return evolve(request, ports=(evolve(wanted, name=text(port, "name")),))
    return request
