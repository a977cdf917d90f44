"""Builds the rows of the status page's two main tables: virtual IPs and load balancers.

A listener is a load balancer's socket on one node.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import frozen

from kubevip.status import OutageRow

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from kubevip.status import BackendRow, ListenerRow, VipRow
    from kubevip_web._facts.history import Holding


@frozen(kw_only=True)
class Address:
    """The row of a virtual IP. `since` is a wall-clock time. `is_older` means that `holder` held it earlier too."""

    name: str
    address: str
    group: str
    holder: str
    is_here: bool
    since: float | None
    is_older: bool
    why: str  # why the holder got the address
    outage_ms: tuple[float, ...]  # the duration of each phase of the last outage
    outage_total_ms: float | None
    trouble: str  # why the address is unhealthy, or ""
    is_shared: bool = False
    """Whether all healthy nodes hold the address at once (anycast). `holder` is then this node, or empty."""


@frozen(kw_only=True)
class Balancer:
    """The row of a load balancer on one node. `servers` are the backends shown. `up` of `count` expected are up."""

    node: str
    listener: ListenerRow
    samples: Sequence[int]
    servers: Sequence[BackendRow]
    up: int
    count: int


def address(vip: VipRow, holding: Holding | None, node: str) -> Address:
    """Build the row of a virtual IP. `vip` has full details only if it comes from the holder.

    :param holding: this node's record of the group's holder.
    """
    holder = vip.holder or ""
    since = vip.held_since if vip.is_held else None
    is_older = False
    if since is None and holding is not None and holding.holder == holder:
        since = holding.since
        is_older = holding.is_older
    outage = vip.last_outage if vip.is_held and vip.last_outage else OutageRow()
    return Address(
        name=vip.name,
        address=vip.address,
        group=vip.group,
        holder=holder,
        is_here=bool(holder) and holder == node,
        since=since,
        is_older=is_older,
        why=vip.why if vip.is_held else "",
        outage_ms=outage.parts,
        outage_total_ms=outage.milliseconds,
        trouble=vip.health.down_reason or vip.health.reason,
    )


def balancer(
    node: str, listener: ListenerRow, samples: Sequence[int], matches: Callable[..., bool], max_backends: int
) -> Balancer:
    """Build a listener's row with up to `max_backends` backends. If too few are up, list the down backends first."""
    servers = listener.backends
    matching = [it for it in servers if matches(listener.name, listener.on, it.name, it.host or "")] or servers
    up, count = listener.count_backends()
    is_degraded = up < count
    shown = sorted(matching, key=lambda it: it.is_up == is_degraded)[:max_backends]  # False sorts first
    return Balancer(node=node, listener=listener, samples=samples, servers=shown, up=up, count=count)
