"""Reads a named address pool, from which Kubernetes Services get their addresses.

Such a pool is a key `pool-NAME` in kubevip's ConfigMap, or MetalLB's IPAddressPool. Both have the same fields, which
`Spec` reads with their types checked. The pool's `Audience` says which Services may use it.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from kubevip_k8s.options import INTERFACE_NAME
from kubevip_k8s.pools._pools import Advertisement, Audience, Pool
from kubevip_k8s.pools._ranges import merged, read_network, read_range, singles_of

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from kubevip_k8s.pools._ranges import AddressRange
    from kubevip_k8s.pools._spec import Spec


def read_named_pool(name: str, spec: Spec, namespaces: Callable[[], Mapping[str, Mapping[str, str]]]) -> Pool:
    """Return a pool.

    :param namespaces: returns the labels of each namespace; called only if the pool selects by them.
    :raises InvalidField: when a field is invalid.
    """
    ranges = [spec.convert("addresses", it, _read_addresses) for it in spec.texts("addresses")]
    if not ranges:
        raise spec.refuse("addresses", "expected a list of networks or ranges")
    spec.flag("avoidBuggyIPs")  # accepted but not needed: .0 and .255 are never allocated automatically
    allocation = spec.inner("serviceAllocation")
    listed = allocation.texts("namespaces")
    selectors = allocation.selectors("namespaceSelectors")
    selected = [it for it, labels in namespaces().items() if selectors.match(labels)] if selectors else []
    audience = Audience(
        namespaces=frozenset((*listed, *selected)) if listed or selectors else None,
        services=allocation.selectors("serviceSelectors"),
        is_automatic=spec.flag("autoAssign", default=True),
        priority=allocation.number("priority", 0, 2**63),
    )
    found = tuple(merged(ranges))
    return Pool(key=name, ranges=found, usable=found, audience=audience, singles=singles_of(ranges))


def _read_addresses(text: str) -> AddressRange:
    return read_range(text) if "-" in text else read_network(text.strip())


def read_nodes_and_interfaces(spec: Spec) -> Advertisement:
    """Return the nodes and the interfaces that announce on their network segment.

    :raises InvalidField: when a field is invalid.
    """
    interfaces = tuple(spec.convert("interfaces", it, read_interface) for it in spec.texts("interfaces"))
    return Advertisement(nodes=spec.selectors("nodeSelectors"), interfaces=interfaces)


def read_interface(text: str) -> str:
    """Return the name of a network interface.

    :raises ValueError: when no interface can have this name.
    """
    if not re.fullmatch(INTERFACE_NAME, text):
        raise ValueError(
            f'expected the name of a network interface (1-15 of a-z, 0-9, ".", "_", "-"), got "{text[:40]}"'
        )
    return text
