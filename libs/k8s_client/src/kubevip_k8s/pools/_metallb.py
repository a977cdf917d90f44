"""Reads MetalLB's custom resources, so that kubevip can replace MetalLB without a change of its configuration.

An IPAddressPool becomes a `Pool`, with the L2Advertisements and BGPAdvertisements that cover it. A BGPPeer becomes a
`Peer`. An invalid object is reported as a problem, and its last valid version stays in use (`LastValid`). `Spec` reads
typed fields from an object, and `Places` say which object and field a problem is about.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, TypeVar

from attrs import evolve

from kubevip import Place, Places, Severity
from kubevip_k8s import fields
from kubevip_k8s._resources import Resource
from kubevip_k8s.pools._bgp import read_bfd_profile, read_peer, read_route
from kubevip_k8s.pools._legacy import convert_legacy, is_legacy, load_yaml
from kubevip_k8s.pools._named import read_named_pool, read_nodes_and_interfaces
from kubevip_k8s.pools._pools import Advertisement
from kubevip_k8s.pools._selectors import labels_of
from kubevip_k8s.pools._spec import InvalidField, LastValid, Spec

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from kubevip import Problem
    from kubevip_k8s._api import JsonObject
    from kubevip_k8s.pools._pools import Peer, Pool

T = TypeVar("T")

#: MetalLB's custom resources.
METALLB = tuple(
    Resource(group="metallb.io", version=version, plural=plural, kind=kind)
    for kind, plural, version in (
        ("IPAddressPool", "ipaddresspools", "v1beta1"),
        ("L2Advertisement", "l2advertisements", "v1beta1"),
        ("BGPAdvertisement", "bgpadvertisements", "v1beta1"),
        ("BGPPeer", "bgppeers", "v1beta2"),
        ("BFDProfile", "bfdprofiles", "v1beta1"),
        ("Community", "communities", "v1beta1"),
    )
)


def owner_of(found: JsonObject) -> str:
    """Return how problems name an object: "IPAddressPool metallb-system/first"."""
    return f"{fields.text(found, 'kind') or 'ConfigMap'} {'/'.join(fields.key_of(found))}"


class MetalLB:
    """The `pools` (each with the places of its object) and `peers` that MetalLB's objects describe.

    :param objects: the custom resources, ConfigMaps and Secrets of MetalLB's namespace, each with its `kind`.
    :param namespaces: returns the labels of each namespace. It is called only if a pool selects by them.
    :param problems: the list that gets the problems.
    """

    def __init__(
        self,
        objects: Sequence[JsonObject],
        namespaces: Callable[[], Mapping[str, Mapping[str, str]]],
        problems: list[Problem],
        last_valid: LastValid,
    ) -> None:
        self._objects = sorted(objects, key=fields.key_of)
        self._problems = problems
        self._last_valid = last_valid
        self._origin: JsonObject | None = None  # the ConfigMap that the objects were converted from
        if not self._of_kind("IPAddressPool"):
            self._convert_config_map()
        pools = self._read_all("IPAddressPool", lambda name, spec: read_named_pool(name, spec, namespaces))
        self._labels = {_name(it): labels_of(it, "metadata", "labels") for it in self._of_kind("IPAddressPool")}

        # The names that Community objects give to BGP communities.
        self._aliases = {
            fields.text(alias, "name"): fields.text(alias, "value")
            for it in self._of_kind("Community")
            for alias in fields.objects(it, "spec", "communities")
        }
        profiles = self._read_all("BFDProfile", lambda _, spec: read_bfd_profile(spec))
        secrets = {_name(it): text for it in self._of_kind("Secret") if (text := fields.text(it, "data", "password"))}
        peers = self._read_all("BGPPeer", lambda name, spec: read_peer(name, spec, profiles, secrets))
        self.peers: tuple[Peer, ...] = tuple(peers.values())
        advertisements = [
            *self._read_all("L2Advertisement", self._read_layer_2).values(),
            *self._read_all("BGPAdvertisement", self._read_bgp).values(),
        ]
        for found in self._of_kind("ConfigMap"):
            if _name(found) == "bgpextras":
                message = "has no effect in kubevip, which runs no FRR and takes no routes from its peers"
                problems.append(self._places_of(found).problem(message, severity=Severity.WARNING))
        self.pools: list[tuple[Pool, Places]] = []
        for found in self._of_kind("IPAddressPool"):
            pool = pools.get(_name(found))
            if pool is None:
                continue
            own = tuple(it for names, it in advertisements if pool.key in names)
            places = self._places_of(found)
            self.pools.append((evolve(pool, advertisements=own, is_of_metallb=True), places))
            if not own:
                message = "no L2Advertisement or BGPAdvertisement covers this pool, so no node announces its addresses"
                problems.append(places.problem(message, severity=Severity.WARNING))

    def _of_kind(self, kind: str) -> list[JsonObject]:
        return [it for it in self._objects if it.get("kind") == kind]

    def _places_of(self, found: JsonObject) -> Places:
        if self._origin is None:
            return Places(root=Place(file=owner_of(found)))
        path = ("data", "config", fields.text(found, "kind"), _name(found))
        return Places(root=Place(file=owner_of(self._origin), path=path))

    def _convert_config_map(self) -> None:
        """Take the objects from the ConfigMap of MetalLB before 0.13, if there is one; `config` is its usual name."""
        candidates = [it for it in self._of_kind("ConfigMap") if is_legacy(fields.text(it, "data", "config"))]
        if not candidates:
            return
        origin = min(candidates, key=lambda it: _name(it) != "config")
        converted = self._last_valid.read(
            "configuration", _name(origin), partial(self._convert, origin), self._problems
        )
        self._origin = origin
        self._objects = converted or []

    def _convert(self, origin: JsonObject) -> list[JsonObject]:
        places = Places(root=Place(file=owner_of(origin), path=("data", "config")))
        try:
            converted, unknown = convert_legacy(load_yaml(fields.text(origin, "data", "config")), "")
        except ValueError as error:
            raise InvalidField(places.problem(str(error))) from None
        self._problems += [places.problem("has no effect in kubevip", it, severity=Severity.WARNING) for it in unknown]
        return converted

    def _read_all(self, kind: str, read: Callable[[str, Spec], T]) -> dict[str, T]:
        """Return the value of each usable object of a kind, by name."""

        def read_one(found: JsonObject) -> T:
            spec = Spec(found.get("spec"), self._places_of(found), ("spec",), self._problems)
            value = read(_name(found), spec)
            spec.report_unread()
            return value

        results = {
            _name(it): self._last_valid.read(kind, _name(it), partial(read_one, it), self._problems)
            for it in self._of_kind(kind)
        }
        return {name: value for name, value in results.items() if value is not None}

    def _read_covered(self, spec: Spec) -> set[str]:
        """Return the names of the pools that an advertisement covers."""
        names = spec.texts("ipAddressPools")
        selectors = spec.selectors("ipAddressPoolSelectors")
        for name in names:
            if name not in self._labels:
                spec.report("ipAddressPools", f'there is no IPAddressPool "{name[:80]}"')
        if names and not selectors:
            return set(names)
        return {*names, *(name for name, labels in self._labels.items() if selectors.match(labels))}

    def _read_layer_2(self, name: str, spec: Spec) -> tuple[set[str], Advertisement]:
        services = spec.selectors("serviceSelectors")
        preferred = tuple(
            (it.number("weight", 1, 100), it.selector("preference")) for it in spec.inners("preferredNodeSelectors")
        )
        return self._read_covered(spec), evolve(read_nodes_and_interfaces(spec), services=services, preferred=preferred)

    def _read_bgp(self, name: str, spec: Spec) -> tuple[set[str], Advertisement]:
        route = read_route(spec, self._aliases)
        known = {it.name for it in self.peers}
        if not known or not known.issuperset(route.peers):
            missing = "".join(f' "{it[:80]}"' for it in route.peers if it not in known)
            spec.report("peers", f"there is no valid BGPPeer{missing}")
        nodes = spec.selectors("nodeSelectors")
        services = spec.selectors("serviceSelectors")
        return self._read_covered(spec), Advertisement(nodes=nodes, services=services, route=route)


def _name(found: JsonObject) -> str:
    return fields.text(found, "metadata", "name")
