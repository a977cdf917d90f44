"""The history that the status page shows: past failovers, each group's holder, and the number of open connections.

`History` collects the data in the event loop. The page is rendered in a thread, so it gets an immutable
`HistorySnapshot`.
"""

from collections.abc import Callable, Mapping, Sequence
from itertools import islice
from typing import NamedTuple, Self, cast

from attrs import define, field, frozen

from kubevip import Event
from kubevip.status import HistoryRow, Status, number

MAX_FAILOVERS = 200
MAX_SAMPLES = 120
MAX_GROUPS = 10_000
MAX_LISTENERS = 1000  # further listeners have no samples of their own
MAX_GROUP_NAMES = 3  # how many group names are kept per failover


class Failover(NamedTuple):
    """A failover or move: groups that got a new holder at the same time.

    `at` is a wall-clock time in seconds. `outage_ms` has the duration of each phase (detect, elect, add, announce) for
    the address with the longest outage. It is empty if the durations are unknown, for example on a node that was not
    involved.
    """

    at: float
    holder: str
    why: str = ""
    groups: tuple[str, ...] = ()  # the names of the first few groups
    count_: int = 1  # the number of all groups that moved
    outage_ms: tuple[float, ...] = ()
    is_planned: bool = False  # a move, or the first start

    @classmethod
    def of(cls, record: HistoryRow) -> Self:
        """Convert a record of the node's history."""
        return cls(
            at=record.time,
            holder=record.holder or "",
            why=record.why or "",
            groups=record.groups[:MAX_GROUP_NAMES],
            count_=len(record.groups),
            outage_ms=record.outage_ms,
            is_planned=record.kind == "move",
        )

    @property
    def total_ms(self) -> float | None:
        """How long the address had no holder; None where that is not known."""
        return sum(self.outage_ms) if self.outage_ms else None


@frozen(kw_only=True)
class Holding:
    """Which node holds a group, and since when."""

    holder: str
    since: float  # the wall-clock time at which this node learned of the holder
    is_older: bool = False  # whether the holder already had the group before `since`


@frozen(kw_only=True, eq=False)
class Samples:
    """Time series of open connections, oldest first: in total, and per listener name and socket.

    `times` are the wall-clock times of the samples.
    """

    times: tuple[float, ...] = ()
    total: tuple[int, ...] = ()
    by_listener: Mapping[tuple[str, str], tuple[int, ...]] = field(factory=dict[tuple[str, str], tuple[int, ...]])

    def with_sample(self, status: Status) -> "Samples":
        """Return a copy with one more sample from `status`. Listeners that no longer exist are dropped."""
        now = {(it.name, it.on): it.connections for it in status.listeners}
        return Samples(
            times=(*self.times[1 - MAX_SAMPLES :], status.time or 0.0),
            total=(*self.total[1 - MAX_SAMPLES :], sum(now.values())),
            by_listener={
                key: (*self.by_listener.get(key, ())[1 - MAX_SAMPLES :], count)
                for key, count in islice(now.items(), MAX_LISTENERS)
            },
        )


@frozen(kw_only=True, eq=False)
class HistorySnapshot:
    """A snapshot of the history. `began_at` is a wall-clock time, and `holdings` maps each group to its holder."""

    began_at: float = 0.0
    failovers: tuple[Failover, ...] = ()
    holdings: Mapping[str, Holding] = field(factory=dict[str, Holding])
    connections: Samples = Samples()


@define(eq=False)
class History:
    """Keeps the time of each group's last move. `records` returns the node's history, like `Host.history`."""

    began_at: float
    records: Callable[[], Sequence[HistoryRow]] = tuple
    connections: Samples = field(factory=Samples)
    _recorded: dict[str, Holding] = field(factory=dict[str, Holding], init=False)
    # Elected nodes without a record. The core records no move to the first holder that it finds for a group.
    _unrecorded: dict[str, Holding] = field(factory=dict[str, Holding], init=False)

    def notify(self, event: Event, now: float) -> None:
        """Record an event that arrives at `now`."""
        if event.name in ("failover", "move"):
            holding = Holding(holder=str(event.fields["holder"]), since=number(event.fields, "time") or now)
            for group in cast("Sequence[str]", event.fields["groups"]):
                self._unrecorded.pop(group, None)
                _keep(self._recorded, group, holding)
        elif event.name == "following" and (leader := event.fields.get("leader")):
            group = str(event.fields["group"])
            if group in self._recorded and self._recorded[group].holder == leader:
                self._unrecorded.pop(group, None)
            elif group not in self._unrecorded or self._unrecorded[group].holder != leader:
                _keep(self._unrecorded, group, Holding(holder=str(leader), since=now, is_older=True))

    def past(self) -> HistorySnapshot:
        """Return a snapshot of the history."""
        records = self.records()
        moves = [it for it in records if it.kind in ("failover", "move")][-MAX_FAILOVERS:]
        return HistorySnapshot(
            began_at=min(self.began_at, records[0].time) if records else self.began_at,
            failovers=tuple(map(Failover.of, moves)),
            holdings=self._recorded | self._unrecorded,
            connections=self.connections,
        )


def _keep(holdings: dict[str, Holding], group: str, holding: Holding) -> None:
    holdings[group] = holding
    if len(holdings) > MAX_GROUPS:
        del holdings[next(iter(holdings))]


def count_failovers(failovers: tuple[Failover, ...], now: float, *, periods: int, seconds: float) -> list[int]:
    """Count the failovers in each of `periods` intervals of `seconds` up to `now`, without planned moves."""
    counts = [0] * periods
    for it in failovers:
        periods_ago = int((now - it.at) / seconds)
        if 0 <= periods_ago < periods and not it.is_planned:
            counts[-1 - periods_ago] += 1
    return counts
