"""The settings of the source "dhcp"."""

from __future__ import annotations

import re

from attrs import field, frozen

from kubevip_address_dhcp._lease import read_hardware_address, read_host_name


def check_interface(_: object, __: object, name: str) -> None:
    """Validate the name of an interface."""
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
    interface: str = field(default="auto", validator=check_interface)
    """The interface on which the server is asked, and the address is held; auto: that of the default route."""
    announce: tuple[str, ...] = ("address", "arp")
    """The announcers, as for `virtualIPs`."""
    hardware_address: str | None = field(default=None, validator=_check_hardware_address)
    """The MAC address by which the server knows the virtual IP; default: one made from `hostName`."""
    identify_by_name: bool = False
    """Whether the first label of `hostName` is the client identifier, as kube-vip has it; else the MAC address is."""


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
