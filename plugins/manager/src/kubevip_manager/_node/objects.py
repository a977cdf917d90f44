"""The few facts of Services and Nodes that this source needs. Pure."""

from __future__ import annotations

from contextlib import suppress
from ipaddress import ip_address
from typing import TYPE_CHECKING

from attrs import frozen

from kubevip_k8s.fields import inner, objects, text

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from kubevip import IPAddress
    from kubevip_k8s import JsonObject
    from kubevip_manager._config import Services

#: kube-vip's labels: of the control plane's address, and the prefix of those of Services.
HAS_IP, SERVICE_PROVIDED = "kube-vip.io/has-ip", "service-provided.kube-vip.io/"


@frozen(kw_only=True)
class Service:
    """The addresses that a Service asks this manifest for, and its annotation kube-vip.io/leaseName."""

    addresses: tuple[IPAddress, ...] = ()
    lease_name: str = ""


@frozen(kw_only=True)
class Node:
    """A Node's InternalIPs, whether it belongs to the control plane, and kube-vip's labels on it."""

    addresses: tuple[IPAddress, ...]
    is_control_plane: bool
    labels: Mapping[str, str]


def read_service(value: JsonObject, chosen: Services) -> Service:
    """Return the facts of a Service; it has no addresses if it belongs to another load balancer."""
    annotations, wanted = inner(value, "metadata", "annotations"), text(value, "spec", "loadBalancerClass")
    is_of_class = wanted == chosen.load_balancer_class if wanted else not chosen.only_class
    is_ignored = text(annotations, "kube-vip.io/ignore").lower() == "true"
    if text(value, "spec", "type") != "LoadBalancer" or not is_of_class or is_ignored:
        return Service()
    asked = text(annotations, "kube-vip.io/loadbalancerIPs") or text(value, "spec", "loadBalancerIP")
    return Service(
        addresses=_addresses(asked.split(",")), lease_name=text(annotations, "kube-vip.io/leaseName").strip()
    )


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
