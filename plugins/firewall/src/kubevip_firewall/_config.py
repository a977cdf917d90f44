"""Configuration of the agents "egress" and "port-filter"."""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import lru_cache
from ipaddress import IPv4Address, IPv4Network, IPv6Network

from attrs import field, frozen

from kubevip import IPAddress, VirtualAddress

_TRANSPORTS = {"tcp": 6, "udp": 17, "sctp": 132}
#: IFNAMSIZ: a name and the zero behind it.
DEVICE_NAME_BYTES = 16


@lru_cache(maxsize=4096)
def read_port(text: str) -> tuple[int, int]:
    """Return the number of the transport protocol and the port of "tcp/443".

    :raises ValueError: it is no such text.
    """
    found = re.fullmatch(r"(tcp|udp|sctp)/([0-9]{1,5})", text)
    if found is None or not 1 <= int(found[2]) <= 65535:
        raise ValueError(f'expected a port such as tcp/443, udp/53 or sctp/9, got "{text[:40]}"')
    return _TRANSPORTS[found[1]], int(found[2])


def _check_ports(_: object, __: object, ports: tuple[str, ...]) -> None:
    for port in ports:
        read_port(port)


def _check_open(_: object, __: object, opened: Mapping[IPAddress, tuple[str, ...]]) -> None:
    for ports in opened.values():
        _check_ports(None, None, ports)


@frozen(kw_only=True)
class EgressRule:
    """An egress rule selects outgoing connections, and gives them a virtual IP as their source address."""

    address: VirtualAddress
    """The source address that the selected connections get."""
    sources: tuple[IPAddress, ...]
    """The addresses behind this node, such as those of Pods, whose connections the rule selects. These addresses must
    be of the same family as `address`. The node's own connections are never translated.
    """
    ports: tuple[str, ...] = field(default=(), validator=_check_ports)
    """Limits the rule to connections to these destination ports, written as `tcp/443`, `udp/53` or `sctp/9`. By default
    the rule applies to all ports.
    """
    allowed: tuple[IPv4Network | IPv6Network, ...] = ()
    """Limits the rule to connections to these networks. By default the rule applies to all destinations."""
    denied: tuple[IPv4Network | IPv6Network, ...] = ()
    """Exempts connections to these networks from the rule, so that these connections keep their usual source address.
    """
    internal: bool = False
    """If true, the rule also applies to connections inside the cluster: those to Services, and those to the networks in
    `cluster`.
    """

    def __attrs_post_init__(self) -> None:
        if other := [it for it in self.sources if it.version != self.address.version]:
            raise ValueError(f"sources: {other[0]} is of another family than {self.address}")


@frozen(kw_only=True)
class EgressConfig:
    """The agent `egress` changes the source address of forwarded connections to a virtual IP (source NAT).

    If you set `egress: true` in `sources.k8s`, kubevip configures this agent automatically for Kubernetes Services. If
    you configure the agent yourself, set its key `group` to the group of the virtual IPs in `rules`, so that the agent
    runs on the node that holds these virtual IPs.
    """

    rules: tuple[EgressRule, ...] = ()
    """The egress rules. The first rule that matches a new connection applies."""
    cluster: tuple[IPv4Network | IPv6Network, ...] = ()
    """The networks of the cluster's Pods. Connections to these networks and to Services keep their source address,
    unless a rule has `internal: true`.
    """


@frozen(kw_only=True)
class PortFilterConfig:
    """The agent `port-filter` closes all ports of a virtual IP except those that you list.

    Without the filter, every server on the node that listens on all addresses is also reachable at the virtual IP. The
    source `k8s` configures this agent itself, for the addresses of Kubernetes Services. To configure the agent yourself
    beside that source, set `onlyServicePorts` and `resetUnknown` to false there.
    """

    open: Mapping[IPAddress, tuple[str, ...]] = field(
        factory=dict[IPAddress, tuple[str, ...]], validator=_check_open, metadata={"is_compared": True}
    )
    """The open ports of each address, as in `{192.168.0.80: [tcp/443]}`. The node drops all other new connections to
    the address.
    """
    allow_ping: bool = False
    """If true, the addresses in `open` answer pings. The source `k8s` sets this key."""
    before_nat: tuple[IPAddress, ...] = ()
    """Addresses from `open` that are also filtered before destination NAT. This closes the NodePorts and hostPorts of
    Kubernetes on these addresses too. The source `k8s` fills in this list itself: with `onlyAllocated: true` it lists
    every address, and otherwise the addresses of Services that have source ranges.
    """
    devices: Mapping[IPv4Address, tuple[str, ...]] = field(factory=dict[IPv4Address, tuple[str, ...]])
    """The only interfaces on which the kernel answers ARP requests for each IPv4 address, as in
    `{192.168.0.80: [eth1]}`. For an address that is not listed, the kernel answers on all interfaces. The source `k8s`
    fills in this key from the `interfaces` of an address pool.
    """
    reset_unknown: tuple[IPAddress, ...] = ()
    """Virtual IPs at which the node resets unknown TCP connections, so that the clients of a previous holder reconnect
    at once after a failover. The node sends a reset when destination NAT would forward a packet as a new connection,
    although the packet is not a SYN. This key needs the kernel module `nft_reject_inet`; without the module, kubevip
    logs a warning.
    """

    def __attrs_post_init__(self) -> None:
        for name in {name for names in self.devices.values() for name in names}:
            if not 0 < len(name.encode()) < DEVICE_NAME_BYTES:
                raise ValueError(f'devices: expected the name of a network interface, got "{name[:40]}"')
