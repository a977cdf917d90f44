"""Compares the outages that `kubevip lab failover` measured for several faults, as JSON rows and as a table.

A subject is a program under test. The first subject is kubevip, and the second, if any, is a peer such as keepalived.
`Figures` has the results of one subject for one fault, which was repeated in several rounds.
"""

from __future__ import annotations

from statistics import median
from typing import TYPE_CHECKING

from attrs import asdict, frozen

from kubevip_lab._rounds.show import Result, table_line

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from kubevip_lab._commands.machine import Machine
    from kubevip_lab._rounds.failover import Figures
    from kubevip_lab._rounds.round import Round

_WIDTHS = (20, 12, 9, 9, 9, 12)


@frozen(kw_only=True)
class Row:
    """One figure: the median and worst of a subject's rounds of one case, beside a peer's median.

    `ratio` is the subject's median divided by the peer's: below 1 the subject is quicker. None without a peer.
    `two_holders` is the longest time for which two hosts answered, in the same unit.
    """

    case: str
    subject: str
    median: float
    worst: float
    unit: str
    two_holders: float
    peer: str | None = None
    ratio: float | None = None


def compare(figures: Iterable[Figures]) -> list[Row]:
    """Return a row for each fault, probe protocol and subject, in the order of the figures.

    For each fault, only the first subject gets a ratio, which compares it with the second subject.
    """
    by_fault: dict[str, list[Figures]] = {}
    for each in figures:
        by_fault.setdefault(each.fault, []).append(each)
    return [
        row
        for fault, measured in by_fault.items()
        for protocol in ("ping", "HTTP")
        for row in _rows(f"{fault}, {protocol}", measured, protocol)
    ]


def _rows(case: str, measured: Sequence[Figures], protocol: str) -> list[Row]:
    medians = [median(_outages(each.rounds, protocol)) for each in measured]
    has_peer = len(measured) > 1
    return [
        Row(
            case=case,
            subject=each.subject,
            median=round(median_ms, 1),
            worst=max(_outages(each.rounds, protocol)),
            unit="ms",
            two_holders=each.two_holders_ms,
            peer=measured[1].subject if has_peer and index == 0 else None,
            ratio=round(median_ms / medians[1], 2) if has_peer and index == 0 and medians[1] else None,
        )
        for index, (each, median_ms) in enumerate(zip(measured, medians, strict=True))
    ]


def _outages(rounds: Sequence[Round], protocol: str) -> list[float]:
    return [each.outage_ms if protocol == "ping" else each.tcp_outage_ms for each in rounds]


@frozen(kw_only=True)
class Comparison(Result):
    """Several faults, perhaps of two subjects; only the first subject decides the verdict."""

    machine: Machine
    timing: str
    figures: tuple[Figures, ...]

    @property
    def is_good(self) -> bool:
        """Whether every round of the first subject was good."""
        return all(each.is_good for each in self.figures if each.subject == self.figures[0].subject)

    def report(self) -> dict[str, object]:
        """Return the object that `--json` prints: a single measurement, or the rows and all measurements."""
        about: dict[str, object] = {"machine": asdict(self.machine), "timing": self.timing}
        if len(self.figures) == 1:
            return {**self.figures[0].report(), **about}
        rows = [asdict(row) for row in compare(self.figures)]
        return {**about, "rows": rows, "measurements": [each.report() for each in self.figures]}

    def summary(self) -> Iterator[str]:
        """Yield the comparison table. Yield nothing for a single measurement, whose rounds were already shown."""
        if len(self.figures) == 1:
            return
        yield table_line(("CASE", "SUBJECT", "MEDIAN", "WORST", "RATIO", "TWO HOLDERS"), _WIDTHS)
        for row in compare(self.figures):
            ratio = "" if row.ratio is None else f"{row.ratio:.2f}"
            cells = (f"{row.median:.1f} ms", f"{row.worst:.1f} ms", ratio, f"{row.two_holders:.0f} ms")
            yield table_line((row.case, row.subject, *cells), _WIDTHS)
