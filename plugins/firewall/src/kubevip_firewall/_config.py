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
    """The connections that leave from one address."""

    address: VirtualAddress
    """The source that the connections get."""
    sources: tuple[IPAddress, ...]
    """The addresses behind this node, such as those of Pods, whose connections are translated."""
    ports: tuple[str, ...] = field(default=(), validator=_check_ports)
    """Only connections to these ports, written as tcp/443; default: all."""
    allowed: tuple[IPv4Network | IPv6Network, ...] = ()
    """Only connections to these networks; default: all."""
    denied: tuple[IPv4Network | IPv6Network, ...] = ()
    """Connections to these networks keep their usual source."""
    internal: bool = False
    """Whether connections to Services and to the networks of `cluster` are translated, too."""

    def __attrs_post_init__(self) -> None:
        if other := [it for it in self.sources if it.version != self.address.version]:
            raise ValueError(f"sources: {other[0]} is of another family than {self.address}")


@frozen(kw_only=True)
class EgressConfig:
    """The agent "egress": forwarded connections leave from a virtual IP."""

    rules: tuple[EgressRule, ...] = ()
    """The rules; the first that matches a new connection applies."""
    cluster: tuple[IPv4Network | IPv6Network, ...] = ()
    """The networks of the cluster's Pods. Connections to them, and to Services, are not translated."""


@frozen(kw_only=True)
class PortFilterConfig:
    """The agent "port-filter": an address reaches only some ports of this machine."""

    open: Mapping[IPAddress, tuple[str, ...]] = field(factory=dict[IPAddress, tuple[str, ...]], validator=_check_open)
    """The open ports of each address, written as tcp/443. Other new connections to the address are dropped."""
    before_nat: tuple[IPAddress, ...] = ()
    """Addresses of `open` that are also filtered before they are translated, which closes NodePorts and hostPorts."""
    devices: Mapping[IPv4Address, tuple[str, ...]] = field(factory=dict[IPv4Address, tuple[str, ...]])
    """The only interfaces on which the kernel answers ARP for each address; by itself it does on all."""
    reset_unknown: tuple[IPAddress, ...] = ()
    """A TCP segment to these addresses gets a reset if it is not a SYN, but destination NAT treats it as a new
    connection."""

    def __attrs_post_init__(self) -> None:
        for name in {name for names in self.devices.values() for name in names}:
            if not 0 < len(name.encode()) < DEVICE_NAME_BYTES:
                raise ValueError(f'devices: expected the name of a network device, got "{name[:40]}"')
