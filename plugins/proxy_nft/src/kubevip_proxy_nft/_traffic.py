"""Counts the traffic of each backend of a listener (one balanced port), since the listener began to listen.

The kernel's counters restart when the table is recreated, so this module accumulates them. It does no I/O.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip_dataplane.pool import Traffic
from kubevip_proxy_nft._kernel.counters import FORWARDED

if TYPE_CHECKING:
    from collections.abc import Mapping

    from kubevip_proxy_nft._kernel.counters import Counted


class TrafficCounter:
    """Adds up repeated readings of the counters, by the keys of backends."""

    def __init__(self) -> None:
        self._counts: Mapping[bytes, Counted] = {}
        self._read: dict[bytes, tuple[int, int]] = {}  # by backend: connections and bytes at the last reading
        self._totals: dict[bytes, tuple[int, int]] = {}  # by backend: connections and bytes since the start
        self._open: dict[bytes, int] = {}  # by backend: the open connections
        self.accepted = 0
        """Connections of all backends, removed backends included."""
        self._forwarded = self._not_forwarded = 0
        self.stuck: frozenset[bytes] = frozenset()
        """The backends that were chosen for the latest connections, if none of those connections was forwarded."""

    @property
    def connections(self) -> int:
        """The number of open connections."""
        return sum(self._open.values())

    def add(self, counts: Mapping[bytes, Counted]) -> bool:
        """Record the kernel's counters; return whether they have changed.

        Backends without a counter are gone.
        """
        if counts == self._counts:
            return False
        self._counts = counts
        read = self._read
        totals = self._totals
        self._read = {}
        self._totals = {}
        self._open = {}
        chosen: set[bytes] = set()
        for key, counted in counts.items():
            if key == FORWARDED:
                continue
            before = read.get(key, (0, 0))
            total = totals.get(key, (0, 0))
            now = counted.accepted, counted.transferred_bytes
            # A counter that has gone down was restarted, so its whole value is new.
            more = [new - old if new >= old else new for old, new in zip(before, now, strict=True)]
            self._read[key] = now
            self._totals[key] = (total[0] + more[0], total[1] + more[1])
            self._open[key] = counted.connections
            self.accepted += more[0]
            if more[0]:
                chosen.add(key)
        self._compare(counts[FORWARDED].accepted if FORWARDED in counts else 0, chosen)
        return True

    def _compare(self, forwarded: int, chosen: set[bytes]) -> None:
        """Update `stuck`, which shows that a firewall or a missing route stops new connections on this machine.

        A connection that starts between the two counter reads is counted as forwarded first.
        """
        not_forwarded = self.accepted - forwarded
        if forwarded != self._forwarded:
            self.stuck = frozenset()
        elif not_forwarded > self._not_forwarded:
            self.stuck = frozenset(chosen)
        self._forwarded = forwarded
        self._not_forwarded = max(0, not_forwarded)

    def of(self, backend: bytes, *, has_bytes: bool) -> Traffic:
        """Return the traffic of one backend.

        :param has_bytes: whether all bytes are counted.
        """
        accepted, transferred = self._totals.get(backend, (0, 0))
        return Traffic(
            connections=self._open.get(backend, 0),
            accepted=accepted,
            transferred_bytes=transferred if has_bytes else None,
        )
