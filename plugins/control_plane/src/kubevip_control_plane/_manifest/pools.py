"""The pools that `--pool NAMESPACE=RANGE` names, and the ConfigMap that they become."""

from __future__ import annotations

import re
from ipaddress import IPv4Network, IPv6Network, collapse_addresses, ip_address, ip_network, summarize_address_range
from typing import TYPE_CHECKING

from attrs import frozen

from kubevip import why_unusable

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from kubevip import IPAddress

Network = IPv4Network | IPv6Network

#: The manifest's pools have a ConfigMap of their own: `kubectl apply` would delete the other keys of an existing one.
CONFIG_MAP = "kubevip-pools"
#: The ConfigMaps of kube-vip's cloud providers, which kubevip's reads, too.
OTHER_CONFIG_MAPS = ("plndr", "kubevip")
#: The ConfigMap in which the cloud provider reserves addresses.
RESERVATIONS = "kubevip-reservations"
_NAMESPACE = re.compile(r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?")
_EXPECTED = "expected NAMESPACE=RANGE, such as default=192.168.0.200/29 or global=192.168.0.96-192.168.0.110"


@frozen
class Pool:
    """Addresses for the Services of a namespace; "global": of all namespaces without a pool."""

    namespace: str
    networks: tuple[Network, ...]

    def __contains__(self, address: IPAddress) -> bool:
        """Return whether an address lies in the pool."""
        return any(address in network for network in self.networks)


def read_pool(text: str) -> Pool:
    """Parse one `--pool` value. A network with host bits set stands for the whole network.

    :raises ValueError: naming the option and what was expected.
    """
    namespace, found, ranges = text.partition("=")
    if not found or not _NAMESPACE.fullmatch(namespace):
        raise ValueError(f"--pool: {_EXPECTED}, got {text!r}")
    try:
        networks = tuple(network for part in ranges.split(",") for network in _networks(part.strip()))
    except ValueError, TypeError:
        raise ValueError(f"--pool: {_EXPECTED}, got {text!r}") from None
    for address in (end for network in networks for end in (network[0], network[-1])):
        if why_unusable(address) or address.is_link_local:
            raise ValueError(f"--pool: {namespace} contains {address}, which no load balancer can have")
    return Pool(namespace, networks)


def _networks(text: str) -> Iterable[Network]:
    first, dash, last = text.partition("-")
    if not dash:
        return (ip_network(text, strict=False),)
    # ends of two families raise TypeError
    return summarize_address_range(ip_address(first.strip()), ip_address(last.strip()))


def pool_data(pools: Iterable[Pool]) -> dict[str, str]:
    """Return the ConfigMap's data, with one key for each namespace, because only a namespace's first pool applies."""
    found: dict[str, list[Network]] = {}
    for pool in pools:
        found.setdefault(pool.namespace, []).extend(pool.networks)
    return {f"cidr-{namespace}": ",".join(map(str, _collapsed(networks))) for namespace, networks in found.items()}


def _collapsed(networks: Iterable[Network]) -> Iterator[Network]:
    """Yield the fewest networks with the same addresses, IPv4 first."""
    known = tuple(networks)
    yield from collapse_addresses([it for it in known if isinstance(it, IPv4Network)])
    yield from collapse_addresses([it for it in known if isinstance(it, IPv6Network)])
