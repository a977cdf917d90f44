"""Merges the histories of several nodes, so that an event that all of them have recorded appears once. Does no I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from kubevip.status import HistoryRow

#: Records of different nodes that are further apart than this are of different events.
SAME_EVENT_SECONDS = 3.0


class Merged(NamedTuple):
    """An event, and the nodes that have recorded it."""

    record: HistoryRow
    nodes: list[str]


def merge(histories: Mapping[str, Sequence[HistoryRow]]) -> list[Merged]:
    """Return the events, oldest first. Of a failover, keep the new holder's record, which has the outage."""
    events: list[Merged] = []
    latest: dict[object, int] = {}  # the position in `events`, by `_identify`
    records = [(record, node) for node, history in histories.items() for record in history]
    for record, node in sorted(records, key=lambda pair: pair[0].time):
        identity = _identify(record)
        position = latest.get(identity)
        known = None if position is None else events[position]
        if position is None or known is None or not _is_same(known, record, node):
            latest[identity] = len(events)
            events.append(Merged(record, [node]))
        else:
            events[position] = Merged(record if node == record.holder else known.record, sorted([*known.nodes, node]))
    return sorted(events, key=lambda event: event.record.time)


def _identify(record: HistoryRow) -> object:
    """Return what the records of one event share. Each node describes a change of the holder in its own words."""
    if record.holder is not None:
        return frozenset(record.groups), record.holder
    # Only the message has a node's own reason, or tells a start from a stop.
    return record.kind, frozenset(record.groups), record.member, record.message


def _is_same(known: Merged, record: HistoryRow, node: str) -> bool:
    return node not in known.nodes and record.time - known.record.time <= SAME_EVENT_SECONDS
