"""Defines the report in which a node shares its local data with the status pages of the other nodes.

Every node knows which node holds each virtual IP. Only that holder knows since when and why it holds the address, the
state of its load balancers, and its own problems. The nodes therefore fetch each other's reports, so
that each page can show the whole cluster.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, cast

from attrs import asdict, frozen

from kubevip.status import (
    ListenerRow,
    ProblemKind,
    VipRow,
    items,
    number,
    part,
    problems_of,
    read_row,
    row_to_json,
    text,
)
from kubevip_web._facts.history import Failover

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from kubevip.status import ProblemDetail, Status
    from kubevip_web._facts.history import HistorySnapshot

    Row = Mapping[str, object]

MAX_SAMPLED_LISTENERS = 50  # the maximum number of listeners whose samples are in a report
MAX_REPORT_BYTES = 1 << 24

#: Each page finds the addresses without a holder itself, from the reports of all nodes.
_NOT_REPORTED = (ProblemKind.VIP_UNHELD, ProblemKind.SOURCE_UNREAD)


@frozen(kw_only=True)
class Problem:
    """A problem as the page shows it. `is_urgent` means that clients are affected. `nodes` report it."""

    what: str
    remedy: str = ""
    is_urgent: bool = False
    nodes: tuple[str, ...] = ()

    @classmethod
    def of(cls, detail: ProblemDetail) -> Problem:
        """Convert a problem from the status, and format its consequence and fix as sentences."""
        sentences = (f"{it[0].upper()}{it[1:]}." for it in (detail.consequence, detail.remedy) if it)
        return cls(what=detail.message, remedy=" ".join(sentences), is_urgent=detail.is_urgent)


@frozen(kw_only=True, eq=False)
class Report:
    """A node's report about itself. `vips` are the addresses that it holds, and `listeners` are its listeners.

    `connections` is the time series of all its open connections, oldest first. `samples` has one such series per
    listener. `began_at` is the wall-clock time at which its failover history starts, and `sampled_since` is the time of
    the first sample.
    """

    node: str
    vips: Sequence[VipRow] = ()
    listeners: Sequence[ListenerRow] = ()
    problems: tuple[Problem, ...] = ()
    failovers: tuple[Failover, ...] = ()
    connections: tuple[int, ...] = ()
    samples: Sequence[Sequence[int]] = ()
    began_at: float = 0.0
    sampled_since: float = 0.0
    is_drained: bool = False


def report_of(status: Status, past: HistorySnapshot) -> Report:
    """Return this node's report, from its status and its history."""
    node = status.node
    listeners = status.listeners
    series = past.connections.by_listener
    return Report(
        node=node,
        vips=[it for it in status.vips if it.is_held],
        listeners=listeners,
        problems=tuple(Problem.of(it) for it in problems_of(status) if it.kind not in _NOT_REPORTED),
        failovers=tuple(it for it in past.failovers if it.holder == node),
        connections=past.connections.total,
        samples=[series.get((it.name, it.on), ()) for it in listeners[:MAX_SAMPLED_LISTENERS]],
        began_at=past.began_at,
        sampled_since=past.connections.times[0] if past.connections.times else 0.0,
        is_drained=status.is_drained,
    )


def encode_report(report: Report) -> bytes:
    """Encode a report as JSON Lines, because encoding one large object would block all other threads."""
    keys = ("node", "connections", "samples", "began_at", "sampled_since", "is_drained")
    lines = (
        {key: getattr(report, key) for key in keys},
        *({"vip": row_to_json(it)} for it in report.vips),
        *({"listener": row_to_json(it)} for it in report.listeners),
        *({"problem": asdict(it)} for it in report.problems),
        *({"takeover": asdict(it)} for it in report.failovers),  # released versions read this key
    )
    return b"".join(json.dumps(it, separators=(",", ":")).encode() + b"\n" for it in lines)


def decode_report(data: bytes) -> Report:
    """Decode another node's report. Missing fields get defaults, because the node may run another version.

    :raises ValueError: the data is not a report.
    """
    first, *others = [_object(line) for line in data.splitlines()] or [{}]
    if not text(first, "node"):
        raise ValueError("no report: it names no node")
    return Report(
        node=text(first, "node"),
        vips=[read_row(VipRow, it) for it in _each(others, "vip")],
        listeners=[read_row(ListenerRow, it) for it in _each(others, "listener")],
        problems=tuple(
            Problem(what=text(it, "what"), remedy=text(it, "remedy"), is_urgent=it.get("is_urgent") is True)
            for it in _each(others, "problem")
        ),
        failovers=tuple(
            Failover(
                at=number(it, "at") or 0.0,
                holder=text(it, "holder"),
                why=text(it, "why"),
                groups=tuple(map(str, items(it, "groups"))),
                count=int(number(it, "count") or 1),
                outage_ms=_numbers(it, "outage_ms"),
                is_planned=it.get("is_planned") is True,
            )
            for it in _each(others, "takeover")
        ),
        connections=_counts(first, "connections"),
        samples=[_counts({"": it}, "") for it in items(first, "samples")],
        began_at=number(first, "began_at") or 0.0,
        sampled_since=number(first, "sampled_since") or 0.0,
        is_drained=first.get("is_drained") is True,
    )


def _object(line: bytes) -> Row:
    try:
        found: object = json.loads(line)
    except (ValueError, RecursionError) as error:
        raise ValueError(f"no report: {error}") from None
    if not isinstance(found, dict):
        raise ValueError("no report: no object")
    return cast("Row", found)


def _each(lines: Sequence[Row], kind: str) -> list[Row]:
    """Return the value of the key `kind` from each line that has that key."""
    return [part(it, kind) for it in lines if kind in it]


def _numbers(table: Row, key: str) -> tuple[float, ...]:
    return tuple(float(it) for it in items(table, key) if isinstance(it, int | float))


def _counts(table: Row, key: str) -> tuple[int, ...]:
    return tuple(map(int, _numbers(table, key)))
