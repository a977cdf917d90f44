"""The facts that only a node itself knows, for its own page and the pages of the other nodes.

Every node knows who holds which address. Since when and why, how the load balancers there do, and its problems, only
the holder knows; so the pages ask each other, and each shows the whole group.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, cast

from attrs import asdict, frozen

from kubevip.status import items, number, part, problems_of, rows, text
from kubevip_web._facts.history import Takeover
from kubevip_web._facts.rows import numbers

if TYPE_CHECKING:
    from collections.abc import Sequence

    from kubevip.status import ProblemDetail
    from kubevip_web._facts.history import Past
    from kubevip_web._facts.rows import Row

SPARKS = 50  # listeners whose samples are in a report
MOST_BYTES = 1 << 24


@frozen(kw_only=True)
class Problem:
    """A problem as the page shows it; `is_urgent` where clients notice it. `nodes` are the nodes that report it."""

    what: str
    remedy: str = ""
    is_urgent: bool = False
    nodes: tuple[str, ...] = ()

    @classmethod
    def of(cls, detail: ProblemDetail) -> Problem:
        """Write consequence and remedy of a problem as sentences."""
        sentences = (f"{it[0].upper()}{it[1:]}." for it in (detail.consequence, detail.remedy) if it)
        return cls(what=detail.message, remedy=" ".join(sentences), is_urgent=detail.is_urgent)


@frozen(kw_only=True, eq=False)
class Report:
    """One node's report on itself; `vips` are the rows of its held addresses, `listeners` all of its own.

    `connections` are the open ones of all its listeners from time to time, the newest last, and `samples` has those of
    each. `began_at` is the wall-clock time since when it remembers takeovers, `sampled_since` that of the first sample.
    """

    node: str
    vips: Sequence[Row] = ()
    listeners: Sequence[Row] = ()
    problems: tuple[Problem, ...] = ()
    takeovers: tuple[Takeover, ...] = ()
    connections: tuple[int, ...] = ()
    samples: Sequence[Sequence[int]] = ()
    began_at: float = 0.0
    sampled_since: float = 0.0


def report_of(status: Row, past: Past) -> Report:
    """Return this node's report, from its JSON status and its history."""
    node, listeners = text(status, "node"), rows(status, "listeners")
    series = past.connections.by_listener
    return Report(
        node=node,
        vips=[it for it in rows(status, "vips") if it.get("is_held")],
        listeners=listeners,
        # Each page finds the addresses without a holder itself, from the reports of all nodes.
        problems=tuple(Problem.of(it) for it in problems_of(status) if it.kind not in ("vip-unheld", "source-unread")),
        takeovers=tuple(it for it in past.takeovers if it.holder == node),
        connections=past.connections.total,
        samples=[series.get((text(it, "name"), text(it, "on")), ()) for it in listeners[:SPARKS]],
        began_at=past.began_at,
        sampled_since=past.connections.times[0] if past.connections.times else 0.0,
    )


def packed(report: Report) -> bytes:
    """Return a report as lines of JSON, each a small object: one large one would keep all threads waiting."""
    lines = (
        {key: getattr(report, key) for key in ("node", "connections", "samples", "began_at", "sampled_since")},
        *({"vip": it} for it in report.vips),
        *({"listener": it} for it in report.listeners),
        *({"problem": asdict(it)} for it in report.problems),
        *({"takeover": asdict(it)} for it in report.takeovers),
    )
    return b"".join(json.dumps(it, separators=(",", ":")).encode() + b"\n" for it in lines)


def unpacked(data: bytes) -> Report:
    """Return the report that another node sent; a missing field, as from another version, is unknown.

    :raises ValueError: when the data is no report.
    """
    first, *others = [_object(line) for line in data.splitlines()] or [{}]
    if not text(first, "node"):
        raise ValueError("no report: it names no node")
    return Report(
        node=text(first, "node"),
        vips=_each(others, "vip"),
        listeners=_each(others, "listener"),
        problems=tuple(
            Problem(what=text(it, "what"), remedy=text(it, "remedy"), is_urgent=it.get("is_urgent") is True)
            for it in _each(others, "problem")
        ),
        takeovers=tuple(
            Takeover(
                at=number(it, "at") or 0.0,
                holder=text(it, "holder"),
                why=text(it, "why"),
                groups=tuple(map(str, items(it, "groups"))),
                count=int(number(it, "count") or 1),
                outage_ms=numbers(it, "outage_ms"),
            )
            for it in _each(others, "takeover")
        ),
        connections=_counts(first, "connections"),
        samples=[_counts({"": it}, "") for it in items(first, "samples")],
        began_at=number(first, "began_at") or 0.0,
        sampled_since=number(first, "sampled_since") or 0.0,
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
    return [part(it, kind) for it in lines if kind in it]


def _counts(table: Row, key: str) -> tuple[int, ...]:
    return tuple(map(int, numbers(table, key)))
