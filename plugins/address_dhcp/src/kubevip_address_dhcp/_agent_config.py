"""The configuration keys of the agent "dhcp", which gets DHCP leases for Kubernetes Services.

They are separate from `_config.py`, because only the agent needs the Kubernetes client, which may not be installed.
"""

from __future__ import annotations

from importlib.util import find_spec
from typing import TYPE_CHECKING

from attrs import field, frozen

from kubevip.errors import how_to_install
from kubevip_address_dhcp._config import check_interface

_HAS_CLIENT = find_spec("kubevip_k8s") is not None

if TYPE_CHECKING or _HAS_CLIENT:
    from kubevip_k8s.options import ApiOptions
else:  # the agent is still registered, so that it can report the missing package
    ApiOptions = object


def _check_max_leases(_instance: object, _attribute: object, value: int) -> None:
    if value < 1:
        raise ValueError(f"expected 1 or more, got {value}")


@frozen(kw_only=True)
class DhcpAgentConfig(ApiOptions):
    """The agent `dhcp` gets addresses from a DHCP server for Kubernetes Services that ask for the address 0.0.0.0.

    Set the agent's key `group` to the name of a group of virtual IPs, so that the agent runs only on the node that
    holds this group. The agent also needs the extra `k8s`.
    """

    interface: str = field(default="auto", validator=check_interface)
    """The network interface on which the agent asks the DHCP server. `auto` chooses the interface of the default route.
    """
    namespaces: tuple[str, ...] = ()
    """The namespaces whose Services get addresses. The default is all namespaces."""
    load_balancer_class: str = "kube-vip.io/kube-vip-class"
    """The agent gets addresses for Services that have this `spec.loadBalancerClass`, and ignores Services of any other
    class.
    """
    only_class: bool = False
    """If true, the agent ignores Services that have no `spec.loadBalancerClass`. If false, these Services get addresses
    too.
    """
    trust_annotations: bool = False
    """If true, a Service may choose its MAC address, IP address and interface with the annotations
    `kube-vip.io/hwaddr`, `kube-vip.io/requestedIP` and `kube-vip.io/serviceInterface`. After a migration from kube-vip,
    the Services then keep their DHCP leases. The risk is that anybody who can write a Service can name another
    machine's MAC address, and take over that machine's DHCP lease.
    """
    max_leases: int = field(default=100, validator=_check_max_leases, metadata={"old_key": "mostLeases"})
    """The maximum number of DHCP leases that the agent holds, 1 or more. Further Services wait for an address. The
    limit keeps Services from using up the DHCP server's addresses.
    """

    def __attrs_post_init__(self) -> None:
        if not _HAS_CLIENT:
            raise ValueError(f"this agent needs the Kubernetes client; {how_to_install('k8s')}")
