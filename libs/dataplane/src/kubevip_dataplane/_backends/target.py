"""One backend as a worker process knows it: its address, its health and its counters.

The control process sends the backends in messages, and `Target.parse` reads them. A backend can be down for two
independent reasons. `illness` is the result of the active health check, which the control process reports. `reason` is
passive health: this worker's last connection to the backend failed.
"""

from __future__ import annotations

import socket
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence


class Target:
    """One backend, with its last known health. Compared by identity; `key` identifies the backend."""

    __slots__ = (
        "accepted",
        "address",
        "aliases",
        "closes_when_down",
        "connections",
        "down_since",
        "down_until",
        "family",
        "illness",
        "is_asked",
        "is_backup",
        "is_drained",
        "is_encrypted",
        "is_refusing",
        "is_silent",
        "is_unchecked",
        "key",
        "name",
        "path",
        "reason",
        "transferred_bytes",
        "unanswered",
        "weight",
    )

    def __init__(
        self, key: str, host: str, port: int, weight: int = 1, *, name: str = "", is_encrypted: bool = False
    ) -> None:
        self.key = key
        self.address = (host, port)
        self.name = name or host
        """The name that the backend's certificate has to contain: the host as it was configured."""
        self.is_encrypted = is_encrypted
        self.aliases: Sequence[str] = ()
        """The configured backends, as "NAME:PORT", whose address this is."""
        self.path = b""
        """The path of the backend's URL without a trailing slash. It is prepended to the path of each request."""
        self.connections = 0
        """The clients that the backend serves now, in this process."""
        self.accepted = self.transferred_bytes = 0
        """The connections that it accepted from this process, and their bytes in both directions."""
        self.is_backup = False
        """Whether the backend is used only while no other one is up."""
        self.illness = ""
        """Why the backend failed its active health check; empty if it passed or has no check. An unhealthy backend gets
        no clients."""
        self.closes_when_down = False
        """Whether its connections are reset when it fails its health check."""
        self.is_drained = False
        """Whether the backend has weight 0, but still serves the clients that are bound to it by a sticky session."""
        self.is_unchecked = False
        """Whether its first health check or DNS lookup is under way."""
        self.family = socket.AF_INET6 if ":" in host else socket.AF_INET
        self.weight = weight
        self.reason = ""
        """Why the last connection to the backend failed (passive health); empty if the backend is up."""
        self.unanswered = 0
        """The requests in a row that the backend accepted and left without a response."""
        self.down_since = 0.0
        """After a failed connection: when the first of the failures in a row happened."""
        self.down_until = 0.0
        """After a failed connection: when the backend may be tried again."""
        self.is_refusing = False
        """Whether the failed connection found the port closed, as it is during a restart."""
        self.is_silent = False
        """Whether the failed connection timed out, instead of being refused."""
        self.is_asked = False
        """Whether a trial connection is testing if the backend has recovered."""

    @classmethod
    def parse(cls, wire: Mapping[str, Any]) -> Target:  # Any: JSON
        """Make a target from its form in a message."""
        target = cls(
            str(wire["key"]),
            str(wire["host"]),
            int(wire["port"]),
            int(wire["weight"]),
            name=str(wire["name"]),
            is_encrypted=bool(wire["isEncrypted"]),
        )
        target.illness = str(wire["illness"])
        target.is_backup = bool(wire["isBackup"])
        target.path = str(wire.get("path", "")).encode()
        target.aliases = wire.get("aliases", ())
        target.closes_when_down = bool(wire.get("closesWhenDown"))
        target.is_unchecked = bool(wire.get("isUnchecked"))
        target.is_drained = bool(wire.get("isDrained"))
        return target

    def is_among(self, names: frozenset[str]) -> bool:
        """Return whether `names` has this backend as "HOST:PORT", by its address or by its configured name."""
        return self.key in names or not names.isdisjoint(self.aliases)
