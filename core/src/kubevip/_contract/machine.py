"""A snapshot of a machine's network interfaces and their addresses.

A plugin reads it through the hook `kubevip_machine`. The core and plugins use it to find this node's name, to choose
the interface for a virtual IP, and to refuse addresses that cannot work. "Device" in a name means interface.
"""

from __future__ import annotations

from functools import cached_property
from ipaddress import IPv4Interface, IPv4Network, IPv6Interface, IPv6Network
from typing import TYPE_CHECKING

from attrs import evolve, frozen

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from kubevip._contract.scalars import IPAddress


@frozen(kw_only=True)
class Interface:
    """A network interface, with its addresses (each with a prefix length) and its alternative names."""

    name: str
    addresses: tuple[IPv4Interface | IPv6Interface, ...] = ()
    is_up: bool = True
    temporary: tuple[IPAddress, ...] = ()
    """The interface's addresses that have no subnet and expire unless they are renewed, like kubevip's virtual IPs."""
    other_names: tuple[str, ...] = ()
    unfit_for_arp: str = ""
    """Why neither ARP nor NDP can announce an address on the interface, as on a tunnel; "" when they can."""


@frozen(kw_only=True)
class Machine:
    """The network interfaces of a machine.

    `default_device4` and `default_device6` name the interfaces of the IPv4 and the IPv6 default route. Each is "" if
    the machine has no such route.
    """

    host_name: str = ""
    interfaces: tuple[Interface, ...] = ()
    default_device4: str = ""
    default_device6: str = ""
    direct_routes: tuple[tuple[IPv4Network | IPv6Network, str], ...] = ()
    """The subnets that the machine reaches without a gateway, each with its interface. The best route comes first."""

    @cached_property
    def _with_subnets(self) -> tuple[tuple[str, IPv4Interface | IPv6Interface], ...]:
        """The few addresses that have a subnet, each with its interface. A holder has thousands of others."""
        found = ((nic.name, own) for nic in self.interfaces for own in nic.addresses)
        return tuple((name, own) for name, own in found if own.network.prefixlen < own.max_prefixlen)

    @cached_property
    def _interface_by_address(self) -> Mapping[IPAddress, str]:
        """The first interface that has each address."""
        return {own.ip: nic.name for nic in reversed(self.interfaces) for own in nic.addresses}

    @cached_property
    def _broadcasts(self) -> Mapping[IPAddress, str]:
        """The interface of each IPv4 broadcast address. /31 and /32 subnets have none."""
        subnets = ((name, own.network) for name, own in reversed(self._with_subnets))
        return {it.broadcast_address: name for name, it in subnets if it.version == 4 and it.prefixlen <= 30}

    def interface(self, name: str) -> Interface | None:
        """Return the interface that has `name` as its name or as an alternative name, if there is one."""
        called = (nic for nic in self.interfaces if name == nic.name or name in nic.other_names)
        return next(called, None)

    def device_of(self, address: IPAddress) -> str:
        """Return the interface that has `address`; "" if none has."""
        return self._interface_by_address.get(address, "")

    def is_own(self, address: IPAddress) -> bool:
        """Return whether `address` is one of the machine's own addresses, as opposed to a virtual IP.

        An address counts as the machine's own if it has a subnet, because a `Machine` lists every virtual IP of kubevip
        without a subnet.
        """
        return address in self._interface_by_address and any(own.ip == address for _, own in self._with_subnets)

    def device_for(self, address: IPAddress, interface: str = "auto") -> str:
        """Return the name of the interface that the virtual IP `address` belongs on; "" if there is none.

        If `interface` is "auto", the result is the interface whose subnet contains the address. A subnet of a single
        address (/32 or /128) does not count. If several interfaces have such a subnet, or none has, `direct_routes`
        decides. Without such a route, the longest prefix wins. The last resort is the interface of the default route
        for the address's IP version.
        """
        if interface != "auto":
            named = self.interface(interface)
            return named.name if named is not None else ""
        subnets = [(name, own.network.prefixlen) for name, own in self._with_subnets if address in own.network]
        candidates = {name for name, _ in subnets}
        for network, name in self.direct_routes:
            if address in network and (name in candidates or not candidates):
                return name
        if subnets:
            name, _ = max(subnets, key=lambda subnet: subnet[1])
            return name
        return self.default_device4 if address.version == 4 else self.default_device6

    def has_subnet_for(self, address: IPAddress, interface: str) -> bool:
        """Return whether `address` is in a subnet of `interface`, so that neighbours expect it on that link."""
        nic = self.interface(interface)
        if nic is None:
            return False
        return any(name == nic.name and address in own.network for name, own in self._with_subnets)

    def without_held(self, addresses: Collection[IPAddress]) -> Machine:
        """Return a copy of this `Machine` without those of `addresses` that a running kubevip has assigned."""

        def without(nic: Interface) -> Interface:
            held = {address for address in nic.temporary if address in addresses}
            return evolve(nic, addresses=tuple(own for own in nic.addresses if own.ip not in held))

        return evolve(self, interfaces=tuple(map(without, self.interfaces)))

    def broadcast_on(self, address: IPAddress) -> str:
        """Return the interface whose subnet has `address` as its broadcast address; "" if there is no such interface.

        The result is always "" for an IPv6 address, because IPv6 has no broadcast addresses.
        """
        return self._broadcasts.get(address, "")
