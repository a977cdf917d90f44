"""Defines the report in which a node shares its local data with the status pages of the other nodes.

Every node knows which node holds each virtual IP. Only that holder knows since when and why it holds the address, the
state of its load balancers, and its own problems. The nodes therefore fetch each other's reports, so
that each page can show the whole cluster.
"""

import json
from collections.abc import Mapping, Sequence
from typing import NamedTuple, Self, cast

from kubevip.status import (
    ListenerRow,
    ProblemDetail,
    ProblemKind,
    Status,
    VipRow,
    group_by_cause,
    problems_of,
    read_row,
    row_to_json,
)
from kubevip_web._facts.history import Failover, HistorySnapshot

MAX_SAMPLED_LISTENERS = 50  # the maximum number of listeners whose samples are in a report
MAX_REPORT_BYTES = 1 << 24

#: Each page finds the addresses without a holder itself, from the reports of all nodes.
_NOT_REPORTED = (ProblemKind.VIP_UNHELD, ProblemKind.SOURCE_UNREAD)
#: Several nodes report these problems, each with its own reasons and times.
_SEEN_BY_ALL = (ProblemKind.MEMBER_SILENT, ProblemKind.BACKEND_DOWN, ProblemKind.LISTENER_FAILED)
#: The fields of a report whose rows have a line each, and the key of those lines.
_LINE_KEYS = {"vips": "vip", "listeners": "listener", "problems": "problem", "failovers": "takeover"}


class Problem(NamedTuple):
    """A problem as the page shows it. `is_urgent` means that clients are affected. `nodes` report it.

    `effects` are the problems that follow from it. `subject` is set if other nodes may report it in other words.
    """

    what: str
    remedy: str = ""
    is_urgent: bool = False
    nodes: tuple[str, ...] = ()
    effects: tuple[str, ...] = ()
    subject: str = ""

    @classmethod
    def of(cls, detail: ProblemDetail, effects: Sequence[ProblemDetail] = ()) -> Self:
        """Convert a problem from the status, and format its consequence and fix as sentences."""
        sentences = (f"{it[0].upper()}{it[1:]}." for it in (detail.consequence, detail.remedy) if it)
        return cls(
            what=detail.message,
            remedy=" ".join(sentences),
            is_urgent=detail.is_urgent,
            effects=tuple(it.message for it in effects),
            subject=" ".join([detail.kind, *sorted(detail.objects)]) if detail.kind in _SEEN_BY_ALL else "",
        )


class Report(NamedTuple):
    """A node's report about itself. `vips` are the addresses that it holds, and `listeners` are its listeners.

    `connections` is the time series of all its open connections, oldest first. `samples` has one such series per
    listener. `began_at` is the wall-clock time at which its failover history starts, and `sampled_since` is the time of
    the first sample.
    """

    node: str
    vips: tuple[VipRow, ...] = ()
    listeners: tuple[ListenerRow, ...] = ()
    problems: tuple[Problem, ...] = ()
    failovers: tuple[Failover, ...] = ()
    connections: tuple[int, ...] = ()
    samples: tuple[tuple[int, ...], ...] = ()
    began_at: float = 0.0
    sampled_since: float = 0.0
    is_drained: bool = False


def report_of(status: Status, past: HistorySnapshot) -> Report:
    """Return this node's report, from its status and its history."""
    node = status.node
    listeners = status.listeners
    series = past.connections.by_listener
    causes = group_by_cause([it for it in problems_of(status) if it.kind not in _NOT_REPORTED], status)
    return Report(
        node=node,
        vips=tuple(it for it in status.vips if it.is_held),
        listeners=listeners,
        problems=tuple(Problem.of(cause, effects) for cause, effects in causes.items()),
        failovers=tuple(it for it in past.failovers if it.holder == node),
        connections=past.connections.total,
        samples=tuple(series.get((it.name, it.on), ()) for it in listeners[:MAX_SAMPLED_LISTENERS]),
        began_at=past.began_at,
        sampled_since=past.connections.times[0] if past.connections.times else 0.0,
        is_drained=status.is_drained,
    )


def encode_report(report: Report) -> bytes:
    """Encode a report as JSON Lines, because encoding one large object would block all other threads."""
    lines = (
        {name: value for name, value in report._asdict().items() if name not in _LINE_KEYS},
        *({key: row_to_json(row)} for name, key in _LINE_KEYS.items() for row in getattr(report, name)),
    )
    return b"".join(json.dumps(it, separators=(",", ":")).encode() + b"\n" for it in lines)


def decode_report(data: bytes) -> Report:
    """Decode another node's report. Missing fields get defaults, because the node may run another version.

    :raises ValueError: the data is not a report.
    """
    first, *others = [_object(line) for line in data.splitlines()] or [{}]
    rows = {name: [line[key] for line in others if key in line] for name, key in _LINE_KEYS.items()}
    report = read_row(Report, {**first, **rows})
    if not report.node:
        raise ValueError("no report: it names no node")
    return report


def _object(line: bytes) -> Mapping[str, object]:
    try:
        found: object = json.loads(line)
    except (ValueError, RecursionError) as error:
        raise ValueError(f"no report: {error}") from None
    if not isinstance(found, dict):
        raise ValueError("no report: no object")
    return cast("Mapping[str, object]", found)
