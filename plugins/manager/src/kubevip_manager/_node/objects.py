"""Extracts the few fields of Services and Nodes that this source needs. Does no I/O."""

from __future__ import annotations

from contextlib import suppress
from ipaddress import ip_address
from typing import TYPE_CHECKING

from attrs import frozen

from kubevip_k8s.fields import inner, objects, text
from kubevip_k8s.pools import find_request, ingress_addresses, is_for_class

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from kubevip import IPAddress
    from kubevip_k8s import JsonObject
    from kubevip_manager._config import Services

#: kube-vip's labels: of the control plane's address, and the prefix of those of Services.
HAS_IP = "kube-vip.io/has-ip"
SERVICE_PROVIDED = "service-provided.kube-vip.io/"
#: kube-vip creates an interface for each Service that uses DHCP. Its name is this prefix plus the start of the
#: Service's UID.
DHCP_DEVICE = "vip-"


@frozen(kw_only=True)
class Service:
    """The addresses that a Service requests from this manifest, and its annotation kube-vip.io/leaseName.

    `holder` is the node that kube-vip named when it wrote the addresses into the status. `dhcp_device` is the interface
    to which kube-vip assigns an address from DHCP.
    """

    addresses: tuple[IPAddress, ...] = ()
    lease_name: str = ""
    holder: str = ""
    dhcp_device: str = ""


@frozen(kw_only=True)
class Node:
    """A Node's InternalIPs, whether it belongs to the control plane, and kube-vip's labels on it."""

    addresses: tuple[IPAddress, ...]
    is_control_plane: bool
    labels: Mapping[str, str]


def read_service(value: JsonObject, chosen: Services) -> Service:
    """Return the facts of a Service; it has no addresses if it belongs to another load balancer."""
    if not is_for_class(value, chosen.load_balancer_class, only_class=chosen.only_class):
        return Service()
    annotations = inner(value, "metadata", "annotations")
    _, asked = find_request(value)
    addresses = _addresses(asked.split(","))
    shown = ingress_addresses(value)
    device = text(annotations, "kube-vip.io/macvlanName") or DHCP_DEVICE + text(value, "metadata", "uid")[:8]
    return Service(
        addresses=(*(it for it in addresses if not it.is_unspecified), *_leased(addresses, shown, annotations)),
        lease_name=text(annotations, "kube-vip.io/leaseName").strip(),
        holder=text(annotations, "kube-vip.io/vipHost").lower() if shown else "",
        dhcp_device=device if any(it.is_unspecified for it in addresses) else "",
    )


def _leased(asked: Iterable[IPAddress], shown: Iterable[IPAddress], annotations: JsonObject) -> Iterable[IPAddress]:
    """Return the addresses that DHCP assigned for 0.0.0.0, from the Service's status and kube-vip's annotation."""
    versions = {it.version for it in asked if it.is_unspecified}
    known = (*shown, *_addresses(text(annotations, "kube-vip.io/requestedIP").split(",")))
    return dict.fromkeys(it for it in known if it.version in versions)


def read_node(value: JsonObject) -> Node:
    """Return the facts of a Node."""
    labels = inner(value, "metadata", "labels")
    return Node(
        addresses=node_addresses(value, "InternalIP"),
        is_control_plane=any(f"node-role.kubernetes.io/{role}" in labels for role in ("control-plane", "master")),
        labels={name: text(labels, name) for name in labels if name == HAS_IP or name.startswith(SERVICE_PROVIDED)},
    )


def node_addresses(value: JsonObject, *kinds: str) -> tuple[IPAddress, ...]:
    """Return a Node's addresses of these types."""
    return _addresses(text(it, "address") for it in objects(value, "status", "addresses") if text(it, "type") in kinds)


def _addresses(texts: Iterable[str]) -> tuple[IPAddress, ...]:
    found: list[IPAddress] = []
    for each in texts:
        with suppress(ValueError):  # the source `k8s` reports it
            found.append(ip_address(each.strip()))
    return tuple(found)
