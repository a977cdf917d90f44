"""The configuration keys of the source "dhcp", which adds virtual IPs whose addresses a DHCP server chooses.

A source is a plugin that tells kubevip which virtual IPs exist. The docstrings of the classes and their fields are the
text of the configuration reference.
"""

from __future__ import annotations

import re

from attrs import field, frozen

from kubevip_address_dhcp._lease import read_hardware_address, read_host_name


def check_interface(_: object, __: object, name: str) -> None:
    """Validate the name of an interface."""
    if not re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,14}", name):
        raise ValueError(f'expected the name of a network interface, or auto, got "{name[:40]}"')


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
    """A virtual IP whose address the DHCP server chooses."""

    name: str = field(validator=_check_name)
    """The name of the virtual IP in the status and in `bindTo`. The name must be unique."""
    host_name: str = field(validator=_check_host_name)
    """The host name under which kubevip asks for the address. The DHCP server gets the part before the first dot, and
    may publish that part in DNS. No other DHCP client on the network may use the same name.
    """
    group: str | None = None
    """The name of the group that this virtual IP belongs to. By default the virtual IP belongs to a group with the same
    name as the virtual IP.
    """
    interface: str = field(default="auto", validator=check_interface)
    """The network interface on which kubevip asks the DHCP server, and to which the holder assigns the address. `auto`
    chooses the interface of the default route.
    """
    announce: tuple[str, ...] = ("address", "arp")
    """The names of the announcers that make the address reachable on its holder, in the order in which they run."""
    hardware_address: str | None = field(default=None, validator=_check_hardware_address)
    """The MAC address under which kubevip asks the DHCP server for this virtual IP. The default is derived from
    `hostName`, so all nodes use the same MAC address.
    """
    identify_by_name: bool = False
    """If true, the DHCP client identifier is the part of `hostName` before the first dot, as with kube-vip. If false,
    the identifier is the MAC address. Whichever you choose, kubevip keeps an existing DHCP lease under the other
    identifier, provided that `hostName` resolves to the leased address.
    """


@frozen(kw_only=True)
class DhcpSourceConfig:
    """The source `dhcp` adds virtual IPs whose addresses a DHCP server chooses.

    This source supports only IPv4, and needs the capability `CAP_NET_RAW`.
    """

    addresses: tuple[LeasedIPConfig, ...]
    """The virtual IPs to get from the DHCP server. Each needs its own `name` and its own `hostName`."""

    def __attrs_post_init__(self) -> None:
        for key, values in (
            ("name", [it.name for it in self.addresses]),
            ("hostName", [read_host_name(it.host_name) for it in self.addresses]),
            ("hardwareAddress", [it.hardware_address.lower() for it in self.addresses if it.hardware_address]),
        ):
            if len(set(values)) < len(values):
                twice = next(it for it in values if values.count(it) > 1)
                raise ValueError(f"addresses: two have the {key} {twice}; give each its own")
