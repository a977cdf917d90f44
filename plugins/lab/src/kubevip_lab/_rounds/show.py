"""Prints the progress and results of `kubevip lab`: plain lines in a pipe, or a live table on a terminal.

With `--json`, nothing is shown until the end. Each row of the table is a round: one fault, and the outage it caused.
"""

from __future__ import annotations

import sys
from abc import ABC, abstractmethod
from contextlib import contextmanager
from time import monotonic
from typing import TYPE_CHECKING

from attrs import asdict, frozen

from kubevip_lab._rounds.faults import FAULTS

if TYPE_CHECKING:
    from collections.abc import Generator, Iterable

    from kubevip_lab._rounds.round import Round

_HEADINGS = ("FAULT", "NEXT", "PING OUTAGE", "HTTP OUTAGE", "TWO HOLDERS")
_WIDTHS = (33, 6, 11, 11, 11)


@frozen
class Result(ABC):
    """The result of a subcommand."""

    @property
    @abstractmethod
    def is_good(self) -> bool:
        """Whether the exit status is 0."""

    def report(self) -> dict[str, object]:
        """Return the object that `--json` prints."""
        return {"is_good": self.is_good, **asdict(self)}

    def summary(self) -> Iterable[str]:
        """Return the last lines of the output for people."""
        return ()


class Show:
    """Receives the progress of a run. This class itself shows nothing."""

    def report_progress(self, text: str) -> None:
        """Show one line of progress."""

    def add(self, result: Round) -> None:
        """Show the figures of a round that is over."""


class Lines(Show):
    """Writes a line for each event, with the seconds since the start."""

    def __init__(self) -> None:
        self._start = monotonic()
        self._has_heading = False

    def report_progress(self, text: str) -> None:
        """Write one line."""
        print(f"{monotonic() - self._start:5.1f} s  {text}", flush=True)

    def add(self, result: Round) -> None:
        """Write one row of the table."""
        if not self._has_heading:
            print(table_line(_HEADINGS, _WIDTHS), flush=True)
            self._has_heading = True
        print(table_line(_row(result), _WIDTHS), flush=True)


class Live(Show):
    """A table that grows on a terminal, with a line of progress below."""

    def __init__(self) -> None:
        from rich.console import Group
        from rich.live import Live as RichLive
        from rich.table import Table
        from rich.text import Text

        self._group = Group
        self._text = Text
        self._table = Table(*_HEADINGS)
        self._live = RichLive(auto_refresh=False)
        self._start = monotonic()

    def report_progress(self, text: str) -> None:
        """Replace the line under the table."""
        status = self._text(f"{monotonic() - self._start:5.1f} s  {text}", style="dim")
        self._live.update(self._group(self._table, status) if self._table.rows else status, refresh=True)

    def add(self, result: Round) -> None:
        """Add a row."""
        self._table.add_row(*_row(result), style="" if result.is_good else "bold red")
        self.report_progress("")

    @contextmanager
    def shown(self) -> Generator[Live]:
        """Show the table inside the block."""
        with self._live:
            yield self


@contextmanager
def open_show(is_quiet: bool, is_table: bool = True) -> Generator[Show]:
    """Yield the output: none if `is_quiet`, a live table if `is_table` and stdout is a terminal, else plain lines."""
    if is_quiet:
        yield Show()
    elif is_table and sys.stdout.isatty():
        with Live().shown() as live:
            yield live
    else:
        yield Lines()


def _row(result: Round) -> tuple[str, ...]:
    return (
        f"{result.holder_before} {FAULTS[result.fault].done}",
        result.holder_after or "none",
        f"{result.outage_ms:.0f} ms",
        f"{result.tcp_outage_ms:.0f} ms",
        f"{result.two_holders_ms:.0f} ms",
    )


def table_line(cells: Iterable[str], widths: Iterable[int]) -> str:
    """Return one line of a table whose columns have these widths."""
    return "  ".join(f"{cell:<{width}}" for cell, width in zip(cells, widths, strict=True)).rstrip()
