"""The values by which plugins report their health to the core.

An announcer (which makes a virtual IP reachable) or an agent (a background task) reports a `Health`. A proxy reports a
`ListenerHealth` for each listening socket. The core shows both in the status. It also derives this node's fitness from
them: the number from 0 to 100 by which elections choose the node that holds an address.
"""

from __future__ import annotations

import enum
from typing import TYPE_CHECKING, ClassVar

from attrs import frozen

from kubevip._contract.toolbox.latencies import BOUNDS_SECONDS

if TYPE_CHECKING:
    from kubevip._contract.desired import Backend


class Level(enum.IntEnum):
    """A level of health. Its number is the highest fitness that a node can have while a component is at this level."""

    FAILED = 0
    DEGRADED = 50
    GOOD = 100


@frozen(kw_only=True)
class Health:
    """The health of an announcer or agent; `reason` is one line for people, empty when nothing is wrong."""

    level: Level = Level.GOOD
    reason: str = ""
    is_in_use: bool = False
    """Whether the cause is that another machine, program or instance has the address."""
    shortfall: float = 0.0
    """The share of an address's clients, 0 to 1, that would not reach this node. An announcer reports it on standby,
    too, so that elections can compare it."""
    settle_seconds: float = 0.0
    """How much later other nodes may notice the same fault. The holder lowers its fitness only after this delay."""


@frozen(kw_only=True)
class RequestCounts:
    """The HTTP requests that were answered since a listener began to listen.

    A request's latency lasts from the end of its headers to the headers of the response.
    """

    BOUNDS_SECONDS: ClassVar[tuple[float, ...]] = BOUNDS_SECONDS

    by_class: tuple[int, ...] = (0,) * 5
    """Responses with a status of 1xx (switched protocols), 2xx, 3xx, 4xx and 5xx."""
    by_latency: tuple[int, ...] = (0,) * (len(BOUNDS_SECONDS) + 1)
    """Responses by the first of `BOUNDS_SECONDS` that their latency does not exceed; last, all slower ones."""
    sum_seconds: float = 0.0
    """The sum of all latencies."""


@frozen(kw_only=True)
class BackendHealth:
    """The health of one backend; `reason` says why it is down, `since` from when on (wall-clock seconds, for people).

    `connections` counts the open connections, and `accepted` all connections since the listener listens.
    `transferred_bytes` counts their bytes in both directions, and `requests` the answered requests. Each is None if the
    proxy does not count it.
    """

    backend: Backend
    is_up: bool = True
    reason: str = ""
    since: float | None = None
    connections: int | None = None
    accepted: int | None = None
    transferred_bytes: int | None = None
    requests: RequestCounts | None = None


@frozen(kw_only=True)
class RouteHealth:
    """One route of a listener: its number of backends (0: it answers by itself), and of those that take clients."""

    name: str
    backends: int = 0
    backends_up: int = 0
    requests: RequestCounts | None = None


@frozen(kw_only=True)
class ListenerHealth:
    """The health of a listener: its open connections (a count), its backends, and its problem (empty: none).

    Of the connections, `waiting` wait until a backend has room for them. `accepted` counts all connections since it
    listens, `connect_errors` the attempts to connect to a backend that failed. `requests` includes the requests that
    the proxy answered itself; None: it does not read HTTP. `warning` is a fault that no client notices yet.

    `is_broken` means that the cause of `problem` is local, such as workers that keep crashing, so another node would do
    better. The node is then unfit for the group of a bound listener, or for all groups if the listener is unbound. A
    listener on standby reports this, too. `is_unusable` means that the listener refuses every client, and that other
    nodes know in advance whether their listeners would. `shortfall` is similar, but gives the share of routes, from 0
    to 1, that refuse their clients.
    """

    connections: int = 0
    waiting: int = 0
    backends: tuple[BackendHealth, ...] = ()
    problem: str = ""
    accepted: int = 0
    connect_errors: int = 0
    is_broken: bool = False
    is_unusable: bool = False
    requests: RequestCounts | None = None
    routes: tuple[RouteHealth, ...] = ()
    warning: str = ""
    shortfall: float = 0.0
