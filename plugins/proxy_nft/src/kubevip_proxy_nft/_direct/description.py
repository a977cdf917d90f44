"""Tells `kubevip check` and `kubevip plan` what load balancers with direct server return (DSR) need.

With DSR, backends reply to clients directly, so each backend needs the virtual IP itself. An `Outlook` has this
machine's interfaces, load balancers and virtual IPs. Its `asker` says who is calling: the "daemon", a command on this
"node", or a command "elsewhere". The *openings* of a `Description` are the ports that a firewall must let in.
"""

from __future__ import annotations

from contextlib import suppress
from ipaddress import ip_address
from typing import TYPE_CHECKING

from attrs import evolve

from kubevip import Description, Severity
from kubevip_dataplane.description import describe
from kubevip_proxy_nft._config import is_direct

if TYPE_CHECKING:
    from collections.abc import Iterator

    from kubevip import LoadBalancer, Outlook, Problem


def describe_direct(outlook: Outlook) -> Description:
    """Describe all load balancers of the proxy, and add the needs of those with DSR."""
    described = describe("kernel", outlook)
    direct = [it for it in outlook.load_balancers if is_direct(it)]
    if not direct:
        return described
    translated = evolve(outlook, load_balancers=tuple(it for it in outlook.load_balancers if not is_direct(it)))
    others = describe("kernel", translated)  # DSR handles its packets before the firewall's input chain
    leaving = (f"out {it.port}/{it.protocol} of {it.name!r}, untracked, from any client" for it in direct)
    return evolve(
        described,
        openings=others.openings,
        firewall=(*others.firewall, *leaving),
        lines=(*described.lines, *(line for it in direct for line in _list_needs(it, outlook))),
        problems=(*described.problems, *(problem for it in direct for problem in _validate(it, outlook))),
    )


def _list_needs(balancer: LoadBalancer, outlook: Outlook) -> Iterator[str]:
    addresses = [vip.address for vip in outlook.vips if vip.name in balancer.bind_to]
    yield f"{balancer.name!r} uses direct server return: let each backend listen on all addresses, and run there"
    if any(it.version == 4 for it in addresses):
        yield "  sysctl -w net.ipv4.conf.all.arp_ignore=1 net.ipv4.conf.all.arp_announce=2"
    for address in addresses:
        yield f"  ip address add {address}/{address.max_prefixlen} dev lo"


def _validate(balancer: LoadBalancer, outlook: Outlook) -> Iterator[Problem]:
    places = balancer.places
    machine = outlook.machine
    if not balancer.bind_to:
        yield places.problem("direct server return needs an address that backends can have: name virtual IPs", "bindTo")
    for index, backend in enumerate(balancer.backends):
        if backend.port != balancer.port:
            message = (
                f"direct server return keeps the port: let the backend listen on {balancer.port}, or leave `direct` out"
            )
            yield places.problem(message, "backends", index)
        with suppress(ValueError):  # the backend is a host name, which is not checked here
            address = ip_address(backend.address)
            is_near = any(machine.has_subnet_for(address, it.name) for it in machine.interfaces)
            if outlook.asker != "elsewhere" and not is_near and not machine.device_of(address):
                message = f"{address} is in no subnet of this node, and direct server return crosses no router"
                # An interface may appear later.
                severity = Severity.WARNING if outlook.asker == "daemon" else Severity.ERROR
                yield places.problem(f"{message}: move it, or leave `direct` out", "backends", index, severity=severity)
