"""The subnets of this node, which decide whether its neighbours can find an address on this node. No I/O.

Neighbours send ARP requests only for addresses in their subnet. So the Kubernetes source prefers, as the holder of a
Service's address, a node that has an interface in the subnet of that address.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import frozen

if TYPE_CHECKING:
    from collections.abc import Sequence
    from ipaddress import IPv4Interface, IPv4Network, IPv6Interface, IPv6Network

    from kubevip import IPAddress, Machine

#: The interface to which kube-proxy in IPVS mode assigns the address of each Service.
IPVS_DEVICE = "kube-ipvs0"


@frozen
class Subnets:
    """The node's own addresses, each with its subnet. The sets are empty if the addresses are unknown."""

    own: frozenset[IPv4Interface | IPv6Interface] = frozenset()
    interfaces: frozenset[tuple[str, IPv4Interface | IPv6Interface]] = frozenset()
    """The same addresses, each with the name of its interface."""
    hosts: frozenset[IPAddress] = frozenset()
    """The host addresses that something else has assigned. They are known only if the source assigns none itself."""

    @classmethod
    def of(cls, machine: Machine, *, with_hosts: bool = False) -> Subnets:
        """Return the subnets of a machine, without host addresses (such as virtual IPs) and link-local addresses."""
        found = [(interface.name, it) for interface in machine.interfaces for it in interface.addresses]
        assigned = (it for name, it in found if with_hosts and name != IPVS_DEVICE)
        hosts = frozenset(it.ip for it in assigned if it.network.prefixlen == it.max_prefixlen)
        interfaces = [
            (name, it) for name, it in found if it.network.prefixlen < it.max_prefixlen and not it.is_link_local
        ]
        return cls(frozenset(it for _, it in interfaces), frozenset(interfaces), hosts)

    def choose_interface(self, address: IPAddress, names: Sequence[str]) -> str:
        """Return the best of `names`: one in the subnet of `address`, else one with any subnet, else the first."""
        near = {name for name, it in self.interfaces if address in it.network}
        present = {name for name, _ in self.interfaces}
        return min(names, key=lambda name: (name not in near, name not in present))

    def find(self, address: IPAddress) -> IPv4Network | IPv6Network | None:
        """Return this node's largest subnet that has `address`, if any."""
        return min((it.network for it in self.own if address in it.network), key=lambda it: it.prefixlen, default=None)

    def is_own(self, address: IPAddress) -> bool:
        """Return whether `address` is an address of the node itself."""
        return any(address == it.ip for it in self.own)

    def is_elsewhere(self, interface: str, address: IPAddress) -> bool:
        """Return whether the node lacks the subnet of `address`, and `interface` is in another one."""
        has_subnet = any(name == interface for name, _ in self.interfaces)
        return has_subnet and self.lack(address)

    def lack(self, address: IPAddress) -> bool:
        """Return whether the subnets are known, and none of them has `address`."""
        return bool(self.own) and not any(address in it.network for it in self.own)
