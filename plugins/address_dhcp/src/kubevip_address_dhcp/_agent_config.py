"""The settings of the agent "dhcp". They are separate because only the agent needs the Kubernetes client."""

from __future__ import annotations

from importlib.util import find_spec
from typing import TYPE_CHECKING

from attrs import field, frozen

from kubevip.errors import how_to_install
from kubevip_address_dhcp._config import check_interface

_HAS_CLIENT = find_spec("kubevip_k8s") is not None

if TYPE_CHECKING or _HAS_CLIENT:
    from kubevip_k8s.options import ApiOptions
else:  # the agent is still offered, so that it can report the missing package
    ApiOptions = object


def _check_max_leases(_instance: object, _attribute: object, value: int) -> None:
    if value < 1:
        raise ValueError(f"expected 1 or more, got {value}")


@frozen(kw_only=True)
class DhcpAgentConfig(ApiOptions):
    """The agent "dhcp": addresses from a DHCP server for Services that ask for 0.0.0.0."""

    interface: str = field(default="auto", validator=check_interface)
    """The interface on which the server is asked; auto: that of the default route."""
    namespaces: tuple[str, ...] = ()
    """The namespaces to read; default: all."""
    load_balancer_class: str = "kube-vip.io/kube-vip-class"
    """The `loadBalancerClass` of the Services that get leases."""
    only_class: bool = False
    """Whether Services without a class are left alone."""
    trust_annotations: bool = False
    """Whether a Service may choose its MAC address, its address and its interface, as with kube-vip. Its author can
    then take the lease of any machine."""
    max_leases: int = field(default=100, validator=_check_max_leases, metadata={"old_key": "mostLeases"})
    """Further Services wait, so that Services cannot use up the server's addresses."""

    def __attrs_post_init__(self) -> None:
        if not _HAS_CLIENT:
            raise ValueError(f"this agent needs the Kubernetes client; {how_to_install('k8s')}")
