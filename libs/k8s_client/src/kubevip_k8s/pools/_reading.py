"""Reads the address pools for Kubernetes Services from kubevip's ConfigMaps, and adds the pools of MetalLB.

The keys of the ConfigMaps are those of kube-vip's cloud provider, such as `cidr-NAMESPACE` and `range-global`, plus
`pool-NAME` for a named pool in YAML. An invalid entry is left out and reported as a `Problem`, and the other entries
still apply. `Places` say which object and key a problem is about.
"""

from __future__ import annotations

import re
from functools import partial
from typing import TYPE_CHECKING

from attrs import evolve

from kubevip import Place, Places, Problem, Severity
from kubevip_k8s.fields import as_mapping, as_text
from kubevip_k8s.options import LABEL
from kubevip_k8s.pools._legacy import load_yaml
from kubevip_k8s.pools._metallb import MetalLB, owner_of
from kubevip_k8s.pools._named import read_interface, read_named_pool, read_nodes_and_interfaces
from kubevip_k8s.pools._pools import Pool, Pools, keys_of
from kubevip_k8s.pools._ranges import AddressRange, merged, read_network, read_range, singles_of
from kubevip_k8s.pools._spec import InvalidField, LastValid, Spec

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from kubevip_k8s._api import JsonObject

#: The default location of the pools: kubevip's ConfigMap, and those of kube-vip's original and current cloud provider.
NAMESPACE = "kube-system"
CONFIG_MAPS = ("kubevip-pools", "plndr", "kubevip")

#: The key that the cloud provider itself writes into a ConfigMap of the same name, in the namespace of each Service.
_SERVICES_KEY = "plndr-services"
#: strconv.ParseBool, which reads these values in kube-vip.
_TRUE = ("1", "t", "T", "TRUE", "true", "True")
_FALSE = ("0", "f", "F", "FALSE", "false", "False", "")
_FORMS = "cidr-, range-, allow-share- and interface-NAMESPACE, pool-NAME, search-order, skip-end-ips-in-cidr"


def read_pools(
    *config_maps: JsonObject,
    metallb: Sequence[JsonObject] = (),
    namespaces: Mapping[str, Mapping[str, str]] | None = None,
    last_valid: LastValid | None = None,
) -> Pools:
    """Return the pools of all ConfigMaps together. If several have the same key, the first ConfigMap wins.

    :param metallb: the custom resources, ConfigMaps and Secrets of MetalLB's namespace, each with its `kind`.
    :param namespaces: the labels of each namespace.
    :param last_valid: pass the same object to each call. It provides the last valid value of each invalid object.
    """
    reader = _Reader(namespaces or {}, last_valid or LastValid())
    for config_map in config_maps:
        reader.collect(config_map)
    return evolve(reader.pools(metallb), objects={owner_of(it): it for it in (*config_maps, *metallb)})


class _Reader:
    """Collects the keys of all ConfigMaps, then reads them: some keys change the meaning of others."""

    def __init__(self, namespaces: Mapping[str, Mapping[str, str]], last_valid: LastValid) -> None:
        self._namespaces = namespaces
        self._needs_namespaces = False
        self._last_valid = last_valid
        self._pool_places: dict[str, Places] = {}  # where each pool is defined
        self._texts: dict[str, str] = {}  # the value of each key
        self._places: dict[str, Places] = {}  # the ConfigMap that each key came from
        self._problems: list[Problem] = []

    def collect(self, config_map: JsonObject) -> None:
        places = Places(root=Place(file=owner_of(config_map)))
        for key, value in as_mapping(config_map.get("data")).items():
            if key == _SERVICES_KEY:
                continue
            if self._texts.get(key) == as_text(value).strip():
                continue
            if key in self._texts:
                message = f"is left out: {self._places[key].root.file} has this key, too, and comes first"
                self._problems.append(places.problem(message, "data", key, severity=Severity.WARNING))
                continue
            self._texts[key] = as_text(value).strip()
            self._places[key] = places

    def pools(self, objects: Sequence[JsonObject]) -> Pools:
        self._last_valid.begin()
        is_descending = self._is_descending()
        skips_ends = self._flag("skip-end-ips-in-cidr")
        pools: dict[str, Pool] = {}
        sharing: dict[str, bool] = {}
        interfaces: dict[str, str] = {}
        for key in sorted(self._texts):
            if key in ("search-order", "skip-end-ips-in-cidr") or key.startswith("pool-"):
                continue
            namespace = self._namespace(key)
            if namespace is None:
                continue
            if key.startswith(("cidr-", "range-")):
                pools[key] = self._pool(key, skips_ends=skips_ends)
                self._pool_places[key] = self._places[key].below("data", key)
            elif key.startswith("allow-share-"):
                sharing[namespace] = self._flag(key)
            elif name := self._interface(key):
                interfaces[namespace] = name
        used = self._used(pools)
        metallb = MetalLB(objects, self._labels_of_namespaces, self._problems, self._last_valid)
        named = self._by_name([*self._named_pools(), *metallb.pools])
        self._warn_of_overlaps({**used, **named})
        return Pools(
            pools=pools | named,
            peers=metallb.peers,
            needs_namespaces=self._needs_namespaces,
            is_descending=is_descending,
            sharing=sharing,
            interfaces=interfaces,
            problems=tuple(self._problems),
        )

    def _labels_of_namespaces(self) -> Mapping[str, Mapping[str, str]]:
        self._needs_namespaces = True
        return self._namespaces

    def _named_pools(self) -> Iterator[tuple[Pool, Places]]:
        for key in sorted(it for it in self._texts if it.startswith("pool-")):
            pool = self._last_valid.read("pool", key, partial(self._named_pool, key), self._problems)
            if pool:
                yield pool, self._places[key].below("data", key)

    def _named_pool(self, key: str) -> Pool:
        try:
            value = load_yaml(self._texts[key])
        except ValueError as error:
            raise InvalidField(self._places[key].problem(str(error), "data", key)) from None
        spec = Spec(value, self._places[key], ("data", key), self._problems)
        pool = read_named_pool(key.removeprefix("pool-"), spec, self._labels_of_namespaces)
        pool = evolve(pool, advertisements=(read_nodes_and_interfaces(spec),))
        spec.refuse_unread()  # a mistyped restriction would open the pool to all Services
        return pool

    def _by_name(self, pools: Sequence[tuple[Pool, Places]]) -> dict[str, Pool]:
        named: dict[str, Pool] = {}
        for pool, places in pools:
            if pool.key in self._pool_places:
                first = self._pool_places[pool.key].root.file
                self._problems.append(places.problem(f"is left out: {first} has a pool of this name, too"))
            else:
                named[pool.key] = pool
                self._pool_places[pool.key] = places
        return named

    def _problem(self, key: str, message: str, severity: Severity = Severity.ERROR) -> None:
        self._problems.append(self._places[key].problem(message, "data", key, severity=severity))

    def _namespace(self, key: str) -> str | None:
        """Return the namespace that a key is for; None: the key is not known."""
        for start in ("cidr-", "range-", "allow-share-", "interface-"):
            if key.startswith(start):
                namespace = key.removeprefix(start)
                if re.fullmatch(LABEL, namespace):
                    return namespace
                self._problem(
                    key, f'is left out: no namespace can be called "{namespace[:80]}" (1-63 of a-z, 0-9, "-")'
                )
                return None
        self._problem(key, f"is left out: expected one of {_FORMS}", Severity.WARNING)
        return None

    def _is_descending(self) -> bool:
        order = self._texts.get("search-order", "")
        if order not in ("", "asc", "desc"):
            self._problem("search-order", f'expected asc or desc, got "{order[:80]}"; the lowest address comes first')
        return order == "desc"

    def _flag(self, key: str) -> bool:
        text = self._texts.get(key, "")
        if text not in (*_TRUE, *_FALSE):
            self._problem(key, f'expected true or false, got "{text[:80]}"; it is treated as false')
        return text in _TRUE

    def _interface(self, key: str) -> str:
        try:
            return read_interface(self._texts[key])
        except ValueError as error:
            self._problem(key, str(error))
            return ""

    def _pool(self, key: str, *, skips_ends: bool) -> Pool:
        is_network = key.startswith("cidr-")
        ranges: list[AddressRange] = []
        for part in filter(None, (part.strip() for part in self._texts[key].split(","))):
            try:
                ranges.append(read_network(part) if is_network else read_range(part))
            except ValueError as error:
                self._problem(key, str(error))
        if not self._texts[key].strip(", "):
            self._problem(key, "names no addresses, so its Services get none: fill it, or remove the key")
        usable = (found.without_ends() for found in ranges) if is_network and skips_ends else ranges
        return Pool(key=key, ranges=tuple(merged(ranges)), usable=tuple(merged(usable)), singles=singles_of(ranges))

    def _used(self, pools: Mapping[str, Pool]) -> Mapping[str, Pool]:
        """Return the pools that take effect, and warn of those that another key of the same namespace overrides."""
        used: dict[str, Pool] = {}
        for key, pool in pools.items():
            first = next(it for it in keys_of(pool.namespace) if it in pools)
            if first == key:
                used[key] = pool
            else:
                self._problem(key, f"is not used: {first} comes before it; remove one of them", Severity.WARNING)
        return used

    def _warn_of_overlaps(self, pools: Mapping[str, Pool]) -> None:
        """Warn once for each pool that overlaps another. No address is allocated twice, but both run out together."""
        listed = sorted(((found, key) for key, pool in pools.items() for found in pool.ranges), key=_sort_key)
        warned: set[str] = set()
        furthest: AddressRange | None = None  # of the ranges so far, the one that ends last
        furthest_key = ""
        for found, key in listed:
            if furthest is not None and found.first in furthest and key != furthest_key and key not in warned:
                warned.add(key)
                message = f"has addresses in common with {furthest_key} ({found.first} is one): each is given once only"
                self._problems.append(self._pool_places[key].problem(message, severity=Severity.WARNING))
            if furthest is None or found.version != furthest.version or int(found.last) > int(furthest.last):
                furthest = found
                furthest_key = key


def _sort_key(entry: tuple[AddressRange, str]) -> tuple[int, int, int, str]:
    found, key = entry
    return found.version, int(found.first), int(found.last), key
