"""Makes the load balancers of an address request, where kubevip balances. Pure."""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip import LoadBalancer, Section
from kubevip_source_k8s._objects.endpoints import backends_of, resting_of

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from kubevip import IPAddress, Problem
    from kubevip_source_k8s._objects.endpoints import Endpoint
    from kubevip_source_k8s._objects.wish import Wish

#: The proxy for each transport where the source names none.
_PROXIES = {"tcp": "tcp", "udp": "nft"}


def balancers_of(
    wish: Wish, addresses: Sequence[IPAddress], endpoints: Sequence[Endpoint], proxy: str
) -> tuple[list[LoadBalancer], list[Problem]]:
    """Return a load balancer for each port of `wish` and each family of `addresses`, and why some have no backends.

    :param proxy: "": that of each port's transport.
    """
    balancers: list[LoadBalancer] = []
    problems: list[Problem] = []
    for version in (4, 6):
        bind_to = tuple(str(address) for address in addresses if address.version == version)
        for port in wish.ports if bind_to else ():
            backends, why = backends_of(endpoints, port, version)
            if why:
                problems.append(wish.places.problem(why, *wish.ports_at))
            protocol = port.protocol.lower()
            balancers.append(
                LoadBalancer(
                    name=f"{wish.name}:{port.number}/{protocol}{'6' if version == 6 else ''}",
                    protocol=protocol,
                    proxy=proxy or protocol,
                    port=port.number,
                    bind_to=bind_to,
                    backends=(*backends, *resting_of(endpoints, port, version)),
                    options=_options(wish, proxy or _PROXIES[protocol]),
                    places=wish.places,
                )
            )
    return balancers, problems


def _options(wish: Wish, proxy: str) -> Mapping[str, object]:
    """Return the proxy's options about the clients of a Service; tcp and nft have the same keys."""
    data: dict[str, object] = {}
    if wish.has_affinity:
        data["clientAffinity"] = True
    if wish.sources:
        data["sourceRanges"] = [str(it) for it in wish.sources]
    if wish.only_local and proxy == "nft":
        data["masquerade"] = False  # the Pods are on this node, so their answers pass it
    return {proxy: Section(provider=proxy, data=data)} if data else {}
