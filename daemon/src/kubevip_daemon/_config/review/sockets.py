"""Lists the TCP sockets on which the load balancers of a configuration would listen."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from kubevip_daemon._config.conflicts import transport_of

if TYPE_CHECKING:
    from collections.abc import Iterator

    from kubevip._contract.calls.descriptions import Description, Outlook


class BalancerSocket(NamedTuple):
    """A listening TCP socket of a load balancer. The address "" stands for all addresses."""

    balancer: str
    address: str
    port: int


def list_sockets(outlook: Outlook, description: Description) -> Iterator[BalancerSocket]:
    """Yield the sockets of the load balancers that a proxy has described.

    A proxy that listens on a port asks the firewall to admit it, except on a loopback address. A proxy that forwards
    packets in the kernel does not ask that, and has no socket.
    """
    admitted = {it.port for it in description.openings if it.protocol == "tcp" and not it.is_translated}
    addresses = {vip.name: vip.address for vip in outlook.vips}
    for balancer in outlook.load_balancers:
        own = balancer.own_address
        if transport_of(balancer.protocol) != "tcp" or not (balancer.port in admitted or (own and own.is_loopback)):
            continue
        if not balancer.bind_to:
            yield BalancerSocket(balancer.name, str(own or ""), balancer.port)
        for name in balancer.bind_to:
            if name in addresses:  # the proxy describes each group separately
                yield BalancerSocket(balancer.name, str(addresses[name]), balancer.port)
