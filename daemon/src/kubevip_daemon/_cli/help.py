"""Writes the text of `kubevip --help`, which groups the commands by task. argparse can only print a single list."""

from __future__ import annotations

import argparse
import textwrap
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

GET_STARTED = "get started"
CONFIGURE = "configure"
MAINTAIN = "maintain a cluster"
_FIRST = (GET_STARTED, CONFIGURE, "troubleshoot", MAINTAIN)

_SUMMARY_COLUMN = 16
_WIDTH = 79


class Entry(NamedTuple):
    """A command in the list. `category` is its heading, as in `Command.category`."""

    name: str
    summary: str
    category: str
    is_built_in: bool


class ParserWithCategories(argparse.ArgumentParser):
    """A parser whose help lists `entries`."""

    entries: tuple[Entry, ...] = ()

    def format_help(self, formatter: argparse.HelpFormatter | None = None) -> str:
        """Return the text of `--help`."""
        # The plugins come first, because they have the commands with which a task begins.
        entries = sorted(self.entries, key=lambda entry: entry.is_built_in)
        description = textwrap.fill(self.description or "", _WIDTH)
        last = "`kubevip COMMAND --help` shows the options of a command.\n"
        return "\n\n".join([self.format_usage().rstrip(), description, *_format_categories(entries), last])


def _format_categories(entries: Sequence[Entry]) -> Iterator[str]:
    """Yield a paragraph for each category. Within a category, the commands keep their order."""
    further = sorted({entry.category for entry in entries} - {*_FIRST, ""})
    for category in (*_FIRST, *further, ""):
        lines = [line for entry in entries if entry.category == category for line in _format_entry(entry)]
        if lines:
            yield "\n".join([f"{category or 'other commands'}:", *lines])


def _format_entry(entry: Entry) -> Iterator[str]:
    indent = " " * _SUMMARY_COLUMN
    start = f"    {entry.name}  ".ljust(_SUMMARY_COLUMN)
    if len(start) > _SUMMARY_COLUMN or not entry.summary:
        yield start.rstrip()
        start = indent
    yield from textwrap.wrap(
        entry.summary, _WIDTH, initial_indent=start, subsequent_indent=indent, break_on_hyphens=False
    )
