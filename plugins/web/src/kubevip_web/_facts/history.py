"""The past that the page shows: the failovers of the node's history, and samples of the open connections."""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING

from attrs import define, field, frozen

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from kubevip import Event
    from kubevip.status import HistoryRow, Status

MOST_TAKEOVERS = 200
MOST_SAMPLES = 120
MOST_GROUPS = 10_000
MOST_LISTENERS = 1000  # further listeners have no samples of their own
NAMED = 3  # groups of a takeover that are remembered by name


@frozen(kw_only=True)
class Takeover:
    """Groups that got another holder at the same time.

    `at` is a wall-clock time in seconds. `outage_ms` has the milliseconds that detecting, electing, adding and
    announcing took for the address that waited longest; empty where that is not known, as on nodes that took no part.
    """

    at: float
    holder: str
    why: str = ""
    groups: tuple[str, ...] = ()
    count: int = 1
    outage_ms: tuple[float, ...] = ()

    @classmethod
    def of(cls, record: HistoryRow) -> Takeover:
        """Return the takeover that a record of the history describes."""
        return cls(
            at=record.time,
            holder=record.holder or "",
            why=record.why or "",
            groups=record.groups[:NAMED],
            count=len(record.groups),
            outage_ms=record.outage_ms,
        )

    @property
    def total_ms(self) -> float | None:
        """How long the address had no holder; None where that is not known."""
        return sum(self.outage_ms) if self.outage_ms else None


@frozen(kw_only=True)
class Led:
    """A group's leader, and since when it leads; `is_older` if it led before this process began to look."""

    holder: str
    since: float
    is_older: bool = False


@frozen(kw_only=True, eq=False)
class Samples:
    """Open connections from time to time, the newest last: of all listeners, and of each by its name and socket.

    `times` are the wall-clock times of the samples.
    """

    times: tuple[float, ...] = ()
    total: tuple[int, ...] = ()
    by_listener: Mapping[tuple[str, str], tuple[int, ...]] = field(factory=dict[tuple[str, str], tuple[int, ...]])

    def followed_by(self, status: Status) -> Samples:
        """Return these samples with one more from `status`; listeners that are gone are forgotten."""
        now = {(it.name, it.on): it.connections for it in status.listeners}
        return Samples(
            times=(*self.times[1 - MOST_SAMPLES :], status.time or 0.0),
            total=(*self.total[1 - MOST_SAMPLES :], sum(now.values())),
            by_listener={
                key: (*self.by_listener.get(key, ())[1 - MOST_SAMPLES :], count)
                for key, count in islice(now.items(), MOST_LISTENERS)
            },
        )


@frozen(kw_only=True, eq=False)
class Past:
    """The history at one moment; `began_at` is a wall-clock time, `led` has a name for each group."""

    began_at: float = 0.0
    takeovers: tuple[Takeover, ...] = ()
    led: Mapping[str, Led] = field(factory=dict[str, Led])
    connections: Samples = Samples()


@define(eq=False)
class History:
    """Follows the holders by events; `records` returns the node's history, as `Host.history` does."""

    node: str
    began_at: float
    records: Callable[[], Sequence[HistoryRow]] = tuple
    connections: Samples = field(factory=Samples)
    _led: dict[str, Led] = field(factory=dict[str, Led], init=False)

    def notify(self, event: Event, now: float) -> None:
        """Record an event that happened at `now`."""
        group = str(event.fields.get("group", ""))
        if event.name == "leading":
            self._follow(group, self.node, now)
        elif event.name == "following" and (leader := event.fields.get("leader")):
            self._follow(group, str(leader), now)

    def past(self) -> Past:
        """Return the current history."""
        records = self.records()
        moves = [it for it in records if it.kind in ("failover", "move")][-MOST_TAKEOVERS:]
        return Past(
            began_at=min(self.began_at, records[0].time) if records else self.began_at,
            takeovers=tuple(map(Takeover.of, moves)),
            led=dict(self._led),
            connections=self.connections,
        )

    def _follow(self, group: str, holder: str, now: float) -> None:
        before = self._led.get(group)
        if before is not None and before.holder == holder:
            return
        # Another node that leads when this one starts has led for an unknown time.
        is_older = before is None and holder != self.node
        if before is None and len(self._led) == MOST_GROUPS:
            del self._led[next(iter(self._led))]
        self._led[group] = Led(holder=holder, since=now, is_older=is_older)


def counted(takeovers: tuple[Takeover, ...], now: float, *, periods: int, seconds: float) -> list[int]:
    """Count takeovers by periods of so many seconds, the last of which ends now."""
    counts = [0] * periods
    for it in takeovers:
        if 0 <= (back := int((now - it.at) / seconds)) < periods:
            counts[-1 - back] += 1
    return counts
