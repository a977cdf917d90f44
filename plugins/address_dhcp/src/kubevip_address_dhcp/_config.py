"""The settings of the source and of the agent "dhcp"."""

from __future__ import annotations

import re

from attrs import field, frozen

from kubevip_address_dhcp._lease import read_hardware_address, read_host_name
from kubevip_k8s.options import ApiOptions


def _check_interface(_: object, __: object, name: str) -> None:
    if not re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,14}", name):
        raise ValueError(f'expected the name of a network device, or auto, got "{name[:40]}"')


def _check_name(_: object, __: object, name: str) -> None:
    if not re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,62}", name):
        raise ValueError(f'expected a name (1-63 of a-z, 0-9, ".", "_", "-"), got "{name[:80]}"')


def _check_host_name(_: object, __: object, name: str) -> None:
    read_host_name(name)


def _check_hardware_address(_: object, __: object, address: str | None) -> None:
    if address is not None:
        read_hardware_address(address)


@frozen(kw_only=True)
class LeasedIPConfig:
    """One virtual IP whose address the DHCP server chooses."""

    name: str = field(validator=_check_name)
    """The virtual IP's name in the status, and in `bindTo`."""
    host_name: str = field(validator=_check_host_name)
    """The name that the server gets, and may put into DNS. No other client of the network may have it."""
    group: str | None = None
    """The group of the virtual IP; default: a group with the same name."""
    interface: str = field(default="auto", validator=_check_interface)
    """The device on which the server is asked, and the address is held; auto: that of the default route."""
    announce: tuple[str, ...] = ("address", "arp")
    """The announcers, as for `virtualIPs`."""
    hardware_address: str | None = field(default=None, validator=_check_hardware_address)
    """The MAC address by which the server knows the virtual IP; default: one made from `hostName`."""


@frozen(kw_only=True)
class DhcpSourceConfig:
    """The source "dhcp": virtual IPs whose addresses a DHCP server chooses."""

    addresses: tuple[LeasedIPConfig, ...]
    """The virtual IPs."""

    def __attrs_post_init__(self) -> None:
        for key, values in (
            ("name", [it.name for it in self.addresses]),
            ("hostName", [read_host_name(it.host_name) for it in self.addresses]),
            ("hardwareAddress", [it.hardware_address.lower() for it in self.addresses if it.hardware_address]),
        ):
            if len(set(values)) < len(values):
                twice = next(it for it in values if values.count(it) > 1)
                raise ValueError(f"addresses: two have the {key} {twice}; give each its own")


@frozen(kw_only=True)
class DhcpAgentConfig(ApiOptions):
    """The agent "dhcp": addresses from a DHCP server for Services that ask for 0.0.0.0."""

    interface: str = field(default="auto", validator=_check_interface)
    """The device on which the server is asked; auto: that of the default route."""
    namespaces: tuple[str, ...] = ()
    """The namespaces to read; default: all."""
    load_balancer_class: str = "kube-vip.io/kube-vip-class"
    """The `loadBalancerClass` of the Services that get leases."""
    only_class: bool = False
    """Whether Services without a class are left alone."""
    trust_annotations: bool = False
    """Whether a Service may choose its MAC address, its address and its device, as with kube-vip. Its author can then
    take the lease of any machine."""
    most_leases: int = 100
    """Further Services wait, so that Services cannot use up the server's addresses."""

    def __attrs_post_init__(self) -> None:
        if self.most_leases < 1:
            raise ValueError(f"mostLeases: expected 1 or more, got {self.most_leases}")
