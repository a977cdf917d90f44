"""Reads single values of JSON that has no row type, such as a plugin's own keys. A wrong type counts as unknown."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import cast

Row = Mapping[str, object]

LARGEST = 2.0**64  # no counter is larger


def items(table: Row, key: str) -> Sequence[object]:
    """Return a list; an empty one if there is none."""
    found = table.get(key)
    return cast("Sequence[object]", found) if isinstance(found, list | tuple) else ()


def rows(table: Row, key: str) -> Sequence[Row]:
    """Return the rows of a table; none if there is no such table."""
    return [cast("Row", row) for row in items(table, key) if isinstance(row, Mapping)]


def part(table: Row, key: str) -> Row:
    """Return a mapping within another; an empty one if there is none."""
    found = table.get(key)
    return cast("Row", found) if isinstance(found, Mapping) else {}


def text(table: Row, key: str, unknown: str = "") -> str:
    """Return a value as text; `unknown` if the value is missing or empty."""
    found = table.get(key)
    return unknown if found is None else str(found) or unknown


def number(table: Row, key: str) -> float | None:
    """Return a finite number; None if the value is no such number."""
    found = table.get(key)
    return float(found) if isinstance(found, int | float) and abs(found) < LARGEST else None
