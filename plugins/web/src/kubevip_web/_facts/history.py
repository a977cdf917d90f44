"""The history that the page shows: past failovers, and samples of the number of open connections."""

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
NAMED = 3  # how many group names are kept per failover


@frozen(kw_only=True)
class Takeover:
    """A failover or move: groups that got a new holder at the same time.

    `at` is a wall-clock time in seconds. `outage_ms` has the duration of each phase (detect, elect, add, announce) for
    the address with the longest outage. It is empty if the durations are unknown, for example on a node that was not
    involved.
    """

    at: float
    holder: str
    why: str = ""
    groups: tuple[str, ...] = ()
    count: int = 1
    outage_ms: tuple[float, ...] = ()

    @classmethod
    def of(cls, record: HistoryRow) -> Takeover:
        """Convert a record of the node's history."""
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
    """A group's holder, and since when it holds. `is_older` means that it already held before `since`."""

    holder: str
    since: float
    is_older: bool = False


@frozen(kw_only=True, eq=False)
class Samples:
    """Time series of open connections, oldest first: in total, and per listener name and socket.

    `times` are the wall-clock times of the samples.
    """

    times: tuple[float, ...] = ()
    total: tuple[int, ...] = ()
    by_listener: Mapping[tuple[str, str], tuple[int, ...]] = field(factory=dict[tuple[str, str], tuple[int, ...]])

    def followed_by(self, status: Status) -> Samples:
        """Return a copy with one more sample from `status`. Listeners that no longer exist are dropped."""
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
    """A snapshot of the history. `began_at` is a wall-clock time, and `led` maps each group to its holder."""

    began_at: float = 0.0
    takeovers: tuple[Takeover, ...] = ()
    led: Mapping[str, Led] = field(factory=dict[str, Led])
    connections: Samples = Samples()


@define(eq=False)
class History:
    """Tracks each group's holder from events. `records` returns the node's history, like `Host.history`."""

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
        """Return a snapshot of the history."""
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
        # If another node already holds the group when this node starts, the real start time is unknown.
        is_older = before is None and holder != self.node
        if before is None and len(self._led) == MOST_GROUPS:
            del self._led[next(iter(self._led))]
        self._led[group] = Led(holder=holder, since=now, is_older=is_older)


def counted(takeovers: tuple[Takeover, ...], now: float, *, periods: int, seconds: float) -> list[int]:
    """Count the failovers in each of `periods` intervals of `seconds`. The last interval ends at `now`."""
    counts = [0] * periods
    for it in takeovers:
        if 0 <= (back := int((now - it.at) / seconds)) < periods:
            counts[-1 - back] += 1
    return counts
