"""Plans the load balancers of `kubevip lab chaos`, and checks from the client's side that the cluster serves.

The cluster serves if exactly one node answers ARP for each virtual IP, and each load balancer returns a page from one
of its backends. A `Plan` describes the hosts and addresses of the test network.
"""

from __future__ import annotations

import socket
from typing import TYPE_CHECKING

from attrs import frozen

from kubevip_lab._network.lab import BACKEND_PORT, VIP_PORT
from kubevip_lab._subjects.kubevip import group_name

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable
    from ipaddress import IPv4Address

    from kubevip_lab._network.host import Host
    from kubevip_lab._network.lab import Plan
    from kubevip_lab._watch.arp_monitor import ArpMonitor

_KINDS = ("type: tcp", "type: http", "type: tcp, proxy: nft")
_REQUEST = b"GET / HTTP/1.1\r\nHost: lab\r\nConnection: close\r\n\r\n"
_REQUEST_SECONDS = 1.0


@frozen(kw_only=True)
class Balancer:
    """A load balancer of the test cluster."""

    name: str
    kind: str  # its keys `type` and `proxy`, as YAML
    address: int  # the index of its virtual IP, from 0
    port: int
    backends: tuple[str, ...]

    def write(self, plan: Plan) -> str:
        """Return the load balancer as a line of the native format."""
        backends = ", ".join(f"{{address: {plan.backends[name]}, port: {BACKEND_PORT}}}" for name in self.backends)
        where = f"port: {self.port}, bindTo: [{group_name(self.address)}]"
        return f"- {{name: {self.name}, {self.kind}, {where}, backends: [{backends}]}}"


def plan_balancers(plan: Plan) -> list[Balancer]:
    """Return a load balancer for each address, cycling through the kinds. The first is in every lab configuration."""
    return [
        Balancer(
            name=group_name(number),
            kind=_KINDS[number % len(_KINDS)],
            address=number,
            port=VIP_PORT,
            backends=tuple(plan.backends),
        )
        for number in range(1 + len(plan.more_vips) if plan.backends else 0)
    ]


def plan_edit(plan: Plan, number: int, address: int) -> Balancer:
    """Return the load balancer that round `number` adds. Its new port shows whether a node applied the edit."""
    backends = tuple(plan.backends)
    return Balancer(
        name="edited",
        kind=_KINDS[number % len(_KINDS)],
        address=address,
        port=1000 + number % 1000,
        backends=(backends[number % len(backends)],),
    )


def find_unanswered(monitor: ArpMonitor, balancers: Iterable[Balancer], nodes: Collection[str]) -> str:
    """Return what does not answer; "" if one of `nodes` answers for each address, and each load balancer serves."""
    for vip in (*monitor.vips, *monitor.second_vips):
        holders = monitor.find_holders(vip)
        if not holders:
            return f"no node answers for {vip}"
        if len(holders) > 1 or holders[0] not in nodes:
            return f"{vip} is held by {' and '.join(holders)}, and should be held by one of {', '.join(nodes)}"
    for balancer in balancers:
        vip = monitor.vips[balancer.address]
        what = f"load balancer {balancer.name} on {vip}:{balancer.port}"
        try:
            backend = _request_page(monitor.lab.client, vip, balancer.port)
        except OSError as error:
            return f"{what} does not answer: {error.strerror or error}"
        if backend not in balancer.backends:
            return f"{what} answers {backend!r}, and its backends are {', '.join(balancer.backends)}"
    return ""


def _request_page(client: Host, address: IPv4Address, port: int) -> str:
    """Return the body of the answer, in which a backend names itself."""
    with client.entered():
        connection = socket.socket()
    with connection:
        connection.settimeout(_REQUEST_SECONDS)
        connection.connect((str(address), port))
        connection.sendall(_REQUEST)
        with connection.makefile("rb") as answer:
            return answer.read().partition(b"\r\n\r\n")[2].decode(errors="replace").strip()
