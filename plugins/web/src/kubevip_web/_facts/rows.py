"""Reads rows of the status, and completes addresses and load balancers with the history and the visitor's filter."""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import frozen

from kubevip.status import items, number, part, rows, text

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from kubevip_web._facts.history import Led

    Row = Mapping[str, object]


@frozen(kw_only=True)
class Address:
    """A virtual IP. `since` is a wall-clock time; `is_older`: it is held by `holder` at least that long."""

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
    """A load balancer as it listens on a node; `servers` are the shown backends, the down ones first."""

    node: str
    listener: Row
    samples: Sequence[int]
    servers: Sequence[Row]
    up: int
    count: int


def address(vip: Row, led: Led | None, node: str) -> Address:
    """Read a virtual IP: from the row of its holder, or from that of another node, which knows less.

    :param led: this node's record of its group's leader.
    """
    holder, is_from_holder = text(vip, "holder"), bool(vip.get("is_held"))
    since, is_older = number(vip, "held_since") if is_from_holder else None, False
    if since is None and led is not None and led.holder == holder:
        since, is_older = led.since, led.is_older
    outage = part(vip if is_from_holder else {}, "last_outage")
    return Address(
        name=text(vip, "name"),
        address=text(vip, "address"),
        group=text(vip, "group"),
        holder=holder,
        is_here=bool(holder) and holder == node,
        since=since,
        is_older=is_older,
        why=text(vip, "why") if is_from_holder else "",
        outage_ms=numbers(outage, "parts"),
        outage_total_ms=number(outage, "milliseconds"),
        trouble=text(part(vip, "health"), "reason"),
    )


def balancer(node: str, listener: Row, samples: Sequence[int], fits: Callable[..., bool], most: int) -> Balancer:
    """Read a listener of `node`, with at most so many of its backends, the down ones first."""
    name, on, servers = text(listener, "name"), text(listener, "on"), rows(listener, "backends")
    wanted = [it for it in servers if fits(name, on, text(it, "name"))] or servers
    shown = sorted(wanted, key=is_up)[:most]
    return Balancer(
        node=node, listener=listener, samples=samples, servers=shown, up=sum(map(is_up, servers)), count=len(servers)
    )


def is_up(backend: Row) -> bool:
    """Return whether a backend is up."""
    return backend.get("is_up") is True


def is_heard(member: Row) -> bool:
    """Return whether this node hears a member of an election."""
    return text(member, "state") not in ("", "unreachable", "unknown")


def numbers(table: Row, key: str) -> tuple[float, ...]:
    """Return the numbers of a list."""
    return tuple(float(it) for it in items(table, key) if isinstance(it, int | float))


def integer(table: Row, key: str) -> int:
    """Return a count; 0 if it is unknown."""
    return int(number(table, key) or 0)
