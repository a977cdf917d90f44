"""Builds the rows for addresses and load balancers from the status, the history and the user's filter."""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import frozen

from kubevip.status import OutageRow

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from kubevip.status import BackendRow, ListenerRow, VipRow
    from kubevip_web._facts.history import Led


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
    why: str
    outage_ms: tuple[float, ...]
    outage_total_ms: float | None
    trouble: str
    is_shared: bool = False
    """Whether every fit node holds it; `holder` is then this node, or empty."""


@frozen(kw_only=True)
class Balancer:
    """The row of a load balancer on one node. `servers` are the backends shown. `up` of `count` expected are up."""

    node: str
    listener: ListenerRow
    samples: Sequence[int]
    servers: Sequence[BackendRow]
    up: int
    count: int


def address(vip: VipRow, led: Led | None, node: str) -> Address:
    """Build the row of a virtual IP. `vip` has full details only if it comes from the holder.

    :param led: this node's record of the group's holder.
    """
    holder = vip.holder or ""
    since = vip.held_since if vip.is_held else None
    is_older = False
    if since is None and led is not None and led.holder == holder:
        since = led.since
        is_older = led.is_older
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
        trouble=vip.health.reason,
    )


def balancer(
    node: str, listener: ListenerRow, samples: Sequence[int], fits: Callable[..., bool], most: int
) -> Balancer:
    """Build a listener's row with up to `most` backends. If too few are up, list the down backends first."""
    servers = listener.backends
    wanted = [it for it in servers if fits(listener.name, listener.on, it.name)] or servers
    up, count = listener.count_backends()
    shown = sorted(wanted, key=lambda it: it.is_up == (up < count))[:most]
    return Balancer(node=node, listener=listener, samples=samples, servers=shown, up=up, count=count)
