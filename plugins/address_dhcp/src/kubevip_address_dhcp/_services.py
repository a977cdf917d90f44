"""Reads from a Kubernetes Service whether it asks for a DHCP lease, and builds the condition that stores the lease.

`_agent.py` calls these functions for each Service that it watches. A Service asks for a lease with the address 0.0.0.0.
The lease is stored as JSON in the message of a condition in the Service's status. Nothing here does I/O.
"""

from __future__ import annotations

from contextlib import suppress
from ipaddress import IPv4Address
from typing import TYPE_CHECKING

from attrs import frozen

from kubevip_address_dhcp._lease import (
    Identity,
    make_hardware_address,
    read_client_id,
    read_hardware_address,
    read_host_name,
    read_lease,
    write_lease,
)
from kubevip_k8s.fields import inner, text
from kubevip_k8s.pools import LEASED, asks_for_dhcp, condition_of, is_for_class

if TYPE_CHECKING:
    from kubevip_address_dhcp._agent_config import DhcpAgentConfig
    from kubevip_address_dhcp._lease import Lease
    from kubevip_k8s import JsonObject

_PREFIX = "kube-vip.io/"


@frozen(kw_only=True)
class LeaseRequest:
    """A Service that asks for a lease. If an annotation is invalid, `refusal` describes it, and no lease is taken.

    `lease` is the one in its status, and `requested` the address to ask for without one.
    """

    uid: str
    identity: Identity
    lease: Lease | None = None
    requested: IPv4Address | None = None
    refusal: str = ""


@frozen(kw_only=True)
class KeptService:
    """The fields of a Service that are cached: whether it asks for a lease, and the message of its condition."""

    uid: str
    request: LeaseRequest | None
    message: str


def read_service(service: JsonObject, config: DhcpAgentConfig) -> KeptService:
    """Return the fields to cache of a Service of any type."""
    uid = text(service, "metadata", "uid")
    message = text(condition_of(service, LEASED), "message")
    request = _read_request(service, config, uid, message) if _wants_lease(service, config) else None
    return KeptService(uid=uid, request=request, message=message)


def _wants_lease(service: JsonObject, config: DhcpAgentConfig) -> bool:
    if inner(service, "metadata").get("deletionTimestamp"):
        return False
    return is_for_class(service, config.load_balancer_class, only_class=config.only_class) and asks_for_dhcp(service)


def _read_request(service: JsonObject, config: DhcpAgentConfig, uid: str, message: str) -> LeaseRequest:
    """Build the DHCP identity of a Service from its UID, and from kube-vip's annotations if they are trusted."""
    trusted: JsonObject = service if config.trust_annotations else {}
    hardware_address = make_hardware_address(uid)
    host_name = ""
    refusal = ""
    requested = None
    name = "hwaddr"  # the annotation that is being parsed, for the error message
    client_id = ""
    try:  # kube-vip lists a value for each address
        hardware_address = read_hardware_address(_annotation(trusted, name).partition(",")[0] or hardware_address)
        name = "loadbalancerHostname"
        host_annotation = _annotation(service, name)
        if host_annotation:
            host_name = read_host_name(host_annotation)
            if _annotation(trusted, "hwaddr"):  # kube-vip wrote it when it took a lease, under this name
                client_id = read_client_id(host_annotation)
    except ValueError as error:
        refusal = f"annotation {_PREFIX}{name}: {error}"
    with suppress(ValueError):
        requested = IPv4Address(_annotation(trusted, "requestedIP").partition(",")[0])
    interface = _annotation(trusted, "serviceInterface")[:40] or config.interface
    identity = Identity(
        hardware_address=hardware_address, host_name=host_name, interface=interface, client_id=client_id
    )
    return LeaseRequest(uid=uid, identity=identity, lease=read_lease(message), requested=requested, refusal=refusal)


def _annotation(service: JsonObject, name: str) -> str:
    return text(service, "metadata", "annotations", _PREFIX + name).strip()


def make_condition(lease: Lease | None, problem: str, now: str) -> JsonObject | None:
    """Return the condition that holds a lease, or says why there is none; None without a lease or a problem.

    :param now: wall-clock time as "2026-11-22T10:15:02Z".
    """
    if lease is None and not problem:
        return None
    if lease is None:
        status = "False"
        reason = "Pending"
        message = problem
    else:
        status = "True"
        reason = "Leased"
        message = write_lease(lease)
    return {"type": LEASED, "status": status, "reason": reason, "message": message, "lastTransitionTime": now}
