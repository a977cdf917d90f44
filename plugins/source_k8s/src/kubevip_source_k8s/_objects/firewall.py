"""Builds the firewall configuration for Kubernetes Services. No I/O.

Two agents apply it. `egress` gives a Service's address to the outgoing connections of its Pods. `port-filter` drops
traffic to the ports of an address that no Service uses. The configuration is built again after each change, so no rule
outlives its Service, its Pod or its address.
"""

from __future__ import annotations

import re
from ipaddress import IPv4Network, IPv6Network, collapse_addresses, ip_network
from typing import TYPE_CHECKING, Any

from attrs import evolve

from kubevip import AgentItem, Instance, Kind, Section
from kubevip_source_k8s._objects.request import Egress
from kubevip_source_k8s._objects.settings import PLACES

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence

    from kubevip import Desired, IPAddress
    from kubevip_source_k8s._objects.endpoints import Endpoint
    from kubevip_source_k8s._objects.request import AddressRequest, Network

EGRESS = "egress"
_PORTS = "egress-destination-ports"
_ALLOWED = "egress-allowed-networks"
_DENIED = "egress-denied-networks"
_INTERNAL = "egress-no-internal-traffic"
#: The known egress annotations. kubevip reads the first five. The others ask for kubevip's default behaviour, or were
#: written by kube-vip itself.
EGRESS_ANNOTATIONS = (
    *(EGRESS, _PORTS, _ALLOWED, _DENIED, _INTERNAL),
    *("egress-ipv6", "egress-internal", "egress-detect-api-server", "egress-nftables-table"),
)
#: Each allowed network and port is one rule of the kernel.
MAX_ITEMS = 32
#: The Pod network that kube-vip assumes if no Node has a `podCIDR`.
_USUAL_POD_NETWORK = ip_network("10.0.0.0/16")
#: This port stays open, because a DHCP server sends its reply to a renewal to the leased address.
_DHCP_CLIENT = "udp/68"


def read_egress(annotation: Callable[[str], str]) -> Egress | None:
    """Return the egress that a Service's annotations ask for; None if they ask for none.

    :param annotation: returns the value of an annotation, given its name without `kube-vip.io/`.
    :raises ValueError: an annotation is invalid. The message names the annotation.
    """
    if annotation(EGRESS).lower() != "true":
        return None

    def listed(name: str) -> list[str]:
        items = [it.strip() for it in annotation(name).split(",") if it.strip()]
        if len(items) > MAX_ITEMS:
            raise ValueError(f"{name}: expected at most {MAX_ITEMS} items, got {len(items)}")
        return items

    def networks(name: str) -> tuple[Network, ...]:
        items = listed(name)
        try:
            return tuple(ip_network(it, strict=False) for it in items)
        except ValueError:
            raise ValueError(f'{name}: expected networks such as 10.1.0.0/16, got "{annotation(name)[:80]}"') from None

    ports: list[str] = []
    for item in listed(_PORTS):
        found = re.fullmatch(r"(?:(tcp|udp|sctp):)?([0-9]{1,5})", item.lower())
        if found is None or not 1 <= int(found[2]) <= 65535:
            raise ValueError(f'{_PORTS}: expected ports such as tcp:443,udp:53, got "{item[:40]}"')
        ports.append(f"{found[1] or 'tcp'}/{int(found[2])}")
    # Despite its name, this annotation makes kube-vip apply the egress address to traffic inside the cluster too.
    is_internal = annotation(_INTERNAL).lower() not in ("", "false")
    return Egress(ports=tuple(ports), allowed=networks(_ALLOWED), denied=networks(_DENIED), is_internal=is_internal)


def cluster_networks(configured: Sequence[Network], of_nodes: Iterable[str]) -> list[str]:
    """Return the fewest networks that cover the configured ones and those of the Nodes' Pods."""
    found = [*configured, *(ip_network(it, strict=False) for it in of_nodes)] or [_USUAL_POD_NETWORK]
    four = collapse_addresses(it for it in found if isinstance(it, IPv4Network))
    six = collapse_addresses(it for it in found if isinstance(it, IPv6Network))
    return [*map(str, four), *map(str, six)]


def egress_rules(
    egress: Egress, addresses: Collection[IPAddress], pods: Sequence[Endpoint]
) -> Iterator[Mapping[str, object]]:
    """Yield a rule for each of the held addresses of a Service that has Pods of its family on this node.

    A Pod that is not ready counts as well: it may need its address to get ready.
    """
    for address in addresses:
        sources = [it.address for it in pods if (":" in it.address) == (address.version == 6)]
        if sources:
            yield {
                "address": str(address),
                "sources": sources,
                "ports": list(egress.ports),
                "allowed": list(map(str, egress.allowed)),
                "denied": list(map(str, egress.denied)),
                "internal": egress.is_internal,
            }


def open_ports(assigned: Iterable[tuple[AddressRequest, Sequence[IPAddress]]]) -> dict[str, list[str]]:
    """Return the ports of each address. An address is left out if it is a node's own, or a Service wants no filter."""
    ports: dict[IPAddress, list[str]] = {}
    unfiltered: set[IPAddress] = set()
    for request, addresses in assigned:
        unfiltered.update(it for it in addresses if request.is_unfiltered or str(it) in request.of_nodes)
        for address in addresses:
            listed = ports.setdefault(address, [_DHCP_CLIENT])
            listed += (f"{it.protocol.lower()}/{it.number}" for it in request.ports)
            listed += request.further_ports
    return {str(address): sorted(listed) for address, listed in ports.items() if address not in unfiltered}


def merge_filters(sections: Sequence[Mapping[str, Any]]) -> Mapping[str, object]:  # Any: YAML
    """Return one configuration of `port-filter` that does the work of several. Shared addresses get all their ports."""
    if len(sections) == 1:
        return sections[0]
    ports: dict[str, list[str]] = {}
    for section in sections:
        for address, listed in section.get("open", {}).items():
            ports.setdefault(address, []).extend(listed)
    return {
        "open": ports,
        "allowPing": True,
        "devices": {address: names for it in sections for address, names in it.get("devices", {}).items()},
        "beforeNat": [address for it in sections for address in it.get("beforeNat", ())],
        "resetUnknown": [address for it in sections for address in it.get("resetUnknown", ())],
    }


def with_agent(desired: Desired, name: str, data: Mapping[str, object]) -> Desired:
    """Return `desired` with an agent that runs on every node."""
    instance = Instance(kind=Kind.AGENT, name=name, section=Section(provider=name, data=data, places=PLACES))
    agent = AgentItem(name=name, places=PLACES)
    return evolve(desired, instances=(*desired.instances, instance), agents=(*desired.agents, agent))
