"""The subnets of this node, which decide whether its neighbours can find an address on this node. No I/O.

Neighbours send ARP requests only for addresses in their subnet. So the Kubernetes source prefers, as the holder of a
Service's address, a node that has an interface in the subnet of that address.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import frozen

if TYPE_CHECKING:
    from collections.abc import Sequence
    from ipaddress import IPv4Interface, IPv6Interface

    from kubevip import IPAddress, Machine


@frozen
class Subnets:
    """The node's own addresses, each with its subnet. Both sets are empty if the addresses are unknown."""

    own: frozenset[IPv4Interface | IPv6Interface] = frozenset()
    interfaces: frozenset[tuple[str, IPv4Interface | IPv6Interface]] = frozenset()
    """The same addresses, each with the name of its interface."""

    @classmethod
    def of(cls, machine: Machine) -> Subnets:
        """Return the subnets of a machine, without host addresses (such as virtual IPs) and link-local addresses."""
        found = ((interface.name, it) for interface in machine.interfaces for it in interface.addresses)
        interfaces = [
            (name, it) for name, it in found if it.network.prefixlen < it.max_prefixlen and not it.is_link_local
        ]
        return cls(frozenset(it for _, it in interfaces), frozenset(interfaces))

    def choose_interface(self, address: IPAddress, names: Sequence[str]) -> str:
        """Return the best of `names`: one in the subnet of `address`, else one with any subnet, else the first."""
        near = {name for name, it in self.interfaces if address in it.network}
        present = {name for name, _ in self.interfaces}
        return min(names, key=lambda name: (name not in near, name not in present))

    def is_own(self, address: IPAddress) -> bool:
        """Return whether `address` is an address of the node itself."""
        return any(address == it.ip for it in self.own)

    def lack(self, address: IPAddress) -> bool:
        """Return whether the subnets are known, and none of them has `address`."""
        return bool(self.own) and not any(address in it.network for it in self.own)
