"""The values by which plugins report their health to the core.

An announcer or an agent reports a `Health`. A proxy reports a `ListenerHealth` for each listening socket. The core
shows both in the status. It also derives this node's fitness from them.
"""

from __future__ import annotations

import enum
from typing import TYPE_CHECKING, ClassVar

from attrs import frozen

from kubevip._contract.toolbox.latencies import BOUNDS_SECONDS

if TYPE_CHECKING:
    from kubevip._contract.desired import Backend


class Level(enum.IntEnum):
    """The level of health of a component, such as an address or a listener.

    Each level has a number, which limits the node's fitness: while a component is `DEGRADED`, for example, the fitness
    is at most 50. There is one exception: if one address is at the level `FAILED` while other addresses of its group
    work, the node's fitness drops to 50 or less, but not to 0.
    """

    FAILED = 0
    DEGRADED = 50
    GOOD = 100


@frozen(kw_only=True)
class Health:
    """The health of an announcer or agent; `reason` is one line for people, empty when nothing is wrong."""

    level: Level = Level.GOOD
    reason: str = ""
    is_in_use: bool = False
    """Whether the problem is that another machine, program or kubevip instance already has the address."""
    shortfall: float = 0.0
    """The share of an address's clients, from 0 to 1, that would not reach this node.

    An announcer also reports the share while this node does not hold the address, so that elections can compare the
    nodes.
    """
    settle_seconds: float = 0.0
    """How much later than this node the other nodes may notice the same fault.

    The holder of a group waits for `settle_seconds` before it lowers its fitness. If the fault affects all nodes, the
    other nodes have lowered their own fitness by then, so the group does not move to a node that has the same fault.
    """
    down_reason: str = ""
    """For an address that this node does not hold: how the announcer knows that no other node answers for it.

    The status then names no holder, whatever the election says. `down_reason` does not change this node's fitness.
    """


@frozen(kw_only=True)
class RequestCounts:
    """The HTTP requests that were answered since a listener began to listen.

    The latency of a request is the time from the end of the request's headers to the headers of the response.
    """

    BOUNDS_SECONDS: ClassVar[tuple[float, ...]] = BOUNDS_SECONDS

    by_class: tuple[int, ...] = (0,) * 5
    """The number of responses in each class of status: 1xx (switched protocols), 2xx, 3xx, 4xx and 5xx."""
    by_latency: tuple[int, ...] = (0,) * (len(BOUNDS_SECONDS) + 1)
    """The number of responses in each latency bucket. `BOUNDS_SECONDS` has the upper bounds of the buckets.

    A response counts only in the first bucket whose bound its latency does not exceed. One extra bucket at the end
    counts the responses that exceed all bounds.
    """
    sum_seconds: float = 0.0
    """The sum of all latencies."""


@frozen(kw_only=True)
class BackendHealth:
    """The health and the traffic counters of one backend. A counter is None if the proxy does not keep it."""

    backend: Backend
    is_up: bool = True
    reason: str = ""
    """Why the backend is down."""
    since: float | None = None
    """Since when the backend has been down, in wall-clock seconds. The time is only shown to people."""
    connections: int | None = None
    """The number of open connections to the backend."""
    accepted: int | None = None
    """The number of all connections to the backend since the listener began to listen."""
    transferred_bytes: int | None = None
    """The bytes that the backend's connections have carried, in both directions together."""
    requests: RequestCounts | None = None
    """The HTTP requests that the backend has answered."""
    is_checked: bool = True
    """Whether a health check tests the backend. If false, `is_up` only means that no failure is known."""


@frozen(kw_only=True)
class RouteHealth:
    """The health of one route of a listener."""

    name: str
    backends: int = 0
    """The number of the route's backends. It is 0 for a route whose requests the proxy answers itself."""
    backends_up: int = 0
    """How many of the route's backends can take clients."""
    requests: RequestCounts | None = None
    backend_names: tuple[str, ...] = ()
    """The route's backends, each as `str(backend)`."""


@frozen(kw_only=True)
class ListenerHealth:
    """The health and the traffic counters of a listener, which a proxy reports to the core."""

    connections: int = 0
    """The number of open connections."""
    waiting: int = 0
    """How many of the open connections are waiting until a backend has room for them."""
    backends: tuple[BackendHealth, ...] = ()
    problem: str = ""
    """A description of the listener's problem; empty if the listener has no problem."""
    accepted: int = 0
    """The number of all connections since the listener began to listen."""
    connect_errors: int = 0
    """The number of failed attempts to connect to a backend."""
    is_broken: bool = False
    """Whether the cause of `problem` is on this node, such as workers that keep crashing.

    If `is_broken` is true, the core marks this node as unfit, because another node would serve the clients better. If
    the listener is on a virtual IP, the node is unfit for the group of that address. Otherwise the node is unfit for
    all groups. A proxy also reports `is_broken` for a listener that is on standby and does not listen yet.
    """
    is_unusable: bool = False
    """Whether the listener refuses every client, for example because all its backends are down.

    `is_unusable` lowers this node's fitness, which elections compare between the nodes. Set it only for a fault that
    a standby node can detect too. If a standby node had the same fault without noticing it, that node would report
    itself as healthy, and the group would move there for nothing.
    """
    requests: RequestCounts | None = None
    """The answered HTTP requests, including those that the proxy answered itself; None if it does not read HTTP."""
    routes: tuple[RouteHealth, ...] = ()
    warning: str = ""
    """A fault that does not affect any client yet; empty if there is none."""
    shortfall: float = 0.0
    """The share of the listener's routes, from 0 to 1, that refuse their clients.

    `shortfall` lowers this node's fitness as `is_unusable` does, but for a fault that affects only some routes.
    """
