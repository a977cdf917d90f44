"""The rows of the tables, as values, and how they are read from the rows of the status."""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import frozen

from kubevip.status import items, number, part, rows, text

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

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
class Member:
    """A machine that takes part in an election; `heard_ms` and `round_trip_ms` are unknown of this node itself."""

    election: str
    name: str
    address: str
    state: str
    is_heard: bool
    is_this: bool
    heard_ms: float | None
    round_trip_ms: float | None
    version: str
    trouble: str


@frozen(kw_only=True)
class Router:
    """A BGP peer of this node; `since` is the wall-clock time of its last change, `bfd` "" where there is none."""

    name: str
    address: str
    asn: str
    state: str
    since: float | None
    bfd: str
    routes_sent: int
    trouble: str


@frozen(kw_only=True)
class Requests:
    """The HTTP requests that a listener or a backend has answered: counts by class of status, and the mean latency."""

    count: int
    by_class: tuple[tuple[str, int], ...]
    mean_ms: float


@frozen(kw_only=True)
class Server:
    """A backend; `since` is the wall-clock time from which on it is down."""

    name: str
    is_up: bool
    reason: str
    since: float | None
    is_drained: bool
    requests: Requests | None


@frozen(kw_only=True)
class Balancer:
    """A load balancer as it listens on a node; `servers` are the shown backends, the down ones first."""

    node: str
    name: str
    on: str
    proxy: str
    is_listening: bool
    connections: int
    waiting: int
    accepted: int
    connect_errors: int
    requests: Requests | None
    samples: tuple[int, ...]
    servers: tuple[Server, ...]
    up: int
    count: int
    trouble: str


@frozen(kw_only=True)
class Service:
    """A service or an agent that this node consists of."""

    kind: str
    name: str
    provider: str
    state: str
    is_well: bool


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


def member(election: Row, row: Row, node: str) -> Member:
    """Read a member of an election."""
    state = text(row, "state")
    return Member(
        election=text(election, "name"),
        name=text(row, "name"),
        address=text(row, "address"),
        state=f"{state}, witness" if row.get("is_witness") is True else state,
        is_heard=state not in ("", "unreachable", "unknown"),
        is_this=text(row, "name") == node,
        heard_ms=number(row, "heard_ms"),
        round_trip_ms=number(row, "rtt_ms"),
        version=text(row, "version"),
        trouble=text(row, "problem"),
    )


def router(row: Row) -> Router:
    """Read a BGP peer."""
    return Router(
        name=text(row, "name"),
        address=text(row, "address"),
        asn=text(row, "asn"),
        state=text(row, "state"),
        since=number(row, "since"),
        bfd=text(row, "bfd"),
        routes_sent=_count(row, "routes_sent"),
        trouble=text(row, "problem"),
    )


def balancer(node: str, listener: Row, samples: tuple[int, ...], fits: Callable[..., bool], most: int) -> Balancer:
    """Read a listener of `node`, with at most so many of its backends, the down ones first."""
    name, on = text(listener, "name"), text(listener, "on")
    servers = [
        Server(
            name=text(it, "name"),
            is_up=it.get("is_up") is True,
            reason=text(it, "reason"),
            since=number(it, "since"),
            is_drained=number(it, "weight") == 0,
            requests=_requests(it),
        )
        for it in rows(listener, "backends")
    ]
    wanted = [it for it in servers if fits(name, on, it.name)] or servers
    return Balancer(
        node=node,
        name=name,
        on=on,
        proxy=text(listener, "proxy"),
        is_listening=bool(listener.get("is_listening")),
        connections=_count(listener, "connections"),
        waiting=_count(listener, "waiting"),
        accepted=_count(listener, "accepted"),
        connect_errors=_count(listener, "connect_errors"),
        requests=_requests(listener),
        samples=samples,
        servers=tuple(sorted(wanted, key=lambda it: it.is_up)[:most]),
        up=sum(it.is_up for it in servers),
        count=len(servers),
        trouble=text(listener, "problem"),
    )


def service(row: Row) -> Service:
    """Read a service or an agent."""
    state = text(row, "state")
    return Service(
        kind=text(row, "kind"),
        name=text(row, "name"),
        provider=text(row, "provider"),
        state=state,
        is_well=state in ("open", "running"),
    )


def numbers(table: Row, key: str) -> tuple[float, ...]:
    """Return the numbers of a list."""
    return tuple(float(it) for it in items(table, key) if isinstance(it, int | float))


def _requests(row: Row) -> Requests | None:
    requests = part(row, "requests")
    if not (count := _count(requests, "count")):
        return None
    classes, seconds = part(requests, "by_class"), number(part(requests, "latency"), "sum_seconds") or 0.0
    by_class = tuple((code, _count(classes, code)) for code in classes if _count(classes, code))
    return Requests(count=count, by_class=by_class, mean_ms=1000 * seconds / count)


def _count(table: Row, key: str) -> int:
    return int(number(table, key) or 0)
