"""Compares what a node reports with what the client of `kubevip lab chaos` has seen. Does no I/O.

A `Stretch` is a period in which one node answered for an address. All times are on the clock of the stretches.
The length of an outage in a history is not compared, because it is an estimate that overlapping faults make wrong.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import frozen

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence

    from kubevip.status import HistoryRow
    from kubevip_lab._watch.measure import Stretch

#: The time of a record may differ from the lab's observation by this much.
TOLERANCE_SECONDS = 1.0
#: A node needs this long after its start to know the holders, and to record an outage.
NOTICE_SECONDS = 5.0
#: A node that crashes sooner after a failover may not have written its record.
_WRITE_SECONDS = 1.5


def find_status_seconds(nodes: int) -> float:
    """Return how long a status may miss that an address is down. A node asks one of its peers each second."""
    return nodes + 3.0


@frozen(kw_only=True)
class Outage:
    """No node answered for an address of `group` from `start` to `end`. Then `holder` did, until `held_until`."""

    group: str
    holder: str
    start: float
    end: float
    held_until: float

    @property
    def seconds(self) -> float:
        """The outage's length."""
        return self.end - self.start


def find_outages(stretches: Iterable[Stretch], groups: Mapping[str, str]) -> Iterator[Outage]:
    """Yield the gap before each stretch but an address's first. `groups` has the group of each address."""
    answered_until: dict[str, float] = {}
    for stretch in sorted(stretches, key=lambda stretch: stretch.start):
        start = answered_until.get(stretch.address)
        answered_until[stretch.address] = max(stretch.end, start or stretch.end)
        if start is not None:
            group = groups[stretch.address]
            yield Outage(group=group, holder=stretch.host, start=start, end=stretch.start, held_until=stretch.end)


def find_untruth(
    node: str,
    records: Sequence[HistoryRow],
    outages: Collection[Outage],
    held: Collection[tuple[str, str]],
    since: float,
    thawed_at: Collection[float] = (),
) -> str:
    """Return how a node's records after `since` differ from the client's observations; "" if they agree.

    :param held: each (node, group) of which the node has answered for an address at some time.
    :param thawed_at: when each freeze of the node ended.
    """
    moves = [record for record in records if record.kind in ("failover", "move") and record.time >= since]
    for record in moves:
        unseen = {group for group in record.groups if (record.holder, group) not in held}
        if record.holder != node:
            unseen -= _find_groups_that_move_on(moves, record)
        if unseen and not (record.holder == node and _stops_at_once(records, record)):
            return f"{node} recorded `{record.message}`, but {record.holder} never answered"

    # A node may not know of an outage that began before its start.
    starts = [record.time for record in records if record.kind == "daemon" and not _ends_freeze(record, thawed_at)]
    own = [outage for outage in outages if outage.holder == node and outage.end >= since]
    own_moves = [record for record in moves if record.holder == node]
    for outage in own:
        if not starts or starts[0] >= outage.start or _is_near(starts, outage):
            continue
        is_recorded = any(_is_about(record, outage) for record in own_moves) or _mentions(records, outage)
        is_durable = outage.held_until > outage.end + _WRITE_SECONDS
        if is_durable and outage.seconds > NOTICE_SECONDS and not is_recorded:
            return f"{node} has no record of an outage of {outage.seconds:.1f} s of group {outage.group}"
    return ""


def _ends_freeze(record: HistoryRow, thawed_at: Iterable[float]) -> bool:
    """Return whether the node has noticed a freeze that the lab caused, and not a pause of an overloaded machine."""
    return record.why == "frozen" and any(abs(record.time - at) <= TOLERANCE_SECONDS for at in thawed_at)


def _stops_at_once(records: Iterable[HistoryRow], move: HistoryRow) -> bool:
    """Return whether the node stopped right after `move`. It may have held the address between two of our requests."""
    return any(record.kind == "daemon" and 0 <= record.time - move.time <= TOLERANCE_SECONDS for record in records)


def _find_groups_that_move_on(moves: Iterable[HistoryRow], move: HistoryRow) -> set[str]:
    """Return the groups that soon get another holder. A standby may take its answer for that of the earlier one."""
    later = (record for record in moves if 0 < record.time - move.time <= NOTICE_SECONDS)
    return {group for record in later if record.holder != move.holder for group in record.groups}


def _is_near(times: Iterable[float], outage: Outage) -> bool:
    return any(outage.start - NOTICE_SECONDS <= at <= outage.end + _WRITE_SECONDS for at in times)


def _is_about(record: HistoryRow, outage: Outage) -> bool:
    return outage.group in record.groups and abs(record.time - outage.end) <= TOLERANCE_SECONDS


def _mentions(records: Iterable[HistoryRow], outage: Outage) -> bool:
    """Return whether any record, such as that of a dead link, falls into an outage that ended without a failover."""
    return any(outage.group in record.groups and outage.start <= record.time <= outage.end for record in records)
