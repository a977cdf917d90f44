"""Builds the test network of `kubevip lab`: hosts in network namespaces, connected by one bridge (the switch).

The nodes run the program under test (the subject), which keeps a virtual IP on one of them. The backends are small web
servers behind its load balancer. The client uses the virtual IP, and the host "watch" sends ARP requests for it
to see which nodes answer.
"""

from __future__ import annotations

import subprocess
import sys
from contextlib import contextmanager
from ipaddress import IPv4Address, IPv4Interface, IPv6Address
from typing import TYPE_CHECKING

from attrs import define, field

from kubevip_lab._network.host import IPV6_SUBNET
from kubevip_lab._network.network import SUBNET, Network, open_network

if TYPE_CHECKING:
    from collections.abc import Callable, Generator

    from kubevip_lab._network.daemon import Daemon
    from kubevip_lab._network.host import Host
    from kubevip_lab._network.subject import Subject

VIP = SUBNET[100]
IPV6_VIP = IPV6_SUBNET[100]
VIP_PORT = 80
BACKEND_PORT = 8080
CLIENT = "client"
ARP_PROBE_HOST = "watch"
_FIRST_NODE = 11
_FIRST_BACKEND = 21
_OTHER_ADDRESSES = 32  # one bit of the address: .11 becomes .43, and .43 becomes .11


@define
class Plan:
    """Describes the lab to build: the names and addresses of the hosts, and these options.

    - `more_vips`: further virtual IPs, without load balancers (native format only). Each has its own group, unless
      `is_one_group` is set.
    - `uses_br_netfilter`: the switch passes frames through the packet filter, as on a machine that runs Docker.
    - `serves_on_nodes`: every node runs a web server, for a subject that has no load balancer.
    - `is_load`: the backends are part of the load, and run at normal priority.
    - `services`: the number of Kubernetes Services to serve. Each has its own address, and with `balances_services` a
      listener.
    - `observers`: the reporting plugins that the nodes run, such as "metrics", with their defaults.
    - `follows_nginx`: a health check ties the address to an nginx on each node.
    - `uses_vrrp`: kubevip elects by VRRP, and keepalived uses the same advertisement interval.
    - `is_routed`: the nodes announce by BGP to a router between them and the client.
    - `more_balancers`: further load balancers, as lines of the native format.
    - `has_ipv6`: the backends also have IPv6 addresses.
    - `has_second_device`: each group also has an address on a second interface of the nodes.
    """

    nodes: dict[str, IPv4Address]
    backends: dict[str, IPv4Address]
    vip: IPv4Address | IPv6Address = VIP
    more_vips: tuple[IPv4Address | IPv6Address, ...] = ()
    uses_br_netfilter: bool = False
    is_one_group: bool = False
    serves_on_nodes: bool = False
    is_load: bool = False
    services: int = 0
    balances_services: bool = False
    observers: tuple[str, ...] = ()
    follows_nginx: bool = False
    uses_vrrp: bool = False
    is_routed: bool = False
    more_balancers: tuple[str, ...] = ()
    has_ipv6: bool = False
    has_second_device: bool = False


def plan(
    nodes: int = 3, backends: int = 3, *, vips: int = 1, serves_on_nodes: bool = False, is_load: bool = False
) -> Plan:
    """Return a plan with nodes n1, n2... from address .11, backends b1, b2... from .21, and virtual IPs from .100.

    There can be at most 10 nodes and 10 backends.
    """
    return Plan(
        nodes={f"n{index + 1}": SUBNET[_FIRST_NODE + index] for index in range(nodes)},
        backends={f"b{index + 1}": SUBNET[_FIRST_BACKEND + index] for index in range(backends)},
        more_vips=tuple(VIP + index for index in range(1, vips)),
        serves_on_nodes=serves_on_nodes,
        is_load=is_load,
    )


def second_address(group: int) -> IPv4Interface:
    """Return the virtual IP that the group with this number has on the second interface, with its own subnet."""
    return IPv4Interface(f"10.79.{group}.1/24")


def other_address(address: IPv4Address) -> IPv4Address:
    """Return the address to which a node can change. No other host has it."""
    return IPv4Address(int(address) ^ _OTHER_ADDRESSES)


@define
class Lab:
    """A running test network, with the program under test (`subject`) on its nodes. Created by `open_lab`."""

    network: Network
    nodes: tuple[str, ...]
    backends: tuple[str, ...]
    subject: Subject
    web_servers: dict[str, Daemon] = field(factory=dict[str, "Daemon"])

    @property
    def client(self) -> Host:
        """The host that uses the virtual IP."""
        return self.network.hosts[CLIENT]

    @property
    def arp_probe_host(self) -> Host:
        """The host that sends ARP probes. Probes from the client would refresh the client's neighbour table."""
        return self.network.hosts[ARP_PROBE_HOST]

    def add_spare(self) -> str:
        """Add a host for one more node, with a second interface and no daemon. Return its name."""
        name = f"n{len(self.nodes) + 1}"
        self.network.add_host(name, SUBNET[_FIRST_NODE + len(self.nodes)])
        self.network.add_second_device(name)
        self.nodes = (*self.nodes, name)
        return name

    def node_of(self, mac: str) -> str | None:
        """Return the host whose hardware address, in hex without colons, is `mac`."""
        return self.network.host_of(":".join(mac[start : start + 2] for start in range(0, 12, 2)))


@contextmanager
def open_lab(layout: Plan, make_subject: Callable[[Network, Plan], Subject]) -> Generator[Lab]:
    """Build the network, start the backends, then start the subject on every node. Kill everything on exit.

    Call this only inside a sandbox (`sandbox.call`).
    """
    with open_network(uses_br_netfilter=layout.uses_br_netfilter) as network:
        for name, address in layout.nodes.items():
            network.add_host(name, address)
            if layout.has_second_device:
                network.add_second_device(name)
        for name, address in {CLIENT: SUBNET[2], ARP_PROBE_HOST: SUBNET[3], **layout.backends}.items():
            network.add_host(name, address)
        if layout.has_second_device:
            network.add_second_device(ARP_PROBE_HOST)
        if layout.vip.version == 6 or layout.has_ipv6:
            for name in (*layout.nodes, CLIENT, *layout.backends):
                network.add_ipv6(name)
        subject = make_subject(network, layout)
        backends: list[subprocess.Popen[bytes]] = []
        try:
            servers = [(name, str(address), BACKEND_PORT) for name, address in layout.backends.items()]
            servers += [(name, "0.0.0.0", VIP_PORT) for name in layout.nodes if layout.serves_on_nodes]
            for name, listen_address, port in servers:
                arguments = [
                    sys.executable,
                    "-P",
                    "-m",
                    "kubevip_lab._programs.backend",
                    name,
                    listen_address,
                    str(port),
                ]
                if layout.is_load:
                    arguments.append("load")
                backends.append(network.hosts[name].start(arguments))
            for daemon in subject.daemons.values():
                daemon.start()
            yield Lab(network=network, nodes=tuple(layout.nodes), backends=tuple(layout.backends), subject=subject)
        finally:
            for backend in backends:
                backend.kill()
                backend.wait()
            for daemon in subject.daemons.values():
                daemon.kill()
