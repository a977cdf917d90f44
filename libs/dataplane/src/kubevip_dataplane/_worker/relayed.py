"""The interfaces between a listener and its clients' connections, and the options that they share.

`BalancedListener`, in a worker process, handles TCP and HTTP connections alike through `Relayed`. It applies the
connect timeout through `Attempt`. `Settings` decodes the JSON options (`wire`) that the control process sends. A
*target* is the worker's record of one backend.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

from kubevip_dataplane._worker.admission.queue import BackendRequester
from kubevip_dataplane._worker.admission.source_ranges import SourceRanges

if TYPE_CHECKING:
    from kubevip_dataplane._backends.target import Target
    from kubevip_dataplane._messages import Message

_NO_BACKENDS = frozenset[str]()


class _Nobody(SourceRanges):
    """Replaces `sourceRanges` if any client can claim an address in them."""

    __slots__ = ()

    def has(self, host: str) -> bool:
        return False


class Settings:
    """The options that every load balancer has, in the form that a worker uses. Durations are in seconds."""

    __slots__ = (
        "backend_limit",
        "closes_when_down",
        "connect_seconds",
        "greeted_by",
        "has_affinity",
        "has_one_backup",
        "idle_seconds",
        "is_least_first",
        "keepalive_seconds",
        "most_connections",
        "routed",
        "slow_start_seconds",
        "source_address",
        "source_ranges",
        "tries",
        "waits_for_restart",
    )

    def __init__(self, wire: Message) -> None:
        self.connect_seconds = float(wire["connectSeconds"])
        self.idle_seconds = float(wire["idleSeconds"])
        self.keepalive_seconds = max(1, round(wire["keepaliveSeconds"]))
        self.tries = int(wire["tries"])
        self.waits_for_restart = bool(wire.get("waitsForRestart"))
        """Whether a client that no backend accepts tries again while a backend may be restarting."""
        self.most_connections = int(wire["mostConnections"])
        """This worker's share of `maxConnections`."""
        self.backend_limit: Message | None = wire.get("backendLimit")
        """The limit per backend, as `kubevip_dataplane.options.BackendLimit.wire` encodes it; None: no limit."""
        self.slow_start_seconds = float(wire.get("slowStartSeconds", 0.0))
        self.has_affinity = bool(wire["clientAffinity"])
        """Whether sticky sessions by client address are on."""
        self.greeted_by = SourceRanges(wire["proxyProtocolFrom"])
        """The networks of proxies whose connections begin with a PROXY header."""
        self.is_least_first = wire["balance"] == "leastConnections"
        """Whether to balance by least connections instead of round robin."""
        self.has_one_backup = wire.get("backups") == "first"
        """Whether only the first backup that is up gets clients, instead of all backups."""
        self.source_address: str | None = wire.get("sourceAddress")
        ranges = wire.get("sourceRanges", ())
        self.source_ranges = _Nobody(ranges) if ranges and wire.get("isSourceForgeable") else SourceRanges(ranges)
        self.closes_when_down = bool(wire.get("closeConnections"))
        """Whether the connections to a backend are reset when it fails its health check."""
        self.routed = _NO_BACKENDS
        """The backends that any route names, as "HOST:PORT"; a proxy that has routes sets it."""


class Attempt(Protocol):
    """A connection that waits for a backend to accept it."""

    started_at: float
    """When the client came, by the loop's clock."""

    deadline: float
    """When the backend must have accepted."""

    def timed_out(self) -> None:
        """Abandon this attempt, which timed out, and try the next backend."""

    def watch_client(self) -> None:
        """Start to watch whether the client disconnects, because connecting to a backend is taking a while."""


class Relayed(BackendRequester, Protocol):
    """The connection of one client."""

    @property
    def target(self) -> Target | None:
        """The backend that the connection uses or tries, if any."""
        raise NotImplementedError

    @property
    def is_up(self) -> bool:
        """Whether the backend accepted the connection."""
        raise NotImplementedError

    def start(self) -> None:
        """Begin to serve the client; the listener has registered the connection."""

    def check_time(self, now: float) -> None:
        """End the connection if one of its timeouts has passed."""

    def redirect(self) -> None:
        """Abandon the current attempt, because its backend was removed, and try the next backend."""

    def close_when_idle(self) -> None:
        """Close the connection after its current exchange, because the listener is closing."""

    def hang_up(self) -> None:
        """Reset the client's side; nothing is relayed any more. `reset` follows."""

    def reset(self) -> None:
        """End the connection with a RST to both sides."""
