"""Finds programs that occupy the ports of load balancers, for `kubevip doctor`.

Each proxy plugin calls `examine` with an `Outlook`, which has the load balancers of that proxy, the virtual IPs, and
the daemon's status if the daemon runs.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from anyio import to_thread

from kubevip import Finding
from kubevip.status import list_some
from kubevip_dataplane._control.port_owner import find_holder as find_holder

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from kubevip import IPAddress, LoadBalancer, Outlook

#: The maximum number of free ports that are listed. The rest are only counted.
MOST_LISTED = 8


async def examine(outlook: Outlook) -> Sequence[Finding]:
    """Report programs that occupy the ports of load balancers.

    Skipped if the daemon runs, which reports that itself.
    """
    if outlook.status is not None:
        return ()
    return await to_thread.run_sync(lambda: list(_examine_ports(outlook)))


def _examine_ports(outlook: Outlook) -> Iterator[Finding]:
    free: list[str] = []
    for balancer in outlook.load_balancers:
        occupant = _find_occupant(balancer, outlook)
        if occupant:
            yield Finding(
                fact=f"port {balancer.port} of load balancer {balancer.name!r} is taken: {occupant}",
                consequence="this node does not listen there; others hold the address, if they can",
                remedy="stop that program, make it listen on its own address, or choose another port",
            )
        else:
            free.append(str(balancer.port))
    if free:
        yield Finding(fact=f"no other program uses port {list_some(free, MOST_LISTED)}")


def _find_occupant(balancer: LoadBalancer, outlook: Outlook) -> str:
    """Describe the process that listens on an address and port of `balancer`; "" if there is none."""
    bound = [vip.socket_address for vip in outlook.vips if vip.name in balancer.bind_to]
    addresses: list[IPAddress | None] = [*bound] or [balancer.own_address]
    return next(filter(None, (find_holder(address, balancer.port) for address in addresses)), "")
